//! Handles queries at the three read levels.

pub(super) mod batch;
mod binary;
mod long_poll;
pub(super) mod many_keys;

use std::pin::pin;
use std::time::Duration;

use axum::extract::{Extension, Path, Request, State};
use axum::http::{Uri, Version};
use quorate_api::problem::code;
use quorate_cluster::node::{Node, ReadLevel, ReadPoint};
use quorate_cluster::stages;
use quorate_machine::{BadRequest, QueryError, Waits};
use quorate_ports::{Caller, ErrorResponse};
use quorate_service::{Millis, Refusal, Service as _};
use quorate_services::kv::Kv;
use serde::Deserialize;

use super::gateway::{bad, push_fields};
use super::watch::changes;
use super::{Answer, App, Shared, json_for, release_head};
use crate::panics::{Panicked, contain, decoding};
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
    mut request: Request,
) -> Answer {
    app.pipeline.identify(&caller).await?;
    let service = find_service(&app.node, &service)?.name();
    ask(&app, &caller, service, &name, &mut request).await
}

/// `GET /v1/kv/changes`
pub(super) async fn get_changes(app: Shared, caller: Extension<Caller>, request: Request) -> Answer {
    get(app, caller, Path((Kv::NAME.to_owned(), changes::NAME.to_owned())), request).await
}

/// Runs the query `name` of `service`.
pub(super) async fn ask(
    app: &App,
    caller: &Caller,
    service: &str,
    name: &str,
    request: &mut Request,
) -> Answer {
    let (level, fields) = split_params(request.uri().query().unwrap_or_default())?;
    let is_http2 = request.version() == Version::HTTP_2;
    let accepts_binary = name == "get" && service == Kv::NAME && binary::is_accepted(request.headers());
    release_head(request);
    if name == changes::NAME && service == Kv::NAME {
        let answer = Box::pin(changes::answer(app, caller, level, &fields, is_http2)).await?;
        return Ok(json_for(request, app.responses.admit(answer)?));
    }
    let query = Query { app, caller, service, name, fields: &fields, level };
    let first = pin!(async {
        let point = app.pipeline.read_point(caller, level).await?;
        if accepts_binary && let Some(bytes) = binary::read(app, caller, &fields, point) {
            return Ok(First::Binary(bytes));
        }
        let (answer, wait) = query.answer(point).await?;
        Ok::<_, RequestError>(wait.map_or(First::Final(answer), |wait| First::Waits(point, wait)))
    });
    // The wait of a long poll is not measured.
    let answer = match timed(app, service, name, first).await? {
        First::Binary(bytes) => return Ok(binary::response(app.responses.admit(bytes)?)),
        First::Final(answer) => answer,
        // Boxed, so that it does not make the future of other queries larger.
        First::Waits(point, wait) => Box::pin(long_poll::hold(&query, point, wait, is_http2)).await,
    };
    Ok(json_for(request, app.responses.admit(answer?)?))
}

/// Runs `read`, and counts it in the metrics as the query `name` of `service`.
async fn timed<R>(app: &App, service: &str, name: &str, read: impl Future<Output = R>) -> R {
    let (result, stages) = stages::timed(pin!(read)).await;
    let requests = &app.pipeline.metrics().requests;
    requests.finished(requests.series("http", service), name, &stages);
    result
}

/// The answer to a query.
type Json = Result<Vec<u8>, ErrorResponse>;

/// The result of the first read for a query.
enum First {
    Binary(Vec<u8>),
    Final(Json),
    /// A long poll wants to wait on this topic, for this long.
    Waits(ReadPoint, (String, Millis)),
}

/// A query, which may have to run several times.
struct Query<'a> {
    app: &'a App,
    caller: &'a Caller,
    service: &'a str,
    name: &'a str,
    /// The URL's parameters, without those of the read level.
    fields: &'a str,
    level: ReadLevel,
}

