//! The requesting side of the peer transport: one pipelined connection to one peer, opened when it
//! is needed.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::panic::AssertUnwindSafe;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use quorate_service::codec;
use quorate_storage::task::panic_text;
use tokio::io::{AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout};

use super::frame::{Frame, FrameReader, Kind, Route};
use super::{Dial, Stream};
use crate::PROTOCOL_VERSION;
use crate::error::{Code, NodeError};
use crate::message::{Hello, Reply, Request};

/// Maximum number of requests that wait to be written or for their reply. More requests fail.
const MAX_WAITING: usize = 4096;
/// If a call ends without a reply and the connection has been silent for this long, the lane closes
/// the connection.
const SILENT: Duration = Duration::from_millis(1500);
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
/// Approximate size of one write; smaller frames are gathered.
const WRITE_BYTES: usize = 256 << 10;
/// The id of the first request on each connection, [`Request::Hello`]. Nobody waits for its reply.
const HELLO: u64 = 0;

/// The error of requests that were waiting when the lane closed the connection.
const RESET: &str = "no frame arrived for too long, or another server has the peer's address";

/// Why a call got no reply, or an error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// The request was not sent.
    #[error("{peer} cannot be reached: {cause}")]
    Unreachable {
        /// The peer's address.
        peer: String,
        /// The error of the connection.
        cause: String,
    },
    /// The connection broke before the reply. The peer may have received the request.
    #[error("the connection to {peer} broke: {cause}")]
    Lost {
        /// The peer's address.
        peer: String,
        /// The error of the connection.
        cause: String,
    },
    /// No reply arrived within the time limit. The peer may have received the request.
    #[error("{peer} did not answer within {after:?}")]
    TimedOut {
        /// The peer's address.
        peer: String,
        /// The time limit.
        after: Duration,
    },
    /// The peer answered with an error.
    #[error("{0}")]
    Peer(#[from] NodeError),
}

impl CallError {
    /// Returns true if the peer certainly did not receive the request.
    pub fn not_sent(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }
}

/// A connection to a peer that is opened again after a failure. Dropping the lane closes it.
pub struct Lane {
    peer: String,
    route: Route,
    next_id: AtomicU64,
    outbox: mpsc::Sender<Outgoing>,
    health: Arc<Health>,
}

/// Distinguishes a dead connection from a slow request.
#[derive(Default)]
struct Health {
    /// Since when requests have been waiting and no frame has arrived.
    silent_since: Mutex<Option<Instant>>,
    /// Asks the worker to close the connection.
    reset: Notify,
}

impl Health {
    fn silent_since(&self) -> std::sync::MutexGuard<'_, Option<Instant>> {
        self.silent_since.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Closes the connection after too much silence, which is the only sign of a partition that
    /// drops packets.
    fn check(&self) {
        if self.silent_since().is_some_and(|since| since.elapsed() >= SILENT) {
            self.reset.notify_one();
        }
    }
}

struct Outgoing {
    frame: Frame,
    reply: ReplyTo,
}

/// The route and the content of a reply.
type Answer = Result<(Route, Bytes), CallError>;
type ReplyTo = oneshot::Sender<Answer>;
/// Ordered by request, so that callers learn of a broken connection in the order of their requests.
type Pending = Arc<Mutex<BTreeMap<u64, ReplyTo>>>;

/// A reply that may not have arrived yet.
pub struct PendingReply {
    peer: String,
    asked: Route,
    health: Arc<Health>,
    reply: oneshot::Receiver<Answer>,
}

impl Lane {
    /// Creates a lane to `peer` (`host:port`). It connects at the first request.
    pub fn new(dial: Arc<dyn Dial>, peer: String, route: Route) -> Self {
        let (outbox, inbox) = mpsc::channel(MAX_WAITING);
        let health = Arc::new(Health::default());
        let worker = Worker { dial, peer: peer.clone(), route, inbox, health: Arc::clone(&health) };
        tokio::spawn(worker.run());
        Self { peer, route, next_id: AtomicU64::new(1), outbox, health }
    }

