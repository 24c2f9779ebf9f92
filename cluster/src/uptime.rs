//! The uptime that a primary logs: a clock that stops while the cluster cannot serve
//! (design/state-machine.md).
//!
//! Sessions and leases expire by this clock. By the wall clock, an outage would end all of them, although
//! their clients had no chance to renew. For example, a lease is renewed for 10 s at the uptime 500 s, and
//! the cluster then has no quorum for an hour. The next primary continues near 500 s, so the holder still has
//! most of its 10 s.
//!
//! Each term continues from the last logged uptime. The clock then runs on evidence that the primary
//! can commit, for a *grace* time after the last such evidence.
//!
//! Invariant: between two readings, the uptime grows by at most the time that has passed. It never
//! catches up after a stop, so nothing expires early.

use std::time::Duration;

use parking_lot::Mutex;
use quorate_service::Millis;
use tokio::time::Instant;

use crate::transport::ANSWER_LIMIT;

/// The uptime of the latest term that this server has led.
pub(crate) struct UptimeClock {
    grace: Duration,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    reading: Option<Reading>,
    /// The number of entries that are proposed and not applied.
    in_flight: usize,
    /// Since when there are entries in flight, and none of them was finished.
    waiting_since: Option<Instant>,
    /// How long the last two entries have taken.
    entry_times: [Duration; 2],
}

struct Reading {
    term: u64,
    uptime: Duration,
    /// For how long the clock has stood still in this term.
    stopped: Duration,
    at: Instant,
    /// When the clock stops, unless there is new evidence by then.
    runs_until: Instant,
    /// Whether the primary has looked for evidence in this term.
    is_checked: bool,
}

/// One reading of the clock.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Times {
    pub(crate) uptime: Millis,
    /// Grows while the uptime stands still.
    pub(crate) stopped: Millis,
}

/// An entry in flight. Drop it when the entry is applied or has failed.
pub(crate) struct InFlight<'a> {
    clock: &'a UptimeClock,
    begun: Instant,
}

impl UptimeClock {
    pub(crate) fn new(grace: Duration) -> Self {
        Self { grace, state: Mutex::default() }
    }

    /// Reads the clock, as the primary of `term`. `logged` is the uptime of a state that
    /// has all entries of earlier terms.
    pub(crate) fn times(&self, term: u64, logged: Millis) -> Times {
        let mut state = self.state.lock();
        let reading = state.read(term, logged);
        Times { uptime: reading.millis().max(logged), stopped: reading.stopped.as_millis() as Millis }
    }

    /// Reads the clock, if it has begun in `term`.
    pub(crate) fn times_in(&self, term: u64) -> Option<Times> {
        let has_begun = self.state.lock().reading.as_ref().is_some_and(|reading| reading.term == term);
        has_begun.then(|| self.times(term, 0))
    }

    /// Returns the current uptime, if the clock runs in `term`.
    pub(crate) fn if_running(&self, term: u64) -> Option<Millis> {
        let mut state = self.state.lock();
        let reading = state.reading.as_mut().filter(|reading| reading.term == term)?;
        reading.advance();
        (reading.at < reading.runs_until).then(|| reading.millis())
    }

    /// Whether [`Self::confirm`] was called in `term`. Until then, a clock that stands may be about to run.
    pub(crate) fn is_checked(&self, term: u64) -> bool {
        self.state.lock().reading.as_ref().is_some_and(|reading| reading.term == term && reading.is_checked)
    }

    /// Records that the primary accepts writes, and that a majority answered it `silence` ago. Entries
    /// that wait longer than usual make the evidence older.
    pub(crate) fn confirm(&self, term: u64, logged: Millis, silence: Duration) {
        let mut state = self.state.lock();
        let waited = state.waiting_since.map_or(Duration::ZERO, |since| since.elapsed());
        let age = waited.saturating_sub(self.slowness(&state)).max(silence);
        let reading = state.read(term, logged);
        reading.runs_until = reading.runs_until.max(reading.at + self.grace.saturating_sub(age));
        reading.is_checked = true;
    }

    /// The wait of an entry that is no sign of an outage. A cluster with slow disks or links still commits
    /// renewals, so its leases must expire on time. On fast ones, the grace covers it.
    fn slowness(&self, state: &State) -> Duration {
        let [last, earlier] = state.entry_times;
        // An entry may have to wait for a sync that has just begun.
        (2 * last.min(earlier)).min(ANSWER_LIMIT).saturating_sub(self.grace / 2)
    }

