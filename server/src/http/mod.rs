//! The HTTP API on `--listen`. docs/book/src/reference/http.md describes it.
//!
//! Every wait has a time limit, and connections, bodies, responses and watches are bounded in number and size.
//! The node bounds the number of commands that wait to be proposed.

mod batch;
mod body;
mod cluster;
mod connections;
mod copies;
mod dashboard;
mod diagnosis_token;
mod dispatch;
mod errors;
mod events;
mod fences;
mod gateway;
mod idempotency;
mod items;
mod local;
mod metrics;
mod nodes;
mod openapi;
mod operations;
mod options;
mod panics;
mod query;
mod renewals;
mod responses;
mod route;
pub(crate) mod routes;
mod session_admin;
mod sessions;
pub mod starting;
mod tokens;
mod transfer;
pub mod view;
mod watch;

use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, Bytes};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, HeaderValue, Request, Uri};
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use quorate_api::headers;
use quorate_api::problem::code;
use quorate_api::view::{Heartbeat, Replica};
use quorate_cluster::node::Node;
use quorate_ports::identity::ServerIdentity;
pub use quorate_ports::input;
use quorate_ports::origin::Allowed;
use quorate_ports::shares::Quota;
use quorate_ports::slots::Slots;
use quorate_ports::socket::Listener;
pub use quorate_ports::sse::{Events, UNBUFFERED};
use quorate_ports::threads::Threads;
use quorate_ports::tls::{self, Tls};
use quorate_ports::transcript::Transcript;
use quorate_ports::{ClusterHeader, ErrorResponse, Port};
use quorate_standby as standby;
use quorate_storage::identity::valid_name;
use quorate_storage::state_machine::EventSink;
use quorate_tls::{HttpCertificate, Keyring};
use tokio::sync::{OnceCell, Semaphore, watch as watch_channel};
use tokio::time::Instant;

use self::body::Bodies;
pub use self::dashboard::Dashboard;
pub use self::local::LocalCall;
use self::responses::Responses;
use self::view::ViewSource;
use self::watch::Hub;
use crate::backups::Backups;
use crate::pipeline::Pipeline;

/// Maximum number of watches and long polls. It is lower if the system allows few connections.
const MAX_WATCHES: usize = 10_000;
/// The slots that watches leave to other requests, but at most half of all.
const WITHOUT_WATCHES: usize = 4_064;
/// How many quarters of the clients' connections this port gets, unless there is a Redis port. The
/// text port gets the fourth one.
pub const QUARTERS: usize = 3;
/// The time limit for a membership change, which may have to wait until a learner has caught up.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);

/// The options of the HTTP port.
#[derive(Debug, Clone)]
pub struct HttpOptions {
    /// The server's name.
    pub name: String,
    /// The id of the server's process.
    pub pid: u32,
    /// The number of this launch by a local fault detector; 0 if no detector launched the server.
    pub incarnation: u64,
    /// Prints heartbeats and requests, if it is on.
    pub transcript: Transcript,
    /// The global fault detector whose view the cluster's status includes, if there is one.
    pub view: Option<ViewSource>,
    /// The web origins and the host names that are accepted.
    pub allowed: Allowed,
    /// What the dashboard's routes need.
    pub dashboard: Dashboard,
    /// How many quarters of the clients' connections the port gets.
    pub quarters: usize,
    /// The threads for connections and handshakes.
    pub threads: Threads,
    /// The operator's own certificate.
    pub certificate: Option<HttpCertificate>,
    /// Whether `/metrics` needs no token.
    pub metrics_open: bool,
    /// Whether other machines can connect although the cluster is not secured.
    pub insecure: bool,
    /// The address of the text port, if there is one.
    pub text: Option<String>,
    /// The embedding program's own routes.
    pub routes: Router,
    /// Whether the server is part of a node, whose manager gives it a vote.
    pub is_managed: bool,
    /// What the checkup tests of the node's flags.
    pub restore_check: crate::restore_check::RestoreCheck,
}

impl HttpOptions {
    /// Secures the port whose name in log lines is `port`.
    fn tls(&self, keyring: Keyring, port: &'static str) -> Tls {
        Tls::http(keyring, port, self.threads.clone()).with_certificate(self.certificate.clone())
    }

    /// Answers `GET /healthz`. The response identifies the process, and its replica once that is
    /// known. Detectors add their name and the heartbeat's number to the URL, for the transcript.
    /// Other parameters are ignored: a probe must not take a running server for dead.
    fn alive(&self, uri: &Uri, replica: Option<Replica>, leads: Option<u64>) -> Response {
        if self.transcript.on
            && let Ok(Heartbeat { from, number }) = input::params(uri)
            && valid_name(&from)
        {
            self.transcript.heartbeat_received(number, &self.name, &from);
        }
        let (name, pid, incarnation) = (self.name.clone(), self.pid, self.incarnation);
        let text = AppendHeaders(self.text.clone().map(|address| (headers::TEXT, address)));
        (text, ServerIdentity { name, pid, incarnation, replica, leads }.alive()).into_response()
    }
}