    /// The peer's address.
    pub fn peer(&self) -> &str {
        &self.peer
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
        let ping = Request::Hello(Hello::of(self.route.cluster));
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
        let frame = Frame { kind, id, route: self.route, content: codec::encode(request).into() };
        let (reply, receiver) = oneshot::channel();
        self.outbox.try_send(Outgoing { frame, reply }).map_err(|_| CallError::Unreachable {
            peer: self.peer.clone(),
            cause: format!("{MAX_WAITING} requests are waiting already"),
        })?;
        let (peer, health) = (self.peer.clone(), Arc::clone(&self.health));
        Ok(PendingReply { peer, asked: self.route, health, reply: receiver })
    }
}

impl PendingReply {
    /// Waits for the reply, for at most `limit`.
    pub async fn within(mut self, limit: Duration) -> Result<Reply, CallError> {
        let peer = self.peer.clone();
        let lost = |cause: String| CallError::Lost { peer: peer.clone(), cause };
        let (from, content) = match timeout(limit, &mut self.reply).await {
            Err(_) => return Err(CallError::TimedOut { peer, after: limit }),
            Ok(Err(_)) => return Err(lost("the lane was closed".to_owned())),
            Ok(Ok(answer)) => answer?,
        };
        let decoded: Result<Result<Reply, NodeError>, _> = codec::decode(&content);
        let reply = decoded.map_err(|e| lost(e.to_string()))?;
        if matches!(&reply, Err(error) if error.code == Code::Misdirected) {
            // Another server has that address now. Close the connection, so that the next request
            // looks up the peer's address again.
            self.health.reset.notify_one();
        }
        if reply.is_ok() && !self.asked.is_answered_by(from) {
            return Err(lost(format!("another server answered, node {}", from.from)));
        }
        Ok(reply?)
    }
}

/// A caller that stops waiting, for example at its own time limit, triggers a check for a dead
/// connection.
impl Drop for PendingReply {
    fn drop(&mut self) {
        self.health.check();
    }
}

struct Worker {
    dial: Arc<dyn Dial>,
    peer: String,
    route: Route,
    inbox: mpsc::Receiver<Outgoing>,
    health: Arc<Health>,
}

impl Worker {
    async fn run(mut self) {
        while let Some(first) = self.inbox.recv().await {
            // A panic ends only this connection. If it ended the worker, the peer would stay
            // unreachable for ever.
            let connection = AssertUnwindSafe(self.connection(first)).catch_unwind().await;
            if let Err(panic) = connection {
                *self.health.silent_since() = None;
                tracing::error!(
                    peer = self.peer,
                    cause = panic_text(&*panic),
                    "peer connection panicked, reconnecting"
                );
            }
        }
    }

    async fn connection(&mut self, first: Outgoing) {
        match self.dial.dial_node(&self.peer, self.route.to).await {
            Ok(stream) => self.serve(stream, first).await,
            Err(e) => self.refuse(first, &e.to_string()).await,
        }
    }

    /// Fails the first request, and all requests that arrive within the pause.
    async fn refuse(&mut self, first: Outgoing, cause: &str) {
        let error = CallError::Unreachable { peer: self.peer.clone(), cause: cause.to_owned() };
        let _ = first.reply.send(Err(error.clone()));
        let pause = tokio::time::sleep(REDIAL_PAUSE);
        tokio::pin!(pause);
        loop {
            tokio::select! {
                biased;
                () = &mut pause => return,
                next = self.inbox.recv() => match next {
                    Some(outgoing) => { let _ = outgoing.reply.send(Err(error.clone())); }
                    None => return,
                },
            }
        }
    }

