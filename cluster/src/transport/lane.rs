//! Concurrent calls to one peer, over one connection that is opened when it is needed. A task owns
//! the connection, so a caller may stop waiting at any time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use quorate_standby as standby;
use quorate_storage::task::panic_text;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout};

pub use super::connection::{AskError, CallError};
use super::connection::{Connection, Endpoint};
use super::frame::{Frame, Kind, Route};
use super::{ANSWER_LIMIT, Dial};
use crate::error::Code;
use crate::message::{Hello, Reply, Request, encode_request};

/// Maximum number of requests that wait to be written or for their reply. More requests fail.
const MAX_WAITING: usize = 4096;
/// If a call ends without a reply and the connection has been silent for this long, the lane closes
/// the connection.
const SILENT: Duration = ANSWER_LIMIT;
/// A connection that has been silent for this long gets a ping, within twice this time. A peer that is
/// only busy answers it, and so keeps the connection and its calls.
const QUIET: Duration = Duration::from_millis(500);
/// The id of these pings. No call has it.
const QUIET_PING: u64 = u64::MAX;
/// After a failed connection attempt, requests fail immediately for this long, so that they do not
/// all try to connect.
const REDIAL_PAUSE: Duration = Duration::from_millis(50);
/// A call that may take longer than this pings the peer while it waits. After a power cut there,
/// nothing else would show that the connection is dead.
const LONG_CALL: Duration = Duration::from_secs(20);
/// Pause before each of these pings.
const PING_PAUSE: Duration = Duration::from_secs(5);
/// Time limit for a ping, which may wait behind a large request.
const PING_LIMIT: Duration = Duration::from_secs(10);

/// The error of requests that were waiting when the lane closed the connection.
const RESET: &str = "no frame arrived for too long, or another server has the peer's address";
const CLOSED: &str = "the lane was closed";

/// A connection to a peer that is opened again after a failure. Dropping the lane closes it.
pub struct Lane {
    shared: Arc<Shared>,
    next_id: AtomicU64,
    outbox: mpsc::Sender<Outgoing>,
}

/// What the callers share with the worker.
struct Shared {
    endpoint: Endpoint,
    /// Since when requests have been waiting and no frame has arrived. It distinguishes a dead
    /// connection from a slow request.
    silent_since: Mutex<Option<Instant>>,
    /// Asks the worker to close the connection.
    reset: Notify,
}

struct Outgoing {
    frame: Frame,
    reply: ReplyTo,
}

type ReplyTo = oneshot::Sender<Result<Frame, CallError>>;

/// A reply that may not have arrived yet.
pub struct PendingReply {
    shared: Arc<Shared>,
    reply: oneshot::Receiver<Result<Frame, CallError>>,
}

impl Lane {
    /// Creates a lane to `peer` (`host:port`). It connects at the first request.
    pub fn new(dial: Arc<dyn Dial>, peer: String, route: Route) -> Self {
        Self::to(Endpoint { dial, peer, route })
    }

    pub(crate) fn to(endpoint: Endpoint) -> Self {
        let (outbox, inbox) = mpsc::channel(MAX_WAITING);
        let shared = Arc::new(Shared { endpoint, silent_since: Mutex::default(), reset: Notify::new() });
        standby::spawn(Worker { shared: Arc::clone(&shared), inbox, waiting: BTreeMap::new() }.run());
        Self { shared, next_id: AtomicU64::new(1), outbox }
    }

    /// The peer's address.
    pub fn peer(&self) -> &str {
        &self.shared.endpoint.peer
    }

    /// Sends a request and waits for the reply, for at most `limit`.
    pub async fn call(&self, request: &Request, limit: Duration) -> Result<Reply, CallError> {
        let reply = self.send(Kind::Request, request)?.within(limit);
        if limit <= LONG_CALL {
            return reply.await;
        }
        tokio::select! {
            biased;
            reply = reply => reply,
            never = Box::pin(self.keep_alive()) => match never {},
        }
    }

    /// Pings the peer for ever. A ping without a reply closes the connection, which ends its calls.
    async fn keep_alive(&self) -> Infallible {
        let ping = Request::Hello(Hello::of(self.shared.endpoint.route.cluster));
        loop {
            tokio::time::sleep(PING_PAUSE).await;
            if let Ok(pending) = self.send(Kind::Request, &ping) {
                let _ = pending.within(PING_LIMIT).await;
            }
        }
    }

    /// Sends a request without waiting for the reply.
    ///
    /// # Errors
    /// [`CallError::Unreachable`] when too many requests are waiting.
    pub fn send(&self, kind: Kind, request: &Request) -> Result<PendingReply, CallError> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let endpoint = &self.shared.endpoint;
        let frame = Frame { kind, id, route: endpoint.route, content: encode_request(request).into() };
        let (reply, receiver) = oneshot::channel();
        let sent = self.outbox.try_send(Outgoing { frame, reply });
        let is_full = |_| io::Error::other(format!("{MAX_WAITING} requests are waiting already"));
        sent.map_err(is_full).map_err(|error| endpoint.unreachable(&error))?;
        Ok(PendingReply { shared: Arc::clone(&self.shared), reply: receiver })
    }
}

