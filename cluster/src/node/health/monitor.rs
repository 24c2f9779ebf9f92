//! Makes this server's report, decides, and acts. It waits neither for the disk nor for the state, so it goes on
//! while they hang.
//!
//! Only this code transfers leadership because of a [`Cause`]. Other parts transfer it for their own work: before
//! a shutdown, a membership change or a replacement of the state, and if the archive needs another server's log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{Fuse, FusedFuture as _};
use quorate_policy::health::{
    Cause, Flush, HealthDecision, HealthReport, Peer, Recent, Sample, Tracker, View, Wait, decide,
};
use quorate_standby as standby;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::{Activity, State};
use tokio::sync::watch;
use tokio::time::Instant;

use super::gauges::Gauges;
use crate::message::events::{EventId, Phase};
use crate::node::consensus::campaign::Campaign;
use crate::node::consensus::leadership::Leadership;
use crate::node::events::journal::Journal;
use crate::node::peers::reports::{Fetched, Reports};
use crate::node::requests::admission::Admission;
use crate::node::requests::capacity::Capacity;
use crate::node::shared::core::{Core, POLL, RETRY_PAUSE};
use crate::node::shared::lifecycle::Lifecycle;
use crate::sometimes;

/// Other threads may still answer queries while the main thread hangs outside the state. After this time, that no
/// longer counts as progress.
const STALL_LIMIT: Duration = Duration::from_secs(60);

/// The part that acts on this server's health.
pub(crate) struct Monitor {
    pub(crate) core: Arc<Core>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    pub(crate) state: State,
    pub(crate) admission: Arc<Admission>,
    pub(crate) capacity: Arc<Capacity>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) campaign: Arc<Campaign>,
    pub(crate) journal: Arc<Journal>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) gauges: Arc<Gauges>,
    pub(crate) decision: watch::Sender<HealthDecision>,
}

/// What one round leaves for the next.
#[derive(Default)]
struct History {
    tracker: Tracker,
    recent: Recent,
    /// See [`Activity::steps`].
    steps: u64,
    /// The commit index at which the running sync has stalled.
    stalled_at: Option<u64>,
    gave_way: Option<(Cause, Instant)>,
    /// For how long openraft has refused this primary's writes.
    without_lease: Duration,
    /// For how long a quorum has answered this server's requests, even if it does not follow. `None` if none does.
    reaches_quorum_for: Option<Duration>,
}

impl Monitor {
    /// The task must be covered.
    pub(crate) async fn run(self) {
        let core = &self.core;
        let mut history = History::default();
        let mut polled = Instant::now();
        let mut elected = 0;
        let stepping_down = Fuse::terminated();
        tokio::pin!(stepping_down);
        loop {
            // A pause of the whole process proves nothing.
            let passed = std::mem::replace(&mut polled, Instant::now()).elapsed().min(2 * POLL);
            let view = self.sample(&mut history, passed);
            let mut decision = decide(&view, &history.recent);
            self.remember(&mut history, &view, &decision, passed);
            if let Some((successor, cause)) = decision.hand_over
                && stepping_down.is_terminated()
            {
                history.gave_way = Some((cause, Instant::now()));
                decision.delays_campaign = true;
                stepping_down.set(self.step_down(successor, cause).fuse());
            }
            self.act(decision, &view.own, &history);
            // Clients wait while a witness leads, and its successor catches up within moments.
            let is_urgent = history.recent.lasted.get(&Cause::Witness).is_some_and(|it| *it < core.recent());
            tokio::select! {
                biased;
                // After Raft has failed, a transfer ends at once. Without a pause, the server could never stop.
                () = &mut stepping_down => standby::sleep(RETRY_PAUSE).await,
                term = core.elected_after(elected), if core.info.witness => elected = term,
                () = standby::sleep(RETRY_PAUSE), if is_urgent => {}
                () = core.pace(POLL) => {}
            }
        }
    }

