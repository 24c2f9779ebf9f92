//! The fences that a process inherits from the locks and jobs around it, and passes on to its command.
//!
//! The client defines the variables. `QUORATE_FENCE` is also the default of `--fence`.

use quorate_client::BuildError;
use quorate_client::internals::{FENCE_VARIABLE, FENCES_VARIABLE, InheritedFence};

use crate::config::{self, Config, ConfigError};

/// Parses a fencing token.
pub(crate) fn token(text: &str) -> Result<u64, String> {
    config::whole(1..=(1_u64 << 53) - 1)(text)
}

/// The inherited fences, outermost first.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fences(Vec<InheritedFence>);

impl Fences {
    pub(crate) fn inherit(config: &Config) -> Result<Self, ConfigError> {
        Self::read(|name| Some(config.environment(name)?.to_string_lossy().into_owned())).map_err(|error| {
            ConfigError::Value { origin: "inherited fences".to_owned(), cause: error.to_string() }
        })
    }

    fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, BuildError> {
        InheritedFence::read_all(variable).map(Self)
    }

    /// Leaves the innermost lock to `--fence`, for a command that has this flag.
    pub(crate) fn yield_to_flag(&mut self) {
        if let Some(innermost) = self.0.iter().rposition(|fence| fence.is_lock) {
            self.0.remove(innermost);
        }
    }

    pub(crate) fn for_client(&self) -> Vec<InheritedFence> {
        self.0.clone()
    }

    /// Returns the variables for a command under a lock of `cluster`.
    pub(crate) fn under_lock(&self, cluster: Option<&str>, token: u64) -> Vec<(&'static str, String)> {
        let lock = cluster.map(|cluster| fence(cluster, token, true));
        vec![(FENCE_VARIABLE, token.to_string()), (FENCES_VARIABLE, self.list_with(lock.as_ref()))]
    }

    /// Returns the variables for the command of a job.
    pub(crate) fn under_job(&self, cluster: Option<&str>, token: Option<u64>) -> Vec<(&'static str, String)> {
        let job = cluster.zip(token).map(|(cluster, token)| fence(cluster, token, false));
        vec![(FENCES_VARIABLE, self.list_with(job.as_ref()))]
    }

    fn list_with(&self, inner: Option<&InheritedFence>) -> String {
        // The list cannot hold a token whose cluster is unknown.
        let known = self.0.iter().filter(|fence| !fence.cluster.is_empty());
        known.chain(inner).map(ToString::to_string).collect::<Vec<_>>().join(",")
    }
}

fn fence(cluster: &str, token: u64, is_lock: bool) -> InheritedFence {
    InheritedFence { cluster: cluster.to_owned(), token, job: None, is_lock }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: &str = "0123456789abcdef0123456789abcdef";

    fn parse(list: &str, has_innermost_lock: bool) -> Result<Fences, BuildError> {
        Fences::read(|name| match name {
            FENCES_VARIABLE => Some(list.to_owned()),
            FENCE_VARIABLE if has_innermost_lock => Some("1".to_owned()),
            _ => None,
        })
    }

    fn tokens(fences: &Fences) -> Vec<u64> {
        fences.for_client().iter().map(|fence| fence.token).collect()
    }

    #[test]
    fn the_flag_replaces_the_innermost_lock_and_no_job() {
        let locks = parse(&format!("{ID}:5:lock,{ID}:7:lock"), true).unwrap();
        let mut fences = parse(&locks.under_job(Some(ID), Some(9))[0].1, true).unwrap();
        assert_eq!(tokens(&fences), [5, 7, 9]);
        fences.yield_to_flag();
        assert_eq!(tokens(&fences), [5, 9]);
    }

    #[test]
    fn cleared_fences_are_not_passed_on() {
        let cleared = parse(&format!("{ID}:5,{ID}:7:lock"), false).unwrap();
        assert_eq!(cleared.under_job(Some(ID), None), [(FENCES_VARIABLE, String::new())]);
        assert_eq!(cleared.under_lock(Some(ID), 9)[1].1, format!("{ID}:9:lock"));
        assert_eq!(tokens(&parse(&format!("{ID}:5"), false).unwrap()), [5]);
    }

    #[test]
    fn a_malformed_list_is_an_error() {
        for list in ["5", "x:5", "ID", "ID:", "ID:0", "ID:5,", "ID:5:job", "ID:lock"] {
            assert!(parse(&list.replace("ID", ID), true).is_err(), "{list}");
        }
    }
}
