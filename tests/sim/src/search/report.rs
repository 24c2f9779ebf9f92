//! What a search prints: the story of each failure, and the totals.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::child;
use crate::faults::Line;
use crate::run::{Outcome, Run};
use crate::sometimes;

/// The report on a run that failed. If `shorten`, it names only the faults that matter.
pub(super) fn failure(run: &Run, outcome: &Outcome, shorten: bool) -> Option<String> {
    let (rule, _) = outcome.broken.as_ref()?;
    let shorter = shorten.then(|| with_fewest_faults(run, &outcome.story, rule)).flatten();
    let (run, outcome) = shorter.as_ref().map_or((run, outcome), |(run, outcome)| (run, outcome));
    let (_, detail) = outcome.broken.as_ref()?;
    let story: String = outcome.story.iter().map(|line| format!("{line}\n")).collect();
    let (time, flags) = (outcome.simulated.as_secs_f64(), child::flags(run));
    Some(format!(
        "seed {} failed: {rule}: {detail}\n{story}{time:8.3} s     the rule is broken\n  \
         replay: scripts/simulate.sh {flags} --trace\n\n",
        run.seed
    ))
}

/// Replays the run without each of its faults in turn, the latest first. A fault stays out if the
/// run still breaks `rule`. Returns `None` if all faults are needed.
fn with_fewest_faults(run: &Run, story: &[Line], rule: &str) -> Option<(Run, Outcome)> {
    let mut fewest: Option<(Run, Outcome)> = None;
    let mut tried = BTreeSet::new();
    loop {
        let (run, story) = fewest.as_ref().map_or((run, story), |(run, outcome)| (run, &outcome.story));
        let Some(fault) = story.iter().rev().filter_map(|line| line.fault).find(|fault| tried.insert(*fault))
        else {
            return fewest;
        };
        let mut run = run.clone();
        run.without.insert(fault);
        let outcome = child::run(&run, false);
        if outcome.broken.as_ref().is_some_and(|(broken, _)| broken == rule) {
            fewest = Some((run, outcome));
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Totals {
    pub(super) seeds: u64,
    pub(super) failed: u64,
    marks: BTreeSet<String>,
    simulated: Duration,
    cpu: Duration,
}

impl Totals {
    pub(super) fn add(&mut self, outcome: &Outcome) {
        self.seeds += 1;
        self.failed += u64::from(outcome.broken.is_some());
        self.marks.extend(outcome.marks.iter().cloned());
        self.simulated += outcome.simulated;
        self.cpu += outcome.cpu;
    }
}

impl fmt::Display for Totals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for mark in sometimes::all().into_iter().filter(|mark| !self.marks.contains(*mark)) {
            writeln!(f, "never reached: {mark}")?;
        }
        let (simulated, cpu) = (self.simulated.as_secs_f64(), self.cpu.as_secs_f64());
        let speed = simulated / cpu.max(f64::EPSILON);
        writeln!(f, "{simulated:.0} simulated seconds in {cpu:.1} CPU seconds: {speed:.0} per CPU second")
    }
}
