//! HTTP/2 without TLS, for clients that begin with its preface ("prior knowledge", RFC 9113, 3.3).
//!
//! All requests of a connection run in the connection's own task. So closing a connection also ends
//! its requests, as with HTTP/1.1, and the responses that are ready at the same time leave in one
//! write.
//!
//! The limits of HTTP/1.1 hold here too, although one connection has many requests:
//!
//! - `slots` counts the requests of all connections.
//! - [`Paced`] finds out if a client does not accept a response.
//! - Only the first connections may have many requests. What remains of a small response after its
//!   request has ended is not counted, so this limits it.

use std::future::{Future, poll_fn};
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::{Bytes, HttpBody};
use axum::http::Request;
use axum::http::header::CONNECTION;
use axum::response::Response;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::rt::Executor;
use hyper::server::conn::http2::Builder;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::time::sleep;

use crate::response::{ConnectionClosed, TrackedBody};

/// The first line of the preface.
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n";
/// If only a part of the preface has arrived, the pause before the next peek. It doubles each time.
const FIRST_PAUSE: Duration = Duration::from_millis(1);
/// How often to look for the rest of the preface: for about a second.
const PEEKS: u32 = 10;
/// Maximum number of requests in progress on one connection, for the first [`FIRST_CONNECTIONS`].
const MAX_STREAMS: u32 = 1024;
const FIRST_CONNECTIONS: usize = 128;
/// The same for further connections. Their clients wait before they send more.
const FEW_STREAMS: u32 = 16;
/// Maximum size of a request's head, in bytes. A list of sequences for 4,096 commands fits.
pub(crate) const MAX_HEAD: u32 = 64 << 10;
/// A response up to this size, in bytes, may wait for the client after its request has ended.
const SMALL: usize = 1 << 10;

/// Waits for the first bytes of a connection, and returns whether they are HTTP/2.
pub(crate) async fn begins(stream: &TcpStream) -> bool {
    let mut first = [0; PREFACE.len()];
    for peek in 0..PEEKS {
        // After an error, the HTTP/1.1 connection fails with the same error.
        let length = stream.peek(&mut first).await.unwrap_or(0);
        if length == PREFACE.len() || length == 0 || !PREFACE.starts_with(&first[..length]) {
            break;
        }
        sleep(FIRST_PAUSE * 2_u32.pow(peek)).await;
    }
    first == PREFACE
}

/// Serves an HTTP/2 connection until it ends. Each connection of the port holds a clone of
/// `connections`.
pub(crate) async fn serve<S>(stream: impl AsyncRead + AsyncWrite + Unpin, service: S, connections: &Arc<()>)
where
    S: Service<Request<Incoming>, Response = Response<TrackedBody>, Error = ConnectionClosed>,
    S::Future: Send,
{
    let counted = Arc::clone(connections);
    // The port has a clone, too.
    let is_among_first = Arc::strong_count(&counted) <= FIRST_CONNECTIONS + 1;
    let is_closing = AtomicBool::new(false);
    let closes = &is_closing;
    let service = service_fn(move |request| {
        // Boxed, because the future takes 5 KiB, and hyper would copy it several times.
        let response = Box::pin(service.call(request));
        async move {
            let mut response = response.await?;
            // HTTP/2 has a frame for this, and forbids the header.
            if response.headers_mut().remove(CONNECTION).is_some() {
                closes.store(true, Ordering::Relaxed);
            }
            Ok::<_, ConnectionClosed>(response.map(Paced::new))
        }
    });
    let requests = Requests::default();
    let connection = Builder::new(requests.clone())
        .max_concurrent_streams(if is_among_first { MAX_STREAMS } else { FEW_STREAMS })
        // A client may cancel all its requests while the server stalls. The default, 20, would close the
        // connection, and with it the client's other requests and watches.
        .max_pending_accept_reset_streams(MAX_STREAMS as usize)
        .max_header_list_size(MAX_HEAD)
        .serve_connection(TokioIo::new(stream), service);
    let mut connection = pin!(connection);
    let mut running = FuturesUnordered::new();
    poll_fn(|context| {
        loop {
            while let Poll::Ready(Some(())) = running.poll_next_unpin(context) {}
            if is_closing.swap(false, Ordering::Relaxed) {
                // The client may finish its requests, but must send new ones elsewhere.
                connection.as_mut().graceful_shutdown();
            }
            // An error means that the client closed the connection, or broke the protocol.
            let ended = connection.as_mut().poll(context).is_ready();
            let new = requests.take();
            if ended {
                return Poll::Ready(());
            }
            if new.is_empty() {
                return Poll::Pending;
            }
            running.extend(new);
        }
    })
    .await;
}

/// The requests that hyper has read, but that do not run yet.
///
/// Each of them refers to this list, so the list must be empty when the connection is dropped.
#[derive(Clone, Default)]
struct Requests<'a>(Arc<Mutex<Vec<Running<'a>>>>);

type Running<'a> = Pin<Box<dyn Future<Output = ()> + Send + 'a>>;

impl<'a> Requests<'a> {
    fn take(&self) -> Vec<Running<'a>> {
        std::mem::take(&mut self.0.lock())
    }
}

impl<'a, F: Future<Output = ()> + Send + 'a> Executor<F> for Requests<'a> {
    fn execute(&self, request: F) {
        self.0.lock().push(Box::pin(request));
    }
}

/// The body of a response, which records whether it waits for the client.
///
/// A client says how many bytes it accepts. Hyper passes a whole chunk on as soon as the client
/// accepts one byte, and then drops the body. The last byte of a larger response is a chunk of its
/// own, so that the request counts as in progress until the client has accepted the rest.
struct Paced {
    body: TrackedBody,
    last: Option<Bytes>,
    is_waiting: bool,
}

impl Paced {
    fn new(body: TrackedBody) -> Self {
        Self { body, last: None, is_waiting: false }
    }

    fn note(&mut self, waits: bool) {
        if waits != self.is_waiting {
            self.is_waiting = waits;
            self.body.in_flight.unsent().note(waits);
        }
    }
}

impl HttpBody for Paced {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        // Hyper asks for the next chunk when it has passed on the one before.
        self.note(false);
        if let Some(last) = self.last.take() {
            self.note(true);
            return Poll::Ready(Some(Ok(Frame::data(last))));
        }
        let mut frame = ready!(Pin::new(&mut self.body).poll_frame(context));
        if let Some(Ok(frame)) = &mut frame
            && let Some(data) = frame.data_mut()
        {
            if data.len() > SMALL && self.body.is_end_stream() {
                self.last = Some(data.split_off(data.len() - 1));
            }
            self.note(true);
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.last.is_none() && self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

impl Drop for Paced {
    fn drop(&mut self) {
        self.note(false);
    }
}
