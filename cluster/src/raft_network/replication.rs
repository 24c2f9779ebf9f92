//! One replication stream of openraft. The task that waits for the replies also sends the requests,
//! so an entry passes no other task between the log and the socket.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use futures_util::stream::{self, BoxStream, Fuse, Stream, StreamExt as _};
use openraft::errors::{NetworkError, Unreachable};
use openraft::network::RPCTypes;
use openraft::raft::AppendEntriesRequest;
use quorate_standby::{Sleep, sleep};
use quorate_storage::raft_types::TypeConfig;
use quorate_storage::task::panic_text;
use tokio::time::Instant;

use super::{Appended, Link};
use crate::transport::lane::CallError;

/// A new commit index waits this long for entries that can carry it. Under load, that saves two
/// messages for each entry and peer. It delays followers, which apply entries and answer reads, by at
/// most this time.
const COMMIT_PAUSE: Duration = Duration::from_millis(1);

type Request = AppendEntriesRequest<TypeConfig>;

pub(super) struct Replication<'a, S> {
    link: &'a mut Link,
    requests: Fuse<S>,
    /// A request without entries, which waits for `pause`.
    held: Option<Request>,
    /// It is postponed for each commit. A new timer this short would cost a system call.
    pause: Sleep,
    /// Ready when this stream holds back a purge of the log.
    lags: BoxFuture<'static, ()>,
}

impl<'a, S: Stream<Item = Request> + Send + Unpin + 'a> Replication<'a, S> {
    pub(super) fn new(link: &'a mut Link, requests: S) -> Box<Self> {
        // openraft drops a stream at its first conflict, and must not get the other replies.
        link.pipeline().abandon();
        let mut laggards = link.member.network.laggards.subscribe();
        let target = link.member.id;
        let lags = Box::pin(async move {
            while laggards.changed().await.is_ok() && !laggards.borrow().contains(&target) {}
        });
        Box::new(Self { link, requests: requests.fuse(), held: None, lags, pause: sleep(COMMIT_PAUSE) })
    }

    /// Returns the replies, up to the first error. Requests are sent only while they are polled.
    pub(super) fn into_replies(self: Box<Self>) -> BoxStream<'a, Appended> {
        let replies = stream::unfold(Some(self), |replication| async {
            let mut replication = replication?;
            // openraft does not notice if its task panics: the peer would never get entries again.
            let reply = match AssertUnwindSafe(replication.next_reply()).catch_unwind().await {
                Ok(Ok(reply)) => reply?,
                Ok(Err(error)) => Err(replication.link.member.error(RPCTypes::AppendEntries, error)),
                Err(panic) => {
                    let peer = &replication.link.member.endpoint.peer;
                    let cause = panic_text(&*panic);
                    tracing::error!(peer, cause, "replication panicked, retrying");
                    Err(Unreachable::from_string(cause).into())
                }
            };
            let rest = reply.is_ok().then_some(replication);
            Some((reply, rest))
        });
        replies.boxed()
    }

    /// Sends requests until a reply arrives. Returns `None` when all requests are answered.
    async fn next_reply(&mut self) -> Result<Option<Appended>, CallError> {
        loop {
            let pipeline = self.link.pipeline();
            if self.requests.is_done() && pipeline.is_idle() {
                return Ok(None);
            }
            let wants_request = !self.requests.is_done() && pipeline.has_room();
            let request = tokio::select! {
                biased;
                () = &mut self.lags => {
                    self.link.pipeline().abandon();
                    return Ok(Some(Err(NetworkError::from_string("the peer is too far behind").into())));
                }
                reply = pipeline.advance() => match reply? {
                    Some(((vote, sent), reply)) => {
                        return Ok(Some(self.link.member.examine(vote, sent, reply.into())));
                    }
                    None => None,
                },
                next = self.requests.next(), if wants_request => self.choose(next),
                () = &mut self.pause, if self.held.is_some() => self.held.take(),
            };
            if let Some(request) = request {
                // The log's reader skips purged entries, and a gap would stop the peer.
                if !is_contiguous(&request) {
                    tracing::warn!(
                        to = self.link.member.id,
                        "entries were purged during replication, retrying"
                    );
                    return Ok(Some(Err(Unreachable::from_string("the entries have a gap").into())));
                }
                if let Err(error) = self.link.member.check_not_silent() {
                    return Ok(Some(Err(error)));
                }
                self.send(request).await?;
            }
        }
    }

    /// Returns the request to send, given the next one of openraft.
    fn choose(&mut self, next: Option<Request>) -> Option<Request> {
        match (self.held.take(), next) {
            (None, Some(next)) if next.entries.is_empty() => {
                self.pause.reset(Instant::now() + COMMIT_PAUSE);
                self.held = Some(next);
                None
            }
            // A later request has at least the commit index of the held one, and its reply answers both.
            (held, next) => next.or(held),
        }
    }

    async fn send(&mut self, request: Request) -> Result<(), CallError> {
        let vote = request.vote;
        assert!(vote.is_committed(), "entries are sent with the vote {vote}, which has not won");
        let stamp = self.link.member.network.confirmations.stamp();
        self.link.pipeline().send(request.into(), (vote, stamp)).await
    }
}

