//! When the cluster must commit, and when it may elect. A stall of the host counts as a fault.

use std::collections::BTreeSet;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::load::PROBE;
use crate::schedule::{FAILOVER, Kind, LONGEST_PAUSE, RESTART};
use crate::timeline::{Failure, Record, Sample, Span, Timeline, Trouble};

/// A failure explains an election for this long after its end, because the machine must still start.
const AFTER_FAILURE: Duration = Duration::from_secs(5);
const AFTER_STALL: Duration = Duration::from_secs(1);
/// The servers must adapt to a change of the weather with at most this many elections.
pub(super) const WEATHER_ELECTIONS: usize = 2;
/// One heartbeat.
const CPU_STALL: Duration = Duration::from_millis(100);
/// Half the time after which a server says that its disk hangs.
const DISK_STALL: Duration = Duration::from_secs(1);

/// Records the times in which the host does not run a thread, or does not sync a file in `dir`.
pub(super) fn watch_host(timeline: &Timeline, dir: &Path) {
    let file = tempfile::tempfile_in(dir).expect("a file");
    let sync = move || file.write_all_at(&[1], 0).and_then(|()| file.sync_data()).expect("a working disk");
    record_stalls(timeline.clone(), DISK_STALL, sync);
    record_stalls(timeline.clone(), CPU_STALL, || ());
}

fn record_stalls(timeline: Timeline, limit: Duration, work: impl Fn() + Send + 'static) {
    thread::spawn(move || {
        loop {
            let due = timeline.now() + limit / 5;
            thread::sleep(limit / 5);
            work();
            if timeline.now() > due + limit {
                timeline.record().stalls.push(due..timeline.now());
            }
        }
    });
}

pub(super) fn last_commit(record: &Record) -> Option<Sample> {
    record.samples.iter().rfind(|sample| sample.load == PROBE && sample.ok).copied()
}

/// How long the present pause of the writes may last.
pub(super) fn pause_limit(record: &Record, machines: usize) -> Duration {
    if !record.is_hard {
        return LONGEST_PAUSE;
    }
    let since = last_commit(record).map(|add| add.end).unwrap_or_default();
    let faults = Vec::from_iter(record.spans_after(since.saturating_sub(AFTER_FAILURE)));
    let struck = BTreeSet::from_iter(faults.iter().flat_map(|span| &span.machines));
    if struck.len() * 2 <= machines {
        faults.iter().map(|span| span.kind.pause_limit()).sum::<Duration>().clamp(FAILOVER, LONGEST_PAUSE)
    } else if faults.iter().any(|span| span.kind.may_end_servers()) {
        RESTART
    } else {
        LONGEST_PAUSE
    }
}

/// Whether the same majority has been healthy for the [`pause_limit`] without a commit.
pub(super) fn is_stuck(record: &Record, machines: usize, now: Duration) -> bool {
    let changes = record.failures.iter().flat_map(|failure| [failure.begin, failure.end]);
    let since = changes
        .filter(|at| *at <= now)
        .chain(last_commit(record).map(|add| add.end))
        .max()
        .unwrap_or_default();
    let stalled = record.stalls.iter().map(|stall| stall.end.saturating_sub(stall.start.max(since)));
    record.unhealthy_at(now).len() * 2 < machines
        && now > since + pause_limit(record, machines) + stalled.sum::<Duration>()
}

/// Whether a term that began in `time` may be one of the [`WEATHER_ELECTIONS`].
pub(super) fn is_in_weather(record: &Record, time: &Range<Duration>) -> bool {
    let mut recent = record.spans_after(time.start.saturating_sub(AFTER_STALL));
    recent.any(|span| span.kind.is_weather() && span.begin <= time.end)
}

/// Faults of DNS, a rotation of the CA, a change of the mode and the refill of a follower explain no election.
pub(super) fn excuse_for_election(record: &Record, time: &Range<Duration>) -> Option<&'static str> {
    let covers = |begin, end: Duration, grace| begin <= time.end && time.start <= end.saturating_add(grace);
    // A server that a full disk has stopped stays down until the next attempt of its detector.
    let end = |it: &Failure| if it.trouble == Trouble::DiskFull { it.back } else { it.end };
    let is_upgrade = |span: &Span| span.kind == Kind::Upgrade && covers(span.begin, span.end, AFTER_FAILURE);
    let mut failures = record.failures.iter().filter(|failure| failure.cause != Kind::Refill);
    if failures.any(|failure| covers(failure.begin, end(failure), AFTER_FAILURE)) {
        Some("an election: a machine has failed")
    } else if record.spans.iter().any(is_upgrade) {
        Some("an election: the upgrade")
    } else {
        let has_stalled = record.stalls.iter().any(|stall| covers(stall.start, stall.end, AFTER_STALL));
        has_stalled.then_some("an election: the host has stalled")
    }
}
