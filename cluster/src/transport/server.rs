//! The answering side of the peer transport, on `--peer-listen`.

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_service::codec;
use quorate_storage::raft_types::NodeId;
use quorate_storage::task::panic_text;
use tokio::io::{AsyncWriteExt as _, WriteHalf};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout, timeout_at};

use super::frame::{ClusterId, Frame, FrameReader, Kind, MAX_CONTENT, NO_CLUSTER, Route};
use super::peer::Peer;
use super::slots::{ConnectionSlot, ConnectionSlots, InFlight};
use super::tls::PeerAcceptor;
use super::{AbortOnDrop, Listen, Stream};
use crate::error::{Code, NodeError};
use crate::message::{Reply, Request};
use crate::open_files::Budget;
use crate::repeated::Repeated;

/// Maximum number of connections, if the system allows enough open files ([`Budget`]). Above it,
/// the connection that is needed least is closed. If all are in use, the new connection waits.
const MAX_CONNECTIONS: usize = 512;
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A repeated failure is logged once in this period.
const LOG_PERIOD: Duration = Duration::from_secs(30);
/// Maximum number of requests of one connection that are handled concurrently.
const MAX_REQUESTS: usize = 1024;
/// Time limit for receiving a frame or sending a reply, in addition to the time for its length
/// ([`BYTES_PER_SECOND`]). A new connection must also start its first frame within this time.
const FRAME_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum speed of a usable connection. It gives a full append of 4 MiB about a minute.
const BYTES_PER_SECOND: usize = 64 << 10;
/// The server closes a member's connection after this long without a frame. The member connects
/// again when it needs to.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// Approximate size of one write; smaller replies are gathered.
const WRITE_BYTES: usize = 256 << 10;
/// The answer to an HTTP request, from a client that uses this port instead of the one of
/// `--listen`.
const NOT_FOR_CLIENTS: &str = r#"{"code":"peer_port","detail":"this is a peer port, which answers only the other servers of the cluster; use the server's HTTP address (--listen)","outcome":"not_applied"}"#;

/// The identity of this server. Incoming frames must name it.
#[derive(Debug, Clone, Copy)]
pub struct Local {
    /// The cluster id.
    pub cluster: ClusterId,
    /// The node id of this server.
    pub node: NodeId,
}

/// The reply to an ordered request. The next request may be handled before it arrives.
pub struct Ordered(pub oneshot::Receiver<Result<Reply, NodeError>>);

/// Answers the requests of peers.
pub trait Handler: Send + Sync + 'static {
    /// State that the handler keeps for the ordered requests of one connection.
    type Pipe: Send;

    /// Returns whether node `from` may be a member of this cluster. Others may send only small
    /// requests.
    fn knows(&self, from: NodeId) -> bool;

    /// Handles one request. Many calls run concurrently.
    fn handle(&self, from: NodeId, request: Request) -> BoxFuture<'_, Result<Reply, NodeError>>;

    /// Handles a request that must stay in order with the others of its connection. Returns when
    /// the next one may be handled. `pipe` lives as long as the connection.
    fn handle_ordered<'a>(
        &'a self,
        from: NodeId,
        request: Request,
        pipe: &'a mut Option<Self::Pipe>,
    ) -> BoxFuture<'a, Ordered>;
}

/// Accepts and serves connections until `stop` turns true, then closes them all. With `acceptor`, they
/// use TLS.
pub async fn serve<H: Handler>(
    listener: impl Listen,
    acceptor: Option<PeerAcceptor>,
    local: Local,
    handler: Arc<H>,
    stop: watch::Receiver<bool>,
) {
    let most = MAX_CONNECTIONS.min(Budget::of_process().peers);
    serve_at_most(most, listener, acceptor, local, handler, stop).await;
}

