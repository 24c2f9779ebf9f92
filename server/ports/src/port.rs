//! Serves one HTTP connection, by the rules that all ports share.

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::header::{CONNECTION, HeaderValue};
use axum::http::{Method, Request, Uri};
use axum::response::{IntoResponse, Response};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_api::problem::code;
use tokio::time::timeout;

use crate::caller::Caller;
use crate::close::{hang_up, last_answer};
use crate::cluster_header::{ClusterHeader, OwnCluster};
use crate::http2;
use crate::line::Greeter;
use crate::origin::{self, Allowed, OriginDecision};
use crate::parse_errors::ErrorExplainer;
use crate::problem::ErrorResponse;
use crate::request_body::RequestBody;
use crate::response::{ConnectionClosed, TrackedBody};
use crate::slots::{ConnectionSlot, InFlight, Kind};
use crate::socket::{Connection, UNSENT_BYTES};
use crate::stalls::StallDetector;
use crate::stream::Stream;
use crate::tls::{self, Secured, Tls};

/// Maximum size of the read buffer of an HTTP/1.1 connection, which must hold a request's whole head.
/// The margin is for the names of the method and the version, separators, and line ends.
const READ_BUFFER: usize = http2::MAX_HEAD as usize + (8 << 10);

/// After how many milliseconds a rejected client may retry.
pub const RETRY_MS: u64 = 1000;

/// Serves HTTP connections by the rules that all ports share.
pub struct Port {
    allowed: Allowed,
    /// Selects the requests that are executed even if all slots are taken: those of detectors and
    /// managers.
    urgent: fn(&Method, &Uri) -> bool,
    cluster: Box<OwnCluster>,
    /// Each HTTP/2 connection holds a clone, so that they can be counted.
    http2: Arc<()>,
    /// `None` if the cluster is not secured.
    tls: Option<Tls>,
    /// Serves the connections that use the line protocol.
    greeter: Option<Greeter>,
}

/// Why a port has no room for a request.
#[derive(Debug, Clone, Copy)]
pub enum Full {
    /// All slots are taken, and this connection has a spare or a reserved one.
    Connections,
    /// The HTTP/2 connections have too many requests in progress.
    Requests,
}

impl IntoResponse for Full {
    fn into_response(self) -> Response {
        let response = overloaded(self).into_response();
        match self {
            Self::Connections => closing(response),
            Self::Requests => response,
        }
    }
}

