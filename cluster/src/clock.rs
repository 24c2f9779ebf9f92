//! The wall clock, and the logged time that a primary derives from it. No other file reads the wall
//! clock.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use quorate_machine::Slew;
use quorate_policy::health::{MIN_LEAD, SAME_TIME};
use quorate_service::Millis;
use tokio::time::Instant;

use crate::sometimes;

/// How long entries wait for the clocks of a majority, after the wall clock has jumped ahead.
pub(crate) const VERDICT_WAIT: Duration = Duration::from_secs(3);

/// A wall clock. Tests bring their own. Monotonic time comes from tokio.
pub trait Clock: Send + Sync + 'static {
    /// Returns milliseconds since the Unix epoch. The value may jump, in both directions.
    fn wall(&self) -> Millis;

    /// How long the machine has been suspended since its boot. The monotonic clock leaves that out.
    fn suspended(&self) -> Duration {
        Duration::ZERO
    }
}

/// The machine's wall clock.
#[derive(Debug, Clone, Copy, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn wall(&self) -> Millis {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as Millis)
    }

    #[cfg(target_os = "linux")]
    fn suspended(&self) -> Duration {
        // In this order, so that a pause between the readings does not look like a suspend.
        let [boot, monotonic] = [nix::time::ClockId::CLOCK_BOOTTIME, nix::time::ClockId::CLOCK_MONOTONIC]
            .map(|clock| clock.now().map(Duration::from).unwrap_or_default());
        boot.saturating_sub(monotonic)
    }
}

/// A moment whose age must never be underestimated, because a read relies on it.
///
/// The monotonic clock stops while the machine is suspended. The kernel counts a suspend that it knows of, and
/// only the wall clock shows the pause of a virtual machine. So the age is the most that any clock has measured.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Moment {
    pub(crate) at: Instant,
    suspended: Duration,
    wall: Millis,
}

impl Moment {
    pub(crate) fn now(clock: &dyn Clock) -> Self {
        Self { at: Instant::now(), suspended: clock.suspended(), wall: clock.wall() }
    }

    pub(crate) fn age(&self, clock: &dyn Clock) -> Duration {
        let since_boot = self.at.elapsed() + clock.suspended().saturating_sub(self.suspended);
        // The wall clock counts whole milliseconds, so the difference can be almost one too high.
        since_boot.max(Duration::from_millis(clock.wall().saturating_sub(self.wall + 1)))
    }
}

/// The time that a primary writes into the log.
///
/// A new primary starts at its wall clock, but not before the last logged time, and not after the time that a
/// quorum's wall clocks have reached. It then follows its monotonic clock. So a minority of wrong wall clocks
/// cannot move the logged time ahead.
///
/// A logged time that is ahead of a majority's clocks slows down: see [`Slew`]. One that stays
/// behind them jumps forward, and so does one that a suspend has stopped.
#[derive(Debug, Default)]
pub struct LoggedClock {
    anchor: Mutex<Option<Anchor>>,
}

#[derive(Debug, Clone, Copy)]
struct Anchor {
    term: u64,
    logged: Millis,
    at: Instant,
    /// Whether `logged` may be too early, because the voters have yet to confirm the wall clock.
    is_provisional: bool,
    /// How far the wall clock is ahead of a quorum's and of the logged time, if that exceeds [`SAME_TIME`].
    ahead: Option<Millis>,
    /// How far the wall clock was ahead of the logged time when a majority last showed its clocks.
    compared_lead: Millis,
    /// Since when it has been much further ahead than that.
    doubted: Option<Instant>,
    /// The [suspends](Clock::suspended) that the logged time includes.
    suspended: Duration,
    slew: Slew,
}

impl LoggedClock {
    /// Returns the time to log now, as the primary of `term`. `last` is the last logged time. `reached` estimates
    /// the time that a quorum's wall clocks have reached, and is called once in a term.
    pub fn now(
        &self,
        clock: &dyn Clock,
        term: u64,
        last: Millis,
        reached: impl FnOnce() -> Option<Millis>,
    ) -> Millis {
        let now = Instant::now();
        let mut anchor = self.anchor.lock();
        let anchored = match *anchor {
            Some(anchored) if anchored.term == term => anchored,
            _ => *anchor.insert(Anchor::new(term, clock, now, last, reached())),
        };
        last.max(anchored.time(now))
    }

    /// Returns the logged time and its slew, if this server has logged anything as the primary of `term`.
    pub(crate) fn current(&self, term: u64) -> Option<(Millis, Slew)> {
        let anchor = *self.anchor.lock();
        anchor.filter(|anchor| anchor.term == term).map(|anchor| (anchor.time(Instant::now()), anchor.slew))
    }

