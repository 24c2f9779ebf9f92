//! Decides from a peer's silence whether it is alive, suspect or dead.
//!
//! This is the φ accrual failure detector of Hayashibara, Défago, Yared and Katayama (SRDS 2004,
//! section 3). It keeps the times between answers in a window and assumes that they are normally
//! distributed. φ is -log10 of the probability that an answer comes even later than now. The
//! silence reaches a level of φ when it exceeds the mean by a fixed number of deviations. The
//! detector therefore computes the two time limits, not φ.
//!
//! This implementation differs from the paper in two ways:
//!
//! - The time limits have bounds that the user sets. On a stable network, a peer is dead after the
//!   timeout, and not after the few hundred milliseconds that follow from φ alone. On an unstable
//!   network, it is dead later, but after at most [`PATIENCE`] timeouts.
//! - A detector that stalls itself (a paused machine, a busy core) receives no answers, and would
//!   presume all peers dead. So each call of [`Accrual::check`] adds at most one interval to the
//!   silence. This follows the idea of Lifeguard that a slow detector should give its peers more
//!   time (Dadgar, Phillips and Currey, "Lifeguard: Local Health Awareness for More Accurate
//!   Failure Detection", DSN-W 2018).
//!
//! Caveat: on a network that fails now and then, the times between answers are not normally
//! distributed. The window is short, so that the detector soon forgets an unstable phase, and the
//! bounds always apply.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

use quorate_api::view::Health;

/// The number of times between answers in the window: half a minute at the default interval.
const WINDOW: usize = 128;
/// φ = 8: one answer in a hundred million arrives later.
const SUSPECT_DEVIATIONS: f64 = 5.6;
/// φ = 12: one answer in a trillion arrives later.
const DEAD_DEVIATIONS: f64 = 7.0;
/// The minimum deviation, as a part of the interval. Without it, a very regular network would give
/// very short limits.
const LEAST_DEVIATION: f64 = 1.0 / 8.0;
/// With fewer values than this in the window, a quarter of the interval is used as the deviation.
const FEW: usize = 8;
/// A peer is presumed dead after at most this many timeouts, even on an unreliable network.
pub const PATIENCE: u32 = 3;

/// The failure detector for one peer, which gets a heartbeat every `interval`.
#[derive(Debug, Clone)]
pub struct Accrual {
    interval: Duration,
    timeout: Duration,
    /// The times between answers in milliseconds, the newest last.
    gaps: VecDeque<f64>,
    /// The time since the last answer, without the detector's own stalls.
    silence: Duration,
    checked: Instant,
}

impl Accrual {
    /// Creates a detector that considers the peer alive at `now`.
    pub fn new(interval: Duration, timeout: Duration, now: Instant) -> Self {
        Self {
            interval,
            timeout,
            gaps: VecDeque::with_capacity(WINDOW),
            silence: Duration::ZERO,
            checked: now,
        }
    }

    /// Records an answer. If the peer was dead, the silence before the answer does not enter the
    /// window: it is no measure of the network.
    pub fn answered(&mut self, now: Instant) {
        self.listen(now);
        if self.silence < self.dead_after() {
            if self.gaps.len() == WINDOW {
                self.gaps.pop_front();
            }
            self.gaps.push_back(millis(self.silence));
        }
        self.silence = Duration::ZERO;
    }

    /// Returns the peer's health at `now`. Call this in each interval, because a call adds at most one
    /// interval to the silence, and more often while the peer [is late](Self::is_late).
    pub fn check(&mut self, now: Instant) -> Health {
        self.listen(now);
        match self.silence {
            silence if silence >= self.dead_after() => Health::Dead,
            silence if silence >= self.suspect_after() => Health::Suspect,
            _ => Health::Alive,
        }
    }

    /// Whether the peer had been silent for an interval at the last check. If not, it stays alive for
    /// one more interval, provided that the timeout is at least two.
    pub fn is_late(&self) -> bool {
        self.silence >= self.interval
    }

    /// The silence after which the peer is suspect: at least two intervals, at most the timeout.
    pub fn suspect_after(&self) -> Duration {
        self.late(SUSPECT_DEVIATIONS).max(self.interval * 2).min(self.timeout)
    }

    /// The silence after which the peer is dead: at least the timeout, at most [`PATIENCE`]
    /// timeouts.
    pub fn dead_after(&self) -> Duration {
        self.late(DEAD_DEVIATIONS).clamp(self.timeout, self.timeout * PATIENCE)
    }

    fn listen(&mut self, now: Instant) {
        self.silence += now.saturating_duration_since(self.checked).min(self.interval);
        self.checked = self.checked.max(now);
    }

