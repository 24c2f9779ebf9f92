//! Finds the faults that matter: replays a failure with fewer and fewer faults (delta debugging).
//!
//! Leaving out a fault shifts all later events, so a failure can vanish although the fault did not
//! cause it. Therefore the later rounds try each set of faults with another [`Run::timing`].

use std::collections::BTreeSet;

use crate::run::{Outcome, Run};

const ROUNDS: usize = 8;
/// A count and not a time, so that a seed gives the same story on every machine.
const MAX_REPLAYS: u64 = 150;

/// Returns a run with as few faults as it can find that breaks the same rule.
pub(super) fn shorten(
    mut run: Run,
    mut outcome: Outcome,
    replay: impl Fn(&Run) -> Outcome,
) -> (Run, Outcome) {
    let mut replays = 0;
    for round in 0..ROUNDS {
        // Large groups first. The latest faults go first, because they shift the fewest events.
        let halves = |size: &usize| (*size > 1).then(|| size.div_ceil(2));
        for size in std::iter::successors(Some(outcome.faults().len().div_ceil(2).max(1)), halves) {
            for group in outcome.faults().rchunks(size) {
                let faults = outcome.faults();
                let kept: BTreeSet<usize> =
                    faults.iter().copied().filter(|fault| !group.contains(fault)).collect();
                if replays == MAX_REPLAYS || kept.len() == faults.len() {
                    continue;
                }
                replays += 1;
                let mut fewer = Run { timing: if round == 0 { run.timing } else { replays }, ..run.clone() };
                // This includes faults that have waited in vain for their marks. They could strike now.
                let last = faults.iter().copied().max().unwrap_or_default();
                fewer.without.extend((1..=last).filter(|fault| !kept.contains(fault)));
                let result = replay(&fewer);
                if result.rule() == outcome.rule() && result.faults().len() < faults.len() {
                    (run, outcome) = (fewer, result);
                }
            }
        }
    }
    (run, outcome)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::faults::Line;

    /// Returns the faults that remain of 30, if `breaks` says which rule a run breaks.
    fn remaining(breaks: impl Fn(&Run) -> Option<&'static str>) -> Vec<usize> {
        let replay = |run: &Run| Outcome {
            broken: breaks(run).map(|rule| (rule.to_owned(), String::new())),
            story: (1..=30)
                .filter(|fault| !run.without.contains(fault))
                .map(|fault| Line::new(Some(fault), ""))
                .collect(),
            ..Outcome::default()
        };
        let run = Run { seed: 1, without: BTreeSet::new(), timing: 0, quiet: false };
        let (run, outcome) = shorten(run.clone(), replay(&run), replay);
        assert_eq!(replay(&run).faults(), outcome.faults());
        outcome.faults()
    }

    fn has(run: &Run, faults: &[usize]) -> bool {
        faults.iter().all(|fault| !run.without.contains(fault))
    }

    #[test]
    fn only_the_faults_of_the_same_rule_remain() {
        assert_eq!(
            remaining(|run| Some(if has(run, &[3, 17, 18]) { "this" } else { "another" })),
            [3, 17, 18]
        );
        assert_eq!(remaining(|_| Some("this")), [0; 0]);
    }

    #[test]
    fn a_fault_that_only_shifts_the_timing_goes() {
        let in_time =
            |run: &Run| if run.timing == 0 { has(run, &[1, 5, 22]) } else { run.timing.is_multiple_of(3) };
        assert_eq!(remaining(|run| (has(run, &[9]) && in_time(run)).then_some("this")), [9]);
    }
}