    fn sample(&self, history: &mut History, passed: Duration) -> View {
        let Self { core, state, .. } = self;
        let activity = state.activity();
        let steps = std::mem::replace(&mut history.steps, activity.steps);
        let sample = Sample {
            passed,
            slow_reads: state.slow_reads(),
            advances: advances(steps, activity, core.standby.stall()),
            leading_term: core.leading_term(),
            last_index: core.last_index(),
            committed: core.committed(),
            applied: state.applied().borrow().log_id.map_or(0, |id| id.index),
        };
        history.without_lease =
            if core.lacks_write_lease() { history.without_lease + passed } else { Duration::ZERO };
        let fetched = self.reports.fetched();
        let own = history.tracker.observe(sample, self.measured(&fetched, history));
        self.reports.publish(own.clone());
        let matched = core.matched();
        let peer = |(id, fetched): (NodeId, Fetched)| {
            let peer = Peer {
                report: fetched.report,
                age: fetched.asked.elapsed(),
                answers: core.contacts.answers(id),
                matched: matched.get(&id).copied(),
                is_caught_up: core.is_caught_up(id),
            };
            (id, peer)
        };
        View {
            id: core.id,
            quorum: core.quorum(),
            leader: core.leader(),
            hears_primary: core.working_leader().is_some(),
            silence_limit: core.silence_limit(),
            election_timeout: self.campaign.timeout(),
            own,
            peers: fetched.into_iter().map(peer).collect(),
        }
    }

    /// The facts that need no history.
    fn measured(&self, fetched: &BTreeMap<NodeId, Fetched>, history: &History) -> HealthReport {
        let Self { core, lifecycle, state, admission, gauges, .. } = self;
        let answering = fetched.iter().filter(|(id, _)| core.contacts.answers(**id));
        // A slow primary can be heard by all, and still never write.
        let quorum_silence = core.quorum_age().max(history.without_lease);
        HealthReport {
            sync: Wait { time: state.log().sync_time().unwrap_or_default(), since_long: None },
            flush: Flush {
                revision: state.flushed_revision(),
                backlog_percent: gauges.backlog_percent(),
                write_wait: state.write_time().unwrap_or_default(),
                own_snapshot: state.snapshot_time(),
                ..Flush::default()
            },
            quorum_silence: if core.is_leader() { quorum_silence } else { Duration::ZERO },
            disk: admission.disk.known(),
            memory_limit: state.memory().limit(),
            unused: None,
            memory_used: gauges.memory_used(),
            is_damaged: state.damage().borrow().is_some(),
            differs: lifecycle.differs().is_some(),
            is_out_of_service: lifecycle.draining() || lifecycle.check_readable().is_err(),
            reaches: Some(answering.map(|(id, fetched)| (*id, fetched.report.works())).collect()),
            gave_way: history.gave_way.map(|(cause, at)| (cause.name().to_owned(), at.elapsed())),
            ..HealthReport::default()
        }
    }

    fn remember(&self, history: &mut History, view: &View, decision: &HealthDecision, passed: Duration) {
        let recent = &mut history.recent;
        let lasted =
            |cause: &Cause| (*cause, recent.lasted.get(cause).map_or(Duration::ZERO, |it| *it + passed));
        if self.core.is_leader() && view.hears_primary {
            recent.lasted = decision.causes.iter().map(lasted).collect();
        } else {
            recent.lasted.clear();
        }
        recent.leaderless = if view.hears_primary { Duration::ZERO } else { recent.leaderless + passed };
        let core = &self.core;
        let reaches_quorum = core.quorum().is_met(|id| *id == core.id || core.contacts.answers(*id));
        history.reaches_quorum_for =
            reaches_quorum.then(|| history.reaches_quorum_for.map_or(Duration::ZERO, |time| time + passed));
        let committed = core.committed();
        let is_stalled = decision.causes.contains(&Cause::HungSync);
        history.stalled_at = is_stalled.then(|| history.stalled_at.unwrap_or(committed));
        recent.commits_beside_sync = history.stalled_at.is_some_and(|before| committed > before);
    }

    /// Passes the decision to the parts that read it for each request.
    fn act(&self, decision: HealthDecision, own: &HealthReport, history: &History) {
        let Self { core, lifecycle, admission, capacity, .. } = self;
        let has = |cause| decision.causes.contains(&cause);
        lifecycle.note_stuck(has(Cause::Stuck));
        lifecycle.note_behind(has(Cause::Behind));
        admission.note_commits(has(Cause::NoCommit));
        admission.disk.note_quorum(decision.quorum_is_low);
        admission.disk.note_stall(decision.primary_stalls);
        capacity.note(&decision);

        let quorum_lost = own.quorum_silence >= core.recent();
        core.quorum_lost.store(quorum_lost, Ordering::Relaxed);
        core.silent.store(quorum_lost && self.falls_silent(own.quorum_silence, history), Ordering::Relaxed);

        let before = self.decision.borrow().clone();
        for cause in decision.causes.symmetric_difference(&before.causes) {
            log_change(*cause, has(*cause), own);
        }
        sometimes::COMMITS_STALL.reach_if(has(Cause::NoCommit));
        sometimes::WITNESS_LEADS.reach_if(has(Cause::Witness) && core.is_leader());
        if decision != before {
            self.decision.send_replace(decision);
        }
    }