    /// Begins, changes or ends a slew. When the logged time was `logged`, a majority of the wall clocks
    /// showed `wall` or less.
    pub(crate) fn steer(&self, term: u64, logged: Millis, wall: Millis) {
        let mut lock = self.anchor.lock();
        let Some(anchor) = lock.as_mut().filter(|anchor| anchor.term == term) else { return };
        let slew = Slew::new(logged, wall);
        if slew.lead(logged).abs_diff(anchor.slew.lead(logged)) >= MIN_LEAD {
            let at = Instant::now();
            // If the wall clocks were the wrong ones, the slew has lost time.
            let lost = at.duration_since(anchor.at).as_millis() as Millis / 2;
            let now = anchor.time(at);
            *anchor = Anchor { logged: wall.clamp(now, now + lost), at, slew, ..*anchor };
            drop(lock);
            match slew.lead(logged) {
                0 => tracing::info!("logged time no longer ahead of the wall clocks"),
                ahead_ms => {
                    tracing::warn!(ahead_ms, "logged time is ahead of the wall clocks, slowing it down")
                }
            }
        }
    }

    /// Moves the logged time forward to `wall`, which a majority of the wall clocks shows.
    pub(crate) fn catch_up(&self, term: u64, wall: Millis) {
        let at = Instant::now();
        let mut lock = self.anchor.lock();
        if let Some(anchor) = lock.as_mut().filter(|anchor| anchor.term == term && anchor.time(at) < wall) {
            let behind_ms = wall - anchor.time(at);
            *anchor = Anchor { logged: wall, at, slew: Slew::default(), ..*anchor };
            drop(lock);
            tracing::warn!(behind_ms, "logged time was behind the wall clocks, moving it forward");
        }
    }

    /// Compares the `wall` clock of the primary of `term` with the time that a quorum's have just `reached`. This
    /// settles a provisional start.
    pub(crate) fn verify(&self, term: u64, wall: Millis, reached: Millis) {
        let at = Instant::now();
        let mut lock = self.anchor.lock();
        let Some(anchor) = lock.as_mut().filter(|anchor| anchor.term == term) else { return };
        if anchor.is_provisional {
            let logged = anchor.time(at).max(wall.min(reached));
            *anchor = Anchor { logged, at, is_provisional: false, ..*anchor };
        }
        let lead = wall.saturating_sub(reached.max(anchor.time(at)));
        let ahead = (lead > SAME_TIME).then_some(lead);
        let before = std::mem::replace(&mut anchor.ahead, ahead);
        drop(lock);
        match (before, ahead) {
            (None, Some(ahead_ms)) => {
                sometimes::CLOCK_IGNORED.reach();
                tracing::warn!(
                    ahead_ms,
                    hint = "check NTP",
                    "wall clock ignored: it is ahead of a majority's"
                );
            }
            (Some(_), None) => tracing::info!("wall clock no longer ahead of a majority's"),
            _ => {}
        }
    }

    /// Records that a majority has shown its clocks to the primary of `term`, whose own shows `wall`.
    pub(crate) fn note_compared(&self, term: u64, wall: Millis) {
        let mut lock = self.anchor.lock();
        if let Some(anchor) = lock.as_mut().filter(|anchor| anchor.term == term) {
            anchor.compared_lead = wall.saturating_sub(anchor.time(Instant::now()));
        }
    }

    /// Records that a majority is ahead of the logged time, which will follow if that lasts.
    pub(crate) fn prolong_doubt(&self, term: u64) {
        let mut lock = self.anchor.lock();
        if let Some(anchor) = lock.as_mut().filter(|anchor| anchor.term == term) {
            anchor.doubted = Some(Instant::now());
        }
    }

    /// Whether the wall clock has jumped ahead, and a majority may confirm that in a moment.
    pub(crate) fn may_jump_soon(&self, wall: Millis) -> bool {
        let now = Instant::now();
        let mut lock = self.anchor.lock();
        let Some(anchor) = lock.as_mut() else { return false };
        let lead = wall.saturating_sub(anchor.time(now));
        let has_jumped = anchor.is_provisional || lead >= anchor.compared_lead + SAME_TIME;
        anchor.doubted = has_jumped.then(|| anchor.doubted.unwrap_or(now));
        anchor.doubted.is_some_and(|since| now - since < VERDICT_WAIT)
    }

