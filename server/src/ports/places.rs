//! Limits the connections of a port, and closes the least useful ones to make room for new ones.
//!
//! A port has a limited number of places. When all are taken, a new connection replaces the first
//! of these that exists:
//!
//! 1. a connection that has been open for seconds without sending a request,
//! 2. the connection that has been idle longest since its last request,
//! 3. the oldest of the connections that have just been opened.
//!
//! A connection with a request in progress is never replaced. When every place has a request in
//! progress, a new connection gets a spare place, which serves only urgent requests: those of
//! detectors and managers. So idle, half-open or busy clients cannot lock out others.
//!
//! In a secured cluster, a few reserved places come after the spare ones. They serve only
//! administrators. A connection also counts against the share of the token that has used it last
//! (`Seat::hold`), and ends with that token.
//!
//! The accepting task assigns the places. The code of a connection runs on every request, so it reads
//! no clock and sets no timers.

use std::collections::{BTreeMap, HashSet};
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_cluster::open_files::Budget;
use quorate_cluster::repeated::Repeated;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, OwnedSemaphorePermit, Semaphore};
use tokio::task::AbortHandle;
use tokio::time::{Interval, timeout};

use super::stalls::{Stall, Unsent};
use crate::shares::{self, Claimant, Exhausted, Permit, Quota, TokenHash};

/// How often the accepting task looks for silent connections.
pub const TICK: Duration = Duration::from_secs(1);
/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// A repeated failure is logged at most once in this time.
const LOG_PERIOD: Duration = Duration::from_secs(30);
/// How long a new connection waits for a closed one to free its place.
const ROOM: Duration = Duration::from_secs(1);
/// How long requests in progress may take during the shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// The length of a tick during the shutdown. The last bytes of a response have this long to reach a
/// slow client.
const DRAIN_TICK: Duration = Duration::from_millis(100);
/// Maximum number of requests in progress on a port besides one for each connection. Only HTTP/2
/// has more than one. This limits their memory, as the number of places does for the others.
const MAX_ADDITIONAL: usize = 10_000;
/// The minimum number of places, even if the system allows few open files.
const FEWEST: usize = 4;

/// The limits of a port's connections. Times are in [`TICK`]s.
#[derive(Debug, Clone, Copy)]
pub struct Limits {
    /// The name of the port in log lines.
    pub port: &'static str,
    /// Maximum number of connections for all requests.
    pub places: usize,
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
    /// quarters of the clients' connections ([`Budget::clients`]), spare places included.
    pub fn within(self, quarters: usize) -> Self {
        let share = Budget::of_process().clients / 4 * quarters;
        let all = (self.places + self.spare).min(share).max(FEWEST);
        let spare = self.spare.min(all / 4);
        Self { places: all - spare, spare, ..self }
    }
}

/// Whom a place serves. Administrators can use all kinds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// All requests.
    Normal,
    /// Urgent requests.
    Spare,
    /// Nobody else.
    Reserved,
}

/// The connections of a port.
pub struct Places {
    limits: Limits,
    /// The number of reserved places.
    reserved: usize,
    /// The connections of each token.
    holders: Arc<Quota>,
    slots: Arc<Semaphore>,
    /// The open connections by number, so the oldest comes first.
    open: Mutex<BTreeMap<u64, Open>>,
    /// The number of requests in progress besides one for each connection.
    additional: AtomicUsize,
    opened: AtomicU64,
    refused: AtomicU64,
    ticks: AtomicU64,
    failed_accepts: Repeated,
    refusals: Repeated,
}

struct Open {
    activity: Arc<Activity>,
    kind: Kind,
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
    pub stall: Arc<Stall>,
    unsent: Unsent,
    end: Notify,
    /// Counts the connection for its token.
    holder: Mutex<Option<Permit>>,
}

impl Activity {
    fn holder(&self) -> MutexGuard<'_, Option<Permit>> {
        self.holder.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn token(&self) -> Option<TokenHash> {
        self.holder().as_ref()?.claimant.token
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
        *self.activity.holder() = None;
        match &self.task {
            Some(task) => task.abort(),
            None => self.activity.end.notify_one(),
        }
    }

