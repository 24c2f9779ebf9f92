//! Limits the connections of a port, and closes the least useful ones to make room for new ones.
//!
//! A port has a limited number of slots. When all are taken, a new connection replaces the first
//! of these that exists:
//!
//! 1. a connection that has been open for seconds without sending a request,
//! 2. the connection that has been idle longest since its last request,
//! 3. the oldest of the connections that have just been opened.
//!
//! A connection with a request in progress is never replaced. When every slot has a request in
//! progress, a new connection gets a spare slot, which serves only urgent requests: those of
//! detectors and managers. So idle, half-open or busy clients cannot lock out others.
//!
//! In a secured cluster, a few reserved slots come after the spare ones. They serve only
//! administrators. A connection also counts against the share of the token that has used it last
//! (`ConnectionSlot::hold`), and ends with that token.
//!
//! The accepting task assigns the slots. The code of a connection runs on every request, so it reads
//! no clock and sets no timers.

mod acceptor;
mod pool;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_cluster::open_files::Budget;
use quorate_cluster::repeated::Repeated;
use quorate_storage::ram::Memory;
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::timeout;

pub use self::acceptor::{Acceptor, bind_hint};
use self::pool::Pool;
use crate::shares::{self, Claimant, Exhausted, Permit, Quota, TokenHash};
use crate::stalls::{Stall, Unsent};

/// How often the accepting task looks for silent connections.
pub const TICK: Duration = Duration::from_secs(1);
/// A repeated failure is logged at most once in this time.
const LOG_PERIOD: Duration = Duration::from_secs(30);
/// How long a new connection waits for a closed one to free its slot.
const ROOM: Duration = Duration::from_secs(1);
/// How long requests in progress may take during the shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The length of a tick during the shutdown. The last bytes of a response have this long to reach a
/// slow client.
const DRAIN_TICK: Duration = Duration::from_millis(100);
/// Maximum number of requests in progress on a port besides one for each connection. Only HTTP/2
/// has more than one. This limits their memory, as the number of slots does for the others.
const MAX_ADDITIONAL: u64 = 10_000;
/// A port allows one such request per this many bytes of memory. Each can hold a small body.
const MEMORY_PER_ADDITIONAL: u64 = 128 << 10;
/// The minimum number of slots, even if the system allows few open files.
const FEWEST: usize = 4;

/// The limits of a port's connections. Times are in [`TICK`]s.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The name of the port in log lines.
    pub port: &'static str,
    /// Maximum number of connections for all requests.
    pub slots: usize,
    /// Maximum number of additional connections for urgent requests.
    pub spare: usize,
    /// The longest time from a connection's opening, or its last response, to the end of the next
    /// request's head.
    pub silence: u64,
    /// The longest time that a client may read nothing of a response.
    pub stall: u64,
}

impl Limits {
    /// Lowers these limits if the system allows few open files: the port gets at most `quarters`
    /// quarters of the clients' connections ([`Budget::clients`]), spare slots included.
    pub fn within(self, quarters: usize) -> Self {
        let share = Budget::of_process().clients / 4 * quarters;
        let all = (self.slots + self.spare).min(share).max(FEWEST);
        let spare = self.spare.min(all / 4);
        Self { slots: all - spare, spare, ..self }
    }
}

/// Whom a slot serves. Administrators can use all kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// All requests.
    Normal,
    /// Urgent requests.
    Spare,
    /// Nobody else.
    Reserved,
}

const KINDS: usize = 3;

/// The connections of a port.
pub struct Slots {
    limits: Limits,
    /// The number of reserved slots.
    reserved: usize,
    /// The connections of each token.
    holders: Arc<Quota>,
    permits: Arc<Semaphore>,
    /// The open connections of each [`Kind`].
    pools: Mutex<[Pool; KINDS]>,
    /// How many of them have a request in progress.
    busy: [AtomicUsize; KINDS],
    /// The number of requests in progress besides one for each connection.
    additional: AtomicUsize,
    /// Their limit.
    max_additional: usize,
    /// How many of them are [`Parked`].
    parked: AtomicUsize,
    opened: AtomicU64,
    refused: AtomicU64,
    ticks: AtomicU64,
    failed_accepts: Repeated,
    refusals: Repeated,
}

struct Open {
    activity: Arc<Activity>,
    /// Aborts the connection's task. Without it, the task is asked to end through
    /// [`Activity::end`].
    task: Option<AbortHandle>,
}

