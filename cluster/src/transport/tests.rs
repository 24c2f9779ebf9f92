//! Tests of both sides of the peer transport, over loopback TCP and over streams whose other end
//! the test holds.

mod appends;
mod panics;
mod secured;
mod unknown_peers;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use bytes::{Bytes, BytesMut};
use futures_util::stream::{BoxStream, StreamExt as _};
use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_service::codec;
use quorate_storage::raft_types::{NodeId, NodeInfo, log_id};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio::net::TcpListener;
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot, watch};
use tokio::time::{Instant, timeout};

use super::frame::{Frame, FrameReader, Kind, MAX_FRAME, Route};
use super::lane::{CallError, Lane};
use super::server::{Handler, Local, serve};
use super::tls::PeerAcceptor;
use super::*;
use crate::error::{Attempt, Code, NodeError};
use crate::message::raft::{Append, AppendReply, Rejection};
use crate::message::{Hello, JoinRequest, Reply, Request};

const LOCAL: Local = Local { cluster: [7; 16], node: 2 };
const ROUTE: Route = Route { cluster: [7; 16], from: 1, to: 2 };
const BACK: Route = Route { from: ROUTE.to, to: ROUTE.from, ..ROUTE };
const SLOW: Request = Request::ReadIndex { lease: true };
const QUICK: Request = Request::ReadIndex { lease: false };
const LIMIT: Duration = Duration::from_secs(20);
const MOMENT: Duration = Duration::from_millis(100);

/// Answers quick requests immediately, and a slow request when the test opens the gate.
#[derive(Default)]
struct Gate {
    open: Arc<Notify>,
}

impl Handler for Gate {
    fn knows(&self, from: NodeId) -> bool {
        from == ROUTE.from
    }

    fn handle(&self, from: NodeId, request: Request) -> BoxFuture<'_, Result<Reply, NodeError>> {
        Box::pin(async move {
            assert_eq!(from, ROUTE.from);
            match request {
                Request::ReadIndex { lease: true } => self.open.notified().await,
                // The reply contains each command's body twice.
                Request::Propose(commands) => {
                    let outcome =
                        |c: Command| Outcome { revision: 1, result: DeltaResult::Reply((&*c.body).into()) };
                    let outcomes: Vec<_> = commands.into_iter().map(outcome).collect();
                    return Ok(Reply::Propose([outcomes.clone(), outcomes].concat()));
                }
                _ => {}
            }
            Ok(Reply::ReadIndex(None))
        })
    }

    fn check_append(&self, _: NodeId, append: &Append) -> Result<(), NodeError> {
        append
            .vote
            .is_committed()
            .then_some(())
            .ok_or(NodeError::not_applied(Code::Refused, "it has not won"))
    }

    /// An append with a commit index is slow. The reply names its previous entry.
    fn append(&self, appends: BoxStream<'static, Append>) -> BoxStream<'_, Result<AppendReply, NodeError>> {
        let replies = appends.then(move |append| async move {
            if append.leader_commit.is_some() {
                self.open.notified().await;
            }
            Ok(append.prev_log_id.map_or_else(conflict, |id| AppendReply::Matches(Some(id))))
        });
        replies.boxed()
    }
}

fn conflict() -> AppendReply {
    AppendReply::Rejected(Rejection::Conflict(log_id(1, 0)))
}

fn encoded(kind: Kind, id: u64, route: Route, content: impl Into<Bytes>) -> Vec<u8> {
    let mut bytes = Vec::new();
    Frame { kind, id, route, content: content.into() }.encode_into(&mut bytes);
    bytes
}

fn encoded_reply(id: u64, route: Route, reply: Reply) -> Vec<u8> {
    encoded(Kind::Reply, id, route, codec::encode(&Ok::<_, NodeError>(reply)))
}

/// A running peer server.
struct Server {
    address: String,
    gate: Arc<Notify>,
    stop: watch::Sender<bool>,
}

impl Server {
    async fn start() -> Self {
        Self::start_with(None).await
    }

