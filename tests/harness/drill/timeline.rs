//! The record of a drill. Faults and loads write it, and checks and the report read it. All times
//! count from the start of the drill.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display};
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::schedule::{Kind, Severity};

/// The end of a span or a failure that still lasts.
pub(crate) const OPEN: Duration = Duration::MAX;

/// A fault, from just before its injection until it is healed.
#[derive(Debug, Clone)]
pub(crate) struct Span {
    pub(crate) kind: Kind,
    pub(crate) severity: Severity,
    /// Empty if the fault concerns the whole cluster.
    pub(crate) machines: Vec<String>,
    pub(crate) begin: Duration,
    pub(crate) end: Duration,
}

impl Span {
    /// The machines at the other ends of the links that a partition cuts.
    pub(crate) fn far_ends<'a>(&self, all: &'a [String]) -> Vec<&'a String> {
        let others = all.iter().filter(|other| !self.machines.contains(other));
        others.take(self.severity.of([1, all.len(), all.len()])).collect()
    }
}

impl Display for Span {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(format!("{} {}", self.kind, self.machines.join(" ")).trim_end())
    }
}

/// Why a machine is not healthy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Trouble {
    /// It is off, paused, wiped, cut off, or not at its address in DNS.
    Away,
    /// It has less than its reserve. Its server may have stopped.
    DiskFull,
    /// Its own data fills its disk. It may refuse writes, but its server must keep running.
    DiskTight,
    /// Bits have flipped on its disk. It may replace its replica.
    Damaged,
    /// It has started with a damaged log, and its server does not answer yet. It may replace its replica.
    DamagedLog,
    /// It is slow, restarts, or has lost some links. The cluster need not notice.
    Degraded,
}

/// A time in which a machine was not healthy.
#[derive(Debug, Clone)]
pub(crate) struct Failure {
    pub(crate) machine: String,
    pub(crate) trouble: Trouble,
    pub(crate) cause: Kind,
    pub(crate) begin: Duration,
    pub(crate) end: Duration,
    /// When its server first answered after the end.
    pub(crate) back: Duration,
}

/// One operation of a load.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) load: &'static str,
    pub(crate) begin: Duration,
    pub(crate) end: Duration,
    pub(crate) ok: bool,
}

#[derive(Debug, Clone)]
pub(crate) struct Violation {
    pub(crate) at: Duration,
    pub(crate) rule: &'static str,
    pub(crate) detail: String,
}

#[derive(Debug, Default)]
pub(crate) struct Record {
    pub(crate) spans: Vec<Span>,
    pub(crate) failures: Vec<Failure>,
    /// In the order of their ends.
    pub(crate) samples: Vec<Sample>,
    pub(crate) violations: Vec<Violation>,
    /// The times in which the host did not run the drill.
    pub(crate) stalls: Vec<Range<Duration>>,
    /// How often each excuse has kept an event from counting as a violation.
    pub(crate) excuses: BTreeMap<&'static str, usize>,
    /// How often the cluster has needed `quorate recover`.
    pub(crate) recoveries: usize,
    pub(crate) is_hard: bool,
    pub(crate) left_out: Vec<String>,
    pub(crate) is_interrupted: bool,
}

impl Record {
    /// Counts the excuse that `find` returns. Returns whether there is one.
    pub(crate) fn excuse(&mut self, find: impl FnOnce(&Self) -> Option<&'static str>) -> bool {
        find(self).map(|excuse| *self.excuses.entry(excuse).or_default() += 1).is_some()
    }

    pub(crate) fn spans_after(&self, since: Duration) -> impl Iterator<Item = &Span> {
        self.spans.iter().filter(move |span| span.end > since)
    }

    pub(crate) fn failures_at(&self, at: Duration) -> impl Iterator<Item = &Failure> {
        self.failures.iter().filter(move |failure| (failure.begin..failure.end).contains(&at))
    }

    pub(crate) fn troubles(&self, machine: &str, since: Duration) -> Vec<Trouble> {
        let own = self.failures.iter().filter(|it| it.machine == machine && it.end >= since);
        own.map(|it| it.trouble).collect()
    }

    pub(crate) fn answered(&mut self, machine: &str, asked: Duration) {
        let ended = self.failures.iter_mut().filter(|it| it.machine == machine && it.end <= asked);
        ended.for_each(|it| it.back = it.back.min(asked));
    }

    pub(crate) fn unhealthy_at(&self, at: Duration) -> BTreeSet<String> {
        self.failures_at(at).map(|failure| failure.machine.clone()).collect()
    }
}

/// A shared handle to the record.
#[derive(Debug, Clone)]
pub(crate) struct Timeline {
    start: Instant,
    record: Arc<Mutex<Record>>,
}

impl Timeline {
    pub(crate) fn start() -> Self {
        Self { start: Instant::now(), record: Arc::default() }
    }

    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Also works after a panic, for the report.
    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Prints a line with the drill's time, and the time in UTC as in the servers' logs.
    pub(crate) fn say(&self, text: impl Display) {
        let utc = humantime::format_rfc3339_seconds(std::time::SystemTime::now()).to_string();
        println!("{} {:6.1} s  {text}", &utc[11..19], self.now().as_secs_f64());
    }

    pub(crate) fn failed(&self, cause: Kind, machine: &str, trouble: Trouble) {
        let (machine, begin) = (machine.to_owned(), self.now());
        self.record().failures.push(Failure { machine, trouble, cause, begin, end: OPEN, back: OPEN });
    }

    pub(crate) fn recovered(&self, cause: Kind, machine: &str) {
        let is_over = |it: &&mut Failure| it.end == OPEN && it.cause == cause && it.machine == machine;
        self.record().failures.iter_mut().filter(is_over).for_each(|it| it.end = self.now());
    }

    /// Ends the last span of this kind, and its failures.
    pub(crate) fn healed(&self, kind: Kind) {
        let (mut record, now) = (self.record(), self.now());
        record.spans.iter_mut().rfind(|span| span.kind == kind).expect("a span").end = now;
        record.failures.iter_mut().filter(|it| it.cause == kind).for_each(|it| it.end = it.end.min(now));
        self.say(format_args!("  end of {kind}"));
    }

    /// Records an operation that ends now.
    pub(crate) fn sample(&self, load: &'static str, begin: Duration, ok: bool) {
        self.record().samples.push(Sample { load, begin, end: self.now(), ok });
    }

    pub(crate) fn violation(&self, rule: &'static str, detail: impl Display) {
        self.say(format_args!("VIOLATION  {rule}: {detail}"));
        self.record().violations.push(Violation { at: self.now(), rule, detail: detail.to_string() });
    }
}