    /// Records that an entry is proposed.
    pub(crate) fn begin_entry(&self) -> InFlight<'_> {
        let mut state = self.state.lock();
        state.in_flight += 1;
        state.waiting_since.get_or_insert_with(Instant::now);
        InFlight { clock: self, begun: Instant::now() }
    }
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        let mut state = self.clock.state.lock();
        state.entry_times = [self.begun.elapsed(), state.entry_times[0]];
        state.in_flight -= 1;
        // Under load there is always an old entry in flight. What counts is that entries finish.
        state.waiting_since = (state.in_flight > 0).then(Instant::now);
    }
}

impl State {
    /// Reads the clock. In a new term, it stands at `logged` until there is evidence.
    fn read(&mut self, term: u64, logged: Millis) -> &mut Reading {
        self.reading.take_if(|reading| reading.term < term);
        let reading = self.reading.get_or_insert_with(|| {
            let at = Instant::now();
            Reading {
                term,
                uptime: Duration::from_millis(logged),
                stopped: Duration::ZERO,
                at,
                runs_until: at,
                is_checked: false,
            }
        });
        reading.advance();
        reading
    }
}

impl Reading {
    fn advance(&mut self) {
        let now = Instant::now();
        let ran = now.min(self.runs_until).saturating_duration_since(self.at);
        self.uptime += ran;
        self.stopped += now.saturating_duration_since(self.at) - ran;
        self.at = now;
    }

    fn millis(&self) -> Millis {
        self.uptime.as_millis() as Millis
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const TERM: u64 = 3;
    const LOGGED: Millis = 7_000;
    const STEP: Duration = Duration::from_millis(100);

    fn running() -> UptimeClock {
        let clock = UptimeClock::new(3 * STEP);
        clock.confirm(TERM, LOGGED, Duration::ZERO);
        clock
    }

    /// Lets time pass while a majority answers.
    async fn serve(clock: &UptimeClock, steps: u32) {
        for _ in 0..steps {
            advance(STEP).await;
            clock.confirm(TERM, LOGGED, Duration::ZERO);
        }
    }

    fn gained(clock: &UptimeClock) -> Millis {
        clock.times(TERM, LOGGED).uptime - LOGGED
    }

    #[tokio::test(start_paused = true)]
    async fn a_pause_adds_the_grace_time() {
        let clock = running();
        serve(&clock, 10).await;
        assert_eq!(clock.if_running(TERM), Some(LOGGED + 1_000));
        advance(600 * STEP).await;
        assert_eq!(clock.if_running(TERM), None);
        clock.confirm(TERM, LOGGED, Duration::ZERO);
        assert_eq!((gained(&clock), clock.times(TERM, LOGGED).stopped), (1_300, 59_700));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_answer_gives_no_credit_for_the_past() {
        let clock = running();
        for silence in 1..=10 {
            advance(STEP).await;
            clock.confirm(TERM, LOGGED, silence * STEP);
        }
        assert_eq!(gained(&clock), 300);
        clock.confirm(TERM, LOGGED, 2 * STEP);
        assert_eq!(gained(&clock), 300);
        advance(2 * STEP).await;
        assert_eq!(gained(&clock), 400, "the grace time counts from the request that was answered");
    }

    #[tokio::test(start_paused = true)]
    async fn an_entry_that_hangs_stops_the_clock() {
        let clock = running();
        let first = clock.begin_entry();
        serve(&clock, 2).await;
        let second = clock.begin_entry();
        serve(&clock, 50).await;
        assert_eq!(gained(&clock), 300);
        drop((first, second));
        serve(&clock, 6).await;
        assert_eq!(gained(&clock), 800);
    }

    #[tokio::test(start_paused = true)]
    async fn slow_entries_that_keep_finishing_do_not_stop_the_clock() {
        let clock = running();
        for entry in [(); 4].map(|()| clock.begin_entry()) {
            serve(&clock, 2).await;
            drop(entry);
        }
        assert_eq!(gained(&clock), 800);
    }

    #[tokio::test(start_paused = true)]
    async fn a_new_term_continues_from_the_logged_uptime() {
        let clock = running();
        serve(&clock, 10).await;
        assert_eq!(clock.if_running(TERM + 2), None);
        assert_eq!(clock.times(TERM + 2, LOGGED + 400).uptime, LOGGED + 400);
        advance(STEP).await;
        assert_eq!(clock.times(TERM + 2, LOGGED + 400).uptime, LOGGED + 400, "there is no evidence yet");
        assert_eq!(clock.times(TERM, LOGGED).uptime, LOGGED + 400, "the old term does not return");
    }

    #[tokio::test(start_paused = true)]
    async fn frequent_readings_lose_no_time() {
        let clock = running();
        for _ in 0..1_000 {
            advance(Duration::from_micros(250)).await;
            clock.times(TERM, LOGGED);
        }
        assert_eq!(gained(&clock), 250);
    }
}