    /// Starts a server that uses TLS if there is an `acceptor`.
    async fn start_with(acceptor: Option<PeerAcceptor>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let handler = Arc::new(Gate::default());
        let stop = watch::Sender::new(false);
        let gate = Arc::clone(&handler.open);
        tokio::spawn(serve(listener, acceptor, LOCAL, handler, stop.subscribe()));
        Self { address, gate, stop }
    }

    fn lane(&self, route: Route) -> Lane {
        Lane::new(Arc::new(TcpDial), self.address.clone(), route)
    }
}

#[tokio::test]
async fn a_quick_request_overtakes_a_slow_one() {
    let server = Server::start().await;
    let lane = server.lane(ROUTE);
    let slow = lane.send(Kind::Request, &SLOW).unwrap();
    lane.call(&QUICK, LIMIT).await.unwrap();
    server.gate.notify_one();
    slow.within(LIMIT).await.unwrap();
}

#[tokio::test]
async fn cluster_and_target_are_checked_on_every_request() {
    let server = Server::start().await;
    let other = [8; 16];
    let nobody = [0; 16];
    let join =
        || Request::Join(JoinRequest { info: NodeInfo::default(), services: Vec::new(), former: None });
    let mixed_up = Some("two clusters' addresses are mixed up");
    let cases = [
        (ROUTE, QUICK, None),
        (Route { cluster: other, ..ROUTE }, QUICK, mixed_up),
        (Route { cluster: nobody, ..ROUTE }, QUICK, mixed_up),
        (Route { to: 3, ..ROUTE }, QUICK, Some("another server has that address now")),
        (Route { to: 0, ..ROUTE }, QUICK, Some("another server has that address now")),
        (Route { to: 0, ..ROUTE }, Request::Status, None),
        (Route { cluster: other, to: 0, ..ROUTE }, Request::Status, mixed_up),
        (Route { cluster: nobody, to: 0, ..ROUTE }, join(), None),
        (Route { cluster: other, to: 0, ..ROUTE }, join(), mixed_up),
    ];
    for (route, request, refused) in cases {
        let lane = server.lane(route);
        for kind in [Kind::Request, Kind::Ordered] {
            let reply = lane.send(kind, &request).unwrap().within(LIMIT).await;
            match (refused, reply) {
                (None, Ok(_)) => {}
                (Some(cause), Err(CallError::Peer(e))) if e.code == Code::Misdirected => {
                    assert!(e.detail.contains(cause), "{e}");
                }
                (_, reply) => panic!("{route:?} {request:?}: {reply:?}"),
            }
        }
    }
}

#[tokio::test]
async fn a_malformed_request_is_rejected_and_the_connection_stays_open() {
    let server = Server::start().await;
    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    for (id, content) in [(1, b"\xff\xffwhat".to_vec()), (2, codec::encode(&QUICK))] {
        stream.write_all(&encoded(Kind::Request, id, ROUTE, content)).await.unwrap();
    }
    let mut frames = FrameReader::new(stream);
    let mut replies = [frames.next().await.unwrap().unwrap(), frames.next().await.unwrap().unwrap()];
    replies.sort_by_key(|frame| frame.id);
    let replies = replies.map(|frame| codec::decode::<Result<Reply, NodeError>>(&frame.content).unwrap());
    assert!(replies[0].as_ref().is_err_and(|e| e.detail.contains("malformed request")), "{replies:?}");
    assert!(replies[1].is_ok(), "{replies:?}");
}

#[tokio::test]
async fn a_reply_that_is_too_long_becomes_an_error_and_the_connection_stays_open() {
    let server = Server::start().await;
    let lane = server.lane(ROUTE);
    let slow = lane.send(Kind::Request, &SLOW).unwrap();
    let propose = |bytes: usize| Request::Propose(vec![Command::sessionless("echo", vec![0; bytes])]);
    let reply = lane.call(&propose(MAX_FRAME / 2), LIMIT).await;
    let Err(CallError::Peer(error)) = reply else { panic!("{reply:?}") };
    assert_eq!((error.code, error.attempt), (Code::Failed, Attempt::Unknown));
    assert!(error.detail.contains("was applied") && error.detail.contains("one by one"), "{error}");
    lane.call(&propose(MAX_FRAME / 2 - 1000), LIMIT).await.unwrap();
    server.gate.notify_one();
    slow.within(LIMIT).await.expect("other requests in flight are not lost");
}

