//! Inherited fences: those of the locks and jobs under which the whole process runs.
//!
//! They belong to the client and not to a handle, so no command can miss them. A token means nothing in
//! another cluster, so each goes only to the cluster that granted it.

use quorate_api::paths;
use quorate_api::problem::code;
use quorate_api::service::{MAX_FENCES, NOT_FINALIZED};
use quorate_services::jobs::{JobRow, State};
use tokio::time::Instant;

use crate::commands::Commands;
use crate::request::Request;
use crate::{Client, Error, ReadLevel, Result, Sent};

/// A fencing token, with the cluster that granted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InheritedFence {
    /// The cluster's id.
    pub cluster: String,
    /// The token of a lock or a job.
    pub token: u64,
    /// The number of that job, if it is known. The fence is dropped once this attempt has completed it.
    pub job: Option<u64>,
}

impl Client {
    /// Sends commands with the handle's own fences and the inherited ones.
    pub(crate) async fn send_inheriting(&self, commands: &Commands<'_>, deadline: Instant) -> Result<Sent> {
        if renews_or_releases(commands) {
            return self.send_fenced(commands, &self.fences, deadline).await;
        }
        if self.cluster_id().is_none() {
            // Every token may ask this.
            self.call(&Request::get(paths::STATUS, Vec::new()), deadline).await?;
        }
        // In a batch, a lost fence is not an error, but the result of each command.
        let is_batch = matches!(commands, Commands::Batch(_));
        if is_batch {
            self.drop_completed_job().await;
        }
        match self.send_with_all(commands, deadline).await {
            Err(error) if error.is_fenced() && self.drop_completed_job().await => {
                self.send_with_all(commands, deadline).await
            }
            result => result,
        }
    }

    /// Drops the fence of a job that this very attempt has completed: the process is then a daemon that the
    /// job has started. Returns whether it has dropped one now.
    async fn drop_completed_job(&self) -> bool {
        let jobs = self.inner.inherited.iter().filter(|fence| self.applies(fence));
        let Some((id, token)) = jobs.filter_map(|fence| Some((fence.job?, fence.token))).next_back() else {
            return false;
        };
        let id = id.to_string();
        let status = self.query::<JobRow>("jobs", "status", &[("id", &id)], ReadLevel::Linearizable).await;
        let is_completed = status.is_ok_and(|job| job.state == State::Done && job.token == token);
        is_completed && self.inner.completed_job.set(token).is_ok()
    }

    fn applies(&self, fence: &InheritedFence) -> bool {
        // A cluster that does not show its id may be the one that granted the token.
        self.cluster_id().is_none_or(|id| id.eq_ignore_ascii_case(&fence.cluster))
            && self.inner.completed_job.get() != Some(&fence.token)
    }

    async fn send_with_all(&self, commands: &Commands<'_>, deadline: Instant) -> Result<Sent> {
        // The handle's own come first, and then the innermost.
        let mut fences = self.fences.clone();
        for fence in self.inner.inherited.iter().rev() {
            if self.applies(fence) && !fences.contains(&fence.token) && fences.len() < MAX_FENCES {
                fences.push(fence.token);
            }
        }
        let required = self.fences.len().max(1);
        match self.send_fenced(commands, &fences, deadline).await {
            Err(error) if fences.len() > required && may_take_only_one_fence(&error) => {
                self.send_fenced(commands, &fences[..required], deadline).await
            }
            result => result,
        }
    }
}

/// Whether this only keeps or returns what the process holds. It must work after an outer lock is lost,
/// or an inner one would pass on while its work still ends, or stay taken for its whole TTL.
///
/// A worker's `fail` in the service `queues` is fenced, because the loss may have caused the failure. Its
/// next heartbeat returns the job, and the attempt does not count.
fn renews_or_releases(commands: &Commands<'_>) -> bool {
    let Commands::Single { service, command, .. } = commands else { return false };
    matches!(
        (*service, *command),
        ("locks" | "quorate-locks", "renew_lease" | "revoke_lease" | "collect" | "release" | "cancel")
            | ("jobs", "heartbeat" | "acknowledge" | "fail" | "leave")
            | ("quorate-queues", "renew" | "postpone")
            | ("chat", "logout")
    )
}

/// Whether a cluster before version 4 answers a list of fences like this. For release 0.3.0, a list is
/// malformed. A command that is malformed itself gets the same error again.
fn may_take_only_one_fence(error: &Error) -> bool {
    error.refused().is_some_and(|refused| match &refused.refusal {
        Some(refusal) => refusal == NOT_FINALIZED,
        None => refused.code == code::BAD_REQUEST && refused.problem.get("hook").is_none(),
    })
}