    /// Whether a primary that has had no quorum for `silence` sends nothing now. Its requests may still arrive,
    /// and would keep the others from electing one that works.
    fn falls_silent(&self, silence: Duration, history: &History) -> bool {
        // The requests for health reports continue, and show when a quorum is back.
        let Some(answering_for) = history.reaches_quorum_for else { return true };
        // The voters answer, but do not follow. Only heartbeats show when they do again, so it sends them for a
        // third of the time, and at once when they return. The rest outlasts the longest election timeout.
        let period = silence.min(answering_for).as_millis() / self.admission.stall_limit().as_millis();
        !period.is_multiple_of(3)
    }

    async fn step_down(&self, successor: NodeId, cause: Cause) {
        sometimes::HUNG_SYNC_LEFT.reach_if(cause == Cause::HungSync);
        sometimes::HUNG_FLUSH_LEFT.reach_if(cause == Cause::HungFlush);
        sometimes::STUCK_PRIMARY_LEFT.reach_if(cause == Cause::NoCommit);
        let to = self.core.name_of(successor);
        tracing::warn!(to, cause = cause.name(), reason = cause.reason(), "stepping down");
        let id = EventId::new("gave_way", self.core.term(), Phase::Begin);
        self.journal.record_own(id, "gave_way", &format!("{}; it hands over to {to}", cause.reason()));
        match self.leadership.transfer_to(successor).await {
            Ok(()) => tracing::info!(to, "leadership transferred"),
            Err(error) => tracing::warn!(%error, "leadership transfer failed"),
        }
    }
}

/// The parts that measure the other causes log them.
fn log_change(cause: Cause, has_begun: bool, own: &HealthReport) {
    match (cause, has_begun) {
        (Cause::Stuck, true) => {
            tracing::warn!(time = ?own.block.time, "server stuck: a command, query or hook does not return");
        }
        (Cause::Stuck, false) => tracing::info!("server no longer stuck"),
        (Cause::HungSync, true) => tracing::warn!(time = ?own.sync.time, "disk sync stalled"),
        (Cause::HungSync, false) => tracing::info!("disk sync recovered"),
        (Cause::HungFlush, true) => tracing::warn!("flush stalled"),
        (Cause::NoCommit, true) => {
            tracing::warn!(
                "commits stalled, rejecting writes: no majority has the last entries on its disks"
            );
        }
        (Cause::NoCommit, false) => tracing::info!("commits recovered, or another server leads"),
        (Cause::SlowReads, true) => tracing::warn!("disk reads are slow, requests are waiting for them"),
        (Cause::Behind, true) => tracing::warn!("follower lags behind the primary, not ready"),
        (Cause::Behind, false) => tracing::info!("follower no longer lags"),
        _ => {}
    }
}

/// Whether the server is free, or has made progress since it had taken `steps` steps. A busy server finishes
/// commands and queries, however long its entry or its queue is. A stuck one does not.
fn advances(steps: u64, now: Activity, stall: Option<Duration>) -> bool {
    match stall {
        _ if now.is_locked => now.steps != steps,
        Some(stall) if stall >= POLL => now.steps != steps && stall < STALL_LIMIT,
        _ => true,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_server_advances_while_it_is_free_or_takes_steps() {
        let advances = |steps, is_locked, stall| advances(0, Activity { steps, is_locked }, stall);
        assert!(advances(0, false, None), "idle");
        assert!(advances(1, true, Some(STALL_LIMIT)), "a very long entry");
        assert!(advances(1, false, Some(STALL_LIMIT / 2)), "between two of many queries");
        assert!(!advances(0, true, None), "one of several workers hangs in a command");
        assert!(!advances(0, false, Some(POLL)), "a hook hangs");
        assert!(!advances(1, false, Some(STALL_LIMIT)), "a hook hangs, and other threads answer queries");
    }
}