impl Query<'_> {
    /// Returns the answer in this server's state. If that is not final, it comes with the topic on which
    /// the query wants to wait, and for how long.
    async fn answer(&self, point: ReadPoint) -> Result<(Json, Option<(String, Millis)>), RequestError> {
        let Self { app, caller, service, name, fields, .. } = *self;
        let registry = app.node.state().registry();
        loop {
            let run = || {
                app.pipeline.read_state_as(caller, |machine, user| {
                    let mut permitted = user.check_query(registry, service, name, fields);
                    if permitted.is_err()
                        && let Some(service) = registry.get(service)
                    {
                        match may_query(machine, user, &**service, name, fields) {
                            Ok(true) => permitted = Ok(()),
                            Ok(false) => {}
                            Err(error) => {
                                return Ok(Ok((machine.revision(), (Err(error.into()), Waits::default()))));
                            }
                        }
                    }
                    Ok(permitted
                        .map(|()| (machine.revision(), machine.ask(service, name, fields, point.clocks))))
                })
            };
            let (revision, (answer, waits)) = match contain("a query", service, run) {
                Ok(answered) => answered??,
                Err(panicked) => return Ok((Err(as_refusal(&panicked)), None)),
            };
            if waits.uptime.is_none() || matches!(answer, Err(QueryError::Damage(_))) {
                let answer = answer.map_err(|error| self.problem(error)).map(|mut answer| {
                    let age = point.age.filter(|_| matches!(self.level, ReadLevel::Stale { .. }));
                    push_fields(&mut answer, 0, revision, age);
                    answer
                });
                return Ok((answer, waits.topic));
            }
            app.pipeline.await_tick(revision).await?;
        }
    }

    fn problem(&self, error: QueryError) -> ErrorResponse {
        let Self { app, service, name, .. } = *self;
        match error {
            QueryError::Refused(refusal) => refusal.into(),
            QueryError::BadRequest(BadRequest::UnknownName(text)) => {
                bad(service, BadRequest::UnknownName(with_command_hint(&app.node, service, name, text)))
            }
            QueryError::BadRequest(e) => bad(service, e),
            QueryError::UnknownService => {
                RequestError::unknown_service(service, app.node.state().registry()).into()
            }
            QueryError::Failed(cause) => as_refusal(&Panicked::log("a query", service, &cause)),
            QueryError::Damage(damage) => failed(&app.node, damage).into(),
        }
    }
}

/// Marks the panic of a query as a refusal, so that clients before 0.6.0 do not retry it either.
fn as_refusal(panicked: &Panicked) -> ErrorResponse {
    Refusal::new(code::PANICKED, panicked.to_string()).with_status(500).into()
}

/// Returns the error text for an unknown query. It has a hint if a command has the same name.
fn with_command_hint(node: &Node, service: &str, name: &str, text: String) -> String {
    let found = node.state().registry().get(service);
    let found = found.and_then(|found| decoding(service, || found.command_from_json(name, b"{}")).ok());
    match found {
        // Missing fields also show that the command exists.
        Some(Ok(_) | Err(BadRequest::Fields(_))) => {
            format!("{name} is a command, not a query: send it with POST, its fields as a JSON body")
        }
        Some(Err(BadRequest::UnknownName(_))) | None => text,
    }
}

/// The read level of a request whose fields are in its body.
fn level_of(uri: &Uri) -> Result<ReadLevel, ErrorResponse> {
    let (level, fields) = split_params(uri.query().unwrap_or_default())?;
    if !fields.is_empty() {
        return Err(ErrorResponse::bad_request(
            "this URL takes only read and max_age_ms; send the rest in the body",
        ));
    }
    Ok(level)
}

/// Splits the parameters into the read level, and the rest, which are the query's own fields.
fn split_params(params: &str) -> Result<(ReadLevel, String), ErrorResponse> {
    let own = |pair: &&str| !(pair.starts_with("read=") || pair.starts_with("max_age_ms="));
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
    Ok((level, rest.join("&")))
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
