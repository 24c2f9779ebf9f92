//! Handles the requests for tokens, and shows the administrative acts.

use axum::body::Body;
use axum::extract::{Extension, State};
use quorate_api::authority::{AuthorityChange, AuthorityChanged, Step};
use quorate_api::tokens::{Act, Audit, Hash, Token, TokenChange, TokenChanged, Tokens};
use quorate_cluster::node::ReadLevel;
use quorate_machine::access::{AccessCommand, CLUSTER, Grant};
use quorate_tls::{Keyring, fingerprint};

use super::cluster::parse;
use super::{Answer, App, Shared, to_json};
use crate::access::Caller;
use crate::ports::ErrorResponse;

/// `GET /v1/cluster/tokens`
pub(super) async fn list(State(app): Shared, Extension(caller): Extension<Caller>) -> Answer {
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    let principals = app.pipeline.look_as(&caller, |reader, _| reader.principals())?;
    let tokens = principals.into_iter().map(|principal| Token {
        name: principal.name,
        allow: principal.allow.iter().map(ToString::to_string).collect(),
        created_ms: principal.created,
        expires_ms: principal.expires,
    });
    to_json(&Tokens { tokens: tokens.collect() })
}

/// `POST /v1/cluster/tokens`
pub(super) async fn change(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let command = match parse(&app, body).await? {
        TokenChange::Create { name, hash, allow, ttl_ms } => {
            let allow = allow.iter().map(|text| grant(&app, text)).collect::<Result<_, _>>()?;
            AccessCommand::CreateToken { name, hash: hash.0, allow, ttl_ms }
        }
        TokenChange::Rotate { name, hash } => AccessCommand::RotateToken { name, hash: hash.0 },
        TokenChange::Revoke { name } => AccessCommand::RevokeToken { name },
        TokenChange::CreateServer { hash, uses, ttl_ms } => {
            AccessCommand::CreateServerToken { hash: hash.0, uses, ttl_ms }
        }
    };
    let revision = app.pipeline.run_access(&caller, &command).await?;
    let authority = match command {
        AccessCommand::CreateServerToken { .. } => app.pipeline.look(|reader| reader.authority())?,
        _ => None,
    };
    let certificate = authority.and_then(|authority| authority.certificates.into_iter().next());
    let authority = certificate.and_then(|certificate| fingerprint(&certificate.into()));
    to_json(&TokenChanged { revision, authority: authority.map(Hash) })
}

/// `POST /v1/cluster/authority`
pub(super) async fn replace_authority(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Answer {
    let AuthorityChange { replace } = parse(&app, body).await?;
    let (finish, step) = match replace {
        Step::Begin => (false, "begin"),
        Step::Finish => (true, "finish"),
    };
    app.pipeline.primary().await?;
    app.pipeline.note(&caller, "replace_authority", step).await?;
    app.node.replace_authority(finish).await?;
    let authority = app.node.keyring().map(Keyring::fingerprint).unwrap_or_default();
    to_json(&AuthorityChanged { authority: Hash(authority) })
}

/// `GET /v1/cluster/audit`
pub(super) async fn audit(State(app): Shared, Extension(caller): Extension<Caller>) -> Answer {
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    let acts = app.pipeline.look_as(&caller, |reader, _| reader.acts())?.into_iter().map(|act| Act {
        revision: act.revision,
        time_ms: act.time,
        by: Some(act.by).filter(|by| !by.is_empty()),
        act: act.act,
        subject: act.subject,
    });
    to_json(&Audit { acts: acts.collect() })
}

/// Parses a permission, and checks that its service exists.
fn grant(app: &App, text: &str) -> Result<Grant, ErrorResponse> {
    let grant: Grant = text.parse().map_err(ErrorResponse::bad_request)?;
    let registry = app.node.state().registry();
    match &grant.service {
        Some(name) if name != CLUSTER && registry.get(name).is_none() => {
            let names = registry.names().join(", ");
            let text = format!(
                "{text:?} is not a permission: there is no service {name}; there are: {names}, {CLUSTER}"
            );
            Err(ErrorResponse::bad_request(text))
        }
        _ => Ok(grant),
    }
}