    fn has_ended(&self) -> bool {
        self.activity.requests.load(Ordering::SeqCst) >= ENDED
    }
}

impl Places {
    pub fn new(limits: Limits) -> Arc<Self> {
        Self::with_reserve(limits, false)
    }

    /// Like [`Self::new`], with reserved places if the cluster has administrators.
    pub(crate) fn with_reserve(limits: Limits, is_secured: bool) -> Arc<Self> {
        let reserved = if is_secured { shares::reserve(limits.places) } else { 0 };
        Arc::new(Self {
            limits,
            reserved,
            holders: Quota::new(limits.places),
            slots: Arc::new(Semaphore::new(limits.places + limits.spare + reserved)),
            open: Mutex::default(),
            additional: AtomicUsize::new(0),
            opened: AtomicU64::new(0),
            refused: AtomicU64::new(0),
            ticks: AtomicU64::new(0),
            failed_accepts: Repeated::every(LOG_PERIOD),
            refusals: Repeated::every(LOG_PERIOD),
        })
    }

    /// Returns the number of open connections, and the number of those refused since the start.
    pub fn counts(&self) -> (usize, u64) {
        (self.all().len(), self.refused.load(Ordering::Relaxed))
    }

    /// Returns a place for one more connection, and closes an idle connection if necessary. `None`
    /// if every place, of all kinds, has a request in progress.
    async fn place(&self) -> Option<Place> {
        let Limits { places, spare, .. } = self.limits;
        let has_room = |&(kind, most): &(Kind, usize)| {
            // This runs for every connection, so the second, slower count runs only if it can matter.
            let open = self.all().len();
            open < most || self.live(kind) < most || self.end_idlest(|open| open.kind == kind)
        };
        let kinds = [(Kind::Normal, places), (Kind::Spare, spare), (Kind::Reserved, self.reserved)];
        let kind = kinds.into_iter().find(has_room).map(|(kind, _)| kind);
        let slot = match kind {
            None => None,
            // The connection that was just closed frees its slot soon.
            Some(_) => timeout(ROOM, Arc::clone(&self.slots).acquire_owned()).await.ok().and_then(Result::ok),
        };
        if slot.is_none() {
            self.refused.fetch_add(1, Ordering::Relaxed);
            if let Some(refused) = self.refusals.note() {
                tracing::warn!(
                    port = self.limits.port,
                    refused,
                    places,
                    open_files_limit = Budget::of_process().limit,
                    "connection limit reached, rejecting connections"
                );
            }
        }
        kind.zip(slot).map(|(kind, slot)| Place { kind, slot })
    }

    /// Gives `place` to a connection, whose task `spawn` starts. The task is aborted when the
    /// connection has to end.
    pub fn open(self: &Arc<Self>, place: Place, spawn: impl FnOnce(Seat) -> AbortHandle) {
        self.take(place, |seat| Some(spawn(seat)));
    }

    /// Like [`Places::open`], but the task is not aborted: it must end when [`Seat::asked_to_end`]
    /// returns.
    pub fn open_gently(self: &Arc<Self>, place: Place, spawn: impl FnOnce(Seat)) {
        self.take(place, |seat| {
            spawn(seat);
            None
        });
    }

    fn take(self: &Arc<Self>, place: Place, spawn: impl FnOnce(Seat) -> Option<AbortHandle>) {
        let Place { kind, slot } = place;
        let activity = Arc::new(Activity::default());
        activity.idle_since.store(self.ticks.load(Ordering::Relaxed), Ordering::Relaxed);
        let number = self.opened.fetch_add(1, Ordering::Relaxed);
        // Locked until the insertion: a seat that is dropped at once must find its entry to remove
        // it.
        let mut all = self.all();
        let seat =
            Seat { number, kind, activity: Arc::clone(&activity), places: Arc::clone(self), _slot: slot };
        let task = spawn(seat);
        all.insert(number, Open { activity, kind, task });
    }

    fn live(&self, kind: Kind) -> usize {
        self.all().values().filter(|open| open.kind == kind && !open.has_ended()).count()
    }

    /// The tokens that hold connections.
    pub(crate) fn tokens(&self) -> HashSet<TokenHash> {
        self.holders.tokens()
    }

