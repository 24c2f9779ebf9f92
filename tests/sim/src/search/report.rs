//! What a search prints: the story of each failure, and the totals.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use super::child;
use super::shorten::shorten;
use crate::run::{HANG, Outcome, Run};
use crate::sometimes;

/// The report on a run that failed. If `shortens`, it names only the faults that matter.
pub(super) fn failure(run: &Run, outcome: &Outcome, shortens: bool) -> Option<String> {
    let (mut run, mut shown) = (run.clone(), outcome.clone());
    // Each replay of a run that hangs would wait for the watchdog.
    if outcome.rule()? != HANG && shortens {
        (run, shown) = shorten(run, shown, |run| child::run(run, false));
    }
    let (rule, detail) = shown.broken.as_ref()?;
    // The first line describes the cluster. Those before the first fault are of storms without any.
    let (cluster, events) = shown.story.split_at(shown.story.len().min(1));
    let lines = cluster.iter().chain(events.iter().skip_while(|line| line.fault.is_none()));
    let story: String = lines.map(|line| format!("{line}\n")).collect();
    let (time, flags) = (shown.simulated.as_secs_f64(), child::flags(&run));
    Some(format!(
        "seed {} failed: {rule}: {detail}\n{story}{time:8.3} s     the rule is broken\n  \
         replay: scripts/simulate.sh {flags} --trace\n\n",
        run.seed
    ))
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