/// The state that all handlers share.
struct App {
    node: Node,
    pipeline: Pipeline,
    backups: Arc<Backups>,
    cluster: ClusterHeader,
    options: HttpOptions,
    /// The routes of local calls, with their full paths.
    local: Router,
    bodies: Bodies,
    responses: Responses,
    /// The OpenAPI description as JSON, once a client has asked for it.
    openapi: OnceCell<Bytes>,
    hub: Arc<Hub>,
    watches: Arc<Quota>,
    slots: Arc<Slots>,
    /// The spare slots that renewals may use. The others stay free for the detectors' heartbeats.
    spare_for_renewals: Semaphore,
    /// The exports that may run at the same time. Each has a thread, and a snapshot file.
    exports: Arc<Semaphore>,
    requests: AtomicU64,
    errors: AtomicU64,
    started: Instant,
}

type Shared = axum::extract::State<Arc<App>>;
type Answer = Result<Response, ErrorResponse>;

/// Serves a node on `listener` until `stop` becomes true, and then finishes the requests in
/// progress. With a `keyring`, it serves only connections with TLS.
///
/// # Errors
/// If the node's cluster id is invalid.
pub(crate) async fn serve(
    listener: Listener,
    pipeline: Pipeline,
    backups: Arc<Backups>,
    keyring: Option<Keyring>,
    options: HttpOptions,
    stop: watch_channel::Receiver<bool>,
) -> io::Result<()> {
    let node = pipeline.node().clone();
    let limits = connections::LIMITS.within(options.quarters);
    // A watch occupies its slot for a long time.
    let max_watches = MAX_WATCHES.min(limits.slots - WITHOUT_WATCHES.min(limits.slots / 2));
    let hub = Hub::new();
    let sink: Arc<dyn EventSink> = hub.clone();
    node.state().publish_to(sink).await;
    let cluster = ClusterHeader::new(node.cluster_id());
    let cluster = cluster.ok_or_else(|| io::Error::other("the cluster id is invalid"))?;
    let own = cluster.clone();
    let tls = keyring.map(|keyring| options.tls(keyring, limits.port));
    let port =
        Port::new(options.allowed.clone(), connections::urgent, move || Some(own.clone())).secured(tls);
    let port = Arc::new(port);
    let slots = Slots::with_reserve(limits, pipeline.is_secured());
    let app = Arc::new(App {
        cluster,
        bodies: Bodies::new(node.state().blocking(), node.state().memory()),
        responses: Responses::new(node.state().memory()),
        openapi: OnceCell::new(),
        node,
        pipeline,
        backups,
        local: local::router(options.routes.clone()),
        options,
        hub: Arc::clone(&hub),
        watches: Quota::new(max_watches),
        slots: Arc::clone(&slots),
        spare_for_renewals: Semaphore::new(limits.spare.div_ceil(2)),
        exports: Arc::new(Semaphore::new(2)),
        requests: AtomicU64::new(0),
        errors: AtomicU64::new(0),
        started: Instant::now(),
    });
    let serving = connections::serve(listener, Arc::clone(&app), router(Arc::clone(&app)), port, stop);
    let serving = app.node.standby().enter(|| standby::spawn(serving));
    tokio::select! {
        served = serving => served.map_err(|_| io::Error::other("its task has panicked"))?,
        never = tls::follow(app.options.certificate.clone()) => match never {},
        never = app.pipeline.follow_revocations(|| slots.tokens(), |ended| slots.end_held_by(ended)) => {
            match never {}
        }
        never = app.options.dashboard.follow_members(&app.node) => match never {},
        never = watch::keep(&app.hub, &app.node) => match never {},
    }
}

fn router(app: Arc<App>) -> Router {
    let router = routes::all()
        .into_iter()
        .fold(Router::new(), |router, route| router.route(route.path, route.handler(&app)));
    router.fallback(page_or_not_found).method_not_allowed_fallback(wrong_method).with_state(app)
}

/// The dashboard's files are not part of the API, so they are not in the table of routes.
async fn page_or_not_found(app: Shared, request: Request<Body>) -> Answer {
    dashboard::page::respond(&request, &app.options.dashboard.origins).ok_or_else(|| not_found(request.uri()))
}

fn not_found(uri: &Uri) -> ErrorResponse {
    ErrorResponse::new(
        404,
        code::NOT_FOUND,
        format!("there is nothing at {}; the HTTP reference in the Quorate book lists the paths", uri.path()),
    )
}

async fn wrong_method(request: Request<Body>) -> ErrorResponse {
    let text = format!(
        "{} does not work on {}: commands are POST, queries GET, and the HTTP reference in the Quorate book \
         lists the other paths",
        request.method(),
        request.uri().path()
    );
    ErrorResponse::new(405, code::BAD_REQUEST, text)
}

/// Drops the URL and the headers of a request, which point into hyper's read buffer.
fn release_head(request: &mut Request<Body>) {
    *request.uri_mut() = Uri::default();
    request.headers_mut().clear();
}

/// A JSON response that reuses the memory of the request's headers. hyper then reuses it for the next
/// request.
fn json_for(request: &mut Request<Body>, body: impl Into<Body>) -> Response {
    let mut headers = std::mem::take(request.headers_mut());
    headers.clear();
    json_with(headers, body.into())
}

fn json(body: impl Into<Body>) -> Response {
    json_with(HeaderMap::new(), body.into())
}

fn json_with(mut headers: HeaderMap, body: Body) -> Response {
    headers.insert(CONTENT_TYPE, const { HeaderValue::from_static("application/json") });
    let mut response = Response::new(body);
    *response.headers_mut() = headers;
    response
}

fn to_json(value: &impl serde::Serialize) -> Answer {
    let body = serde_json::to_vec(value).map_err(|e| ErrorResponse::new(500, code::FAILED, e.to_string()))?;
    Ok(json(body))
}