/// Closes the connection after this response.
pub fn closing(mut response: Response) -> Response {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

impl Port {
    /// Creates a port without TLS. It serves `urgent` requests even if all slots are taken.
    pub fn new(
        allowed: Allowed,
        urgent: fn(&Method, &Uri) -> bool,
        cluster: impl Fn() -> Option<ClusterHeader> + Send + Sync + 'static,
    ) -> Self {
        Self { allowed, urgent, cluster: Box::new(cluster), http2: Arc::default(), tls: None, greeter: None }
    }

    /// Also answers `<C1, client>` of the line protocol.
    #[must_use]
    pub fn greeting(self, greeter: Greeter) -> Self {
        Self { greeter: Some(greeter), ..self }
    }

    /// Serves only connections with TLS, if there is some.
    #[must_use]
    pub fn secured(self, tls: Option<Tls>) -> Self {
        let allowed = if tls.is_some() { self.allowed.over_tls() } else { self.allowed };
        Self { allowed, tls, ..self }
    }

    /// Whether the port serves only connections with TLS.
    pub fn is_secured(&self) -> bool {
        self.tls.is_some()
    }

    /// Serves one connection until it ends. `answer` handles the accepted requests.
    pub async fn serve<F>(
        self: Arc<Self>,
        connection: impl Into<Connection>,
        slot: ConnectionSlot,
        answer: impl Fn(Request<Body>) -> F + Sync,
    ) where
        F: Future<Output = Response> + Send,
    {
        self.serve_boxed(connection.into(), slot, &|request| answer(request).boxed()).await;
    }

    /// Not generic, so that hyper is compiled once for all callers.
    #[inline(never)]
    fn serve_boxed<'a, 'r: 'a>(
        &'a self,
        connection: Connection,
        slot: ConnectionSlot,
        answer: &'a (dyn Fn(Request<Body>) -> BoxFuture<'r, Response> + Sync),
    ) -> BoxFuture<'a, ()> {
        let unless_full = move |request, full: Option<Full>| match full {
            Some(full) => ready(full.into_response()).boxed(),
            None => answer(request),
        };
        self.serve_all(connection, Arc::new(slot), unless_full).boxed()
    }

    /// Like [`Self::serve`], but `answer` also gets the requests for which there is no room.
    pub async fn serve_all<F>(
        &self,
        connection: Connection,
        slot: Arc<ConnectionSlot>,
        answer: impl Fn(Request<Body>, Option<Full>) -> F + Sync,
    ) where
        F: Future<Output = Response> + Send,
    {
        let stall = Arc::clone(&slot.activity.stall);
        let stream = match connection {
            Connection::Tcp(stream) => stream,
            Connection::Simulated(stream) => {
                let stream = Stream::Simulated(StallDetector { stream, stall });
                let plain = Secured { stream, is_http2: false, member: None };
                // Boxed, so that it takes no memory in real connections.
                return Box::pin(self.serve_requests(plain, slot, answer)).await;
            }
        };
        let _ = stream.set_nodelay(true);
        #[cfg(target_os = "linux")]
        let _ = socket2::SockRef::from(&stream).set_tcp_notsent_lowat(UNSENT_BYTES as u32);
        if let Some(greeter) = &self.greeter {
            let limit = if self.is_secured() { tls::LIMIT } else { Duration::MAX };
            let Ok(is_line) = timeout(limit, Greeter::begins(&stream)).await else { return };
            if is_line {
                // Boxed, so that it takes no memory in HTTP connections.
                return Box::pin(greeter.serve(stream, slot, self.is_secured())).await;
            }
        }
        // Created first, so that a replacement during the handshake also ends the connection.
        let distrust = self.tls.as_ref().map(|tls| Box::pin(tls.distrust()));
        let secured = match &self.tls {
            None => {
                let is_http2 = http2::begins(&stream).await;
                Secured { stream: Stream::plain(stream, stall), is_http2, member: None }
            }
            // Boxed, so that it takes no memory in plain connections.
            Some(tls) => match Box::pin(tls.accept(stream, stall)).await {
                Some(secured) => secured,
                None => return,
            },
        };
        match distrust.filter(|_| secured.member.is_some()) {
            None => self.serve_requests(secured, slot, answer).await,
            // The certificate may have been signed with a stolen key.
            Some(distrust) => tokio::select! {
                biased;
                () = distrust => {}
                () = Box::pin(self.serve_requests(secured, slot, answer)) => {}
            },
        }
    }

    async fn serve_requests<F>(
        &self,
        connection: Secured,
        slot: Arc<ConnectionSlot>,
        answer: impl Fn(Request<Body>, Option<Full>) -> F + Sync,
    ) where
        F: Future<Output = Response> + Send,
    {
        let Secured { stream, is_http2, member } = connection;
        let member = member.map(Caller::Member);
        let answer = &answer;
        // One future for all steps: each further layer would hold a copy of the request.
        let service = service_fn(|request: Request<Incoming>| {
            let mut request = request.map(|body| Body::new(RequestBody::new(body)));
            if let Some(member) = &member {
                request.extensions_mut().insert(member.clone());
            }
            let (in_flight, kind) = (InFlight::begin(&slot), slot.kind);
            async move {
                let in_flight = in_flight.ok_or(ConnectionClosed)?;
                let cluster = (self.cluster)();
                let (own_answer, page) = self.check(&request, cluster.as_ref());
                let full = self.lacks_room(&request, kind, &in_flight);
                let mut response = match own_answer {
                    Some(response) => *response,
                    None => answer(request, full).await,
                };
                // The process may have joined a cluster during the request.
                if let Some(cluster) = cluster.or_else(|| (self.cluster)()) {
                    cluster.mark(&mut response);
                }
                if let Some(page) = page {
                    origin::share(&mut response, page);
                }
                Ok::<_, ConnectionClosed>(response.map(|body| TrackedBody { body, in_flight }))
            }
        });
        if is_http2 {
            // Boxed, so that it takes no memory in HTTP/1.1 connections.
            return Box::pin(http2::serve(stream, service, &self.http2)).await;
        }
        let stream = ErrorExplainer::new(stream, &*self.cluster);
        // An error means that the client closed the connection, or sent bytes that are not HTTP and
        // got a 400.
        let _ = hyper::server::conn::http1::Builder::new()
            // `Slots` enforces this limit. Hyper would set a timer for each request.
            .header_read_timeout(None)
            // Otherwise each connection would keep a buffer as large as its largest response.
            .writev(true)
            .max_buf_size(READ_BUFFER)
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }

    /// Checks the head of a request. Returns the response if the port answers it itself, and the origin
    /// of a foreign page that may read the response.
    fn check(
        &self,
        request: &Request<Body>,
        cluster: Option<&ClusterHeader>,
    ) -> (Option<Box<Response>>, Option<HeaderValue>) {
        let page = match self.allowed.check(request) {
            OriginDecision::Accepted => None,
            OriginDecision::AcceptedFrom(page) => Some(page),
            OriginDecision::Answered(response) => return (Some(response.into()), None),
        };
        let problem = cluster.and_then(|cluster| cluster.check(request.headers()).err());
        (problem.map(|problem| problem.into_response().into()), page)
    }

    /// Returns why there is no room for a request on a slot of this `kind`, or `None` if there is.
    fn lacks_room(&self, request: &Request<Body>, kind: Kind, in_flight: &InFlight) -> Option<Full> {
        match (kind, in_flight.is_excess) {
            (Kind::Normal, false) => None,
            (Kind::Reserved, _) => Some(Full::Connections),
            _ if (self.urgent)(request.method(), request.uri()) => None,
            (_, true) => Some(Full::Requests),
            (Kind::Spare, false) => Some(Full::Connections),
        }
    }

    /// Closes a connection for which there is no slot, after an error response.
    pub fn reject(&self, connection: impl Into<Connection>) {
        let Connection::Tcp(stream) = connection.into() else { return };
        if self.is_secured() {
            // A client that waits for the handshake could not read an answer.
            return;
        }
        let status = "503 Service Unavailable\r\nretry-after: 1";
        hang_up(stream, &last_answer(status, &overloaded(Full::Connections), (self.cluster)()));
    }
}

/// The error for a request that is not urgent.
fn overloaded(full: Full) -> ErrorResponse {
    let text = match full {
        Full::Connections => {
            "all connections of this port are in use, and each has a request in progress: nothing was done. \
             Retry later, or ask another server"
        }
        Full::Requests => {
            "this port has too many HTTP/2 requests in progress: nothing was done. Retry later, or ask \
             another server"
        }
    };
    ErrorResponse::new(503, code::OVERLOADED, text).retry_after(RETRY_MS)
}
