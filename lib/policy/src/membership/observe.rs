//! Measures how long each member has been dead, silent or steady, from one observation to the next.
//!
//! The times belong to node ids, so those of a wiped server start again from zero. They use the
//! manager's monotonic clock. A manager that stalls observes nothing in the meantime, so the time
//! between two observations counts for at most [`LONGEST_STEP`]. After a restart of the manager,
//! all times start from zero: it then waits for one more stabilisation time, which is safe.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::NodeId;

/// The maximum time that one step counts. It is longer than a manager's usual time between two
/// observations.
const LONGEST_STEP: Duration = Duration::from_secs(2);

/// One observation of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sample {
    /// Whether the member is dead in the view.
    pub view_dead: bool,
    /// Whether the primary has no contact with the member.
    pub silent: bool,
    /// Whether the member is ready and has caught up.
    pub steady: bool,
}

/// How long each condition of a member has lasted. `None`: it does not hold now.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Durations {
    /// How long the member has been dead in the view.
    pub view_dead: Option<Duration>,
    /// How long the primary has had no contact with the member.
    pub silent: Option<Duration>,
    /// How long the member has been ready and caught up.
    pub steady: Option<Duration>,
}

/// Keeps the times of all members between two observations.
#[derive(Debug, Default)]
pub struct Observer {
    members: BTreeMap<NodeId, Durations>,
    sampled: Option<Instant>,
}

impl Observer {
    /// Records the observations at `now`, and returns how long each condition has lasted. Forgets
    /// the members that are not in `samples`.
    pub fn record(
        &mut self,
        samples: &BTreeMap<NodeId, Sample>,
        now: Instant,
    ) -> &BTreeMap<NodeId, Durations> {
        let step =
            self.sampled.map_or(Duration::ZERO, |at| now.saturating_duration_since(at)).min(LONGEST_STEP);
        self.sampled = Some(now);
        self.members.retain(|id, _| samples.contains_key(id));
        for (id, sample) in samples {
            let durations = self.members.entry(*id).or_default();
            extend(&mut durations.view_dead, sample.view_dead, step);
            extend(&mut durations.silent, sample.silent, step);
            extend(&mut durations.steady, sample.steady, step);
        }
        &self.members
    }
}

fn extend(durations: &mut Option<Duration>, still: bool, step: Duration) {
    *durations = still.then(|| durations.map_or(Duration::ZERO, |time| time + step));
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn sample(id: NodeId, view_dead: bool, silent: bool) -> BTreeMap<NodeId, Sample> {
        BTreeMap::from([(id, Sample { view_dead, silent, steady: !silent })])
    }

    #[test]
    fn times_add_up_while_a_condition_lasts() {
        let mut observer = Observer::default();
        let begin = Instant::now();
        for (second, view_dead, silent, expected) in [
            (0, true, false, (Some(0), None, Some(0))),
            (1, true, true, (Some(1), Some(0), None)),
            (2, true, true, (Some(2), Some(1), None)),
            (3, false, true, (None, Some(2), None)),
            (4, false, false, (None, None, Some(0))),
        ] {
            let durations = observer.record(&sample(7, view_dead, silent), begin + SECOND * second)[&7];
            let seconds = |time: Option<Duration>| time.map(|time| time.as_secs());
            let now = (seconds(durations.view_dead), seconds(durations.silent), seconds(durations.steady));
            assert_eq!(now, expected, "second {second}");
        }
    }

    #[test]
    fn a_stall_of_the_manager_counts_for_one_step() {
        let mut observer = Observer::default();
        let begin = Instant::now();
        observer.record(&sample(7, true, true), begin);
        let later = observer.record(&sample(7, true, true), begin + SECOND * 3_600);
        assert_eq!(later[&7].silent, Some(LONGEST_STEP));
        // A new node id starts from zero.
        assert_eq!(
            observer.record(&sample(8, true, true), begin + SECOND * 3_601)[&8].silent,
            Some(Duration::ZERO)
        );
    }
}