pub(super) async fn serve_at_most<H: Handler>(
    most: usize,
    mut listener: impl Listen,
    acceptor: Option<PeerAcceptor>,
    local: Local,
    handler: Arc<H>,
    mut stop: watch::Receiver<bool>,
) {
    let permits = Arc::new(Semaphore::new(most));
    let slots = ConnectionSlots::default();
    let failed_accepts = Repeated::every(LOG_PERIOD);
    let shortages = Repeated::every(LOG_PERIOD);
    let refusals = Arc::new(Repeated::every(LOG_PERIOD));
    for number in 0.. {
        let accepted = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(e) => {
                // The usual cause is a lack of file descriptors.
                let made_room = slots.make_room();
                if let Some(failures) = failed_accepts.note() {
                    tracing::warn!(
                        error = %e, failures, port = "peer", made_room,
                        "accept failed, retrying"
                    );
                }
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        if let Some(failures) = failed_accepts.over() {
            tracing::info!(port = "peer", failures, "accepting connections again");
        }
        if permits.available_permits() == 0
            && !slots.make_room()
            && let Some(times) = shortages.note()
        {
            tracing::warn!(
                times,
                places = most,
                "all peer connections are in use by members, a new one waits"
            );
        }
        let permit = tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => return,
            permit = Arc::clone(&permits).acquire_owned() => permit,
        };
        let (handler, mut stop) = (Arc::clone(&handler), stop.clone());
        let (acceptor, refusals) = (acceptor.clone(), Arc::clone(&refusals));
        let (slot, ended) = slots.admit(number);
        tokio::spawn(async move {
            let _permit = permit;
            let served = tokio::select! {
                biased;
                _ = stop.wait_for(|stop| *stop) => Ok(()),
                Ok(()) = ended => Err(io::Error::other("closed to make room for another connection")),
                served = receive(stream, acceptor, local, handler, slot) => served,
            };
            match served {
                Err(e) if e.kind() == REFUSED => {
                    if let Some(times) = refusals.note() {
                        tracing::warn!(%peer, cause = %e, times, "peer connection refused");
                    }
                }
                Err(e) => tracing::debug!(%peer, error = %e, "peer connection closed"),
                Ok(()) => {}
            }
        });
    }
}

/// The kind of an error that an operator has to know about: one of the servers is configured wrongly,
/// or somebody else tries to connect.
const REFUSED: io::ErrorKind = io::ErrorKind::PermissionDenied;

/// Finds out who the peer is, and serves the connection until it ends.
async fn receive<H: Handler>(
    stream: Box<dyn Stream>,
    acceptor: Option<PeerAcceptor>,
    local: Local,
    handler: Arc<H>,
    slot: ConnectionSlot,
) -> io::Result<()> {
    let Some(mut acceptor) = acceptor else {
        return connection(stream, Peer::Anybody, local, handler, slot).await;
    };
    acceptor.distrusted.mark_unchanged();
    let (stream, peer) = acceptor.accept(stream).await.map_err(|cause| io::Error::new(REFUSED, cause))?;
    tokio::select! {
        biased;
        Ok(()) = acceptor.distrusted.changed() => Err(io::Error::other("the authority was replaced")),
        served = connection(stream, peer, local, handler, slot) => served,
    }
}

/// Serves one connection until it ends.
pub(super) async fn connection<H: Handler>(
    stream: Box<dyn Stream>,
    peer: Peer,
    local: Local,
    handler: Arc<H>,
    slot: ConnectionSlot,
) -> io::Result<()> {
    let (reader, mut writer) = tokio::io::split(stream);
    let (outbox, replies) = mpsc::channel(MAX_REQUESTS);
    let mut frames = FrameReader::new(reader).at_home_in(local.cluster);
    let ended = tokio::select! {
        biased;
        // Replies come first, so that those that are ready are sent before the end of the
        // connection is handled.
        ended = write_replies(&mut writer, replies) => ended,
        ended = read_requests(&mut frames, &peer, local, handler, outbox, slot) => ended,
    };
    if ended.is_err() && frames.looks_like_http() {
        return answer_http(&mut writer).await;
    }
    if ended.is_err() && frames.looks_like_tls() {
        // Any answer in plain text informs the peer that this port has no TLS.
        let _ = answer_http(&mut writer).await;
        let text = "the peer uses TLS, but this server does not, because its cluster is not secured";
        return Err(io::Error::new(REFUSED, text));
    }
    ended
}

/// Answers an HTTP client that it uses the wrong port, instead of closing the connection without a
/// reason. The answer says nothing about the cluster.
async fn answer_http(writer: &mut WriteHalf<Box<dyn Stream>>) -> io::Result<()> {
    let answer = format!(
        "HTTP/1.1 400 Bad Request\r\ncontent-type: application/problem+json\r\ncontent-length: {}\r\n\
         quorate-process: server\r\nconnection: close\r\n\r\n{NOT_FOR_CLIENTS}",
        NOT_FOR_CLIENTS.len()
    );
    let answering = async {
        writer.write_all(answer.as_bytes()).await?;
        writer.shutdown().await
    };
    timeout(FRAME_TIMEOUT, answering).await.unwrap_or(Ok(()))
}

