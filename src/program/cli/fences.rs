//! The fences that a process inherits from the locks and jobs around it, and passes on to its command.
//!
//! - `QUORATE_FENCE` is the token of the innermost lock. It is the default of `--fence`.
//! - `QUORATE_FENCES` lists all fences, outermost first: `CLUSTER:TOKEN:lock` for a lock, and
//!   `CLUSTER:TOKEN` for a job.
//!
//! A script leaves its fences by clearing `QUORATE_FENCE`. So a list with a lock counts only while that
//! variable is set.

use std::fmt;

use quorate_api::service::MAX_FENCES;
use quorate_client::internals::{InheritedFence, is_cluster_id};

use super::output::Output;
use crate::config::{self, Config, ConfigError};

const INNERMOST_LOCK: &str = "QUORATE_FENCE";
const ALL: &str = "QUORATE_FENCES";
const LOCK_SUFFIX: &str = ":lock";

/// Parses a fencing token.
pub(super) fn token(text: &str) -> Result<u64, String> {
    config::whole(1..=(1_u64 << 53) - 1)(text)
}

/// The inherited fences, outermost first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fences(Vec<Entry>);

#[derive(Debug, Clone)]
struct Entry {
    fence: InheritedFence,
    is_lock: bool,
}

impl Fences {
    pub(super) fn inherit(config: &Config) -> Result<Self, ConfigError> {
        let Some(list) = config.environment(ALL) else { return Ok(Self::default()) };
        let fences = Self::parse(&list.to_string_lossy(), config.environment(INNERMOST_LOCK).is_some());
        let job = config.environment("QUORATE_JOB").and_then(|id| id.to_str()?.parse().ok());
        fences.map(|fences| fences.with_job(job)).ok_or_else(|| ConfigError::Value {
            origin: format!("environment variable {ALL}"),
            cause: "expected CLUSTER:TOKEN,… as `quorate lock run` and `quorate jobs work` set it; leave it \
                        unchanged, or unset it"
                .to_owned(),
        })
    }

    fn parse(list: &str, has_innermost_lock: bool) -> Option<Self> {
        let entries: Vec<Entry> = list.split(',').map(Entry::parse).collect::<Option<_>>()?;
        let is_cleared = !has_innermost_lock && entries.iter().any(|entry| entry.is_lock);
        Some(if is_cleared { Self::default() } else { Self(entries) })
    }

    /// Sets the number of the innermost job.
    fn with_job(mut self, job: Option<u64>) -> Self {
        if let Some(innermost) = self.0.iter_mut().rfind(|entry| !entry.is_lock) {
            innermost.fence.job = job;
        }
        self
    }

    /// Leaves the innermost lock to `--fence`, for a command that has this flag.
    pub(super) fn yield_to_flag(&mut self) {
        if let Some(innermost) = self.0.iter().rposition(|entry| entry.is_lock) {
            self.0.remove(innermost);
        }
    }

    pub(super) fn for_client(&self) -> Vec<InheritedFence> {
        self.0.iter().map(|entry| entry.fence.clone()).collect()
    }

    /// Returns the variables for a command under a lock of `cluster`.
    pub(super) fn under_lock(&self, cluster: Option<&str>, token: u64) -> Vec<(&'static str, String)> {
        let lock = cluster.map(|cluster| Entry::new(cluster, token, true));
        vec![(INNERMOST_LOCK, token.to_string()), (ALL, self.list_with(lock.as_ref()))]
    }

    /// Returns the variables for the command of a job. Before cluster version 4, a job has no fence.
    pub(super) fn under_job(&self, cluster: Option<&str>, token: Option<u64>) -> Vec<(&'static str, String)> {
        let job = cluster.zip(token).map(|(cluster, token)| Entry::new(cluster, token, false));
        vec![(ALL, self.list_with(job.as_ref()))]
    }

    fn list_with(&self, inner: Option<&Entry>) -> String {
        if inner.is_some() && self.0.len() == MAX_FENCES {
            Output::note(&format!(
                "quorate: warning: more than {MAX_FENCES} locks and jobs are nested; a command carries only the \
                 innermost {MAX_FENCES} fences of its cluster"
            ));
        }
        self.0.iter().chain(inner).map(Entry::to_string).collect::<Vec<_>>().join(",")
    }
}

impl Entry {
    fn new(cluster: &str, token: u64, is_lock: bool) -> Self {
        Self { fence: InheritedFence { cluster: cluster.to_owned(), token, job: None }, is_lock }
    }

    fn parse(text: &str) -> Option<Self> {
        let lock = text.strip_suffix(LOCK_SUFFIX);
        let (cluster, number) = lock.unwrap_or(text).split_once(':').filter(|(id, _)| is_cluster_id(id))?;
        Some(Self::new(cluster, token(number).ok()?, lock.is_some()))
    }
}

impl fmt::Display for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_lock { LOCK_SUFFIX } else { "" };
        write!(f, "{}:{}{suffix}", self.fence.cluster, self.fence.token)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789abcdef0123456789abcdef";

    fn tokens(fences: &Fences) -> Vec<u64> {
        fences.for_client().iter().map(|fence| fence.token).collect()
    }

    #[test]
    fn the_flag_replaces_the_innermost_lock_and_no_job() {
        let locks = Fences::parse(&format!("{ID}:5:lock,{ID}:7:lock"), true).unwrap();
        let mut fences = Fences::parse(&locks.under_job(Some(ID), Some(9))[0].1, true).unwrap();
        assert_eq!(tokens(&fences), [5, 7, 9]);
        fences.yield_to_flag();
        assert_eq!(tokens(&fences), [5, 9]);
    }

    #[test]
    fn cleared_fences_are_not_passed_on() {
        let cleared = Fences::parse(&format!("{ID}:5,{ID}:7:lock"), false).unwrap();
        assert_eq!(cleared.under_job(Some(ID), None), [(ALL, String::new())]);
        assert_eq!(cleared.under_lock(Some(ID), 9)[1].1, format!("{ID}:9:lock"));
        assert_eq!(tokens(&Fences::parse(&format!("{ID}:5"), false).unwrap()), [5]);
    }

    #[test]
    fn a_malformed_list_is_an_error() {
        for list in ["5", "x:5", "ID", "ID:", "ID:0", "ID:5,", "ID:5:job", "ID:lock"] {
            assert!(Fences::parse(&list.replace("ID", ID), true).is_none(), "{list}");
        }
    }
}
