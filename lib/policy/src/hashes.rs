//! Describes how the values of servers differ, such as their state hashes.

use std::collections::{BTreeMap, BTreeSet};

/// Takes the names of servers with a value for each. Describes them if the values are not all equal.
pub fn disagreement<'a>(values: impl IntoIterator<Item = (&'a str, String)>) -> Option<String> {
    let mut groups: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for (name, value) in values {
        groups.entry(value).or_default().insert(name);
    }
    let groups: Vec<_> = groups
        .into_iter()
        .map(|(value, names)| format!("{}: {value}", Vec::from_iter(names).join(", ")))
        .collect();
    (groups.len() > 1).then(|| groups.join("; "))
}

/// Takes revisions, each with a server and its state hash. Describes the first disagreement.
pub fn first_difference<'a>(states: impl IntoIterator<Item = (u64, &'a str, String)>) -> Option<String> {
    let mut revisions: BTreeMap<u64, Vec<_>> = BTreeMap::new();
    for (revision, name, hash) in states {
        revisions.entry(revision).or_default().push((name, hash));
    }
    revisions
        .into_iter()
        .find_map(|(revision, hashes)| Some(format!("at revision {revision}, {}", disagreement(hashes)?)))
}

/// How the sentence begins with which a cluster's status reports different state hashes.
pub const DIFFER: &str = "state hashes differ";