async fn read_requests<H: Handler, R: tokio::io::AsyncRead + Unpin>(
    frames: &mut FrameReader<R>,
    peer: &Peer,
    local: Local,
    handler: Arc<H>,
    outbox: mpsc::Sender<Frame>,
    slot: ConnectionSlot,
) -> io::Result<()> {
    let permits = Arc::new(Semaphore::new(MAX_REQUESTS));
    let mut pipe = None;
    let (ordered, waiting) = mpsc::channel(MAX_REQUESTS);
    let mut ordering = AbortOnDrop(tokio::spawn(send_in_order(waiting, outbox.clone())));
    loop {
        let frame = tokio::select! {
            biased;
            frame = next_frame(frames, peer, &*handler, &slot) => frame?,
            // This task ends before the connection only if it panics. The peer then connects again
            // and repeats its requests.
            _ = &mut ordering.0 => return Err(io::Error::other("the task that sends its replies has ended")),
        };
        let Some(frame) = frame else { return Ok(()) };
        let Frame { kind, id, route, content } = frame;
        let of_cluster = route.cluster == local.cluster;
        let is_member = peer.may_be_member(route.from) && (slot.is_member() || handler.knows(route.from));
        if of_cluster && is_member {
            slot.heard();
        }
        // An unknown peer gets back the cluster id that it sent, and not this server's.
        let from = if of_cluster { local.node } else { 0 };
        let back = Route { cluster: route.cluster, from, to: route.from };
        let checked = check(route, local, &content).and_then(|request| {
            let checked = peer.check(route.from, is_member, &request);
            checked.inspect_err(note_refused).map(|()| request)
        });
        let request = match checked {
            Ok(request) => request,
            Err(refused) => {
                let _ = outbox.send(reply_frame(id, back, Err(refused))).await;
                continue;
            }
        };
        let sender = peer.sender(route.from);
        match kind {
            Kind::Reply => {}
            Kind::Ordered => {
                let Ordered(reply) = handler.handle_ordered(sender, request, &mut pipe).await;
                let _ = ordered.send((id, back, reply, slot.begin())).await;
            }
            Kind::Request => {
                let Ok(permit) = Arc::clone(&permits).acquire_owned().await else {
                    return Ok(());
                };
                let (handler, outbox, in_flight) = (Arc::clone(&handler), outbox.clone(), slot.begin());
                tokio::spawn(async move {
                    let reply = AssertUnwindSafe(handler.handle(sender, request)).catch_unwind().await;
                    let reply = reply.unwrap_or_else(|panic| {
                        let text = format!("the request handler panicked: {}", panic_text(&*panic));
                        Err(NodeError::unknown(Code::Failed, text))
                    });
                    let _ = outbox.send(reply_frame(id, back, reply)).await;
                    drop((permit, in_flight));
                });
            }
        }
    }
}

/// Returns the next frame, or `None` when the connection has ended or was quiet for too long. A
/// member's connection may be quiet for longer, and only members may send large frames.
async fn next_frame<H: Handler, R: tokio::io::AsyncRead + Unpin>(
    frames: &mut FrameReader<R>,
    peer: &Peer,
    handler: &H,
    slot: &ConnectionSlot,
) -> io::Result<Option<Frame>> {
    let patience = if slot.is_member() { IDLE_TIMEOUT } else { FRAME_TIMEOUT };
    let quiet_since = Instant::now();
    let (mut begun, mut is_large) = (None, false);
    loop {
        if let Some(frame) = frames.take()? {
            if is_large {
                slot.received();
            }
            return Ok(Some(frame));
        }
        if let Some((from, bytes)) = frames.large() {
            if !is_large && (!peer.may_be_member(from) || !handler.knows(from)) {
                let text = format!("node {from} is not a known member, but sends a large request");
                return Err(io::Error::new(io::ErrorKind::InvalidData, text));
            }
            is_large = true;
            slot.receives(from, bytes);
        }
        let until = match frames.arriving() {
            Some(length) => *begun.get_or_insert_with(Instant::now) + time_for(length),
            None => quiet_since + patience,
        };
        match timeout_at(until, frames.fill()).await {
            Ok(Ok(true)) => {}
            Ok(ended) => return ended.map(|_| None),
            Err(_) if begun.is_some() => {
                return Err(io::Error::new(io::ErrorKind::TimedOut, "a frame did not arrive in time"));
            }
            Err(_) => return Ok(None),
        }
    }
}

