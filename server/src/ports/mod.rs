//! The parts that all HTTP ports share: those of servers, detectors, the manager and the exchange's
//! front end.
//!
//! - [`Port`] serves a connection.
//! - [`origin`] decides which requests are accepted.
//! - [`places`] limits the connections.
//! - [`tls`] secures the connections, if the cluster has an authority.
//! - [`ErrorResponse`] reports an error to the caller.
//! - [`ClusterHeader`] and [`who`] identify the cluster and the process that answer.

mod http2;
mod identity;
pub mod origin;
mod parse_errors;
pub(crate) mod pipelined;
pub mod places;
mod problem;
pub mod stalls;
pub mod stream;
pub mod threads;
pub mod tls;
pub mod who;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};
use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody};
use axum::http::header::{CONNECTION, HeaderValue};
use axum::http::{Method, Request, Uri};
use axum::response::{IntoResponse, Response};
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use quorate_api::headers::{self, PROBLEM_JSON};
use quorate_api::problem::code;
use quorate_cluster::open_files::Budget;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;
use tokio::time::timeout;

pub use self::identity::ClusterHeader;
use self::origin::{Allowed, Verdict};
use self::parse_errors::ErrorExplainer;
use self::places::{Kind, Seat, UnderWay};
pub use self::problem::{ErrorResponse, unify};
use self::stream::Stream;
use self::tls::{Secured, Tls};
use crate::access::Caller;

/// Maximum number of connections that are being closed with a last message ([`hang_up`]), if the
/// system allows enough open files.
const MAX_LEAVING: usize = 64;
/// One in this many of the clients' connections may be closing in this way. They are not counted in
/// the ports' places, so this keeps them from using up the open files of peers and of the disk.
const LEAVING_SHARE: usize = 8;
/// How long a rejected client may take to read the last message.
const REFUSAL: Duration = Duration::from_secs(1);
/// After how many milliseconds a rejected client may retry.
pub(crate) const RETRY_MS: u64 = 1000;

/// The byte order mark in UTF-8. Some editors begin a file with it, and `nc` passes it on.
pub(crate) const MARK: &[u8] = "\u{feff}".as_bytes();

/// Whether a line begins like text in UTF-16: with its byte order mark, or with two characters of ASCII.
pub(crate) fn is_utf16(line: &[u8]) -> bool {
    matches!(
        line,
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [1..0x80, 0, 1..0x80, 0, ..] | [0, 1..0x80, 0, 1..0x80, ..]
    )
}

/// Says what to do if a process cannot listen on an address because of `error`.
pub fn bind_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "Another process uses this port; `ss -ltnp` shows which",
        io::ErrorKind::AddrNotAvailable => {
            "This machine has no such address; `ip address` shows its addresses"
        }
        io::ErrorKind::PermissionDenied => "Only root may use this port; choose one from 1024 up",
        _ => "Choose another address",
    }
}

/// Serves HTTP connections by the rules that all ports share.
pub struct Port {
    allowed: Allowed,
    /// Selects the requests that are executed even if all places are taken: those of detectors and
    /// managers.
    urgent: fn(&Method, &Uri) -> bool,
    cluster: Box<OwnCluster>,
    /// Each HTTP/2 connection holds a clone, so that they can be counted.
    http2: Arc<()>,
    /// `None` if the cluster is not secured.
    tls: Option<Tls>,
}

/// Returns the cluster that this process belongs to or watches, or `None` while it is unknown.
/// Every response names this cluster, and a request for another one is refused.
type OwnCluster = dyn Fn() -> Option<ClusterHeader> + Send + Sync;

/// Why a port has no room for a request.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Full {
    /// All places are taken, and this connection has a spare or a reserved one.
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
pub(crate) fn closing(mut response: Response) -> Response {
    response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
    response
}

/// A request came after its connection had been closed.
#[derive(Debug, thiserror::Error)]
#[error("the connection was closed")]
struct Ended;

impl Port {
    pub fn new(
        allowed: Allowed,
        urgent: fn(&Method, &Uri) -> bool,
        cluster: impl Fn() -> Option<ClusterHeader> + Send + Sync + 'static,
    ) -> Self {
        Self { allowed, urgent, cluster: Box::new(cluster), http2: Arc::default(), tls: None }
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
        stream: TcpStream,
        seat: Seat,
        answer: impl Fn(Request<Body>) -> F + Sync,
    ) where
        F: Future<Output = Response> + Send,
    {
        let answer = &answer;
        let unless_full = |request, full: Option<Full>| async move {
            match full {
                Some(full) => full.into_response(),
                None => answer(request).await,
            }
        };
        self.serve_all(stream, Arc::new(seat), unless_full).await;
    }