/// What a connection is doing. The connection's task and the accepting task share it.
#[derive(Default)]
pub struct Activity {
    /// The number of requests in progress; [`ENDED`] or more once the connection has been closed.
    requests: AtomicUsize,
    /// Whether the client has sent a request.
    spoken: AtomicBool,
    /// The tick in which the connection was opened, or in which its last response ended.
    idle_since: AtomicU64,
    /// Whether a write waits for the client, and since when.
    pub stall: Arc<Stall>,
    unsent: Unsent,
    end: Notify,
    /// Counts the connection for its token.
    holder: Mutex<Option<Permit>>,
}

impl Activity {
    fn token(&self) -> Option<TokenHash> {
        self.holder.lock().as_ref()?.claimant.token
    }
}

const ENDED: usize = 1 << 32;

impl Open {
    /// Closes the connection unless a request is in progress. Returns whether it closed it.
    fn end_idle(&self) -> bool {
        let requests = &self.activity.requests;
        let idle = requests.compare_exchange(0, ENDED, Ordering::SeqCst, Ordering::SeqCst).is_ok();
        if idle {
            self.end();
        }
        idle
    }

    /// Closes the connection, even if a request is in progress.
    fn end(&self) {
        *self.activity.holder.lock() = None;
        match &self.task {
            Some(task) => task.abort(),
            None => self.activity.end.notify_one(),
        }
    }

    fn has_ended(&self) -> bool {
        self.activity.requests.load(Ordering::SeqCst) >= ENDED
    }
}

impl Slots {
    /// Creates the slots of a port that has no reserve for administrators.
    pub fn new(limits: Limits) -> Arc<Self> {
        Self::with_reserve(limits, false)
    }

    /// Like [`Self::new`], with reserved slots if the cluster has administrators.
    pub fn with_reserve(limits: Limits, is_secured: bool) -> Arc<Self> {
        let reserved = if is_secured { shares::reserve(limits.slots) } else { 0 };
        let fit = Memory::of_process().limit().map_or(u64::MAX, |bytes| bytes / MEMORY_PER_ADDITIONAL);
        Arc::new(Self {
            limits,
            reserved,
            holders: Quota::new(limits.slots),
            permits: Arc::new(Semaphore::new(limits.slots + limits.spare + reserved)),
            pools: Mutex::default(),
            busy: Default::default(),
            additional: AtomicUsize::new(0),
            max_additional: MAX_ADDITIONAL.min(fit) as usize,
            parked: AtomicUsize::new(0),
            opened: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            ticks: AtomicU64::new(0),
            failed_accepts: Repeated::every(LOG_PERIOD),
            refusals: Repeated::every(LOG_PERIOD),
        })
    }

    /// Returns the number of open connections, and the number of those refused since the start.
    pub fn counts(&self) -> (usize, u64) {
        (self.pools.lock().iter().map(|pool| pool.open().len()).sum(), self.refused.load(Ordering::Relaxed))
    }