/// Whether the entries follow `prev_log_id` and each other.
fn is_contiguous(request: &Request) -> bool {
    let first = request.prev_log_id.map_or(0, |id| id.index + 1);
    request.entries.iter().zip(first..).all(|(entry, index)| entry.log_id.index == index)
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;

    use futures_util::future::BoxFuture;
    use openraft::errors::RPCError;
    use quorate_storage::raft_types::{Entry, NodeInfo, Payload, Vote, log_id};

    use super::*;
    use crate::raft_network::PeerNetwork;
    use crate::transport::{self, Dial};

    fn request(commit: u64, entries: Vec<Entry>) -> Request {
        let leader_commit = Some(log_id(1, commit));
        Request { vote: Vote::new_committed(1, 1), prev_log_id: None, entries, leader_commit }
    }

    struct Panics;

    impl Dial for Panics {
        fn dial<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn transport::Stream>>> {
            panic!("panic of the test")
        }
    }

    fn link() -> Link {
        PeerNetwork::new(
            Arc::new(Panics),
            [7; 16],
            1,
            Default::default(),
            Arc::new(crate::clock::SystemClock),
            Default::default(),
        )
        .link(2, &NodeInfo::default(), false)
    }

    #[tokio::test]
    async fn a_commit_index_waits_for_one_later_request() {
        let mut link = link();
        let mut replication = Replication::new(&mut link, stream::empty());
        let mut choose =
            |next| replication.choose(next).and_then(|sent| sent.leader_commit).map(|id| id.index);
        let entry = || vec![Entry { log_id: log_id(1, 0), payload: Payload::Blank }];
        assert_eq!(choose(Some(request(1, entry()))), Some(1));
        for (later, sent) in [(Some(request(3, entry())), 3), (Some(request(3, Vec::new())), 3), (None, 2)] {
            assert_eq!(choose(Some(request(2, Vec::new()))), None);
            assert_eq!(choose(later), Some(sent));
        }
    }

    #[tokio::test]
    async fn entries_with_a_gap_are_not_sent() {
        let mut link = link();
        let requests =
            stream::iter([request(1, vec![Entry { log_id: log_id(1, 5), payload: Payload::Blank }])]);
        // To connect would panic.
        let reply = Replication::new(&mut link, requests).next_reply().await;
        assert!(matches!(reply, Ok(Some(Err(RPCError::Unreachable(_))))), "{reply:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn a_panic_ends_only_the_stream() {
        let mut link = link();
        let requests = stream::iter([request(1, Vec::new())]).chain(stream::pending());
        let replies: Vec<_> = Replication::new(&mut link, requests).into_replies().collect().await;
        assert!(matches!(replies[..], [Err(RPCError::Unreachable(_))]), "{replies:?}");
    }
}
