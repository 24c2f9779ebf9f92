//! What can be wrong with a server, and which facts show it.

use std::collections::BTreeSet;
use std::time::Duration;

use super::View;
use super::report::{HANG, HealthReport, SLOW_READS, STALLED_SYNC};
use crate::NodeId;

/// The longest time by which a server's own snapshot excuses a slow flush.
const MAX_SNAPSHOT_EXCUSE: Duration = Duration::from_secs(60);

/// A reason not to lead, or not to be ready. The first one for which another voter is better moves the role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Cause {
    /// It is a witness.
    Witness,
    /// Its state differs from the majority's, or its tables are damaged.
    WrongState,
    /// A command, query or hook does not return.
    Stuck,
    /// Its free space is below its reserve.
    LowDisk,
    /// A sync of its log has stalled.
    HungSync,
    /// One sync after another stalls. A write waits for two, so it can time out although each ends.
    SlowSyncs,
    /// It refuses writes because its flush does not end.
    HungFlush,
    /// It leads, but its entries stay uncommitted.
    NoCommit,
    /// It leads, but a quorum cannot connect to it. Its heartbeats still prevent an election.
    ClosedPort,
    /// Its requests wait for slow reads of the tables.
    SlowReads,
    /// It follows, and has not applied what was committed seconds ago.
    Behind,
}

impl Cause {
    /// A name for programs.
    pub fn name(self) -> &'static str {
        self.into()
    }

    /// Says to people why a primary steps down.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Witness => "this server is a witness, which serves no clients",
            Self::WrongState => "this server's state is damaged, or differs from the majority's",
            Self::Stuck => "a command, query or hook does not return on this server",
            Self::LowDisk => "this server cannot write, but the others can: its disk is almost full",
            Self::HungSync => "this server cannot write, but the others can: a sync of its log hangs",
            Self::SlowSyncs => "this server cannot write, but the others can: its syncs keep stalling",
            Self::HungFlush => "this server cannot write, but the others can: its flush hangs",
            Self::NoCommit => {
                "this server cannot write, but the others can: it reaches too few working disks"
            }
            Self::ClosedPort => "the others cannot connect to this server",
            Self::SlowReads => "this server's disk reads slowly, but another one's does not",
            Self::Behind => "this server is several seconds behind the primary",
        }
    }
}

/// Returns all that is wrong with this server.
pub(super) fn find(view: &View) -> BTreeSet<Cause> {
    let cannot_connect = |id: &_| {
        let reaches = view.answering(*id).map(|peer| peer.report.reaches.as_ref());
        *id != view.id && reaches.is_none_or(|known| known.is_some_and(|it| !it.contains_key(&view.id)))
    };
    let mut causes = in_report(view.id, &view.own, view);
    if view.leads() && view.hears_primary && view.quorum.is_met(cannot_connect) {
        causes.insert(Cause::ClosedPort);
    }
    causes
}

/// Returns what the report of any server shows.
pub(super) fn in_report(id: NodeId, report: &HealthReport, view: &View) -> BTreeSet<Cause> {
    let leads = view.leader == Some(id);
    // A snapshot takes the disk from the flushes, and would on any server.
    let flush_limit = HANG + report.flush.own_snapshot.min(MAX_SNAPSHOT_EXCUSE);
    let flush_wait = report.flush.write_wait.max(report.flush.backlog_wait);
    let checks = [
        (Cause::Witness, view.quorum.is_witness(&id)),
        (Cause::WrongState, report.differs || report.is_damaged),
        (Cause::Stuck, report.block.time >= HANG.max(view.silence_limit)),
        (Cause::LowDisk, report.is_disk_low()),
        (Cause::HungSync, report.sync.time >= STALLED_SYNC),
        (Cause::SlowSyncs, report.sync_stalls_again),
        (Cause::HungFlush, leads && report.flush.backlog_percent >= 100 && flush_wait >= flush_limit),
        (Cause::NoCommit, leads && report.commit_wait >= super::commit_limit(view.silence_limit)),
        (Cause::SlowReads, report.reads.time >= SLOW_READS),
        (Cause::Behind, !leads && report.apply_lag >= HANG),
    ];
    checks.into_iter().filter(|(_, holds)| *holds).map(|(cause, _)| cause).collect()
}
