//! Appends keep their order, wait for a slow peer, and survive cancelled writes.

use futures_util::FutureExt as _;
use quorate_storage::raft_types::{Deltas, Entry, Payload, Vote};

use super::super::connection::Endpoint;
use super::super::pipeline::{IN_FLIGHT, Pipeline, REPLY_TIMEOUT};
use super::*;

/// An append of `bytes` bytes that [`Gate`] answers with `index`.
fn append(index: u64, bytes: usize) -> Append {
    let payload = Payload::Normal(Deltas(vec![index as u8; bytes].into()));
    Append {
        vote: Vote::new_committed(1, ROUTE.from),
        prev_log_id: Some(log_id(1, index)),
        entries: vec![Entry { log_id: log_id(1, index + 1), payload }],
        leader_commit: None,
    }
}

fn slow(index: u64) -> Append {
    Append { leader_commit: Some(log_id(1, 0)), ..append(index, 1) }
}

fn matches(index: u64) -> AppendReply {
    AppendReply::Matches(Some(log_id(1, index)))
}

/// Starts a server on a connection of `buffer` bytes. Returns its other end, and the gate.
pub(super) fn served(buffer: usize) -> (DuplexStream, Arc<Gate>) {
    let (near, far) = tokio::io::duplex(buffer);
    let gate = Arc::new(Gate::default());
    let (slot, _) = slots::ConnectionSlots::default().admit(1);
    tokio::spawn(server::connection(Box::new(near), peer::Peer::Anybody, LOCAL, Arc::clone(&gate), slot));
    (far, gate)
}

fn frames(appends: impl IntoIterator<Item = Append>) -> Vec<u8> {
    let contents = appends.into_iter().map(|append| codec::encode(&Request::StreamAppend(append)));
    (1..).zip(contents).flat_map(|(id, content)| encoded(Kind::Ordered, id, ROUTE, content)).collect()
}

fn reply(id: u64, reply: AppendReply) -> Vec<u8> {
    encoded_reply(id, BACK, Reply::StreamAppend(reply))
}

/// A pipeline whose tags are numbers, and the other ends of its connections.
fn pipeline(buffer: usize) -> (Pipeline<u64>, mpsc::UnboundedReceiver<DuplexStream>) {
    let (_, dial, ends) = HandOut::lane(buffer);
    (Pipeline::new(Endpoint { dial, peer: "peer".to_owned(), route: ROUTE }), ends)
}

async fn next_reply(pipeline: &mut Pipeline<u64>) -> Result<(u64, AppendReply), CallError> {
    loop {
        if let Some(reply) = pipeline.advance().await? {
            return Ok(reply);
        }
    }
}

/// Sends appends of many sizes, and cancels each write and read that cannot finish at once.
pub(super) async fn survives_cancellation(dial: Arc<dyn Dial>, peer: String, most_bytes: usize) {
    let mut pipeline = Pipeline::new(Endpoint { dial, peer, route: ROUTE });
    let mut unsent = 1..=24;
    let mut answered = 0;
    while answered < 24 {
        if pipeline.has_room()
            && let Some(index) = unsent.next()
        {
            pipeline.send(append(index, most_bytes >> (index % 12)), index).await.unwrap();
        }
        if let Some(reply) = pipeline.advance().now_or_never().and_then(Result::unwrap) {
            answered += 1;
            assert_eq!(reply, (answered, matches(answered)));
        }
        tokio::task::yield_now().await;
    }
}

#[tokio::test]
async fn cancelled_writes_never_mix_frames() {
    let (_, dial, mut ends) = HandOut::lane(37);
    tokio::spawn(async move {
        let mut near = ends.recv().await.unwrap();
        let (mut far, _) = served(23);
        tokio::io::copy_bidirectional(&mut near, &mut far).await
    });
    survives_cancellation(dial, "peer".to_owned(), 4096).await;
}

