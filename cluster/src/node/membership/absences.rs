//! On the primary: keeps the replicated list of absent servers (`quorate_machine::absences`).
//!
//! A server is absent when no member with its name has answered for `stabilization`. Before cluster
//! version 4, nothing is recorded.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::absences::Absence;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::{Reader, Settings, SystemCommand};
use quorate_service::tables::Damage;
use quorate_service::{Millis, codec};
use quorate_storage::raft_types::NodeInfo;
use quorate_storage::state_machine::State;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::changes::CHANGE_TIMEOUT;
use crate::error::{Attempt, NodeError};
use crate::node::requests::leader_clock::LeaderClock;
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::{Core, POLL};

/// While a member is absent, the uptime is logged at least this many times within `remove-after`. A
/// failover loses only the time since then.
const TICKS: u32 = 16;

type Result<T> = std::result::Result<T, NodeError>;

/// The part that records absent servers.
pub(crate) struct Absences {
    core: Arc<Core>,
    state: State,
    clock: Arc<LeaderClock>,
    proposer: Arc<Proposer>,
    /// Since when this server has been a working primary. The lock is held from a decision to
    /// its commit, so that a late record cannot undo a retirement.
    working_since: Mutex<Option<Instant>>,
}

/// The replicated list, with the primary's clocks.
struct Records {
    absent: BTreeMap<String, Absence>,
    settings: Settings,
    logged_uptime: Millis,
    uptime: Millis,
    time: Millis,
}

impl Records {
    /// Returns the command that records a new absence.
    fn begin(&self, info: &NodeInfo, silence: Duration) -> SystemCommand {
        let since = self.time.saturating_sub(silence.as_millis() as Millis);
        let absence = Absence { url: info.url.clone(), since, uptime: self.uptime };
        SystemCommand::SetAbsence { name: info.name.clone(), absence: Some(absence) }
    }

    fn needs_tick(&self, absence: &Absence) -> bool {
        self.settings.remove_after().is_some_and(|limit| {
            !absence.has_lasted(limit, self.logged_uptime)
                && self.uptime > self.logged_uptime + (limit / TICKS).as_millis() as Millis
        })
    }
}

impl Absences {
    pub(crate) fn new(
        core: Arc<Core>,
        state: State,
        clock: Arc<LeaderClock>,
        proposer: Arc<Proposer>,
    ) -> Self {
        Self { core, state, clock, proposer, working_since: Mutex::default() }
    }

    /// Updates the list whenever this server is the primary.
    pub(crate) async fn watch(self: Arc<Self>) {
        loop {
            self.core.pace(POLL).await;
            if let Err(error) = self.update().await {
                tracing::debug!(%error, "absent servers not recorded, retrying");
            }
        }
    }

    /// Logs at most one command, because the contacts may change while it commits.
    async fn update(&self) -> Result<()> {
        let mut working_since = self.working_since.lock().await;
        if self.core.working_leader() != Some(self.core.id) {
            *working_since = None;
            return Ok(());
        }
        // While the primary had no quorum, the fault may have been its own.
        let working_for = working_since.get_or_insert_with(Instant::now).elapsed();
        let Some(records) = self.records().await? else { return Ok(()) };
        let members = self.core.members();
        let answers =
            |name: &String| members.iter().any(|(id, info)| info.name == *name && self.core.alive(*id));
        let away: Vec<&NodeInfo> = members.values().filter(|info| !answers(&info.name)).collect();
        let returned = records.absent.keys().find(|name| answers(name));
        let mut next = returned.map(|name| SystemCommand::SetAbsence { name: name.clone(), absence: None });
        // A new primary needs time for its first contact.
        let patience = records.settings.stabilization().max(self.core.recent());
        for info in away {
            let silence = self.missed_for(&info.name).min(working_for);
            next = next.or_else(|| match records.absent.get(&info.name) {
                None => (silence >= patience).then(|| records.begin(info, silence)),
                Some(absence) => records.needs_tick(absence).then_some(SystemCommand::Tick),
            });
        }
        match next {
            Some(command) => self.log(&command).await,
            None => Ok(()),
        }
    }

    /// For how long no member called `name` has been alive.
    fn missed_for(&self, name: &str) -> Duration {
        self.core.named(name).into_iter().map(|id| self.core.missed_for(id)).min().unwrap_or_default()
    }

    /// Records a server that has just left the membership after this `silence`, if [`Self::watch`] has not done so.
    pub(crate) async fn remember(&self, info: &NodeInfo, silence: Duration) -> Result<()> {
        let _deciding = self.working_since.lock().await;
        let Some(records) = self.records().await? else { return Ok(()) };
        if records.absent.contains_key(&info.name) || !self.core.named(&info.name).is_empty() {
            return Ok(());
        }
        self.log(&records.begin(info, silence)).await
    }

    /// Returns whether the cluster misses the server `name`.
    pub(crate) async fn contains(&self, name: &str) -> Result<bool> {
        Ok(self.records().await?.is_some_and(|records| records.absent.contains_key(name)))
    }

    /// Stops missing the server `name`.
    pub(crate) async fn retire(&self, name: &str) -> Result<()> {
        let _deciding = self.working_since.lock().await;
        if self.contains(name).await? {
            self.log(&SystemCommand::SetAbsence { name: name.to_owned(), absence: None }).await?;
        }
        Ok(())
    }

    /// Returns `None` while the cluster waits for `finalize`.
    async fn records(&self) -> Result<Option<Records>> {
        let term = self.core.term();
        self.proposer.caught_up_with(term).await?;
        let read = |machine: &Reader<'_>| {
            if !machine.versions().are_served() {
                return Ok::<_, Damage>(None);
            }
            let absent = machine.absences()?;
            let settings = machine.settings()?;
            let now = self.clock.stamp(term, machine);
            let logged_uptime = machine.uptime();
            Ok(now.uptime.map(|uptime| Records { absent, settings, logged_uptime, uptime, time: now.time }))
        };
        let records = self.state.read(read).and_then(|records| records.map_err(std::io::Error::other));
        records.map_err(|error| NodeError::failed(Attempt::NotApplied, error))
    }

    async fn log(&self, command: &SystemCommand) -> Result<()> {
        let command = Command::sessionless(SYSTEM_SERVICE, codec::encode(command));
        self.proposer.propose_here(command, Instant::now() + CHANGE_TIMEOUT).await.map(drop)
    }
}
