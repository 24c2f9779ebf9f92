//! Handles the requests for tokens, and shows the administrative acts.

use axum::body::Body;
use axum::extract::{Extension, State};
use quorate_api::authority::{AuthorityChange, AuthorityChanged, Step};
use quorate_api::local;
use quorate_api::tokens::{
    Act, Audit, Hash, JoinToken, JoinTokens, Rotation, Token, TokenChange, TokenChanged, TokenEffects,
    TokenUpdate, Tokens,
};
use quorate_cluster::node::ReadLevel;
use quorate_machine::access::{AccessCommand, CLUSTER, Grant, Principal, join_token_name, unknown_token};
use quorate_machine::secrets;
use quorate_ports::{Caller, ErrorResponse};
use quorate_service::Service as _;
use quorate_services::keys::Keys;
use quorate_services::keyspace::Store;
use quorate_services::kv::Kv;
use quorate_services::queues::Queues;
use quorate_services::schedules::Schedules;
use quorate_tls::{Keyring, Secret, fingerprint};
use schemars::JsonSchema;
use serde::Serialize;

use super::cluster::parse;
use super::{Answer, App, Shared, to_json};
use crate::backups::takes_access_away;
use crate::pipeline::lookups::catch_up;
use crate::pipeline::service_names;
use crate::schedules;

/// From this length on, an unknown name may be a secret that lacks its prefix, or a part of one.
const LONG_NAME: usize = 20;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// The answer to a change of a token.
#[derive(Serialize, JsonSchema)]
pub(super) struct TokenChangedWithEffects {
    #[serde(flatten)]
    changed: TokenChanged,
    #[serde(flatten)]
    effects: TokenEffects,
}

/// `GET /v1/cluster/tokens`
pub(super) async fn list(State(app): Shared, Extension(caller): Extension<Caller>) -> Answer {
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    let (principals, mut schedules) = app
        .pipeline
        .read_state_as(&caller, |reader, _| Ok((reader.principals()?, schedules::by_author(reader)?)))?;
    let tokens = principals.into_iter().map(|principal| Token {
        name: redacted(&principal.name),
        allow: principal.allow.iter().map(|grant| redacted(&grant.to_string())).collect(),
        created_ms: principal.created,
        expires_ms: principal.expires,
        schedules: Some(schedules.remove(&principal.id).unwrap_or_default()),
    });
    to_json(&Tokens { tokens: tokens.collect() })
}

/// `GET /v1/cluster/join-tokens`
pub(super) async fn list_join_tokens(State(app): Shared, Extension(caller): Extension<Caller>) -> Answer {
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    let mut answer = JoinTokens::default();
    for token in app.pipeline.read_state_as(&caller, |reader, _| reader.join_tokens())? {
        let mut shown = JoinToken::default();
        (shown.name, shown.uses, shown.expires_ms) =
            (join_token_name(&token.hash), token.uses, token.expires);
        shown.created_by = token.creator.as_deref().map(redacted);
        answer.join_tokens.push(shown);
    }
    answer.join_tokens.sort_by_key(|token| token.expires_ms);
    to_json(&answer)
}

/// `POST /v1/cluster/tokens`
pub(super) async fn change(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let command = match parse(&app, body).await? {
        TokenChange::Create { name, hash, allow, ttl_ms } => {
            secrets::refuse("the token's name", &name).map_err(ErrorResponse::bad_request)?;
            let allow = allow.iter().map(|text| grant(&app, text)).collect::<Result<_, _>>()?;
            AccessCommand::CreateToken { name, hash: hash.0, allow, ttl_ms }
        }
        TokenChange::Rotate { name, hash } => {
            AccessCommand::RotateToken { name: find_rotatable(&app, name).await?, hash: hash.0 }
        }
        TokenChange::Revoke { name } => match find(&app, name).await? {
            Found::Caller(name) => AccessCommand::RevokeToken { name },
            Found::Join(hash) => AccessCommand::RevokeServerToken { hash },
        },
        TokenChange::CreateServer { hash, uses, ttl_ms } => {
            AccessCommand::CreateServerToken { hash: hash.0, uses, ttl_ms }
        }
    };
    let mut answer = run(&app, &caller, &command).await?;
    let authority = match command {
        AccessCommand::CreateServerToken { .. } => app.pipeline.read_state(|reader| reader.authority())?,
        _ => None,
    };
    let certificate = authority.and_then(|authority| authority.certificates.into_iter().next());
    answer.changed.authority = certificate.and_then(|certificate| fingerprint(&certificate.into())).map(Hash);
    to_json(&answer)
}

/// `POST /v1/cluster/permissions`
pub(super) async fn update(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let TokenUpdate { name, allow, .. } = parse(&app, body).await?;
    let allow = allow.iter().map(|text| grant(&app, text)).collect::<Result<_, _>>()?;
    let Found::Caller(name) = find(&app, name).await? else {
        return Err(ErrorResponse::bad_request("a join token has no permissions that could change"));
    };
    to_json(&run(&app, &caller, &AccessCommand::UpdateToken { name, allow }).await?)
}

async fn run(
    app: &App,
    caller: &Caller,
    command: &AccessCommand,
) -> Result<TokenChangedWithEffects, ErrorResponse> {
    let mut effects = effects_of(app, command).await?;
    let revision = app.pipeline.run_access(caller, command).await?;
    if takes_access_away(command) {
        effects.not_backed_up = app.backups.lacks_after_wait(revision).await;
    }
    Ok(TokenChangedWithEffects { changed: TokenChanged { revision, authority: None }, effects })
}

