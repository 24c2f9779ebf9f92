//! Handles the requests that open, keep alive and close sessions.

use axum::body::Body;
use axum::extract::{Extension, Path, State};
use axum::http::StatusCode;
use quorate_api::session::{Open, Session};
use quorate_machine::number::whole;
use quorate_machine::{SessionCommand, SessionReply, TTL_BOUNDS};

use super::input::{self, Nothing};
use super::{Answer, Shared, to_json};
use crate::access::Caller;
use crate::pipeline::check_session_name;
use crate::ports::ErrorResponse;

/// `POST /v1/sessions`
pub(super) async fn open(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let body = app.bodies.read(body).await?;
    let Open { name, ttl_ms } = input::json(&body)?;
    if let Some(name) = &name {
        check_session_name(name).map_err(ErrorResponse::bad_request)?;
    }
    let (least, most) = TTL_BOUNDS;
    if let Some(ttl) = ttl_ms.filter(|ttl| !(least..=most).contains(ttl)) {
        return Err(ErrorResponse::bad_request(format!(
            "ttl_ms is {ttl}, but must be from {least} to {most}"
        )));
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
    let command = SessionCommand::Close { session: session_id(&id)? };
    let reply = app.pipeline.run_session(&caller, command).await?;
    respond(StatusCode::OK, reply)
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
