//! Handles the requests that open, keep alive and close sessions.

use axum::body::Body;
use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use quorate_api::problem::code;
use quorate_api::session::{Open, Session};
use quorate_machine::access::Level;
use quorate_machine::delta::DeltaResult;
use quorate_machine::number::whole;
use quorate_machine::{SessionCommand, SessionReply};
use quorate_ports::input::{self, Nothing};
use quorate_ports::{Caller, ErrorResponse};
use quorate_service::codec;

use super::session_admin::close_foreign;
use super::{Answer, App, Shared, to_json};
use crate::pipeline::check_session_name;
use crate::pipeline::lookups::catch_up;

/// `POST /v1/sessions`
pub(super) async fn open(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let body = app.bodies.read(body).await?;
    let Open { name, ttl_ms } = input::json(&body)?;
    if let Some(name) = &name {
        check_session_name(name).map_err(ErrorResponse::bad_request)?;
    }
    let reply = app.pipeline.run_session(&caller, SessionCommand::Open { name, ttl_ms }).await?;
    respond(if reply.created { StatusCode::CREATED } else { StatusCode::OK }, reply)
}

/// `POST /v1/sessions/{id}/keepalive`
pub(super) async fn keep_alive(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
    body: Body,
) -> Answer {
    let Nothing {} = input::json(&app.bodies.read(body).await?)?;
    let command = SessionCommand::KeepAlive { session: session_id(&id)? };
    let reply = app.pipeline.run_session(&caller, command).await?;
    respond(StatusCode::OK, reply)
}

/// `DELETE /v1/sessions/{id}`
pub(super) async fn close(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    Path(id): Path<String>,
) -> Answer {
    let session = session_id(&id)?;
    let closed = app.pipeline.run_session(&caller, SessionCommand::Close { session }).await;
    let reply = match closed.map_err(ErrorResponse::from) {
        Err(unknown) if unknown.body().code == code::SESSION_EXPIRED => {
            close_as_admin(&app, &caller, session).await?.ok_or(unknown)?
        }
        closed => closed?,
    };
    respond(StatusCode::OK, reply)
}

/// Closes the session of another token. `None` if there is none, or the caller is no administrator.
async fn close_as_admin(
    app: &App,
    caller: &Caller,
    session: u64,
) -> Result<Option<SessionReply>, ErrorResponse> {
    if !app.pipeline.is_secured() || app.pipeline.check_cluster(caller, Level::Admin).await.is_err() {
        return Ok(None);
    }
    catch_up(&app.pipeline).await?;
    if app.pipeline.read_state(|reader| reader.session(session))?.is_none() {
        return Ok(None);
    }
    let outcome = close_foreign(app, caller, &[session], &session.to_string()).await?.pop();
    Ok(outcome.and_then(|outcome| match outcome.result {
        DeltaResult::Reply(reply) => codec::decode(&reply).ok(),
        _ => None,
    }))
}

fn session_id(text: &str) -> Result<u64, ErrorResponse> {
    whole(text).filter(|id| *id > 0).ok_or_else(|| {
        ErrorResponse::bad_request(format!("{text:?} is not a session id; POST /v1/sessions returns one"))
    })
}

fn respond(status: StatusCode, reply: SessionReply) -> Answer {
    let SessionReply { session, next_sequence, ttl_ms, .. } = reply;
    let mut response = to_json(&Session { session, next_sequence, ttl_ms: Some(ttl_ms) })?;
    *response.status_mut() = status;
    Ok(response)
}