/// Reads before the command runs, because the primary pauses the schedules right after it.
async fn effects_of(app: &App, command: &AccessCommand) -> Result<TokenEffects, ErrorResponse> {
    let mut effects = TokenEffects::default();
    let (name, allow) = match command {
        AccessCommand::RevokeToken { name } => (name, &[][..]),
        AccessCommand::UpdateToken { name, allow } => (name, &allow[..]),
        _ => return Ok(effects),
    };
    catch_up(&app.pipeline).await?;
    let change = |author: &mut Principal| {
        if author.name == *name {
            author.allow = allow.to_vec();
        }
    };
    effects.stopped_schedules = app.pipeline.read_state(|reader| schedules::stopped_by(reader, change))?;
    Ok(effects)
}

/// `POST /v1/cluster/rotations`
pub(super) async fn rotate(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let Rotation { name, hash, grace_ms, .. } = parse(&app, body).await?;
    if grace_ms > Rotation::MAX_GRACE_DAYS * DAY_MS {
        let text = format!("a grace period lasts at most {} days", Rotation::MAX_GRACE_DAYS);
        return Err(ErrorResponse::bad_request(text));
    }
    let name = find_rotatable(&app, name).await?;
    let command = AccessCommand::RotateWithGrace { name, hash: hash.0, grace_ms };
    to_json(&run(&app, &caller, &command).await?)
}

/// A token that a request names.
enum Found {
    Caller(String),
    Join([u8; 32]),
}

/// Finds a token by its name or its secret. A text that may be a secret reaches neither the log nor
/// the error.
async fn find(app: &App, text: String) -> Result<Found, ErrorResponse> {
    let is_short = text.len() < LONG_NAME;
    if (is_short && !text.contains(':')) || !app.pipeline.is_secured() {
        return Ok(Found::Caller(text));
    }
    catch_up(&app.pipeline).await?;
    // The secret is the last part of both kinds of tokens.
    let secret = format!("q1.{}", text.trim().rsplit('.').next().unwrap_or_default());
    let hash = secret.parse().ok().map(|secret: Secret| secret.hash());
    let found = app.pipeline.read_state(|reader| {
        let mut joins = reader.join_tokens()?.into_iter().map(|token| token.hash);
        if let Some(join) = joins.find(|join| Some(*join) == hash || join_token_name(join) == text) {
            return Ok(Some(Found::Join(join)));
        }
        let mut caller = hash.map(|hash| reader.principal(&hash)).transpose()?.flatten();
        if caller.is_none() {
            caller = reader.principals()?.into_iter().find(|principal| principal.name == text);
        }
        Ok(caller.map(|principal| Found::Caller(principal.name)))
    })?;
    found.ok_or_else(|| unknown_token(if is_short { &text } else { "with this name or secret" }).into())
}

async fn find_rotatable(app: &App, text: String) -> Result<String, ErrorResponse> {
    match find(app, text).await? {
        Found::Caller(name) => Ok(name),
        Found::Join(_) => {
            Err(ErrorResponse::bad_request("a join token cannot be rotated: revoke it, and create a new one"))
        }
    }
}

/// Rows from release 0.2.0 may contain a secret that somebody gave as a name.
fn redacted(text: &str) -> String {
    secrets::redact(text).into_owned()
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
    // Each member must store the new keys. The replacement itself deals with silent ones.
    let rooms = app.node.rooms().await.into_iter().filter_map(|(info, room)| Some((info.name, room.ok()?)));
    crate::room::check("replace the certificate authority", &Vec::from_iter(rooms))?;
    app.pipeline.note(&caller, "replace_authority", step).await?;
    app.node.replace_authority(finish).await?;
    let authority = app.node.keyring().map(Keyring::fingerprint).unwrap_or_default();
    to_json(&AuthorityChanged { authority: Hash(authority) })
}

/// `GET /v1/cluster/audit`
pub(super) async fn audit(State(app): Shared, Extension(caller): Extension<Caller>) -> Answer {
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    let acts = app.pipeline.read_state_as(&caller, |reader, _| reader.acts())?.into_iter().map(|act| Act {
        revision: act.revision,
        time_ms: act.time,
        by: Some(redacted(&act.by)).filter(|by| !by.is_empty()),
        act: act.act,
        subject: redacted(&act.subject),
    });
    to_json(&Audit { acts: acts.collect() })
}

/// Parses a permission, and checks that its service exists. The permission gets the service's full name,
/// so that it never covers a user's service with the same short name.
fn grant(app: &App, text: &str) -> Result<Grant, ErrorResponse> {
    secrets::refuse("a permission", text).map_err(ErrorResponse::bad_request)?;
    let grant: Grant = text.parse().map_err(ErrorResponse::bad_request)?;
    let registry = app.node.state().registry();
    if let Some(service) = grant.service.as_deref().and_then(|name| registry.resolve(name)) {
        let instead = match service.name() {
            Keys::NAME => Some("keys needs permissions for counter and register"),
            Kv::NAME => Some("kv needs permissions for counter and register"),
            Store::NAME => Some("keyspace needs permissions for redis"),
            Queues::NAME => Some("queues needs permissions for jobs"),
            Schedules::NAME => Some("schedules needs permissions for jobs"),
            _ => None,
        };
        if let Some(instead) = instead {
            return Err(ErrorResponse::bad_request(format!("{text:?} would permit nothing: {instead}")));
        }
        return Ok(Grant { service: Some(service.name().to_owned()), ..grant });
    }
    let mut names = service_names(registry);
    if app.options.routes.has_routes() {
        names.push(local::PERMISSION);
    }
    match &grant.service {
        Some(name) if name != CLUSTER && !names.contains(&name.as_str()) => {
            let names = names.join(", ");
            let text = format!(
                "{text:?} is not a permission: there is no service {name}; there are: {names}, {CLUSTER}"
            );
            Err(ErrorResponse::bad_request(text))
        }
        _ => Ok(grant),
    }
}