    /// Exempts one HTTP/2 request from the limit on requests in progress, because it only waits. The
    /// caller limits the number of such requests.
    pub fn park(&self) -> Parked<'_> {
        self.parked.fetch_add(1, Ordering::Relaxed);
        Parked(&self.parked)
    }

    /// Counts one more additional request. Returns whether it exceeds the limit.
    fn add_request(&self) -> bool {
        self.additional.fetch_add(1, Ordering::Relaxed)
            >= self.max_additional + self.parked.load(Ordering::Relaxed)
    }

    /// Returns a slot for one more connection, and closes an idle connection if necessary. `None`
    /// if every slot, of all kinds, has a request in progress.
    async fn acquire(&self) -> Option<FreeSlot> {
        let Limits { slots, spare, .. } = self.limits;
        let has_room = |&(kind, most): &(Kind, usize)| {
            let pool = &mut self.pools.lock()[kind as usize];
            let has_idle = self.busy[kind as usize].load(Ordering::Relaxed) < pool.live();
            pool.live() < most || has_idle && pool.make_room(self.now())
        };
        let kinds = [(Kind::Normal, slots), (Kind::Spare, spare), (Kind::Reserved, self.reserved)];
        let kind = kinds.into_iter().find(has_room).map(|(kind, _)| kind);
        let permit = match kind {
            None => None,
            // The connection that was just closed frees its permit soon.
            Some(_) => {
                timeout(ROOM, Arc::clone(&self.permits).acquire_owned()).await.ok().and_then(Result::ok)
            }
        };
        if permit.is_none() {
            self.refused.fetch_add(1, Ordering::Relaxed);
            if let Some(refused) = self.refusals.note() {
                tracing::warn!(
                    port = self.limits.port,
                    refused,
                    slots,
                    open_files_limit = Budget::of_process().limit,
                    "connection limit reached, rejecting connections"
                );
            }
        }
        kind.zip(permit).map(|(kind, permit)| FreeSlot { kind, permit })
    }

    /// Gives `slot` to a connection, whose task `spawn` starts. The task is aborted when the
    /// connection has to end.
    pub fn open(self: &Arc<Self>, free: FreeSlot, spawn: impl FnOnce(ConnectionSlot) -> AbortHandle) {
        self.take(free, |slot| Some(spawn(slot)));
    }

    /// Like [`Slots::open`], but the task is not aborted: it must end when [`ConnectionSlot::asked_to_end`]
    /// returns.
    pub fn open_gently(self: &Arc<Self>, free: FreeSlot, spawn: impl FnOnce(ConnectionSlot)) {
        self.take(free, |slot| {
            spawn(slot);
            None
        });
    }

    fn take(self: &Arc<Self>, free: FreeSlot, spawn: impl FnOnce(ConnectionSlot) -> Option<AbortHandle>) {
        let FreeSlot { kind, permit } = free;
        let activity = Arc::new(Activity::default());
        activity.idle_since.store(self.now(), Ordering::Relaxed);
        let number = self.opened.fetch_add(1, Ordering::Relaxed);
        // Locked until the insertion: a slot that is dropped at once must find its entry to remove
        // it.
        let mut pools = self.pools.lock();
        let slot = ConnectionSlot {
            number,
            kind,
            activity: Arc::clone(&activity),
            slots: Arc::clone(self),
            _permit: permit,
        };
        let task = spawn(slot);
        pools[kind as usize].insert(number, Open { activity, task });
    }

    /// The tokens that hold connections.
    pub fn tokens(&self) -> HashSet<TokenHash> {
        self.holders.tokens()
    }

    /// Closes the connections that these tokens hold.
    pub fn end_held_by(&self, tokens: &HashSet<TokenHash>) {
        let is_held = |open: &&Open| open.activity.token().is_some_and(|token| tokens.contains(&token));
        self.pools.lock().iter().flat_map(|pool| pool.open().values()).filter(is_held).for_each(Open::end);
    }

    /// Closes the least useful connection that `among` accepts. Returns whether it closed one.
    fn end_idlest(&self, among: impl Fn(&Open) -> bool) -> bool {
        self.pools.lock().iter_mut().any(|pool| pool.end_idlest(self.now(), &among))
    }

    /// Closes all connections. Requests in progress are finished first, within a time limit. The
    /// caller must accept no new connections.
    pub async fn close(&self) {
        let ending = async {
            loop {
                // Waits first, because the last tick may have been a moment ago.
                tokio::time::sleep(DRAIN_TICK).await;
                self.end_idle();
            }
        };
        tokio::select! {
            _ = timeout(DRAIN_TIMEOUT, self.empty()) => {}
            () = ending => {}
        }
        self.end_all();
    }

    /// Runs on each tick while the port is closing: closes the connections that were idle before
    /// this tick.
    fn end_idle(&self) {
        let now = self.ticks.fetch_add(1, Ordering::Relaxed);
        for pool in self.pools.lock().iter_mut() {
            pool.end_idle(|open| open.activity.idle_since.load(Ordering::Relaxed) < now);
        }
    }

    /// Runs on each tick: closes the connections whose clients have sent nothing, or read nothing
    /// of a response, for too long.
    fn end_silent(&self) {
        let now = self.ticks.fetch_add(1, Ordering::Relaxed) + 1;
        let Limits { stall, silence, .. } = self.limits;
        let is_stalled = |open: &&Open| open.activity.stall.tick(stall) || open.activity.unsent.tick(stall);
        for pool in self.pools.lock().iter_mut() {
            pool.open().values().filter(is_stalled).for_each(Open::end);
            pool.end_idle(|open| open.activity.idle_since.load(Ordering::Relaxed) + silence < now);
        }
    }

    /// Aborts the tasks of all connections, also those with a request in progress.
    fn end_all(&self) {
        for open in self.pools.lock().iter().flat_map(|pool| pool.open().values()) {
            open.task.iter().for_each(AbortHandle::abort);
        }
    }

    /// Returns when the last connection has ended.
    async fn empty(&self) {
        // All permits are free then. There can be no error, because nothing closes the semaphore.
        let all = self.limits.slots + self.limits.spare + self.reserved;
        let _ = self.permits.acquire_many(all as u32).await;
    }

    fn now(&self) -> u64 {
        self.ticks.load(Ordering::Relaxed)
    }
}