    /// Closes the connections that these tokens hold.
    pub(crate) fn end_held_by(&self, tokens: &HashSet<TokenHash>) {
        let is_held = |open: &&Open| open.activity.token().is_some_and(|token| tokens.contains(&token));
        self.all().values().filter(is_held).for_each(Open::end);
    }

    /// Closes the least useful connection that `among` accepts. Returns whether it closed one.
    fn end_idlest(&self, among: impl Fn(&Open) -> bool) -> bool {
        let all = self.all();
        let now = self.ticks.load(Ordering::Relaxed);
        let use_of = |open: &&Open| {
            let Activity { spoken, idle_since, .. } = &*open.activity;
            let (spoken, since) = (spoken.load(Ordering::Relaxed), idle_since.load(Ordering::Relaxed));
            let rank = match (spoken, since + 1 < now) {
                (false, true) => 0,
                (true, _) => 1,
                // Its first request may be on its way.
                (false, false) => 2,
            };
            (rank, since)
        };
        loop {
            let idle = |open: &&Open| open.activity.requests.load(Ordering::SeqCst) == 0 && among(open);
            // Among equals, `min_by_key` returns the first, which is the oldest.
            let Some(idlest) = all.values().filter(idle).min_by_key(use_of) else { return false };
            // This fails if a request has just begun on the connection. Then the loop finds another
            // one.
            if idlest.end_idle() {
                return true;
            }
        }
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
        for open in self.all().values() {
            if open.activity.idle_since.load(Ordering::Relaxed) < now {
                open.end_idle();
            }
        }
    }

    /// Runs on each tick: closes the connections whose clients have sent nothing, or read nothing
    /// of a response, for too long.
    fn end_silent(&self) {
        let now = self.ticks.fetch_add(1, Ordering::Relaxed) + 1;
        for open in self.all().values() {
            let Activity { stall, unsent, .. } = &*open.activity;
            if stall.tick(self.limits.stall) || unsent.tick(self.limits.stall) {
                open.end();
            } else if open.activity.idle_since.load(Ordering::Relaxed) + self.limits.silence < now {
                open.end_idle();
            }
        }
    }

    /// Aborts the tasks of all connections, also those with a request in progress.
    fn end_all(&self) {
        for open in self.all().values() {
            open.task.iter().for_each(AbortHandle::abort);
        }
    }

    /// Returns when the last connection has ended.
    async fn empty(&self) {
        // All slots are free then. There can be no error, because nothing closes the semaphore.
        let all = self.limits.places + self.limits.spare + self.reserved;
        let _ = self.slots.acquire_many(all as u32).await;
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Open>> {
        self.open.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Accepts the connections of a port.
pub struct Acceptor<'a> {
    places: Arc<Places>,
    listener: &'a TcpListener,
    /// Handles a connection for which there is no place.
    turn_away: &'a (dyn Fn(TcpStream) + Send + Sync),
    ticks: Interval,
}

impl<'a> Acceptor<'a> {
    pub fn new(
        places: &Arc<Places>,
        listener: &'a TcpListener,
        turn_away: &'a (dyn Fn(TcpStream) + Send + Sync),
    ) -> Self {
        Self { places: Arc::clone(places), listener, turn_away, ticks: tokio::time::interval(TICK) }
    }

    /// Returns the next connection that has a place. While it waits, it closes silent connections.
    pub async fn next(&mut self) -> (TcpStream, Place) {
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.accept() => accepted,
                _ = self.ticks.tick() => {
                    self.places.end_silent();
                    continue;
                }
            };
            let stream = match accepted {
                Ok((stream, _)) => stream,
                Err(error) => {
                    self.failed(&error).await;
                    continue;
                }
            };
            if let Some(failures) = self.places.failed_accepts.over() {
                tracing::info!(port = self.places.limits.port, failures, "accepting connections again");
            }
            match self.places.place().await {
                Some(place) => return (stream, place),
                None => (self.turn_away)(stream),
            }
        }
    }

