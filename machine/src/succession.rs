//! Turns the state of one cluster into the first state of its successor, for a restore or a recovery.
//!
//! The old cluster may have continued beyond this state, and its clients may remember later
//! revisions, sessions and fencing tokens. So these jump ahead, far beyond the old ones.
//!
//! Every restore, clone, recovery and return to old disks passes [`Machine::succeed_at`], so all of them
//! call [`restored`](quorate_service::Service::restored) of each service.

use quorate_service::Millis;
use quorate_service::tables::Rows;

use crate::marks::Callback;
use crate::provenance::{self, Fork, ManualFork, Replaced, Role};
use crate::system::Predecessor;
use crate::versions::VERSION_7;
use crate::{
    ApplyError, Machine, absences, access, archive, backups, detectors, events, sessions, settings, system,
};

/// How far revisions, ids and node ids jump ahead at least.
pub const GAP: u64 = 1_000_000_000;

impl Predecessor {
    /// Whether only the earlier cluster had this revision, so that its writes are lost.
    pub fn has_lost(&self, revision: u64) -> bool {
        revision > self.revision && revision - self.revision < GAP
    }
}

/// What a new cluster takes over besides the data of the services.
#[derive(Debug, Clone, Default)]
pub struct Succession {
    /// The id of the old cluster, if it is known.
    pub predecessor: Option<String>,
    /// Whether the tokens of callers stay valid.
    pub keep_tokens: bool,
    /// Whether scheduled backups continue, and the cluster's name stays.
    pub keep_schedule: bool,
}

impl Machine {
    /// Ends the token with this name, even that of the last administrator. Returns whether there was one.
    /// Only for a state that [`Self::succeed`] gets next: no other replica has this change.
    ///
    /// # Errors
    /// [`ApplyError`]. The rows must then be discarded.
    pub fn end_token(&mut self, rows: &mut dyn Rows, name: &String) -> Result<bool, ApplyError> {
        let at = self.access_at(0);
        Ok(self.change_access(rows, |tables| access::end_token(tables, name, &at))?)
    }

    /// Changes the rows to the first state of a new cluster, at the wall-clock time `now`. Returns
    /// the node id of its first server. Other servers get this state as a snapshot.
    ///
    /// # Errors
    /// [`ApplyError`]. The rows must then be discarded.
    pub fn succeed(
        &mut self,
        rows: &mut dyn Rows,
        succession: Succession,
        now: Millis,
    ) -> Result<u64, ApplyError> {
        self.succeed_at(rows, succession, None, None, now)
    }

    /// Like [`Self::succeed`]. Peers that restore or clone a cluster also give their `fork`. `replaced` is what
    /// was declared lost besides the predecessor; `None` if the new cluster replaces nobody.
    ///
    /// # Errors
    /// As [`Self::succeed`].
    pub fn succeed_at(
        &mut self,
        rows: &mut dyn Rows,
        succession: Succession,
        fork: Option<&Fork>,
        mut replaced: Option<Replaced>,
        now: Millis,
    ) -> Result<u64, ApplyError> {
        self.check_build()?;
        let Succession { predecessor: cluster_id, keep_tokens, keep_schedule } = succession;
        if let Some(replaced) = &mut replaced {
            replaced.clusters.extend(cluster_id.iter().chain(fork.map(|fork| &fork.original)).cloned());
        }
        let manual_fork = match &cluster_id {
            Some(original) if fork.is_none() => {
                Some(ManualFork { original: original.clone(), time: now, keeps_schedule: keep_schedule })
            }
            _ => None,
        };
        let predecessor =
            Predecessor { cluster_id, revision: self.revision, hash: rows.hash(), time: self.time() };
        let least = fork.map_or(self.revision + GAP, |fork| fork.first_revision);
        assert!(least >= self.revision + GAP, "the new cluster could repeat revisions of the old one");
        let gap = least - self.revision;
        let age = now.saturating_sub(self.time());
        // An earlier restore of the same state has not used a revision for each microsecond since.
        let revision = least + if self.time() == 0 { 0 } else { age * 1_000 };
        self.revision = revision;
        // What would have expired in the old cluster must be gone. With an origin, the first primary measures that
        // as an outage, by a quorum's clocks. Otherwise the age counts as uptime.
        let outage = if self.key_clock.origin.is_some() { 0 } else { age };
        self.advance_clocks(rows, now, Some(self.uptime() + outage))?;

        let has_revisions = self.versions.cluster >= VERSION_7;
        let node_id = self.change(rows, system::NAMESPACE, |tables| {
            if !has_revisions {
                tables.put(&system::RESTORED_AT, &(), &revision);
            }
            provenance::begin(tables, fork, manual_fork, keep_tokens, replaced);
            tables.put(&system::PREDECESSOR, &(), &predecessor);
            absences::clear(tables);
            archive::clear(tables);
            backups::clear(tables);
            detectors::clear(tables);
            if !keep_schedule {
                // Such a cluster may be a rehearsal, so it must not pass for its original.
                settings::reset(tables, settings::CLUSTER_NAME);
                settings::reset(tables, settings::BACKUP_CONTINUOUS);
                settings::reset(tables, settings::BACKUP_SCHEDULE);
            }
            system::skip_ids(tables, gap)
        })?;
        self.read_system(rows)?;
        for name in fork.iter().flat_map(|fork| &fork.ended_tokens) {
            self.end_token(rows, name)?;
        }
        let at = self.access_at(0);
        self.change_access(rows, |tables| access::end_tokens(tables, keep_tokens, &at))?;
        let ended = self.change(rows, sessions::NAMESPACE, sessions::end_all)?;
        self.end_sessions_of_predecessor(rows, ended)?;
        self.skipped_ids = gap;
        self.each_service(rows, 0, Callback::Restored)?;
        if fork.is_some_and(|fork| fork.role == Role::Clone) {
            self.each_service(rows, 0, Callback::Cloned)?;
        }

        self.emitted = Default::default();
        let mut kept = std::mem::take(&mut self.events);
        self.change(rows, events::NAMESPACE, |tables| kept.compact(tables, revision))?;
        self.events = kept;
        Ok(node_id)
    }
}
