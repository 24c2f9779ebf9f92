//! The answering side of the peer transport, on `--peer-listen`.

mod appends;
mod limits;

use std::io;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{BoxStream, FuturesUnordered, StreamExt as _};
use quorate_service::codec;
use quorate_standby::{self as standby, JoinHandle};
use quorate_storage::raft_types::NodeId;
use quorate_storage::task::panic_text;
use tokio::io::{AsyncWrite, AsyncWriteExt as _, ReadHalf, WriteHalf};
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use self::appends::Appends;
use self::limits::{FRAME_TIMEOUT, ReplyWriter, RequestReader};
use super::frame::{ClusterId, Frame, FrameReader, Kind, MAX_CONTENT, NO_CLUSTER, Route};
use super::peer::Peer;
use super::slots::{ConnectionSlot, ConnectionSlots, InFlight};
use super::tls::PeerAcceptor;
use super::{Listen, Stream};
use crate::error::{Code, NodeError};
use crate::message::raft::{Append, AppendReply};
use crate::message::{Reply, Request, decode_request, encode_answer};
use crate::open_files::Budget;
use crate::repeated::Repeated;

/// Maximum number of connections, if the system allows enough open files ([`Budget`]). Above it,
/// the connection that is needed least is closed. If all are in use, the new connection waits.
const MAX_CONNECTIONS: usize = 512;
/// Pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A repeated failure is logged once in this period.
const LOG_PERIOD: Duration = Duration::from_secs(30);
/// A server without data tells the members of a cluster to ask again after this time.
const EMPTY_RETRY_MS: u64 = 500;
/// Maximum number of requests of one connection that are handled concurrently.
const MAX_REQUESTS: usize = 1024;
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

