//! Decides when a server starts an election (design/consensus.md).
//!
//! A short timeout replaces a dead primary quickly, but also deposes one that only pauses. So the timeout
//! starts short, and grows with the silences that turned out to be no failure. For example, the heartbeats
//! stop for 800 ms, and then resume. For the next ten minutes, the server waits 1.6 s.
//!
//! Nothing here affects safety. A follower's promise not to vote, on which lease reads rely, is a constant.
//!
//! All times count from the start of the server.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use crate::NodeId;

/// The timeout grows no further, unless its minimum is longer.
pub const MAX_TIMEOUT: Duration = Duration::from_secs(3);
/// A silence prolongs the timeout for this long.
const MEMORY: Duration = Duration::from_mins(10);

/// The election timer of one server.
#[derive(Debug)]
pub struct ElectionTimer {
    min_timeout: Duration,
    /// When each silence ended, and its length. Invariant: each is shorter than the one before it.
    silences: VecDeque<(Duration, Duration)>,
    /// The term of the latest primary and when it was last heard, and the same for the one before it.
    primaries: [Option<(u64, Duration)>; 2],
    /// The beginning of the current silence, without this server's own pauses.
    silent_since: Duration,
    /// An election is in progress until then, or a pre-vote.
    not_before: Duration,
    /// From 0 to 1: the share of the random delay that the next attempt gets.
    luck: f64,
    /// The latest term that this server knows.
    term: u64,
    /// How many terms have begun since it last heard a primary.
    failed_terms: u32,
    answers_due: Duration,
    /// The candidates that it has let go first, since the last primary or the last new term.
    yielded_to: BTreeSet<NodeId>,
}

impl ElectionTimer {
    /// The timer of a server that starts in `term`. `luck` is a random number from 0 to 1.
    pub fn new(min_timeout: Duration, term: u64, luck: f64) -> Self {
        Self {
            min_timeout,
            silences: VecDeque::new(),
            primaries: [None; 2],
            silent_since: Duration::ZERO,
            not_before: Duration::ZERO,
            luck,
            term,
            failed_terms: 0,
            answers_due: Duration::ZERO,
            yielded_to: BTreeSet::new(),
        }
    }

    /// The timeout in force: twice the longest silence that has ended in the last ten minutes.
    pub fn timeout(&self, now: Duration) -> Duration {
        let longest = self.silences.iter().find(|(ended, _)| now < *ended + MEMORY);
        let learned = longest.map_or(Duration::ZERO, |(_, length)| 2 * *length);
        learned.min(MAX_TIMEOUT).max(self.min_timeout)
    }

    /// Whether the primary has been silent for the timeout. Until then, this server refuses pre-votes, so one
    /// server that has learned to wait protects the primary from those that have not.
    pub fn has_expired(&self, now: Duration) -> bool {
        now >= self.silent_since + self.timeout(now)
    }

    /// When the next pre-vote is due, unless a primary is heard first.
    pub fn due(&self, now: Duration) -> Duration {
        let timeout = self.timeout(now);
        self.not_before.max(self.silent_since + timeout + (timeout / 3).mul_f64(self.luck))
    }

    /// Records that the primary of `term` worked at the time `at`. It may be this server.
    pub fn note_primary(&mut self, term: u64, at: Duration) {
        // A primary that was deposed meanwhile counts too: it shows that the election was needless. A server
        // that has crashed never returns in its term, so failures do not prolong the timeout.
        if let Some((_, heard)) = self.primaries.iter_mut().flatten().find(|(known, _)| *known == term) {
            let silence = at.saturating_sub(*heard);
            *heard = at.max(*heard);
            self.note_silence(at, silence);
        } else if term >= self.term {
            self.primaries = [Some((term, at)), self.primaries[0]];
        }
        if term < self.term {
            return;
        }
        self.term = term;
        self.silent_since = self.silent_since.max(at);
        self.not_before = Duration::ZERO;
        self.failed_terms = 0;
        self.yielded_to.clear();
    }

    /// Records that this server has not run for `length`, until `now`. That says nothing about the primary,
    /// whose messages may be waiting. But a machine that pauses once will do so again, and so may the others.
    pub fn note_pause(&mut self, now: Duration, length: Duration) {
        self.silent_since = now.min(self.silent_since + length);
        self.note_silence(now, length);
    }

    fn note_silence(&mut self, now: Duration, length: Duration) {
        // The usual gap between two heartbeats changes nothing.
        if 2 * length <= self.min_timeout {
            return;
        }
        // No timeout would have outlasted this one, so it is no reason to wait longer.
        if length > MAX_TIMEOUT {
            return;
        }
        self.silences.retain(|(ended, earlier)| *earlier > length && now < *ended + MEMORY);
        self.silences.push_back((now, length));
    }