#[tokio::test]
async fn a_connection_that_sends_garbage_is_closed_and_others_still_work() {
    let server = Server::start().await;
    let mut stream = TcpStream::connect(&server.address).await.unwrap();
    stream.write_all(&[0xff; 32]).await.unwrap();
    let ended = timeout(LIMIT, stream.read(&mut [0; 64])).await.expect("it is closed");
    assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
    server.lane(ROUTE).call(&QUICK, LIMIT).await.unwrap();
}

#[tokio::test]
async fn a_stopping_server_closes_its_connections() {
    let server = Server::start().await;
    let lane = server.lane(ROUTE);
    lane.call(&QUICK, LIMIT).await.unwrap();
    let slow = lane.send(Kind::Request, &SLOW).unwrap();
    server.stop.send_replace(true);
    // The request was sent, so it may have been handled.
    let lost = slow.within(LIMIT).await.unwrap_err();
    assert!(matches!(lost, CallError::Lost { .. }) && !lost.not_sent(), "{lost:?}");
    let refused = lane.call(&QUICK, LIMIT).await.unwrap_err();
    assert!(refused.not_sent(), "{refused:?}");
}

/// Hands the other end of each connection to the test.
struct HandOut {
    dialled: AtomicUsize,
    ends: mpsc::UnboundedSender<DuplexStream>,
    buffer: usize,
}

impl HandOut {
    fn lane(buffer: usize) -> (Lane, Arc<Self>, mpsc::UnboundedReceiver<DuplexStream>) {
        let (ends, taken) = mpsc::unbounded_channel();
        let dial = Arc::new(Self { dialled: AtomicUsize::new(0), ends, buffer });
        (Lane::new(Arc::clone(&dial) as _, "peer".to_owned(), ROUTE), dial, taken)
    }
}

impl Dial for HandOut {
    fn dial<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Stream>>> {
        Box::pin(async move {
            self.dialled.fetch_add(1, Ordering::Relaxed);
            let (near, far) = tokio::io::duplex(self.buffer);
            match self.ends.send(far) {
                Ok(()) => Ok(Box::new(near) as Box<dyn Stream>),
                Err(_) => Err(io::ErrorKind::ConnectionRefused.into()),
            }
        })
    }
}

/// Answers all requests of one connection except the slow ones.
async fn answer(end: DuplexStream) {
    let (reader, mut writer) = tokio::io::split(end);
    let mut frames = FrameReader::new(reader);
    while let Ok(Some(frame)) = frames.next().await {
        if let Ok(Request::ReadIndex { lease: true }) = codec::decode(&frame.content) {
            continue;
        }
        let _ = writer.write_all(&encoded_reply(frame.id, BACK, Reply::ReadIndex(None))).await;
    }
}

/// Another server has the peer's address, and answers as if it were the peer.
#[tokio::test]
async fn a_reply_of_another_server_is_not_accepted() {
    for (from, cluster) in [(3, ROUTE.cluster), (ROUTE.to, [8; 16])] {
        let (lane, _, mut ends) = HandOut::lane(1 << 16);
        let pending = lane.send(Kind::Request, &QUICK).unwrap();
        let mut end = ends.recv().await.unwrap();
        end.write_all(&encoded_reply(1, Route { cluster, from, ..BACK }, Reply::ReadIndex(None)))
            .await
            .unwrap();
        let lost = pending.within(LIMIT).await.unwrap_err();
        assert!(matches!(lost, CallError::Lost { .. }), "{lost:?}");
    }
}

#[tokio::test]
async fn a_peer_that_is_too_new_or_too_old_is_named() {
    let too_new = Hello { build: "9.9.9".to_owned(), oldest: 200, newest: 201, lineage: Vec::new() };
    let too_old = Hello { build: "0.5.0".to_owned(), ..Hello::of(ROUTE.cluster) };
    for (peer, cause) in [(too_new, "200 to 201"), (too_old, "upgrade finalize")] {
        let (lane, _, mut ends) = HandOut::lane(1 << 16);
        let pending = lane.send(Kind::Request, &QUICK).unwrap();
        let mut end = ends.recv().await.unwrap();
        end.write_all(&encoded_reply(0, BACK, Reply::Hello(peer.clone()))).await.unwrap();
        let lost = pending.within(LIMIT).await.unwrap_err().to_string();
        assert!(lost.contains(&peer.build) && lost.contains(cause), "{lost}");
    }
}

