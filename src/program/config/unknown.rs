//! Checks the environment variables that begin with `QUORATE_`, but are no settings.
//!
//! A misspelled setting would select the default, such as the cluster of the saved login, so it is an error.
//! Other names, such as a script's `QUORATE_IMAGE`, only get a warning.

use quorate_ports::outlet;

use super::keys::KEYS;
use super::{ConfigError, PREFIX, variable};
use crate::nearest::nearest;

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

/// What other programs call the setting `servers`.
const FOR_SERVERS: [&str; 9] =
    ["ADDR", "ADDRESS", "ADDRESSES", "ENDPOINT", "ENDPOINTS", "HOSTS", "SERVER", "URL", "URLS"];

/// Fails if a variable resembles a setting, and warns of the other unknown ones.
pub(crate) fn check_variables() -> Result<(), ConfigError> {
    for (name, value) in std::env::vars_os().filter(|(_, value)| !value.is_empty()) {
        let Some(name) = name.to_str() else { continue };
        // A variable in lower case is a mistake, too.
        let upper = name.to_ascii_uppercase();
        let Some(short) = upper.strip_prefix(PREFIX) else { continue };
        if (name == upper && is_known(short)) || is_of_kubernetes(short, &value.to_string_lossy()) {
            continue;
        }
        if let Some(meant) = meant_by(short) {
            return Err(ConfigError::Value {
                origin: format!("environment variable {name}"),
                cause: format!(
                    "there is no such setting; did you mean {PREFIX}{meant}? Rename it, or unset it"
                ),
            });
        }
        outlet::note(format!(
            "quorate: warning: the environment variable {name} has no effect: there is no such setting\n"
        ));
    }
    Ok(())
}

fn is_known(name: &str) -> bool {
    KEYS.iter().any(|key| variable(key) == name)
        || OTHERS.contains(&name)
        || OF_TESTS.iter().any(|prefix| name.starts_with(prefix))
}

/// Kubernetes sets these in each pod, for a Service such as `quorate` or `quorate-peers`.
fn is_of_kubernetes(name: &str, value: &str) -> bool {
    name.split('_').any(|word| word == "SERVICE")
        || name.contains("PORT_")
        || (name.ends_with("PORT") && value.contains("://"))
}

/// Returns the known name that is spelled like `name`, or else begins with the same word.
fn meant_by(name: &str) -> Option<String> {
    let settings = Vec::from_iter(KEYS.iter().map(|key| variable(key)));
    let settings = || settings.iter().map(String::as_str);
    let first = first_word(name);
    let meant = if FOR_SERVERS.contains(&first) {
        "SERVERS"
    } else {
        nearest(name, settings().chain(OTHERS.iter().copied()))
            .or_else(|| settings().find(|setting| first_word(setting) == first))?
    };
    // `QUORATE_TOKEN` is the fencing token of a job.
    Some(if meant == "TOKEN" { "TOKEN_FILE" } else { meant }.to_owned())
}

fn first_word(name: &str) -> &str {
    name.split_once('_').map_or(name, |(first, _)| first)
}
