//! Connections to the peer port that are slow, silent or too many, from clients outside the
//! cluster.

use tokio::time::{Instant, sleep};

use super::super::frame::ClusterId;
use super::super::server::{hex, serve_at_most};
use super::super::slots::{ConnectionSlot, ConnectionSlots};
use super::appends::served;
use super::*;

const SECOND: Duration = Duration::from_secs(1);
const OTHER: ClusterId = [8; 16];
const NOBODY: ClusterId = [0; 16];

fn request(cluster: ClusterId, content: impl Into<Bytes>) -> Vec<u8> {
    encoded(Kind::Request, 1, Route { cluster, ..ROUTE }, content)
}

/// Sends `bytes` on a new connection. Returns the answer, and the seconds until the server closed it.
async fn exchange(bytes: &[u8]) -> (Vec<u8>, u64) {
    let (mut far, _) = served(1 << 20);
    far.write_all(bytes).await.unwrap();
    let mut answer = Vec::new();
    let begun = Instant::now();
    timeout(1000 * SECOND, far.read_to_end(&mut answer)).await.expect("it ends").unwrap();
    (answer, begun.elapsed().as_secs())
}

/// Sends `bytes` in pieces with a `pause` after each. Returns how long it took until the server
/// replied or closed the connection, and whether it replied.
async fn trickle(bytes: &[u8], piece: usize, pause: Duration) -> (Duration, bool) {
    let (mut reader, mut writer) = tokio::io::split(served(1 << 16).0);
    let begun = Instant::now();
    let writing = async {
        for piece in bytes.chunks(piece) {
            if writer.write_all(piece).await.is_err() {
                break;
            }
            sleep(pause).await;
        }
        std::future::pending().await
    };
    let answered = tokio::select! {
        read = reader.read_u8() => read.is_ok(),
        () = writing => false,
    };
    (begun.elapsed(), answered)
}

/// The server closes a connection immediately after garbage, and after 10 s without a complete
/// frame.
#[tokio::test(start_paused = true)]
async fn a_connection_without_a_valid_frame_is_closed() {
    let whole = request(LOCAL.cluster, codec::encode(&QUICK));
    for (sent, seconds) in [(&[0xff; 32][..], 0), (&whole[..whole.len() - 1], 10), (&[], 10)] {
        assert_eq!(exchange(sent).await.1, seconds, "after {} bytes", sent.len());
    }
}

