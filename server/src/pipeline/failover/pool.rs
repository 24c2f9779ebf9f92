//! The internal sessions of one principal on this server, and the sequences that writes get in them.
//!
//! A session is used in *rounds*. A round hands out at most [`ROUND`] sequences, and all its commands
//! acknowledge the earlier rounds, but nothing of their own. It ends as soon as none of its commands
//! is in flight. While a full round drains, writes go to a further session.
//!
//! Invariants:
//! - A session never has to keep more replies than it may.
//! - No reply is acknowledged while somebody may still ask for it.
//! - Within a round, the stored replies only grow. So a command that found its session full can never
//!   be applied under that sequence, not even as a late copy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_cluster::message::Stamp;
use quorate_machine::{DEFAULT_TTL, MAX_REPLIES};
use tokio::sync::{Notify, Semaphore};
use tokio::time::Instant;

/// Maximum number of commands in a round.
pub(super) const ROUND: usize = MAX_REPLIES as usize;
/// Maximum number of sessions in a pool. Their rounds fill all entries that can be in flight.
pub(super) const MAX_SESSIONS: usize = 16;
/// How long an idle session is used again. If it expired during a write, a retry could not learn the
/// outcome. The cluster removes it later by itself.
const MAX_IDLE: Duration = Duration::from_millis(DEFAULT_TTL / 2);
/// How long a pool asks for no session after the cluster has refused one.
const REFUSAL_PAUSE: Duration = Duration::from_secs(1);

/// Whose writes share a pool.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Owner {
    pub(super) principal: u64,
    /// A slow script keeps its round open, so scripts do not share sessions with other writes.
    pub(super) runs_scripts: bool,
}

/// The pools of all principals that have written lately.
#[derive(Default)]
pub(super) struct Pools(Mutex<BTreeMap<Owner, Arc<Pool>>>);

impl Pools {
    pub(super) fn of(&self, owner: Owner) -> Arc<Pool> {
        let mut pools = self.0.lock();
        if let Some(pool) = pools.get(&owner) {
            return Arc::clone(pool);
        }
        let now = Instant::now();
        pools.retain(|_, pool| {
            Arc::strong_count(pool) > 1
                || pool.state.lock().sessions.iter().any(|session| session.is_usable(now))
        });
        Arc::clone(pools.entry(owner).or_default())
    }
}

pub(super) struct Pool {
    state: Mutex<State>,
    /// Writes that find no room wait here in order. The first one opens a session or waits for `freed`.
    turn: Semaphore,
    freed: Notify,
}

#[derive(Default)]
struct State {
    sessions: Vec<Session>,
    /// When the cluster last refused to open a session.
    refused: Option<Instant>,
}

struct Session {
    id: u64,
    /// The last sequence of the previous round.
    acked: u64,
    /// The last sequence that was handed out.
    last: u64,
    /// The number of reservations in this round that still exist.
    reservations: usize,
    /// Whether the replies of this round have filled the session.
    is_full: bool,
    /// The cluster has applied a command of the session at this time or later.
    used: Instant,
}

impl Session {
    fn is_usable(&self, now: Instant) -> bool {
        now < self.used + MAX_IDLE
    }

    fn has_room(&self, count: u64) -> bool {
        !self.is_full && self.last - self.acked + count <= ROUND as u64
    }
}

impl Default for Pool {
    fn default() -> Self {
        Self { state: Mutex::default(), turn: Semaphore::new(1), freed: Notify::new() }
    }
}

impl Pool {
    /// Reserves `count` consecutive sequences, if there is room and nobody waits for it.
    pub(super) fn try_reserve(&self, count: usize) -> Option<Reservation<'_>> {
        if self.turn.available_permits() == 0 { None } else { self.take(count) }
    }

    /// Reserves `count` consecutive sequences, at most [`ROUND`]. If there is no room, this runs `open`,
    /// which returns a new session unless the cluster refuses it, or waits. Returns `None` if the pool has
    /// no session and gets none.
    pub(super) async fn reserve<E>(
        &self,
        count: usize,
        open: impl Future<Output = Result<Option<u64>, E>>,
    ) -> Result<Option<Reservation<'_>>, E> {
        // Nobody closes the semaphore.
        let _turn = self.turn.acquire().await;
        if let Some(reservation) = self.take(count) {
            return Ok(Some(reservation));
        }
        if self.may_open() {
            let used = Instant::now();
            let opened = open.await?;
            let session = |id| Session { id, acked: 0, last: 0, reservations: 0, is_full: false, used };
            let mut state = self.state.lock();
            state.sessions.extend(opened.map(session));
            state.refused = opened.is_none().then(Instant::now);
        }
        loop {
            let reservation = self.take(count);
            if reservation.is_some() || self.state.lock().sessions.is_empty() {
                return Ok(reservation);
            }
            self.freed.notified().await;
        }
    }

    fn may_open(&self) -> bool {
        let state = self.state.lock();
        state.sessions.len() < MAX_SESSIONS && state.refused.is_none_or(|at| at.elapsed() >= REFUSAL_PAUSE)
    }

    fn take(&self, count: usize) -> Option<Reservation<'_>> {
        debug_assert!(count <= ROUND, "{count} commands fit into no round");
        let (count, taken, mut state) = (count as u64, Instant::now(), self.state.lock());
        state.sessions.retain(|session| session.is_usable(taken));
        let session = state.sessions.iter_mut().find(|session| session.has_room(count))?;
        let Session { id, acked, last, .. } = *session;
        session.last += count;
        session.reservations += 1;
        Some(Reservation {
            pool: self,
            session: id,
            first: last + 1,
            acked,
            taken,
            seen: Observed::default(),
        })
    }
}

/// Consecutive sequences in a session. Their replies are kept until this is dropped.
pub(super) struct Reservation<'a> {
    pool: &'a Pool,
    session: u64,
    first: u64,
    acked: u64,
    taken: Instant,
    pub(super) seen: Observed,
}

/// What the outcomes of a reservation's commands have shown about the session.
#[derive(Default)]
pub(super) struct Observed {
    pub(super) is_alive: bool,
    pub(super) is_full: bool,
    /// It has ended, or somebody else has used it.
    pub(super) is_lost: bool,
}

impl Reservation<'_> {
    /// The stamp of the reservation's command number `n`, from 0.
    pub(super) fn stamp(&self, n: u64) -> Stamp {
        Stamp { session: self.session, sequence: self.first + n, acked: self.acked }
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = self.pool.state.lock();
        if self.seen.is_lost {
            state.sessions.retain(|session| session.id != self.session);
        }
        if let Some(session) = state.sessions.iter_mut().find(|session| session.id == self.session) {
            if self.seen.is_alive {
                session.used = session.used.max(self.taken);
            }
            session.is_full |= self.seen.is_full;
            session.reservations -= 1;
            if session.reservations > 0 {
                return;
            }
            (session.acked, session.is_full) = (session.last, false);
        }
        self.pool.freed.notify_one();
    }
}
