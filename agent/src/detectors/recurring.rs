//! Limits how often a problem that lasts is logged.

use std::time::{Duration, Instant};

/// Interval at which a recurring problem is logged again.
pub(crate) const LOG_AGAIN: Duration = Duration::from_secs(60);

/// A problem that each attempt may find again. It is logged when it begins, when its cause changes,
/// and then every [`LOG_AGAIN`].
#[derive(Debug, Default)]
pub(crate) struct RecurringProblem {
    /// The cause, and when it was last logged. `None` while there is no problem.
    logged: Option<(String, Instant)>,
}

impl RecurringProblem {
    /// Records that the problem exists at `now`. Returns whether to log it.
    pub(crate) fn found(&mut self, cause: &str, now: Instant) -> bool {
        let known = self.logged.as_ref().is_some_and(|(known, logged)| {
            known == cause && now.saturating_duration_since(*logged) < LOG_AGAIN
        });
        if !known {
            self.logged = Some((cause.to_owned(), now));
        }
        !known
    }

    /// Records that the problem has ended. Returns whether there was one.
    pub(crate) fn ended(&mut self) -> bool {
        self.logged.take().is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lasting_problem_is_logged_once_per_interval() {
        let (mut problem, begin) = (RecurringProblem::default(), Instant::now());
        let after = |secs| begin + Duration::from_secs(secs);
        assert!(!problem.ended());
        assert!(problem.found("no answer", begin));
        assert!(!problem.found("no answer", after(59)));
        assert!(problem.found("no answer", after(60)), "the problem lasts");
        assert!(!problem.found("no answer", after(119)));
        assert!(problem.found("refused", after(119)), "the cause has changed");
        assert!(problem.ended() && !problem.ended());
        assert!(problem.found("refused", after(120)), "the problem has returned");
    }
}