    /// The mean time between answers plus this number of standard deviations.
    fn late(&self, deviations: f64) -> Duration {
        let interval = millis(self.interval);
        let count = self.gaps.len();
        let (mean, deviation) = if count < FEW {
            (interval, interval / 4.0)
        } else {
            let mean = self.gaps.iter().sum::<f64>() / count as f64;
            let variance = self.gaps.iter().map(|gap| (gap - mean).powi(2)).sum::<f64>() / count as f64;
            (mean, variance.sqrt())
        };
        let late = mean + deviations * deviation.max(interval * LEAST_DEVIATION);
        Duration::from_secs_f64(late / 1000.0)
    }
}

fn millis(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(250);
    const TIMEOUT: Duration = Duration::from_secs(1);
    const CHECK_INTERVAL: Duration = Duration::from_millis(50);

    #[derive(Clone)]
    struct Watched {
        accrual: Accrual,
        now: Instant,
    }

    impl Watched {
        fn new() -> Self {
            let now = Instant::now();
            Self { accrual: Accrual::new(INTERVAL, TIMEOUT, now), now }
        }

        /// Polls the detector during a silence of this length, and returns the worst result.
        fn silent(&mut self, time: Duration) -> Health {
            let end = self.now + time;
            let mut worst = Health::Alive;
            while self.now < end {
                self.now = (self.now + CHECK_INTERVAL).min(end);
                worst = worst.max(self.accrual.check(self.now));
            }
            worst
        }

        fn answers_after(&mut self, gap: u64) -> Health {
            let worst = self.silent(Duration::from_millis(gap));
            self.accrual.answered(self.now);
            worst
        }
    }

    #[test]
    fn a_peer_is_late_an_interval_before_it_is_suspect() {
        let mut peer = Watched::new();
        assert_eq!((peer.silent(INTERVAL - CHECK_INTERVAL), peer.accrual.is_late()), (Health::Alive, false));
        assert_eq!(
            (peer.clone().silent(INTERVAL), peer.silent(CHECK_INTERVAL)),
            (Health::Alive, Health::Alive)
        );
        assert!(peer.accrual.is_late());
        peer.answers_after(0);
        assert!(!peer.accrual.is_late());
    }

    #[test]
    fn on_a_stable_network_the_timeout_applies() {
        let mut peer = Watched::new();
        for _ in 0..100 {
            assert_eq!(peer.answers_after(250), Health::Alive);
        }
        assert_eq!(peer.accrual.dead_after(), TIMEOUT);
        assert_eq!(peer.silent(INTERVAL), Health::Alive);
        assert_eq!(peer.silent(TIMEOUT - INTERVAL - CHECK_INTERVAL), Health::Suspect);
        assert_eq!(peer.silent(CHECK_INTERVAL), Health::Dead);
        peer.accrual.answered(peer.now);
        assert_eq!(peer.silent(INTERVAL), Health::Alive, "it is back");
        assert_eq!(peer.accrual.dead_after(), TIMEOUT, "its absence does not count as jitter");
    }

    #[test]
    fn jitter_below_the_timeout_extends_the_limit() {
        let mut peer = Watched::new();
        for n in 0..1_000_u64 {
            assert_ne!(peer.answers_after(100 + n * 7919 % 890), Health::Dead, "gap {n}");
        }
        let patience = peer.accrual.dead_after();
        assert!(patience > TIMEOUT && patience <= TIMEOUT * PATIENCE, "{patience:?}");
        assert_eq!(peer.silent(TIMEOUT * PATIENCE), Health::Dead);
    }

    #[test]
    fn an_unstable_phase_is_forgotten() {
        let mut peer = Watched::new();
        for n in 0..200 {
            peer.answers_after(if n % 2 == 0 { 20 } else { 980 });
        }
        assert!(peer.accrual.dead_after() > TIMEOUT);
        for _ in 0..WINDOW {
            peer.answers_after(250);
        }
        assert_eq!(peer.accrual.dead_after(), TIMEOUT);
    }

    #[test]
    fn a_stall_of_the_detector_does_not_count_as_silence() {
        let mut peer = Watched::new();
        for _ in 0..100 {
            peer.answers_after(250);
        }
        peer.now += Duration::from_secs(3_600);
        assert_eq!(peer.accrual.check(peer.now), Health::Alive);
        assert_eq!(peer.answers_after(50), Health::Alive);
        // The stall does not extend the limit either.
        assert_eq!(peer.accrual.dead_after(), TIMEOUT);
    }
}
