//! Asks the peers of an empty server. A slow answer counts, but a round ends as soon as its answers suffice.

use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, StreamExt as _};
use tokio::time::{Instant, sleep, timeout_at};

use super::{Answers, Bootstrap, standing_in};
use crate::message::bootstrap::Standing;
use crate::message::{Reply, Request};
use crate::transport::frame::{NO_CLUSTER, Route};
use crate::transport::lane::{AskError, CallError, Lane};

/// Time limit for a peer's answer. It covers a new connection and a commit, with round trips of 1 s and syncs of
/// 500 ms.
pub(super) const ASK: Duration = Duration::from_secs(10);
/// How long a peer may hold up a server that could go on without its answer.
pub(super) const GRACE: Duration = Duration::from_secs(1);

impl Bootstrap {
    /// Asks all peers for their standing. Returns when all have answered or failed, or `grace` after a member has
    /// answered.
    pub(super) async fn ask_all(&self, grace: Duration) -> Answers {
        let peers = &self.options.join;
        // While the round waits for a silent peer, another one may become a member. So each is asked again.
        let ask_repeatedly = |(place, peer)| {
            let pauses = stream::iter([Duration::ZERO]).chain(stream::repeat(GRACE));
            Box::pin(pauses.then(move |pause| self.ask_after(pause, peer))).map(move |answer| (place, answer))
        };
        let mut arriving =
            stream::select_all(peers.iter().map(String::as_str).enumerate().map(ask_repeatedly));
        let mut answers = Vec::from_iter(peers.iter().map(|_| None));
        let begun = Instant::now();
        let mut end = begun + ASK;
        while answers.iter().any(Option::is_none)
            && let Ok(Some((place, answer))) = timeout_at(end, arriving.next()).await
        {
            if matches!(answer, Ok(Standing::Member(_))) {
                end = end.min(Instant::now() + grace);
            }
            answers[place] = Some(answer);
        }
        // In whole seconds, so that the reason for the wait stays the same from round to round.
        let after = Duration::from_secs((end - begun).as_secs());
        let late = |peer: &String| Err(CallError::TimedOut { peer: peer.clone(), after }.into());
        peers.iter().zip(answers).map(|(peer, answer)| answer.unwrap_or_else(|| late(peer))).collect()
    }

    async fn ask_after(&self, pause: Duration, peer: &str) -> Result<Standing, AskError> {
        if !pause.is_zero() {
            sleep(pause).await;
        }
        // Behind NAT, a machine may not reach its own address.
        if peer == self.options.info.peer {
            return Ok(self.standing.borrow().clone());
        }
        standing_in(self.call(peer, &Request::Standing(self.member.nonce)).await, peer)
    }

    pub(super) async fn call(&self, peer: &str, request: &Request) -> Result<Reply, CallError> {
        let open = || {
            let route = Route { cluster: NO_CLUSTER, from: 0, to: 0 };
            Arc::new(Lane::new(Arc::clone(&self.dial), peer.to_owned(), route))
        };
        let lane = Arc::clone(self.lanes.lock().entry(peer.to_owned()).or_insert_with(open));
        lane.call(request, ASK).await
    }
}