    /// Adds the time for which the machine was suspended, as far as its wall clock agrees.
    pub(crate) fn include_suspends(&self, clock: &dyn Clock, term: u64) {
        let suspended = clock.suspended();
        let mut lock = self.anchor.lock();
        let Some(anchor) = lock.as_mut().filter(|anchor| anchor.term == term) else { return };
        let slept = suspended.saturating_sub(anchor.suspended).as_millis() as Millis;
        if slept >= MIN_LEAD {
            anchor.suspended = suspended;
            let woken = clock.wall().min(anchor.time(Instant::now()) + slept);
            drop(lock);
            self.catch_up(term, woken);
        }
    }

    /// Returns how far the wall clock is ahead of a quorum's, in milliseconds; `None` if they agree.
    pub fn ahead(&self) -> Option<Millis> {
        self.anchor.lock().and_then(|anchor| anchor.ahead)
    }
}

impl Anchor {
    fn new(term: u64, clock: &dyn Clock, at: Instant, last: Millis, reached: Option<Millis>) -> Self {
        let wall = clock.wall();
        let proven = reached.map_or(last, |reached| reached.max(last));
        let lead = wall.saturating_sub(proven);
        // Before the first entry, nothing can expire early.
        let is_proven = lead < MIN_LEAD || proven == 0;
        let logged = if is_proven { wall.max(last) } else { proven };
        // A small lead is this clock's own. A large one may come from a suspend, which the estimate has missed.
        let is_provisional = !is_proven && (reached.is_none() || lead >= SAME_TIME);
        Self {
            term,
            logged,
            at,
            is_provisional,
            ahead: None,
            compared_lead: 0,
            doubted: None,
            suspended: clock.suspended(),
            slew: Slew::default(),
        }
    }

    fn time(&self, now: Instant) -> Millis {
        self.slew.advance(self.logged, now.saturating_duration_since(self.at).as_millis() as Millis)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};

    use super::*;

    struct Manual(AtomicU64);

    impl Manual {
        fn at(wall: Millis) -> Self {
            Self(wall.into())
        }

        fn jump(&self, wall: Millis) {
            self.0.store(wall, Ordering::Relaxed);
        }
    }

    impl Clock for Manual {
        fn wall(&self) -> Millis {
            self.0.load(Ordering::Relaxed)
        }
    }

    async fn pass(ms: u64) {
        tokio::time::advance(Duration::from_millis(ms)).await;
    }

    #[tokio::test(start_paused = true)]
    async fn logged_time_ignores_jumps_of_the_wall_clock() {
        let clock = Manual::at(5_000);
        let logged = LoggedClock::default();
        assert_eq!(logged.now(&clock, 1, 1_000, || Some(5_000)), 5_000);
        pass(10).await;
        clock.jump(99_000_000);
        assert_eq!(logged.now(&clock, 1, 5_000, || Some(5_000)), 5_010);
        clock.jump(0);
        assert_eq!(logged.now(&clock, 1, 5_010, || Some(5_000)), 5_010);
    }

    #[tokio::test(start_paused = true)]
    async fn logged_time_does_not_go_back_on_a_new_primary_with_a_slow_clock() {
        let clock = Manual::at(5_000);
        let logged = LoggedClock::default();
        assert_eq!(logged.now(&clock, 2, 8_000, || Some(5_000)), 8_000);
        pass(7).await;
        assert_eq!(logged.now(&clock, 2, 8_000, || Some(5_000)), 8_007);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_primary_starts_no_later_than_a_quorum_of_the_clocks() {
        for (wall, reached, start, waits) in [
            (20_500, Some(20_000), 20_500, false),
            (50_000, Some(20_000), 20_000, false),
            (900_000, Some(20_000), 20_000, true),
            (50_000, None, 10_000, true),
            (10_500, None, 10_500, false),
        ] {
            let logged = LoggedClock::default();
            assert_eq!(logged.now(&Manual::at(wall), 3, 10_000, || reached), start, "{wall}");
            assert_eq!(logged.may_jump_soon(wall), waits, "{wall}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn the_first_comparison_in_its_term_settles_a_provisional_start() {
        let clock = Manual::at(900_000);
        let logged = LoggedClock::default();
        let now = || logged.now(&clock, 3, 10_000, || None);
        assert_eq!(now(), 10_000);
        logged.verify(2, 900_000, 900_000);
        assert_eq!(now(), 10_000, "the call was for another term");
        logged.verify(3, 900_000, 20_000);
        assert_eq!((now(), logged.ahead()), (20_000, Some(880_000)));
        logged.verify(3, 900_000, 900_000);
        assert_eq!((now(), logged.ahead()), (20_000, None));
    }
}
