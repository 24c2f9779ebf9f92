//! The HTTP API of a local fault detector.

use std::sync::Arc;
use std::time::Instant;

use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode, Uri};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_api::lfd::{self, DetailedLfdStatus, Done, HealthChange, Launch, LfdStatus};
use quorate_api::paths;
use quorate_api::view::{Heartbeat, Report};
use quorate_policy::detect::supervisor::Restart;
use quorate_ports::identity::{Kind, alive, check_signed};
use quorate_ports::input::{self, Nothing};
use quorate_ports::transcript::Transcript;
use quorate_ports::{ClusterHeader, ErrorResponse};
use quorate_storage::identity::valid_name;
use tokio::sync::{mpsc, oneshot, watch};

/// The state of the detector and its server, which the detector updates for its HTTP API and its
/// reports.
#[derive(Debug, Clone)]
pub(super) struct Published {
    pub(super) name: String,
    pub(super) gfd: String,
    pub(super) restart: Restart,
    pub(super) pid: Option<u32>,
    pub(super) heartbeats: u64,
    /// The number of the last heartbeat that the server has answered.
    pub(super) answered: u64,
    /// The last changes of the server's health, oldest first.
    pub(super) changes: Vec<HealthChange>,
    /// Why the global detector rejects this one's reports.
    pub(super) refused: Option<String>,
    pub(super) server: Report,
    /// The server's cluster, from its directory or from its answers.
    pub(super) cluster: Option<ClusterHeader>,
}

/// The last heartbeat of the global detector.
#[derive(Debug, Clone, Copy)]
pub(super) struct Heard {
    pub(super) at: Instant,
    number: u64,
}

/// A request to the detector's main loop, and the channel for its reply.
pub(super) struct Call(pub(super) Request, pub(super) oneshot::Sender<Result<&'static str, String>>);

pub(super) enum Request {
    Launch(Option<u64>),
    Stop,
    Hold,
}

/// The state that all handlers use.
pub(super) struct Shared {
    pub(super) calls: mpsc::Sender<Call>,
    pub(super) published: watch::Receiver<Published>,
    pub(super) gfd_heard: watch::Sender<Option<Heard>>,
    pub(super) transcript: Transcript,
}

pub(super) fn router(shared: Arc<Shared>) -> Router {
    Router::new()
        .route(paths::lfd::STATUS, get(show))
        .route(paths::lfd::LAUNCH, post(launch))
        .route(paths::lfd::STOP, post(stop))
        .route(paths::lfd::HOLD, post(hold))
        .route(paths::HEALTH, get(healthz))
        .route_layer(from_fn(input::no_params))
        .route(paths::lfd::HEARTBEAT, get(heartbeat))
        .with_state(shared)
}

/// `GET /v1/lfd`
async fn show(State(shared): State<Arc<Shared>>) -> Json<DetailedLfdStatus> {
    let published = shared.published.borrow().clone();
    let heard = *shared.gfd_heard.borrow();
    let mut status = DetailedLfdStatus::from(LfdStatus {
        name: published.name,
        gfd: published.gfd,
        restart: match published.restart {
            Restart::Always => lfd::Restart::Always,
            Restart::OnCommand => lfd::Restart::OnCommand,
            Restart::Never => lfd::Restart::Never,
        },
        pid: published.pid,
        heartbeats: published.heartbeats,
        gfd_silent_ms: heard.map(|heard| heard.at.elapsed().as_millis() as u64),
        refused: published.refused,
        server: published.server,
    });
    status.answered = Some(published.answered);
    status.gfd_heartbeat = heard.map(|heard| heard.number);
    status.changes = published.changes;
    Json(status)
}

/// `GET /v1/heartbeat`, sent by the global fault detector. The answer is a report on the server.
async fn heartbeat(
    State(shared): State<Arc<Shared>>,
    headers: HeaderMap,
    uri: Uri,
) -> Result<Json<Report>, ErrorResponse> {
    check_signed(&headers)?;
    let from: Heartbeat = input::params(&uri)?;
    if !valid_name(&from.from) {
        return Err(ErrorResponse::bad_request(format!("{:?} is not a detector's name", from.from)));
    }
    shared.gfd_heard.send_replace(Some(Heard { at: Instant::now(), number: from.number }));
    let report = shared.published.borrow().server.clone();
    shared.transcript.heartbeat_received(from.number, &report.lfd, &from.from);
    Ok(Json(report))
}

/// `GET /healthz`
async fn healthz(State(shared): State<Arc<Shared>>) -> Response {
    alive(Kind::Lfd, Some(&shared.published.borrow().name))
}

/// `POST /v1/launch {"after"?}`
async fn launch(State(shared): State<Arc<Shared>>, body: Bytes) -> Result<Response, ErrorResponse> {
    let Launch { after } = input::json(&body)?;
    Ok(shared.call(Request::Launch(after)).await)
}

/// `POST /v1/stop`: stops the server with SIGTERM, and keeps it down.
async fn stop(State(shared): State<Arc<Shared>>, body: Bytes) -> Result<Response, ErrorResponse> {
    let Nothing {} = input::json(&body)?;
    Ok(shared.call(Request::Stop).await)
}

/// `POST /v1/hold`: keeps the server down after it exits.
async fn hold(State(shared): State<Arc<Shared>>, body: Bytes) -> Result<Response, ErrorResponse> {
    let Nothing {} = input::json(&body)?;
    Ok(shared.call(Request::Hold).await)
}

impl Shared {
    async fn call(&self, request: Request) -> Response {
        let (reply, answer) = oneshot::channel();
        if self.calls.try_send(Call(request, reply)).is_err() {
            return (StatusCode::TOO_MANY_REQUESTS, "this detector has too many requests; try again later\n")
                .into_response();
        }
        match answer.await {
            Ok(Ok(text)) => Json(Done { done: text.to_owned() }).into_response(),
            Ok(Err(text)) => (StatusCode::CONFLICT, format!("{text}\n")).into_response(),
            Err(_) => (StatusCode::SERVICE_UNAVAILABLE, "this detector is shutting down\n").into_response(),
        }
    }
}
