//! Inherited fences: those of the locks and jobs under which the whole process runs.
//!
//! They belong to the client and not to a handle, so no command can miss them. A token means nothing in
//! another cluster, so each goes only to the cluster that granted it.
//!
//! `quorate lock run`, `elect` and `jobs work` pass them on in the environment:
//!
//! - `QUORATE_FENCES` lists all fences, outermost first: `CLUSTER:TOKEN:lock` for a lock, and
//!   `CLUSTER:TOKEN` for a job.
//! - `QUORATE_FENCE` is the token of the innermost lock. A script leaves its fences by clearing this variable, so
//!   a list with a lock counts only while it is set. If the list has no lock, the token's cluster is unknown, so
//!   it goes to any cluster.
//! - `QUORATE_JOB` is the number of the innermost job.

use std::{env, fmt};

use quorate_api::paths;
use quorate_api::service::MAX_FENCES;
use quorate_services::jobs::{JobRow, State};
use tokio::time::Instant;

use crate::commands::Commands;
use crate::pin::is_cluster_id;
use crate::request::Request;
use crate::{BuildError, Client, Error, ReadLevel, Result, Sent, bad_request};

/// The variable with the token of the innermost lock.
pub const FENCE_VARIABLE: &str = "QUORATE_FENCE";
/// The variable with all fences.
pub const FENCES_VARIABLE: &str = "QUORATE_FENCES";
const LOCK_SUFFIX: &str = ":lock";

/// A fencing token, with the cluster that granted it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InheritedFence {
    /// The cluster's id, or an empty text if it is unknown.
    pub cluster: String,
    /// The token of a lock or a job.
    pub token: u64,
    /// The number of that job, if it is known. The fence is dropped once this attempt has completed it.
    pub job: Option<u64>,
    /// Whether the token is that of a lock.
    pub is_lock: bool,
}

impl InheritedFence {
    /// Reads the fences of a process, outermost first. `variable` returns a variable of its environment. A
    /// `QUORATE_FENCE` that comes without a list counts too.
    ///
    /// # Errors
    /// If the list is malformed.
    pub fn read_all(variable: impl Fn(&str) -> Option<String>) -> Result<Vec<Self>, BuildError> {
        let variable = |name| variable(name).filter(|text| !text.is_empty());
        let mut fences: Vec<Self> = match variable(FENCES_VARIABLE) {
            Some(list) => {
                list.split(',').map(Self::parse).collect::<Option<_>>().ok_or(BuildError::Fences)?
            }
            None => Vec::new(),
        };
        if variable(FENCE_VARIABLE).is_none() && fences.iter().any(|fence| fence.is_lock) {
            return Ok(Vec::new());
        }
        if let Some(innermost) = fences.iter_mut().rfind(|fence| !fence.is_lock) {
            innermost.job = variable("QUORATE_JOB").and_then(|id| id.parse().ok());
        }
        if !fences.iter().any(|fence| fence.is_lock)
            && let Some(text) = variable(FENCE_VARIABLE)
        {
            let token = parse_token(&text).ok_or(BuildError::Fences)?;
            fences.push(Self { cluster: String::new(), token, job: None, is_lock: true });
        }
        Ok(fences)
    }

    /// Returns the fences of this process.
    pub(crate) fn of_process() -> Result<Vec<Self>, BuildError> {
        Self::read_all(|name| Some(env::var_os(name)?.to_string_lossy().into_owned()))
    }

    fn parse(text: &str) -> Option<Self> {
        let lock = text.strip_suffix(LOCK_SUFFIX);
        let (cluster, token) = lock.unwrap_or(text).split_once(':')?;
        let token = parse_token(token)?;
        is_cluster_id(cluster).then(|| Self {
            cluster: cluster.to_owned(),
            token,
            job: None,
            is_lock: lock.is_some(),
        })
    }
}

fn parse_token(text: &str) -> Option<u64> {
    text.parse().ok().filter(|token| (1..1 << 53).contains(token))
}

/// Formats the fence as an entry of `QUORATE_FENCES`.
impl fmt::Display for InheritedFence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_lock { LOCK_SUFFIX } else { "" };
        write!(f, "{}:{}{suffix}", self.cluster, self.token)
    }
}

impl Client {
    /// Sends commands with the handle's own fences and the inherited ones.
    pub(crate) async fn send_inheriting(&self, commands: &Commands<'_>, deadline: Instant) -> Result<Sent> {
        if renews_or_releases(commands) {
            return self.send_fenced(commands, &self.fences, deadline).await;
        }
        // In a batch, a lost fence is not an error, but the result of each command.
        if matches!(commands, Commands::Batch(_)) {
            self.learn_cluster(deadline).await?;
            self.drop_completed_job().await;
        }
        self.with_all_fences(
            deadline,
            |fences| async move { self.send_fenced(commands, &fences, deadline).await },
        )
        .await
    }

    /// Calls `send` with the handle's own fences and the inherited ones.
    pub(crate) async fn with_all_fences<T, F>(
        &self,
        deadline: Instant,
        send: impl Fn(Vec<u64>) -> F,
    ) -> Result<T>
    where
        F: Future<Output = Result<T>>,
    {
        self.learn_cluster(deadline).await?;
        let fences = self.all_fences()?;
        let result = send(fences.clone()).await;
        if result.as_ref().is_err_and(Error::is_fenced) {
            // A concurrent command may have dropped the fence already.
            self.drop_completed_job().await;
            let fewer = self.all_fences()?;
            if fewer != fences {
                return send(fewer).await;
            }
        }
        result
    }

    /// The cluster's id decides which inherited fences apply.
    async fn learn_cluster(&self, deadline: Instant) -> Result<()> {
        if self.cluster_id().is_none() && !self.inner.inherited.is_empty() {
            // Every token may ask this.
            self.call(&Request::get(paths::STATUS, Vec::new()), deadline).await?;
        }
        Ok(())
    }

    /// Drops the fence of a job that this very attempt has completed: the process is then a daemon that the
    /// job has started.
    async fn drop_completed_job(&self) {
        let jobs = self.inner.inherited.iter().filter(|fence| self.applies(fence));
        let Some((id, token)) = jobs.filter_map(|fence| Some((fence.job?, fence.token))).next_back() else {
            return;
        };
        let id = id.to_string();
        let status = self.query::<JobRow>("jobs", "status", &[("id", &id)], ReadLevel::Linearizable).await;
        let is_completed = status.is_ok_and(|job| job.state == State::Done && job.token == token);
        if is_completed {
            self.inner.completed_job.get_or_init(|| token);
        }
    }

    fn applies(&self, fence: &InheritedFence) -> bool {
        // A cluster that does not show its id may be the one that granted the token.
        self.cluster_id().is_none_or(|id| fence.cluster.is_empty() || id.eq_ignore_ascii_case(&fence.cluster))
            && self.inner.completed_job.get() != Some(&fence.token)
    }

    /// The handle's own fences, and then the inherited ones from the innermost on.
    fn all_fences(&self) -> Result<Vec<u64>> {
        let mut fences = self.fences.clone();
        for fence in self.inner.inherited.iter().rev() {
            if self.applies(fence) && !fences.contains(&fence.token) {
                fences.push(fence.token);
            }
        }
        if fences.len() > MAX_FENCES {
            return Err(bad_request(format!(
                "the command would carry {} fencing tokens, but the limit is {MAX_FENCES}; nest fewer locks and jobs",
                fences.len()
            )));
        }
        Ok(fences)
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