#[tokio::test(start_paused = true)]
async fn appends_are_answered_in_order_even_if_they_fail() {
    let (mut far, gate) = served(1 << 16);
    let refused = Append { vote: Vote::new(1, ROUTE.from), ..append(2, 1) };
    let conflicting = Append { prev_log_id: None, ..append(4, 1) };
    far.write_all(&frames([slow(1), refused, append(3, 1), conflicting, append(5, 1)])).await.unwrap();
    let (reader, mut writer) = tokio::io::split(far);
    let mut replies = FrameReader::new(reader);
    let mut next = async || {
        let frame = replies.next().await.unwrap().unwrap();
        match codec::decode::<Result<Reply, NodeError>>(&frame.content).unwrap() {
            Ok(Reply::StreamAppend(reply)) => (frame.id, Ok(reply)),
            other => (frame.id, Err(other.unwrap_err().code)),
        }
    };
    assert!(timeout(MOMENT, next()).await.is_err(), "a reply has overtaken the first one");
    gate.open.notify_one();
    assert_eq!(next().await, (1, Ok(matches(1))));
    assert_eq!(next().await, (2, Err(Code::Refused)));
    assert_eq!(next().await, (3, Ok(matches(3))));
    assert_eq!(next().await, (4, Ok(conflict())));
    // It waited for the stream that the conflict has ended. Later appends get a new stream.
    assert_eq!(next().await, (5, Err(Code::Failed)));
    writer.write_all(&frames([append(6, 1)])).await.unwrap();
    assert_eq!(next().await, (1, Ok(matches(6))));
}

#[tokio::test]
async fn other_requests_overtake_a_slow_append() {
    let server = Server::start().await;
    let lane = server.lane(ROUTE);
    let slow = lane.send(Kind::Ordered, &Request::StreamAppend(slow(1))).unwrap();
    lane.call(&QUICK, LIMIT).await.unwrap();
    server.gate.notify_one();
    slow.within(LIMIT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_server_stops_reading_while_appends_wait_for_its_disk() {
    let (mut far, gate) = served(4096);
    let all = frames([slow(1)].into_iter().chain((2..200).map(|index| append(index, 4096))));
    let mut writing = std::pin::pin!(far.write_all(&all));
    assert!(timeout(LIMIT, &mut writing).await.is_err(), "it has read all appends");
    gate.open.notify_one();
    writing.await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_limits_its_requests_and_its_unwritten_bytes() {
    for (bytes, most) in [(1, IN_FLIGHT as u64), (100 << 10, 3)] {
        let (mut pipeline, _black_hole) = pipeline(64 << 10);
        let mut sent = 0;
        while pipeline.has_room() {
            sent += 1;
            pipeline.send(append(sent, bytes), sent).await.unwrap();
            let _ = pipeline.advance().now_or_never();
        }
        assert_eq!(sent, most);
    }
}

/// The tag says when a request was sent, so a reply with another tag could confirm a later read.
#[tokio::test(start_paused = true)]
async fn a_reply_never_gets_the_tag_of_a_later_request() {
    let (mut pipeline, mut ends) = pipeline(1 << 16);
    pipeline.send(append(1, 1), 1).await.unwrap();
    ends.recv().await.unwrap().write_all(&reply(1, matches(1))).await.unwrap();
    pipeline.abandon();
    pipeline.send(append(1, 1), 2).await.unwrap();
    let mut second = ends.recv().await.unwrap();
    assert!(timeout(MOMENT, next_reply(&mut pipeline)).await.is_err(), "an abandoned request was answered");

    pipeline.send(append(1, 1), 3).await.unwrap();
    second.write_all(&reply(1, matches(1)).repeat(2)).await.unwrap();
    assert_eq!(next_reply(&mut pipeline).await.unwrap(), (2, matches(1)));
    let repeated = next_reply(&mut pipeline).await.unwrap_err();
    assert!(repeated.to_string().contains("out of order"), "{repeated}");
}

#[tokio::test(start_paused = true)]
async fn a_pipeline_replaces_a_silent_connection_and_a_closed_one() {
    let (mut pipeline, mut ends) = pipeline(1 << 16);
    pipeline.send(append(1, 1), 1).await.unwrap();
    let _black_hole = ends.recv().await.unwrap();
    let begun = Instant::now();
    let silent = next_reply(&mut pipeline).await.unwrap_err();
    assert!(matches!(silent, CallError::TimedOut { .. }) && begun.elapsed() == REPLY_TIMEOUT, "{silent}");
    for tag in [2, 3] {
        pipeline.send(append(tag, 1), tag).await.unwrap();
        let mut end = ends.recv().await.unwrap();
        end.write_all(&reply(1, matches(tag))).await.unwrap();
        assert_eq!(next_reply(&mut pipeline).await.unwrap(), (tag, matches(tag)));
        // Without a request in flight, neither silence nor the end of the connection is an error.
        assert!(timeout(LIMIT, next_reply(&mut pipeline)).await.is_err());
        drop(end);
        assert!(timeout(LIMIT, next_reply(&mut pipeline)).await.is_err());
    }
}