/// Answers the requests of peers.
pub trait Handler: Send + Sync + 'static {
    /// Returns whether node `from` may be a member of this cluster. Others may send only small
    /// requests.
    fn knows(&self, from: NodeId) -> bool;

    /// Handles one request. Many calls run concurrently, and each runs to its end even if the
    /// connection closes. Their tasks are covered if that of [`serve`] is: see [`standby`].
    fn handle(&self, from: NodeId, request: Request) -> BoxFuture<'_, Result<Reply, NodeError>>;

    /// Checks that an append of node `from` may be passed to [`Self::append`].
    ///
    /// # Errors
    /// The reply to the append.
    fn check_append(&self, from: NodeId, append: &Append) -> Result<(), NodeError>;

    /// Handles the appends of one connection in order, and returns a reply for each. The first
    /// rejection or error ends the stream, and later appends get a new one.
    fn append(&self, appends: BoxStream<'static, Append>) -> BoxStream<'_, Result<AppendReply, NodeError>>;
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
        let handler = Arc::clone(&handler);
        let mut stop = stop.clone();
        let acceptor = acceptor.clone();
        let refusals = Arc::clone(&refusals);
        let (slot, ended) = slots.admit(number);
        standby::spawn(async move {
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
    let mut frames = FrameReader::new(reader).for_cluster(local.cluster);
    let ended = answer_requests(&mut frames, &mut writer, &peer, local, &handler, &slot).await;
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

/// Reads requests, starts their handling, and writes the replies. It stops reading while too many
/// requests wait, and takes no more replies while the peer does not read.
async fn answer_requests<H: Handler>(
    frames: &mut FrameReader<ReadHalf<Box<dyn Stream>>>,
    writer: impl AsyncWrite + Unpin,
    peer: &Peer,
    local: Local,
    handler: &Arc<H>,
    slot: &ConnectionSlot,
) -> io::Result<()> {
    let may_send_large = |from| peer.may_be_member(from) && handler.knows(from);
    let mut reader = RequestReader::new(frames, slot);
    let mut writer = ReplyWriter::new(writer);
    let mut appends = Appends::new(&**handler);
    let mut tasks = FuturesUnordered::<JoinHandle<Frame>>::new();
    loop {
        let has_room = appends.has_room() && tasks.len() < MAX_REQUESTS;
        let frame = tokio::select! {
            // Replies that are ready share a write, and are sent before the end of the connection is
            // handled.
            biased;
            Some((address, reply)) = appends.next(), if writer.frames.has_room() => {
                writer.frames.push(&address.frame(reply));
                continue;
            }
            Some(reply) = tasks.next(), if writer.frames.has_room() => {
                writer.frames.push(&reply.map_err(io::Error::other)?);
                continue;
            }
            written = writer.flush(), if !writer.frames.is_empty() => {
                written?;
                continue;
            }
            frame = reader.next(may_send_large), if has_room => frame?,
        };
        let Some(Frame { kind, id, route, content }) = frame else { return Ok(()) };
        let of_cluster = route.cluster == local.cluster;
        let is_member = peer.may_be_member(route.from) && (slot.is_member() || handler.knows(route.from));
        if of_cluster && is_member {
            slot.heard();
        }
        let checked = check(route, local, &content).and_then(|request| {
            let checked = peer.check(route.from, is_member, &request);
            checked.inspect_err(note_refused).map(|()| request)
        });
        if let Ok(Request::Hello(hello)) = &checked {
            hello.check().map_err(|cause| io::Error::new(REFUSED, cause))?;
        }
        // An unknown peer gets back the cluster id that it sent, and not this server's.
        let from = if of_cluster { local.node } else { 0 };
        let back = Route { cluster: route.cluster, from, to: route.from };
        let address = ReturnAddress { id, route: back, _in_flight: slot.begin() };
        let sender = peer.sender(route.from);
        match (kind, checked) {
            (Kind::Reply, Ok(_)) => {}
            (Kind::Ordered, Ok(Request::StreamAppend(append))) => appends.push(sender, append, address),
            (_, request) => tasks.push(standby::spawn(answer(Arc::clone(handler), sender, request, address))),
        }
    }
}

/// Handles a request, unless it was refused already.
async fn answer(
    handler: Arc<impl Handler>,
    from: NodeId,
    request: Result<Request, NodeError>,
    address: ReturnAddress,
) -> Frame {
    let reply = AssertUnwindSafe(async { handler.handle(from, request?).await }).catch_unwind().await;
    address.frame(reply.unwrap_or_else(|panic| {
        let text = format!("the request handler panicked: {}", panic_text(&*panic));
        Err(NodeError::unknown(Code::Failed, text))
    }))
}

/// Logs that a peer may not send a request.
pub(crate) fn note_refused(refusal: &NodeError) {
    static REFUSED: Repeated = Repeated::every(LOG_PERIOD);
    if let Some(times) = REFUSED.note() {
        tracing::warn!(cause = %refusal, times, "peer request refused");
    }
}

/// Checks the cluster and the target of a request, and decodes it. A server that joins knows
/// neither and sends zeros.
fn check(route: Route, local: Local, content: &Bytes) -> Result<Request, NodeError> {
    let misdirected = |detail: String| Err(NodeError::not_applied(Code::Misdirected, detail));
    let request = match decode_request(content) {
        Ok(request) => request,
        Err(e) => {
            return Err(NodeError::not_applied(Code::BadRequest, format!("malformed request: {e}")));
        }
    };
    let joins = matches!(
        request,
        Request::Join(_)
            | Request::JoinWithToken(_)
            | Request::Standing(_)
            | Request::ClusterId
            | Request::PeerState
            | Request::Vacancy(_)
    );
    if route.cluster != local.cluster && local.cluster == NO_CLUSTER {
        let text = "this server has no data yet, and is waiting for its peers";
        return Err(NodeError::not_applied(Code::Misdirected, text).retry_after(EMPTY_RETRY_MS));
    }
    if route.cluster != local.cluster && !(joins && route.cluster == NO_CLUSTER) {
        return misdirected(format!(
            "the request is for cluster {}, but this server belongs to another cluster: two clusters' \
             addresses are mixed up, a data directory is in the wrong place, or a recovery or a restore has \
             replaced that cluster",
            hex(&route.cluster)
        ));
    }
    let open = joins
        || matches!(
            request,
            Request::Announce { .. }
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

/// Where the reply to a request goes.
struct ReturnAddress {
    id: u64,
    route: Route,
    _in_flight: InFlight,
}

impl ReturnAddress {
    /// Encodes the reply. A reply that is too long for a frame is replaced by an error, because the
    /// peer would close the connection and lose all requests that are in flight on it.
    fn frame(self, reply: Result<Reply, NodeError>) -> Frame {
        let mut content = encode_answer(&reply);
        if content.len() > MAX_CONTENT {
            let text = format!(
                "the request was applied, but its replies have {} bytes, and a message between servers may \
                 have at most {MAX_CONTENT}. To get the replies, retry the commands one by one with the same \
                 session and sequences",
                content.len()
            );
            content = codec::encode(&Err::<Reply, _>(NodeError::unknown(Code::Failed, text)));
        }
        Frame { kind: Kind::Reply, id: self.id, route: self.route, content: content.into() }
    }
}