    /// Records that this server's vote of `term` is on its disk. If that term is new, its election gets
    /// `election_time` to succeed.
    pub fn note_term(&mut self, now: Duration, term: u64, election_time: Duration) {
        if term > self.term {
            self.term = term;
            self.failed_terms += 1;
            self.yielded_to.clear();
            self.await_election(now, election_time);
        }
    }

    /// Postpones the next pre-vote for an election that should take `election_time`. That estimate may be too
    /// short, so the margin doubles with each term that has brought no primary.
    pub fn await_election(&mut self, now: Duration, election_time: Duration) {
        let margin = self.retry_pause().saturating_mul(2_u32.saturating_pow(self.failed_terms.max(1)));
        self.not_before = self.not_before.max(now + election_time + margin.min(self.max_pause()));
    }

    /// Records that this server asks for pre-votes, whose answers take `round_trip`. `luck` is a new random number.
    pub fn note_pre_vote(&mut self, now: Duration, round_trip: Duration, luck: f64) {
        self.luck = luck;
        self.answers_due = now + round_trip + self.min_timeout / 3;
        self.not_before = now + round_trip + self.retry_pause();
    }

    /// When the answers to this server's last pre-vote are due.
    pub fn answers_due(&self) -> Duration {
        self.answers_due
    }

    /// Lets `candidate` go first, whose pre-vote this server has granted. Returns false if it has had that favour
    /// already: a candidate that cannot receive the answers asks for ever.
    pub fn yield_to(&mut self, now: Duration, candidate: NodeId, election_time: Duration) -> bool {
        let is_first_time = self.yielded_to.insert(candidate);
        if is_first_time {
            self.await_election(now, election_time);
        }
        is_first_time
    }

    /// From one to two thirds of the minimum timeout.
    fn retry_pause(&self) -> Duration {
        (self.min_timeout / 3).mul_f64(1.0 + self.luck)
    }

    /// The longest pause stays random, so that two candidates do not keep meeting.
    fn max_pause(&self) -> Duration {
        MAX_TIMEOUT.max(2 * self.min_timeout).mul_f64((1.0 + self.luck) / 2.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// A follower in term 1 that has heard its primary at each of these times.
    fn follower(heard: &[u64]) -> ElectionTimer {
        let mut timer = ElectionTimer::new(ms(450), 1, 0.0);
        heard.iter().for_each(|at| timer.note_primary(1, ms(*at)));
        timer
    }

    #[test]
    fn the_timeout_is_twice_the_longest_silence_of_ten_minutes() {
        assert_eq!(follower(&[0, 100, 200, 425]).timeout(ms(500)), ms(450));
        assert_eq!(follower(&[0, 2_000]).timeout(ms(2_000)), MAX_TIMEOUT);
        assert_eq!(follower(&[0, 60_000]).timeout(ms(60_000)), ms(450), "an outage is no pause");
        let timer = follower(&[0, 800, 1_300]);
        let timeouts = [1_300, 600_799, 600_800, 601_300].map(|now| timer.timeout(ms(now)));
        assert_eq!(timeouts, [1_600, 1_600, 1_000, 450].map(ms));
        assert!(!timer.has_expired(ms(2_899)) && timer.has_expired(ms(2_900)));
    }

    #[test]
    fn only_a_primary_that_returns_prolongs_the_timeout() {
        let mut timer = follower(&[0]);
        timer.note_term(ms(500), 2, Duration::ZERO);
        timer.note_primary(2, ms(600));
        assert_eq!((timer.timeout(ms(600)), timer.due(ms(600))), (ms(450), ms(1_050)));
        timer.note_primary(1, ms(700));
        assert_eq!(timer.due(ms(700)), ms(2_000), "the silence of the new primary still begins at 600");
    }

    #[test]
    fn an_own_pause_is_no_silence_of_the_primary() {
        let mut timer = follower(&[0]);
        timer.note_pause(ms(10_100), ms(10_000));
        assert_eq!(timer.due(ms(10_100)), ms(10_450));
        timer.note_pause(ms(11_000), ms(800));
        assert_eq!(timer.timeout(ms(11_000)), ms(1_600));
    }

    #[test]
    fn each_term_without_a_primary_gets_more_time() {
        let mut timer = follower(&[0]);
        let waits = [2, 3, 4, 5, 6].map(|term| {
            let now = ms(term * 10_000);
            timer.note_term(now, term, ms(100));
            timer.due(now) - now
        });
        assert_eq!(waits, [400, 700, 1_300, 1_600, 1_600].map(ms));
        timer.note_primary(6, ms(60_100));
        assert_eq!(timer.due(ms(60_100)), ms(60_550));
    }

    #[test]
    fn each_candidate_may_go_first_once() {
        let mut timer = follower(&[0]);
        assert!(timer.yield_to(ms(460), 2, ms(1_000)));
        assert!(!timer.yield_to(ms(1_700), 2, ms(1_000)));
        assert_eq!(timer.due(ms(1_700)), ms(1_760));
        assert!(timer.yield_to(ms(1_700), 3, ms(1_000)));
    }
}