/// A free slot, reserved for a new connection.
pub struct FreeSlot {
    kind: Kind,
    permit: OwnedSemaphorePermit,
}

/// The slot of an open connection. Dropping it frees the slot.
pub struct ConnectionSlot {
    number: u64,
    /// Whom this slot serves.
    pub kind: Kind,
    /// What the connection is doing.
    pub activity: Arc<Activity>,
    slots: Arc<Slots>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlot {
    /// Returns when the connection has to end: it is idle or stalled, or its token has ended.
    pub async fn asked_to_end(&self) {
        self.activity.end.notified().await;
    }

    /// The claimant that the connection counts against, if it has this token.
    pub fn held_by(&self, token: Option<TokenHash>) -> Option<Claimant> {
        let claimant = self.activity.holder.lock().as_ref()?.claimant;
        (token.is_some() && claimant.token == token).then_some(claimant)
    }

    /// From now on, the connection counts against `claimant`. If that has its share already, one of
    /// its idle connections is closed.
    ///
    /// # Errors
    /// If all connections of the claimant's share have a request in progress.
    pub fn hold(&self, claimant: Claimant) -> Result<(), Exhausted> {
        if self.held_by(claimant.token).is_some() {
            return Ok(());
        }
        let Slots { holders, .. } = &*self.slots;
        let permit = holders.take_share(claimant).or_else(|exhausted| {
            if !self.slots.end_idlest(|open| open.activity.token() == claimant.token) {
                return Err(exhausted);
            }
            // One connection replaces another, even if the share was lowered in the meantime.
            holders.take_share(Claimant { share: None, ..claimant })
        })?;
        *self.activity.holder.lock() = Some(permit);
        Ok(())
    }

    /// From now on, the connection counts against nobody, unless it has other requests in progress.
    pub fn release(&self) {
        if self.activity.requests.load(Ordering::SeqCst) <= 1 {
            *self.activity.holder.lock() = None;
        }
    }
}

impl Drop for ConnectionSlot {
    fn drop(&mut self) {
        self.slots.pools.lock()[self.kind as usize].remove(self.number);
    }
}

/// See [`Slots::park`]. Dropping it ends the exemption.
pub struct Parked<'a>(&'a AtomicUsize);

impl Drop for Parked<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Marks a request as in progress, until the last byte of its response is handed over.
pub struct InFlight {
    slot: Arc<ConnectionSlot>,
    /// Whether the port has too many requests in progress, so that only an urgent one is served.
    pub is_excess: bool,
}

impl InFlight {
    /// Returns `None` if the connection has been closed.
    pub fn begin(slot: &Arc<ConnectionSlot>) -> Option<Self> {
        let before = slot.activity.requests.fetch_add(1, Ordering::SeqCst);
        if before >= ENDED {
            return None;
        }
        if !slot.activity.spoken.load(Ordering::Relaxed) {
            slot.activity.spoken.store(true, Ordering::Relaxed);
        }
        if before == 0 {
            slot.slots.busy[slot.kind as usize].fetch_add(1, Ordering::Relaxed);
        }
        let is_excess = before > 0 && slot.slots.add_request();
        Some(Self { slot: Arc::clone(slot), is_excess })
    }

    /// The responses of this connection that wait for the client.
    pub fn unsent(&self) -> &Unsent {
        &self.slot.activity.unsent
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let ConnectionSlot { activity, slots, kind, .. } = &*self.slot;
        activity.idle_since.store(slots.now(), Ordering::Relaxed);
        if activity.requests.fetch_sub(1, Ordering::SeqCst) > 1 {
            slots.additional.fetch_sub(1, Ordering::Relaxed);
        } else {
            slots.busy[*kind as usize].fetch_sub(1, Ordering::Relaxed);
        }
    }
}