    /// Like [`Self::serve`], but `answer` also gets the requests for which there is no room.
    pub(crate) async fn serve_all<F>(
        &self,
        stream: TcpStream,
        seat: Arc<Seat>,
        answer: impl Fn(Request<Body>, Option<Full>) -> F + Sync,
    ) where
        F: Future<Output = Response> + Send,
    {
        let _ = stream.set_nodelay(true);
        let stall = Arc::clone(&seat.activity.stall);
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
            None => self.serve_requests(secured, seat, answer).await,
            // The certificate may have been signed with a stolen key.
            Some(distrust) => tokio::select! {
                biased;
                () = distrust => {}
                () = Box::pin(self.serve_requests(secured, seat, answer)) => {}
            },
        }
    }

    async fn serve_requests<F>(
        &self,
        connection: Secured,
        seat: Arc<Seat>,
        answer: impl Fn(Request<Body>, Option<Full>) -> F + Sync,
    ) where
        F: Future<Output = Response> + Send,
    {
        let Secured { stream, is_http2, member } = connection;
        let member = member.map(Caller::Member);
        let (port, answer) = (self, &answer);
        let service = service_fn(|mut request: Request<Incoming>| {
            if let Some(member) = &member {
                request.extensions_mut().insert(member.clone());
            }
            let under_way = UnderWay::begin(&seat);
            let kind = seat.kind;
            async move {
                let under_way = under_way.ok_or(Ended)?;
                let full = match (kind, under_way.is_excess) {
                    (Kind::Normal, false) => None,
                    (Kind::Reserved, _) => Some(Full::Connections),
                    _ if (port.urgent)(request.method(), request.uri()) => None,
                    (_, true) => Some(Full::Requests),
                    (Kind::Spare, false) => Some(Full::Connections),
                };
                let response = port.answer(request.map(Body::new), full, answer).await;
                Ok::<_, Ended>(response.map(|body| Answering { body, under_way }))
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
            // `Places` enforces this limit. Hyper would set a timer for each request.
            .header_read_timeout(None)
            // Responses are small, so one copy costs less than a vectored write.
            .writev(false)
            .serve_connection(TokioIo::new(stream), service)
            .await;
    }

    async fn answer<F: Future<Output = Response>>(
        &self,
        request: Request<Body>,
        full: Option<Full>,
        answer: impl Fn(Request<Body>, Option<Full>) -> F,
    ) -> Response {
        let cluster = (self.cluster)();
        let (mut response, page) = match self.allowed.check(&request) {
            Verdict::Accepted => (Self::carry_out(request, cluster.as_ref(), full, answer).await, None),
            Verdict::AcceptedFrom(page) => {
                (Self::carry_out(request, cluster.as_ref(), full, answer).await, Some(page))
            }
            Verdict::Answered(response) => (response, None),
        };
        // The process may have joined a cluster during the request.
        if let Some(cluster) = cluster.or_else(|| (self.cluster)()) {
            cluster.mark(&mut response);
        }
        if let Some(page) = page {
            origin::share(&mut response, page);
        }
        response
    }

    async fn carry_out<F: Future<Output = Response>>(
        request: Request<Body>,
        cluster: Option<&ClusterHeader>,
        full: Option<Full>,
        answer: impl Fn(Request<Body>, Option<Full>) -> F,
    ) -> Response {
        if let Some(Err(problem)) = cluster.map(|cluster| cluster.check(request.headers())) {
            return problem.into_response();
        }
        answer(request, full).await
    }

    /// Closes a connection for which there is no place, after an error response.
    pub fn turn_away(&self, stream: TcpStream) {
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

/// Formats a response that is written without hyper, before the connection is closed. `status` may
/// include further header lines.
fn last_answer(status: &str, problem: &ErrorResponse, cluster: Option<ClusterHeader>) -> Vec<u8> {
    let body = serde_json::to_string(problem.body()).unwrap_or_default();
    let cluster = cluster.map_or_else(String::new, |cluster| format!("{}: {cluster}\r\n", headers::CLUSTER));
    format!(
        "HTTP/1.1 {status}\r\ncontent-type: {PROBLEM_JSON}\r\ncontent-length: {}\r\n{cluster}\
         connection: close\r\n\r\n{body}",
        body.len()
    )
    .into_bytes()
}

/// Limits the connections that [`hang_up`] is closing.
static LEAVING: LazyLock<Semaphore> =
    LazyLock::new(|| Semaphore::new(most_leaving(Budget::of_process().clients)));

fn most_leaving(connections: usize) -> usize {
    (connections / LEAVING_SHARE).clamp(1, MAX_LEAVING)
}

/// Writes a last message and closes the connection.
///
/// If a socket is closed while it holds unread bytes, the client may never see the message. So this
/// reads and discards what the client still sends, for a short time. If too many connections are
/// closing, it closes this one at once.
pub fn hang_up(stream: TcpStream, message: &[u8]) {
    use std::io::Write as _;
    // The message fits into the socket's buffer, so this does not block.
    let Ok(mut stream) = stream.into_std() else { return };
    let written = stream.write(message);
    let Ok(permit) = LEAVING.try_acquire() else { return };
    if !written.is_ok_and(|bytes| bytes == message.len()) {
        return;
    }
    let Ok(stream) = TcpStream::from_std(stream) else { return };
    tokio::spawn(async move {
        // The connection is closed in any case.
        let _ = timeout(REFUSAL, discard(stream)).await;
        drop(permit);
    });
}

/// As [`hang_up`], for a connection that may use TLS.
pub fn hang_up_stream(stream: Stream, message: Vec<u8>) {
    let mut stream = match stream {
        Stream::Plain(plain) => return hang_up(plain.stream, &message),
        Stream::Secured(secured) => secured,
    };
    let Ok(permit) = LEAVING.try_acquire() else { return };
    tokio::spawn(async move {
        let leaving = async {
            stream.write_all(&message).await?;
            discard(stream).await
        };
        // The connection is closed in any case.
        let _ = timeout(REFUSAL, leaving).await;
        drop(permit);
    });
}

/// Reads and discards what the client still sends, until it closes the connection too.
async fn discard(mut stream: impl AsyncRead + AsyncWrite + Unpin) -> io::Result<()> {
    stream.shutdown().await?;
    let mut bytes = [0; 4096];
    while stream.read(&mut bytes).await? > 0 {}
    Ok(())
}

/// The body of a response. While it exists, its request counts as in progress.
struct Answering {
    body: Body,
    under_way: UnderWay,
}

impl HttpBody for Answering {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn few_open_files_are_used_for_closing_connections() {
        // `ulimit -n 150` leaves six connections for clients.
        assert_eq!([0, 6, 200, 550, usize::MAX].map(most_leaving), [1, 1, 25, MAX_LEAVING, MAX_LEAVING]);
    }
}
