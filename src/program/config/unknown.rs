//! Checks the environment variables that begin with `QUORATE_`, but are no settings.
//!
//! A misspelled setting would select the default, such as the cluster of the saved login. So it is an error for a
//! command that reads this setting, and has no other value for it. Otherwise the variable may be an application's
//! own, and only gets a warning.

use quorate_ports::outlet;

use super::keys::KEYS;
use super::{Config, ConfigError, PREFIX, variable, variables};

/// Variables that are not settings, without the prefix. Scripts, tests and the commands of job workers use them.
const OTHERS: &[&str] = &[
    "ATTEMPT",
    "BIN",
    "COMMIT",
    "CONFIG",
    "CROWD",
    "CUTS",
    "DAMAGE",
    "DIR",
    "FENCES",
    "HELD_DIR",
    "IMPLICIT_SERVERS",
    "JOB",
    "KEY",
    "LOG",
    "MISHAPS",
    "ON_COMPLETE",
    "POSTPONED",
    "PROGRESS",
    "ROUNDS",
    "SEED",
    "SEEDS",
    "SLOT",
    "TOKEN",
    "VERSION",
];

/// Prefixes of other variables that only tests use.
const OF_TESTS: [&str; 2] = ["TEST_", "WRITER_"];

/// What other programs call a setting.
const SYNONYMS: [(&str, &[&str]); 3] = [
    ("DATA", &["DATA_DIR"]),
    ("SERVERS", &["ADDR", "ADDRESS", "ADDRESSES", "ENDPOINT", "ENDPOINTS", "HOSTS", "NODES", "URL", "URLS"]),
    ("TOKEN_FILE", &["TOKEN_PATH", "TOKN"]),
];
/// A shorter setting, such as `ca`, is one letter away from many other words.
const MIN_MISSPELLED: usize = 5;

/// Warns of the variables that no command reads.
pub(crate) fn warn_of_variables() {
    for (name, value) in variables() {
        let short = name[PREFIX.len()..].to_ascii_uppercase();
        if !is_known(&name) && !is_of_kubernetes(&short, &value.to_string_lossy()) {
            outlet::note(format!(
                "quorate: warning: the environment variable {name} has no effect: there is no such setting\n"
            ));
        }
    }
}

impl Config {
    /// Fails if a variable was meant to give the setting `key`.
    pub(super) fn require_no_misspelling(&self, key: &str) -> Result<(), ConfigError> {
        let setting = variable(key);
        let is_meant = |name: &&String| resembles(&name[PREFIX.len()..].to_ascii_uppercase(), &setting);
        let Some(name) = self.environment.keys().filter(is_meant).find(|name| !is_known(name)) else {
            return Ok(());
        };
        Err(ConfigError::Value {
            origin: format!("environment variable {name}"),
            cause: format!(
                "there is no such setting; did you mean {PREFIX}{setting}? Rename it, or unset it"
            ),
        })
    }
}

pub(super) fn is_known(name: &str) -> bool {
    name.strip_prefix(PREFIX).is_some_and(|name| {
        KEYS.iter().any(|key| variable(key) == name)
            || OTHERS.contains(&name)
            || OF_TESTS.iter().any(|prefix| name.starts_with(prefix))
    })
}

/// Kubernetes sets these in each pod, for a Service such as `quorate` or `quorate-peers`.
pub(super) fn is_of_kubernetes(name: &str, value: &str) -> bool {
    name.ends_with("SERVICE_HOST")
        || name.ends_with("SERVICE_PORT")
        || name.contains("PORT_")
        || (name.ends_with("PORT") && value.contains("://"))
}

fn resembles(name: &str, setting: &str) -> bool {
    // As in `QUORATE_SERVER_URL`.
    let last = name.strip_prefix("SERVER_").or(name.strip_prefix("SERVICE_")).unwrap_or(name);
    let typos = usize::from(setting.len() >= MIN_MISSPELLED);
    strsim::osa_distance(name, setting) <= typos
        || SYNONYMS.iter().any(|(meant, others)| *meant == setting && others.contains(&last))
}
