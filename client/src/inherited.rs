//! Inherited fences: those of the locks and jobs under which the whole process runs.
//!
//! They belong to the client and not to a handle, so no command can miss them. A token means nothing in
//! another cluster, so each goes only to the cluster that granted it.

use quorate_api::paths;
use quorate_api::problem::code;
use quorate_api::service::{MAX_FENCES, NOT_FINALIZED};
use tokio::time::Instant;

use crate::commands::Commands;
use crate::request::Request;
use crate::{Client, Error, Result, Sent};

/// A fencing token, with the cluster that granted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InheritedFence {
    /// The cluster's id.
    pub cluster: String,
    /// The token of a lock or a job.
    pub token: u64,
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
        // The handle's own come first, and then the innermost.
        let mut fences = self.fences.clone();
        for InheritedFence { cluster, token } in self.inner.inherited.iter().rev() {
            // A cluster that does not show its id may be the one that granted the token.
            let applies = self.cluster_id().is_none_or(|id| id.eq_ignore_ascii_case(cluster));
            if applies && !fences.contains(token) && fences.len() < MAX_FENCES {
                fences.push(*token);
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
fn renews_or_releases(commands: &Commands<'_>) -> bool {
    let Commands::Single { service, command, .. } = commands else { return false };
    matches!(
        (*service, *command),
        ("locks" | "quorate-locks", "renew_lease" | "revoke_lease" | "collect" | "release" | "cancel")
            | ("jobs", "heartbeat" | "acknowledge" | "fail" | "leave")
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
