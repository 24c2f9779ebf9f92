//! Handles queries at the three read levels.

use std::borrow::Cow;
use std::time::Duration;

use axum::extract::{Extension, Path, RawQuery, State};
use quorate_cluster::node::{Node, ReadLevel};
use quorate_machine::{BadRequest, QueryError};
use quorate_ports::{Caller, ErrorResponse};
use serde::Deserialize;

use super::gateway::{bad, push_fields};
use super::{Answer, App, Shared, json};
use crate::pipeline::lookups::may_query;
use crate::pipeline::{RequestError, failed, find_service};

/// The parameters of every query that select how fresh its answer must be.
#[derive(Debug, Deserialize)]
struct ReadParams {
    read: Option<String>,
    max_age_ms: Option<u64>,
}

/// `GET /v1/{service}/{query}`
pub(super) async fn get(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    Path((service, name)): Path<(String, String)>,
    RawQuery(params): RawQuery,
) -> Answer {
    app.pipeline.identify(&caller).await?;
    ask(&app, &caller, find_service(&app.node, &service)?.name(), &name, params.as_deref()).await
}

/// Runs the query `name` of `service`.
pub(super) async fn ask(
    app: &App,
    caller: &Caller,
    service: &str,
    name: &str,
    params: Option<&str>,
) -> Answer {
    let (level, own) = split_params(params.unwrap_or_default())?;
    let point = app.pipeline.read_point(caller, level).await?;
    let registry = app.node.state().registry();
    let answered = app.pipeline.look_as(caller, |machine, user| {
        let mut permitted = user.check_query(registry, service, name, &own);
        if permitted.is_err()
            && let Some(service) = registry.get(service)
            && may_query(machine, user, &**service, name, &own)?
        {
            permitted = Ok(());
        }
        Ok(permitted.map(|()| (machine.revision(), machine.query(service, name, &own))))
    });
    let (revision, answer) = answered??;
    match answer {
        Ok(mut answer) => {
            let age = matches!(level, ReadLevel::Stale { .. }).then_some(point.age).flatten();
            push_fields(&mut answer, 0, revision, age);
            Ok(json(answer))
        }
        Err(QueryError::Refused(refusal)) => Err(refusal.into()),
        Err(QueryError::BadRequest(BadRequest::UnknownName(text))) => {
            Err(bad(service, BadRequest::UnknownName(with_command_hint(&app.node, service, name, text))))
        }
        Err(QueryError::BadRequest(e)) => Err(bad(service, e)),
        Err(QueryError::UnknownService) => {
            Err(RequestError::unknown_service(service, app.node.state().registry()).into())
        }
        Err(QueryError::Damage(damage)) => Err(failed(&app.node, damage).into()),
    }
}

/// Returns the error text for an unknown query. It has a hint if a command has the same name.
fn with_command_hint(node: &Node, service: &str, name: &str, text: String) -> String {
    let found = node.state().registry().get(service).map(|service| service.command_from_json(name, b"{}"));
    match found {
        // Missing fields also show that the command exists.
        Some(Ok(_) | Err(BadRequest::Fields(_))) => {
            format!("{name} is a command, not a query: send it with POST, its fields as a JSON body")
        }
        Some(Err(BadRequest::UnknownName(_))) | None => text,
    }
}

/// Splits the parameters into the read level, and the rest, which are the query's own fields.
fn split_params(params: &str) -> Result<(ReadLevel, Cow<'_, str>), ErrorResponse> {
    let own = |pair: &&str| !(pair.starts_with("read=") || pair.starts_with("max_age_ms="));
    // The usual case needs no allocation.
    let fields = params.strip_suffix("&read=linearizable").unwrap_or(params);
    if fields.split('&').all(|pair| own(&pair)) {
        return Ok((ReadLevel::Linearizable, fields.into()));
    }
    let (mine, rest): (Vec<&str>, Vec<&str>) = params.split('&').partition(|pair| !own(pair));
    let ReadParams { read, max_age_ms } = quorate_machine::registry::from_params(&mine.join("&"))
        .map_err(|e| ErrorResponse::bad_request(format!("read, max_age_ms: {e}")))?;
    let max_age = max_age_ms.map(Duration::from_millis);
    let level = match (read.as_deref(), max_age) {
        (None | Some("linearizable"), None) => ReadLevel::Linearizable,
        (Some("lease"), None) => ReadLevel::Lease,
        (Some("stale"), max_age) => ReadLevel::Stale { max_age },
        (None | Some("linearizable" | "lease"), Some(_)) => {
            return Err(ErrorResponse::bad_request("max_age_ms requires read=stale"));
        }
        (Some(other), _) => {
            let text = format!("unknown value read={other}; use linearizable, lease or stale");
            return Err(ErrorResponse::bad_request(text));
        }
    };
    Ok((level, rest.join("&").into()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_are_split() {
        let split = split_params;
        assert_eq!(split("").unwrap(), (ReadLevel::Linearizable, "".into()));
        assert_eq!(split("a=1&read=linearizable").unwrap(), (ReadLevel::Linearizable, "a=1".into()));
        assert!(split("read=lease&read=linearizable").is_err());
        let (level, rest) = split("name=a%26b&read=stale&max_age_ms=5&limit=3").unwrap();
        assert_eq!(level, ReadLevel::Stale { max_age: Some(Duration::from_millis(5)) });
        assert_eq!(rest, "name=a%26b&limit=3");
        assert!(split("read=eventual").is_err());
        assert!(split("max_age_ms=5").is_err());
        assert!(split("read=stale&max_age_ms=x").is_err());
    }
}