/// Logs that a peer may not send a request.
pub(crate) fn note_refused(refusal: &NodeError) {
    static REFUSED: Repeated = Repeated::every(LOG_PERIOD);
    if let Some(times) = REFUSED.note() {
        tracing::warn!(cause = %refusal, times, "peer request refused");
    }
}

/// Returns the time limit for transferring `bytes` bytes.
fn time_for(bytes: usize) -> Duration {
    FRAME_TIMEOUT + Duration::from_secs((bytes / BYTES_PER_SECOND) as u64)
}

/// Checks the cluster and the target of a request, and decodes it. A server that joins knows
/// neither and sends zeros.
fn check(route: Route, local: Local, content: &Bytes) -> Result<Request, NodeError> {
    let misdirected = |detail: String| Err(NodeError::not_applied(Code::Misdirected, detail));
    let request: Request = match codec::decode(content) {
        Ok(request) => request,
        Err(e) => {
            return Err(NodeError::not_applied(Code::BadRequest, format!("malformed request: {e}")));
        }
    };
    let joins = matches!(request, Request::Join(_) | Request::JoinWithToken(_));
    if route.cluster != local.cluster && !(joins && route.cluster == NO_CLUSTER) {
        return misdirected(format!(
            "the request is for cluster {}, but this server belongs to another cluster: two clusters' \
             addresses are mixed up, a data directory is in the wrong place, or a recovery or a restore has \
             replaced that cluster",
            hex(&route.cluster)
        ));
    }
    let open = matches!(
        request,
        Request::Join(_)
            | Request::JoinWithToken(_)
            | Request::Announce { .. }
            | Request::StillMember { .. }
            | Request::Status
            | Request::Meet(_)
            | Request::Hello(_)
    );
    if route.to != local.node && !(open && route.to == 0) {
        return misdirected(format!(
            "the request is for node {}, but this is node {}: another server has that address now",
            route.to, local.node
        ));
    }
    Ok(request)
}

/// Returns a cluster id as 32 hexadecimal digits.
pub fn hex(id: &ClusterId) -> String {
    id.iter().map(|byte| format!("{byte:02x}")).collect()
}

type Waiting = (u64, Route, oneshot::Receiver<Result<Reply, NodeError>>, InFlight);

async fn send_in_order(mut waiting: mpsc::Receiver<Waiting>, outbox: mpsc::Sender<Frame>) {
    while let Some((id, back, reply, _under_way)) = waiting.recv().await {
        let reply = reply.await.unwrap_or_else(|_| {
            Err(NodeError::unknown(
                Code::Failed,
                "the request was dropped: this server is stopping, or the stream was reset",
            ))
        });
        if outbox.send(reply_frame(id, back, reply)).await.is_err() {
            return;
        }
    }
}

/// Encodes a reply. A reply that is too long for a frame is replaced by an error, because the peer
/// would close the connection and lose all requests that are in flight on it.
fn reply_frame(id: u64, route: Route, reply: Result<Reply, NodeError>) -> Frame {
    let mut content = codec::encode(&reply);
    if content.len() > MAX_CONTENT {
        let text = format!(
            "the request was applied, but its replies have {} bytes, and a message between servers may have \
             at most {MAX_CONTENT}. To get the replies, retry the commands one by one with the same session \
             and sequences",
            content.len()
        );
        content = codec::encode(&Err::<Reply, _>(NodeError::unknown(Code::Failed, text)));
    }
    Frame { kind: Kind::Reply, id, route, content: content.into() }
}

async fn write_replies(
    writer: &mut WriteHalf<Box<dyn Stream>>,
    mut replies: mpsc::Receiver<Frame>,
) -> io::Result<()> {
    let mut buffer = BytesMut::with_capacity(16 << 10);
    while let Some(frame) = replies.recv().await {
        buffer.clear();
        frame.encode_into(&mut buffer);
        while buffer.len() < WRITE_BYTES {
            match replies.try_recv() {
                Ok(frame) => frame.encode_into(&mut buffer),
                Err(_) => break,
            }
        }
        let writing = async {
            writer.write_all(&buffer).await?;
            // TLS buffers data until the flush.
            writer.flush().await
        };
        let written = timeout(time_for(buffer.len()), writing).await;
        written.map_err(|_| {
            io::Error::new(io::ErrorKind::TimedOut, "the peer did not read its replies in time")
        })??;
    }
    Ok(())
}