#[tokio::test(start_paused = true)]
async fn only_members_may_keep_a_quiet_connection_open() {
    for (cluster, quiet) in [(OTHER, 10), (NOBODY, 10), (LOCAL.cluster, 120)] {
        let (replies, seconds) = exchange(&request(cluster, codec::encode(&QUICK))).await;
        assert!(!replies.is_empty());
        assert_eq!(seconds, quiet, "after a frame of {cluster:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_peer_of_release_0_7_0_or_later_gets_an_answer() {
    for (build, is_answered) in [("0.6.0", false), ("0.7.0", true), ("0.10.0-dev", true)] {
        let hello = Request::Hello(Hello { build: build.to_owned(), ..Hello::of(LOCAL.cluster) });
        let requests = [hello, QUICK].map(|it| request(LOCAL.cluster, codec::encode(&it)));
        assert_eq!(!exchange(&requests.concat()).await.0.is_empty(), is_answered, "{build}");
    }
}

/// An unknown peer gets an error, which contains neither the cluster id nor the node id.
#[tokio::test(start_paused = true)]
async fn an_unknown_peer_learns_nothing_about_the_cluster() {
    let http = Vec::from("GET / HTTP/1.1\r\n\r\n");
    let hello = |cluster| request(cluster, codec::encode(&Request::Hello(Hello::of(cluster))));
    let status = |cluster| request(cluster, codec::encode(&Request::Status));
    for sent in
        [http, hello(OTHER), hello(NOBODY), status(OTHER), status(NOBODY), request(OTHER, &b"what"[..])]
    {
        let (answer, _) = exchange(&sent).await;
        assert!(!answer.is_empty());
        let id = LOCAL.cluster;
        for secret in [&id[..], hex(&id).as_bytes()] {
            assert!(!answer.windows(secret.len()).any(|part| part == secret), "{sent:?}: {answer:?}");
        }
        if !answer.starts_with(b"HTTP") {
            let reply = Frame::decode(&mut BytesMut::from(&answer[..])).unwrap().unwrap();
            assert_eq!(reply.route.from, 0);
        }
    }
}

/// The cluster id is no secret without TLS, so it does not suffice for a large request.
#[tokio::test(start_paused = true)]
async fn only_members_may_send_large_requests() {
    for (from, seconds) in [(ROUTE.from, 10), (77, 0)] {
        let bytes = encoded(Kind::Request, 1, Route { from, ..ROUTE }, vec![0; 100 << 10]);
        assert_eq!(exchange(&bytes[..80 << 10]).await.1 / 10 * 10, seconds, "node {from}");
    }
}

#[tokio::test(start_paused = true)]
async fn frames_that_arrive_in_part_use_limited_memory() {
    let slots = ConnectionSlots::default();
    let mut open: Vec<_> = (0..12).map(|number| slots.admit(number)).collect();
    let closed = |open: &mut [(ConnectionSlot, oneshot::Receiver<()>)]| -> Vec<usize> {
        (0..open.len()).filter(|n| open[*n].1.try_recv().is_ok()).collect()
    };
    // Each member may use the memory of two frames of the maximum length, and all together that of
    // four. Above that, the oldest frame of the member with the most memory is dropped.
    for (number, from, dropped) in
        [(0, 1, None), (1, 1, None), (2, 1, Some(0)), (3, 2, None), (4, 3, None), (5, 4, Some(1))]
    {
        tokio::time::advance(SECOND).await;
        open[number].0.receives(from, MAX_FRAME / 2);
        open[number].0.receives(from, MAX_FRAME);
        assert_eq!(closed(&mut open), Vec::from_iter(dropped), "after frame {number} of node {from}");
    }
    // A frame that has arrived completely no longer counts.
    open[3].0.received();
    open[6].0.receives(9, MAX_FRAME);
    assert_eq!(closed(&mut open), [0; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_http_request_is_answered_with_a_hint_at_the_right_port() {
    for request in ["GET /v1/cluster HTTP/1.1\r\nhost: x\r\n\r\n", "POST /v1/sessions HTTP/1.1\r\n\r\n{}"] {
        let (answer, seconds) = exchange(request.as_bytes()).await;
        let (head, body) =
            str::from_utf8(&answer).unwrap().split_once("\r\n\r\n").expect("a head and a body");
        assert!(seconds == 0 && head.starts_with("HTTP/1.1 400 "), "after {seconds} s: {head}");
        assert!(head.contains(&format!("content-length: {}", body.len())), "{head}");
        assert!(body.contains("peer_port") && body.contains("--listen"), "{body}");
    }
    assert_eq!(exchange(&[0xff; 64]).await, (Vec::new(), 0), "garbage gets no answer");
}

#[tokio::test(start_paused = true)]
async fn the_time_limit_for_a_frame_depends_on_its_length() {
    let unknown_peer = request(OTHER, vec![0; 60 << 10]);
    let (took, answered) = trickle(&unknown_peer, 1, 4 * SECOND).await;
    assert!(!answered && took <= 12 * SECOND, "{took:?}");
    // The header is incomplete, so its length does not extend the time limit.
    let (took, answered) = trickle(&request(LOCAL.cluster, vec![0; 4 << 20]), 1, SECOND).await;
    assert!(!answered && took <= 12 * SECOND, "{took:?}");
    let append = request(LOCAL.cluster, vec![0; 4 << 20]);
    let (took, answered) = trickle(&append, 70 << 10, SECOND).await;
    assert!(answered && took > 50 * SECOND, "a connection with 70 KiB/s is fast enough: {took:?}");
    let (took, answered) = trickle(&append, 10 << 10, SECOND).await;
    assert!(!answered && took <= 80 * SECOND, "{took:?}");
}

#[tokio::test(start_paused = true)]
async fn a_connection_that_does_not_read_its_replies_is_closed() {
    for cluster in [OTHER, LOCAL.cluster] {
        let (mut far, _) = served(256);
        let frame = request(cluster, codec::encode(&QUICK));
        let begun = Instant::now();
        let sending = async { while far.write_all(&frame).await.is_ok() {} };
        timeout(1000 * SECOND, sending).await.expect("it ends");
        assert!(begun.elapsed() <= 20 * SECOND, "{:?}", begun.elapsed());
    }
}

/// Sends a request over `stream`, which stays open. Returns whether it was answered.
async fn ask(stream: &mut TcpStream) -> bool {
    let _ = stream.write_all(&request(LOCAL.cluster, codec::encode(&QUICK))).await;
    let reply = timeout(LIMIT, FrameReader::new(stream).next()).await;
    matches!(reply, Ok(Ok(Some(_))))
}

#[tokio::test]
async fn foreign_connections_are_closed_first_to_make_room() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let stop = watch::Sender::new(false);
    tokio::spawn(serve_at_most(4, listener, None, LOCAL, Arc::new(Gate::default()), stop.subscribe()));
    let mut members = Vec::new();
    for _ in 0..3 {
        let mut member = TcpStream::connect(address).await.unwrap();
        assert!(ask(&mut member).await);
        members.push(member);
        // Opens more foreign connections than there are places. Some send nothing, some an
        // incomplete frame.
        for n in 0..6 {
            let mut unknown_peer = TcpStream::connect(address).await.unwrap();
            unknown_peer.write_all(&request(OTHER, vec![0; 100])[..40 * (n % 2)]).await.unwrap();
            tokio::spawn(async move { unknown_peer.read(&mut [0; 64]).await });
        }
    }
    for member in &mut members {
        assert!(ask(member).await, "a member's connection was closed for an unknown peer");
    }
    // Now only members are connected: one more waits until one of them disconnects.
    let mut fourth = TcpStream::connect(address).await.unwrap();
    assert!(ask(&mut fourth).await);
    let mut fifth = TcpStream::connect(address).await.unwrap();
    assert!(timeout(SECOND, ask(&mut fifth)).await.is_err());
    drop(members.pop());
    let reply = timeout(LIMIT, FrameReader::new(&mut fifth).next()).await;
    assert!(matches!(reply, Ok(Ok(Some(_)))), "{reply:?}");
}

#[tokio::test(start_paused = true)]
async fn only_quiet_member_connections_are_closed_to_make_room() {
    let slots = ConnectionSlots::default();
    let (quiet, mut quiet_ended) = slots.admit(1);
    let (waits, mut waits_ended) = slots.admit(2);
    let (busy, mut busy_ended) = slots.admit(3);
    for member in [&quiet, &waits, &busy] {
        member.heard();
    }
    let reply = waits.begin();
    assert!(!slots.make_room(), "all connections were active just now");
    tokio::time::advance(6 * SECOND).await;
    busy.heard();
    assert!(slots.make_room() && quiet_ended.try_recv().is_ok());
    assert!(!slots.make_room(), "one waits for a reply, the other was active just now");
    let (_unknown_peer, mut unknown_peer_ended) = slots.admit(4);
    drop(reply);
    assert!(
        slots.make_room() && unknown_peer_ended.try_recv().is_ok(),
        "foreign connections are closed first"
    );
    assert!(slots.make_room() && waits_ended.try_recv().is_ok());
    assert!(busy_ended.try_recv().is_err());
}