impl PendingReply {
    /// Waits for the reply, for at most `limit`.
    pub async fn within(mut self, limit: Duration) -> Result<Reply, CallError> {
        let endpoint = &self.shared.endpoint;
        let reply = match timeout(limit, &mut self.reply).await {
            Err(_) => Err(endpoint.timed_out(limit)),
            Ok(Err(_)) => Err(endpoint.lost(CLOSED)),
            Ok(Ok(frame)) => endpoint.decode(&frame?),
        };
        if matches!(&reply, Err(CallError::Peer(error)) if error.code == Code::Misdirected) {
            // Another server has that address now. Close the connection, so that the next request
            // looks up the peer's address again.
            self.shared.reset.notify_one();
        }
        reply
    }
}

/// A caller that stops waiting closes the connection if it has been silent for too long. That is the
/// only sign of a partition that drops packets.
impl Drop for PendingReply {
    fn drop(&mut self) {
        if self.shared.silent_since.lock().is_some_and(|since| since.elapsed() >= SILENT) {
            self.shared.reset.notify_one();
        }
    }
}

struct Worker {
    shared: Arc<Shared>,
    inbox: mpsc::Receiver<Outgoing>,
    /// By id, so that callers learn of a broken connection in the order of their requests.
    waiting: BTreeMap<u64, ReplyTo>,
}

impl Worker {
    async fn run(mut self) {
        while let Some(first) = self.inbox.recv().await {
            // A panic ends only this connection. If it ended the worker, the peer would stay
            // unreachable for ever.
            let ended = AssertUnwindSafe(self.connect(first)).catch_unwind().await;
            let error = ended.unwrap_or_else(|panic| {
                let peer = &self.shared.endpoint.peer;
                let cause = panic_text(&*panic);
                tracing::error!(peer, cause, "peer connection panicked, reconnecting");
                self.shared.endpoint.lost(cause)
            });
            *self.shared.silent_since.lock() = None;
            for reply in std::mem::take(&mut self.waiting).into_values() {
                let _ = reply.send(Err(error.clone()));
            }
        }
    }

    /// Opens a connection and uses it. Returns why it has ended.
    async fn connect(&mut self, first: Outgoing) -> CallError {
        match self.shared.endpoint.connect().await {
            Ok(connection) => {
                let cause = self.serve(connection, first).await;
                self.shared.endpoint.lost(cause)
            }
            Err(error) => {
                let _ = first.reply.send(Err(error.clone()));
                let refusing = async {
                    while let Some(outgoing) = self.inbox.recv().await {
                        let _ = outgoing.reply.send(Err(error.clone()));
                    }
                };
                let _ = timeout(REDIAL_PAUSE, refusing).await;
                error
            }
        }
    }

    /// Runs one connection until it breaks or the lane is dropped.
    async fn serve(&mut self, mut connection: Connection, first: Outgoing) -> String {
        let shared = Arc::clone(&self.shared);
        // This discards a reset that was meant for the previous connection.
        let _ = shared.reset.notified().now_or_never();
        let mut reset = pin!(shared.reset.notified());
        let mut quiet = standby::sleep(QUIET);
        self.queue(first, &mut connection);
        loop {
            tokio::select! {
                // The reset is checked first, so that a later request goes to the next connection.
                // Requests come before the write, so that they share it.
                biased;
                () = &mut reset => return RESET.to_owned(),
                outgoing = self.inbox.recv(), if connection.writer.has_room() => match outgoing {
                    Some(outgoing) => self.queue(outgoing, &mut connection),
                    None => return CLOSED.to_owned(),
                },
                advanced = connection.advance() => match advanced {
                    Ok(Some(reply)) => self.deliver(reply),
                    Ok(None) => {}
                    Err(cause) => return cause.to_string(),
                },
                () = &mut quiet, if !self.waiting.is_empty() => {
                    quiet.reset(Instant::now() + QUIET);
                    self.ping_if_quiet(&mut connection);
                }
            }
        }
    }

    fn queue(&mut self, Outgoing { frame, reply }: Outgoing, connection: &mut Connection) {
        if self.waiting.len() >= MAX_WAITING {
            // Callers that stopped waiting leave their entries behind until a reply arrives.
            self.waiting.retain(|_, reply| !reply.is_closed());
        }
        let earlier = self.waiting.insert(frame.id, reply);
        assert!(earlier.is_none(), "two requests have the same id, so one would get the other's reply");
        self.shared.silent_since.lock().get_or_insert_with(Instant::now);
        connection.writer.push(&frame);
    }

    fn ping_if_quiet(&self, connection: &mut Connection) {
        if self.shared.silent_since.lock().is_some_and(|since| (QUIET..SILENT).contains(&since.elapsed())) {
            let route = self.shared.endpoint.route;
            let ping = Request::Hello(Hello::of(route.cluster));
            connection.writer.push_message(Kind::Request, QUIET_PING, route, &ping);
        }
    }

    fn deliver(&mut self, frame: Frame) {
        let reply = self.waiting.remove(&frame.id);
        *self.shared.silent_since.lock() = (!self.waiting.is_empty()).then(Instant::now);
        if let Some(reply) = reply {
            let _ = reply.send(Ok(frame));
        }
    }
}