    /// Runs one connection until it breaks or the lane is dropped.
    async fn serve(&mut self, stream: Box<dyn Stream>, first: Outgoing) {
        let (reader, writer) = tokio::io::split(stream);
        let pending = Pending::default();
        // This discards a reset that was meant for the previous connection.
        let _ = self.health.reset.notified().now_or_never();
        let hello = codec::encode(&Request::Hello(Hello::of(self.route.cluster)));
        let hello = Frame { kind: Kind::Request, id: HELLO, route: self.route, content: hello.into() };
        let cause = tokio::select! {
            // The reset is checked first, so that a later request goes to the next connection.
            biased;
            () = self.health.reset.notified() => RESET.to_owned(),
            cause = write_requests(writer, &mut self.inbox, &pending, &self.health, (hello, first)) => cause,
            cause = read_replies(reader, &pending, &self.health, self.route) => cause,
        };
        *self.health.silent_since() = None;
        let waiting = std::mem::take(&mut *lock(&pending));
        for reply in waiting.into_values() {
            let _ = reply.send(Err(CallError::Lost { peer: self.peer.clone(), cause: cause.clone() }));
        }
    }
}

async fn write_requests(
    mut writer: WriteHalf<Box<dyn Stream>>,
    inbox: &mut mpsc::Receiver<Outgoing>,
    pending: &Pending,
    health: &Health,
    (hello, first): (Frame, Outgoing),
) -> String {
    let mut buffer = BytesMut::with_capacity(16 << 10);
    hello.encode_into(&mut buffer);
    let mut next = Some(first);
    while let Some(outgoing) = next {
        enqueue(outgoing, pending, &mut buffer);
        while buffer.len() < WRITE_BYTES {
            match inbox.try_recv() {
                Ok(outgoing) => enqueue(outgoing, pending, &mut buffer),
                Err(_) => break,
            }
        }
        health.silent_since().get_or_insert_with(Instant::now);
        // TLS may keep the end of the data until the flush.
        let written = match writer.write_all(&buffer).await {
            Ok(()) => writer.flush().await,
            failed => failed,
        };
        if let Err(e) = written {
            return e.to_string();
        }
        buffer.clear();
        next = inbox.recv().await;
    }
    "the lane was closed".to_owned()
}

fn enqueue(outgoing: Outgoing, pending: &Pending, buffer: &mut BytesMut) {
    let mut waiting = lock(pending);
    if waiting.len() >= MAX_WAITING {
        // Callers that stopped waiting leave their entries behind until a reply arrives.
        waiting.retain(|_, reply| !reply.is_closed());
    }
    let earlier = waiting.insert(outgoing.frame.id, outgoing.reply);
    assert!(earlier.is_none(), "two requests have the same id, so one would get the other's reply");
    drop(waiting);
    outgoing.frame.encode_into(buffer);
}

async fn read_replies(
    reader: ReadHalf<Box<dyn Stream>>,
    pending: &Pending,
    health: &Health,
    asked: Route,
) -> String {
    let mut frames = FrameReader::new(reader).at_home_in(asked.cluster);
    loop {
        match frames.next().await {
            Err(e) => return e.to_string(),
            Ok(None) => return "closed by the peer".to_owned(),
            Ok(Some(frame)) if frame.id == HELLO => {
                if let Err(cause) = check_hello(asked, &frame) {
                    return cause;
                }
            }
            Ok(Some(frame)) => {
                let mut waiting = lock(pending);
                let reply = waiting.remove(&frame.id);
                *health.silent_since() = (!waiting.is_empty()).then(Instant::now);
                drop(waiting);
                if let Some(reply) = reply {
                    let _ = reply.send(Ok((frame.route, frame.content)));
                }
            }
        }
    }
}

/// Checks that this build and the peer's have a version of the protocol in common. Any other reply
/// comes from an older build, or from a server that refuses the other requests as well.
fn check_hello(asked: Route, frame: &Frame) -> Result<(), String> {
    let Ok(Ok(Reply::Hello(peer))) = codec::decode::<Result<Reply, NodeError>>(&frame.content) else {
        return Ok(());
    };
    if Hello::of(asked.cluster).common_version(&peer).is_some() {
        return Ok(());
    }
    let Hello { build, oldest, newest, .. } = peer;
    Err(format!(
        "the peer runs version {build}, which supports only the peer protocols {oldest} to {newest}, and this \
         build uses {PROTOCOL_VERSION}"
    ))
}

fn lock(pending: &Pending) -> std::sync::MutexGuard<'_, BTreeMap<u64, ReplyTo>> {
    pending.lock().unwrap_or_else(PoisonError::into_inner)
}
