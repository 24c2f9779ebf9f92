//! Lets the voters flush one after another, so that a quorum is free to commit.
//!
//! All servers apply the same entries, so their flushes are due at the same time. A voter first claims the
//! turn, and then asks the others for their claims. So at least one of two rivals sees the other, and the one
//! with the higher node id withdraws. Turns only improve the latency: nothing is lost if they overlap.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::State;
use tokio::sync::{Mutex, MutexGuard};
use tokio::time::{sleep, timeout};

use crate::message::{Reply, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;

/// Shorter flushes do not take turns.
const LONG_FLUSH: Duration = Duration::from_millis(100);
/// The bytes of pages that a slow machine flushes in a second.
const FLUSH_RATE: f64 = 32e6;
/// Maximum time that a flush waits for its turn.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// The time between two rounds of questions.
const PAUSE: Duration = Duration::from_millis(50);

/// This server's part in the turns.
pub(crate) struct FlushTurns {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    state: State,
    claims: AtomicBool,
    /// Only one task of this server has a [`Turn`].
    taker: Mutex<()>,
}

/// Other voters wait until this is dropped.
pub(super) struct Turn<'a> {
    claims: &'a AtomicBool,
    _taker: MutexGuard<'a, ()>,
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.claims.store(false, Ordering::SeqCst);
    }
}

impl FlushTurns {
    pub(crate) fn new(core: Arc<Core>, lanes: Arc<Lanes>, state: State) -> Self {
        Self { core, lanes, state, claims: AtomicBool::new(false), taker: Mutex::default() }
    }

    /// Whether this server claims the turn, or writes its tables or a snapshot without one.
    pub(crate) fn is_busy(&self) -> bool {
        self.claims.load(Ordering::SeqCst) || self.state.write_time().is_some()
    }

    /// Waits until no other voter flushes, or until this server must flush anyway.
    pub(super) async fn take(&self) -> Turn<'_> {
        let turn = Turn { _taker: self.taker.lock().await, claims: &self.claims };
        if let Some(patience) = self.patience() {
            tokio::select! {
                biased;
                () = self.must_flush() => {}
                _ = timeout(patience, self.await_others()) => {}
            }
        }
        self.claims.store(true, Ordering::SeqCst);
        turn
    }

    /// How long to wait for a turn, if turns are of use. Another voter may have a hung disk, or write a long
    /// backup. The time grows with the node id, so that the waiting voters do not give up together.
    fn patience(&self) -> Option<Duration> {
        let voters = self.core.voters();
        let flush_time = self.expected_flush_time();
        let rank = voters.iter().position(|id| *id == self.core.id)?;
        // A quorum of two voters needs both.
        let is_of_use = flush_time >= LONG_FLUSH && voters.len() > 2;
        is_of_use.then(|| (flush_time * 2).min(MAX_WAIT / voters.len() as u32) * (rank as u32 + 1))
    }

    /// The last flush may have had little to do, but the next one can rewrite all pages.
    fn expected_flush_time(&self) -> Duration {
        let pages = self.state.read_sized(|_, size| size.paged).unwrap_or_default();
        self.state.flush_time().max(Duration::from_secs_f64(pages as f64 / FLUSH_RATE))
    }

    /// Waits until the changed rows exceed the size at which a flush is due by a quarter.
    async fn must_flush(&self) {
        let due = self.state.dirty_limits().flush;
        while self.state.dirty_bytes().is_ok_and(|dirty| dirty < due + due / 4) {
            sleep(PAUSE).await;
        }
    }

    async fn await_others(&self) {
        loop {
            self.claims.store(true, Ordering::SeqCst);
            match self.first_rival().await {
                None => return,
                Some(rival) => self.claims.store(self.core.id < rival, Ordering::SeqCst),
            }
            sleep(PAUSE).await;
        }
    }

    /// The lowest id of another voter that is busy. A voter that does not answer is no rival.
    async fn first_rival(&self) -> Option<NodeId> {
        let others = self.core.voters().into_iter().filter(|id| *id != self.core.id);
        let answers = others.map(async |id| {
            let answer = self.lanes.ask(id, &self.core.member(id)?, &Request::Flushes).await;
            matches!(answer, Ok(Reply::Flushes(true))).then_some(id)
        });
        join_all(answers).await.into_iter().flatten().min()
    }
}