    /// Handles a failed accept. The usual cause is a lack of file descriptors, so this closes an
    /// idle connection.
    async fn failed(&self, error: &io::Error) {
        let made_room = self.places.end_idlest(|_| true);
        if let Some(failures) = self.places.failed_accepts.note() {
            let port = self.places.limits.port;
            tracing::warn!(%error, failures, port, made_room, "accept failed, retrying");
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}

/// A free place, reserved for a new connection.
pub struct Place {
    kind: Kind,
    slot: OwnedSemaphorePermit,
}

/// The place of an open connection. Dropping it frees the place.
pub struct Seat {
    number: u64,
    pub(crate) kind: Kind,
    pub activity: Arc<Activity>,
    places: Arc<Places>,
    _slot: OwnedSemaphorePermit,
}

impl Seat {
    /// Returns when the connection has to end: it is idle or stalled, or its token has ended.
    pub async fn asked_to_end(&self) {
        self.activity.end.notified().await;
    }

    /// The claimant that the connection counts against, if it has this token.
    pub(crate) fn held_by(&self, token: Option<TokenHash>) -> Option<Claimant> {
        let claimant = self.activity.holder().as_ref()?.claimant;
        (token.is_some() && claimant.token == token).then_some(claimant)
    }

    /// From now on, the connection counts against `claimant`. If that has its share already, one of
    /// its idle connections is closed.
    ///
    /// # Errors
    /// If all connections of the claimant's share have a request in progress.
    pub(crate) fn hold(&self, claimant: Claimant) -> Result<(), Exhausted> {
        if self.held_by(claimant.token).is_some() {
            return Ok(());
        }
        let Places { holders, .. } = &*self.places;
        let permit = holders.take_share(claimant).or_else(|exhausted| {
            if !self.places.end_idlest(|open| open.activity.token() == claimant.token) {
                return Err(exhausted);
            }
            // One connection replaces another, even if the share was lowered in the meantime.
            holders.take_share(Claimant { share: None, ..claimant })
        })?;
        *self.activity.holder() = Some(permit);
        Ok(())
    }

    /// From now on, the connection counts against nobody, unless it has other requests in progress.
    pub(crate) fn release(&self) {
        if self.activity.requests.load(Ordering::SeqCst) <= 1 {
            *self.activity.holder() = None;
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.places.all().remove(&self.number);
    }
}

/// Marks a request as in progress, until the last byte of its response is handed over.
pub struct UnderWay {
    seat: Arc<Seat>,
    /// Whether the port has too many requests in progress, so that only an urgent one is served.
    pub is_excess: bool,
}

impl UnderWay {
    /// Returns `None` if the connection has been closed.
    pub fn begin(seat: &Arc<Seat>) -> Option<Self> {
        let before = seat.activity.requests.fetch_add(1, Ordering::SeqCst);
        if before >= ENDED {
            return None;
        }
        if !seat.activity.spoken.load(Ordering::Relaxed) {
            seat.activity.spoken.store(true, Ordering::Relaxed);
        }
        let is_excess =
            before > 0 && seat.places.additional.fetch_add(1, Ordering::Relaxed) >= MAX_ADDITIONAL;
        Some(Self { seat: Arc::clone(seat), is_excess })
    }

    /// The responses of this connection that wait for the client.
    pub fn unsent(&self) -> &Unsent {
        &self.seat.activity.unsent
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        let Seat { activity, places, .. } = &*self.seat;
        activity.idle_since.store(places.ticks.load(Ordering::Relaxed), Ordering::Relaxed);
        if activity.requests.fetch_sub(1, Ordering::SeqCst) > 1 {
            places.additional.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: Limits = Limits { port: "test", places: 2, spare: 1, silence: 3, stall: 3 };

    /// Opens a connection that lasts until it is closed from outside.
    async fn open(places: &Arc<Places>) -> Option<Arc<Seat>> {
        let place = places.place().await?;
        let mut taken = None;
        places.open(place, |seat| {
            let seat = Arc::new(seat);
            taken = Some(Arc::downgrade(&seat));
            tokio::spawn(async move {
                let _seat = seat;
                std::future::pending::<()>().await;
            })
            .abort_handle()
        });
        taken.and_then(|seat| seat.upgrade())
    }

    fn is_open(places: &Places, seat: &Seat) -> bool {
        !places.all()[&seat.number].has_ended()
    }

    /// Opens a connection, and waits until the one that it replaced is gone. Returns its number,
    /// and whether its place is a spare one.
    async fn number(places: &Arc<Places>) -> Option<(u64, bool)> {
        let opened = open(places).await.map(|seat| (seat.number, seat.kind == Kind::Spare));
        while places.all().values().any(Open::has_ended) {
            tokio::task::yield_now().await;
        }
        opened
    }

    #[tokio::test]
    async fn the_least_useful_connection_makes_room() {
        let places = Places::new(LIMITS);
        let first = {
            // Dropped at the end of this block, so that the connection can be replaced.
            let seat = open(&places).await.expect("a place");
            drop(UnderWay::begin(&seat));
            seat.number
        };
        let second = number(&places).await.expect("a place");
        assert_eq!(second, (1, false));
        places.ticks.fetch_add(2, Ordering::Relaxed);
        // The second connection never sent a request, so it is replaced before the first one.
        assert_eq!(number(&places).await, Some((2, false)));
        assert!(!places.all().contains_key(&1) && places.all().contains_key(&first));
        // The third connection is new, and its first request may be on its way.
        assert_eq!(number(&places).await, Some((3, false)));
        assert!(!places.all().contains_key(&first) && places.all().contains_key(&2));
        // Both are new, so the older one is replaced.
        assert_eq!(number(&places).await, Some((4, false)));
        assert!(!places.all().contains_key(&2) && places.all().contains_key(&3));
    }

    #[tokio::test]
    async fn busy_connections_stay_and_the_next_one_gets_a_spare_place_or_none() {
        let places = Places::new(LIMITS);
        let mut busy = Vec::new();
        for _ in 0..LIMITS.places {
            let seat = open(&places).await.expect("a place");
            busy.push(UnderWay::begin(&seat).expect("it is open"));
        }
        let spare = open(&places).await.expect("a spare place");
        assert_eq!(spare.kind, Kind::Spare);
        busy.push(UnderWay::begin(&spare).expect("it is open"));
        assert!(open(&places).await.is_none() && places.counts() == (3, 1));
        assert!(busy.iter().all(|busy| is_open(&places, &busy.seat)));
        // The next connection replaces the idle one on the spare place, and gets a spare place too.
        busy.pop();
        let number = spare.number;
        drop(spare);
        let next = open(&places).await.expect("a spare place");
        assert!(next.kind == Kind::Spare && next.number != number);
        // Now a normal place is idle, so the next connection gets a normal one.
        busy.pop();
        assert_eq!(open(&places).await.expect("a place").kind, Kind::Normal);
    }

    #[tokio::test]
    async fn a_port_has_a_limited_number_of_additional_requests() {
        let places = Places::new(LIMITS);
        let (first, second) = (open(&places).await.expect("a place"), open(&places).await.expect("a place"));
        let mut requests: Vec<_> = (0..=MAX_ADDITIONAL).filter_map(|_| UnderWay::begin(&first)).collect();
        assert!(requests.iter().all(|request| !request.is_excess));
        assert!(UnderWay::begin(&first).expect("it is open").is_excess);
        requests.push(UnderWay::begin(&second).expect("it is open"));
        assert!(!requests.pop().expect("a request").is_excess, "each connection may have one");
        drop(requests);
        assert_eq!(places.additional.load(Ordering::Relaxed), 0);
    }

    #[tokio::test]
    async fn a_connection_that_is_asked_to_end_begins_no_request() {
        let places = Places::new(Limits { places: 1, spare: 0, ..LIMITS });
        let (refused, was_refused) = tokio::sync::oneshot::channel();
        let place = places.place().await.expect("a place");
        places.open_gently(place, |seat| {
            tokio::spawn(async move {
                seat.asked_to_end().await;
                let seat = Arc::new(seat);
                let _ = refused.send(UnderWay::begin(&seat).is_none());
            });
        });
        let second = places.place().await;
        assert!(second.is_some());
        assert!(was_refused.await.expect("it ended"), "a request began on a closed connection");
    }

    #[tokio::test]
    async fn a_silent_connection_is_closed() {
        let places = Places::new(LIMITS);
        let seat = open(&places).await.expect("a place");
        for _ in 0..=LIMITS.silence {
            assert!(is_open(&places, &seat));
            places.end_silent();
        }
        assert!(!is_open(&places, &seat));
    }
}