#[tokio::test(start_paused = true)]
async fn errors_distinguish_requests_that_were_not_sent_from_lost_ones() {
    let (lane, dial, mut ends) = HandOut::lane(1 << 16);
    let pending = lane.send(Kind::Request, &QUICK).unwrap();
    let mut end = ends.recv().await.unwrap();
    end.read_u8().await.unwrap();
    drop(end);
    let lost = pending.within(LIMIT).await.unwrap_err();
    assert!(matches!(lost, CallError::Lost { .. }) && !lost.not_sent(), "{lost:?}");
    // The next request opens a new connection.
    let pending = lane.send(Kind::Request, &QUICK).unwrap();
    tokio::spawn(answer(ends.recv().await.unwrap()));
    pending.within(LIMIT).await.unwrap();

    let (lane, dial_refused, ends) = HandOut::lane(1 << 16);
    drop(ends);
    for _ in 0..200 {
        let refused = lane.call(&QUICK, LIMIT).await.unwrap_err();
        assert!(refused.not_sent() && refused.to_string().contains("cannot be reached"), "{refused}");
    }
    assert_eq!(dial.dialled.load(Ordering::Relaxed), 2);
    // Failed requests do not each open a connection.
    assert!(dial_refused.dialled.load(Ordering::Relaxed) < 100);
}

#[tokio::test(start_paused = true)]
async fn a_silent_connection_is_replaced_after_timeouts_and_after_dropped_calls() {
    for by_drop in [false, true] {
        let (lane, dial, mut ends) = HandOut::lane(1 << 16);
        let first = lane.send(Kind::Request, &QUICK).unwrap();
        let black_hole = ends.recv().await.unwrap();
        drop(first);
        let deadline = Instant::now() + LIMIT;
        let second = loop {
            assert!(Instant::now() < deadline, "the silent connection was not replaced (by_drop: {by_drop})");
            let pending = lane.send(Kind::Request, &QUICK).unwrap();
            if by_drop {
                // A caller with its own time limit drops the pending reply.
                assert!(timeout(MOMENT, pending.within(LIMIT)).await.map_or(true, |reply| reply.is_err()));
            } else {
                assert!(pending.within(MOMENT).await.is_err());
            }
            if let Ok(end) = ends.try_recv() {
                break end;
            }
        };
        tokio::spawn(answer(second));
        lane.call(&QUICK, LIMIT).await.unwrap();
        assert_eq!(dial.dialled.load(Ordering::Relaxed), 2);
        drop(black_hole);
    }
}

#[tokio::test(start_paused = true)]
async fn a_connection_with_a_slow_request_is_kept_while_others_are_answered() {
    let (lane, dial, mut ends) = HandOut::lane(1 << 16);
    let slow = lane.send(Kind::Request, &SLOW).unwrap();
    tokio::spawn(answer(ends.recv().await.unwrap()));
    let end = Instant::now() + Duration::from_secs(2);
    while Instant::now() < end {
        let _ = lane.send(Kind::Request, &SLOW).unwrap().within(MOMENT).await;
        lane.call(&QUICK, LIMIT).await.unwrap();
    }
    assert_eq!(dial.dialled.load(Ordering::Relaxed), 1);
    drop(slow);
}

#[tokio::test]
async fn a_lane_limits_the_number_of_waiting_requests() {
    let (lane, _, mut ends) = HandOut::lane(64);
    let mut waiting = vec![lane.send(Kind::Request, &QUICK).unwrap()];
    let _black_hole = ends.recv().await.unwrap();
    let refused = loop {
        match lane.send(Kind::Request, &QUICK) {
            Ok(pending) => waiting.push(pending),
            Err(e) => break e,
        }
        assert!(waiting.len() < 10_000);
    };
    assert!(refused.not_sent() && refused.to_string().contains("waiting already"), "{refused}");
}
