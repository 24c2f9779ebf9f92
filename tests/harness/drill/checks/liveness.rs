//! When the cluster must commit, and when it may elect. A stall of the host counts as a fault.

use std::ops::Range;
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::thread;
use std::time::Duration;

use crate::load::PROBE;
use crate::schedule::Kind;
use crate::timeline::{Failure, Record, Sample, Timeline, Trouble};

/// A primary that is stuck needs about half of this to hand over.
pub(super) const COMMIT_LIMIT: Duration = Duration::from_secs(15);
/// A failure explains an election for this long after its end, because the machine must still start.
const AFTER_FAILURE: Duration = Duration::from_secs(5);
const AFTER_STALL: Duration = Duration::from_secs(1);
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

/// Whether the same majority has been healthy for [`COMMIT_LIMIT`] without a commit.
pub(super) fn is_stuck(record: &Record, machines: usize, now: Duration) -> bool {
    let changes = record.failures.iter().flat_map(|failure| [failure.begin, failure.end]);
    let since = changes
        .filter(|at| *at <= now)
        .chain(last_commit(record).map(|add| add.end))
        .max()
        .unwrap_or_default();
    let stalled = record.stalls.iter().map(|stall| stall.end.saturating_sub(stall.start.max(since)));
    record.unhealthy_at(now).len() * 2 < machines && now > since + COMMIT_LIMIT + stalled.sum::<Duration>()
}

/// Faults of DNS, a rotation of the CA and a change of the mode explain no election.
pub(super) fn explains_election(record: &Record, time: &Range<Duration>) -> bool {
    let covers = |begin, end: Duration, grace| begin <= time.end && time.start <= end.saturating_add(grace);
    // A server that a full disk has stopped stays down until the next attempt of its detector.
    let end = |it: &Failure| if it.trouble == Trouble::DiskFull { it.back } else { it.end };
    record.failures.iter().any(|failure| covers(failure.begin, end(failure), AFTER_FAILURE))
        || record
            .spans
            .iter()
            .any(|span| span.kind == Kind::Upgrade && covers(span.begin, span.end, AFTER_FAILURE))
        || record.stalls.iter().any(|stall| covers(stall.start, stall.end, AFTER_STALL))
}
