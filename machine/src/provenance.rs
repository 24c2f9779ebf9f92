//! Whether a restored cluster takes the place of its original, or is only a copy (design/identity.md).
//!
//! The rows are written once, with the first state of a cluster, and `apply` never reads them. So they need
//! no cluster version.

use std::collections::BTreeSet;

use quorate_service::tables::{Table, Tables};
use quorate_service::{Millis, Readable};
use serde::{Deserialize, Serialize};

use crate::settings::{self, CLUSTER_NAME, FENCE_ORIGINAL, REPLACES};
use crate::system::{PREDECESSOR, Predecessor};

/// How many ancestors a cluster remembers.
const MAX_ANCESTORS: usize = 32;

/// The ancestors of the parent, as in [`Provenance`]. The last one is the root.
const ANCESTORS: Table<(), Vec<(String, u64)>> = Table::new("ancestors");
const FORK: Table<(), Fork> = Table::new("fork");
const MANUAL_FORK: Table<(), ManualFork> = Table::new("manual_fork");
/// Exists if a manual fork has kept the tokens.
const KEEPS_TOKENS: Table<(), bool> = Table::new("keeps_tokens");
const ORIGINAL: Table<(), Original> = Table::new("original");
const REPLACED: Table<(), Replaced> = Table::new("replaced");

/// What a new cluster is to the one whose backups it restores.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Role {
    /// It takes that cluster's place.
    Successor,
    /// Release 0.6.0 or earlier has restored it under another CA. It is a copy, unless a person confirmed the loss.
    Unconfirmed,
    /// It is a separate cluster for good.
    Clone,
}

/// How empty peers have derived their cluster from backups.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Fork {
    /// The role of the new cluster.
    pub role: Role,
    /// The id of the last cluster that had written to the backup location.
    pub original: String,
    /// The last revision that it had written there.
    pub original_end: u64,
    /// The first revision of the new cluster.
    pub first_revision: u64,
    /// The value of `--at` that has chosen the state.
    pub at: Option<String>,
    /// The location that was read, and that of the original's schedule.
    pub locations: Vec<String>,
    /// The tokens of the restored state that were revoked or rotated later.
    pub ended_tokens: Vec<String>,
}

/// How `cluster restore` or `recover apply` has derived a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManualFork {
    /// The id of the cluster whose state it took.
    pub original: String,
    /// The wall-clock time of that command.
    pub time: Millis,
    /// Whether the new cluster has inherited the original's schedule.
    pub keeps_schedule: bool,
}

/// The clusters that were declared lost with the consent that created this one.
// Stored by position: never change its fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replaced {
    /// Their ids, the latest first.
    pub clusters: Vec<String>,
    /// Their backup locations, in which this cluster must fence them.
    pub locations: Vec<String>,
}

/// The cluster that a copy must not harm. The successors of a copy inherit it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Original {
    /// Its id.
    pub cluster_id: String,
    /// Whether the copy is a clone, which no confirmation makes a successor.
    pub is_cloned: bool,
    /// Its backup locations.
    pub locations: Vec<String>,
}

/// Where a cluster stands towards the one that it came from.
#[derive(Debug, Clone)]
pub struct Provenance {
    /// `None` unless peers have restored or cloned this very cluster.
    pub fork: Option<Fork>,
    /// `None` unless a person has created this very cluster from another one.
    pub manual_fork: Option<ManualFork>,
    /// Whether this cluster is known to have begun with its parent's tokens.
    pub keeps_tokens: bool,
    /// Empty for a clone, after `cluster restore`, and if `fence-original` is off. It has no locations once that
    /// is done.
    pub replaced: Replaced,
    /// The ids of the clusters that this one continues, the latest first. Each has the last revision that its
    /// successor knew.
    ancestors: Vec<(String, u64)>,
    /// The id of its first known ancestor.
    root: Option<String>,
    original: Option<Original>,
}

impl Provenance {
    pub(crate) fn read(tables: &impl Readable) -> Self {
        // A restore by release 0.4.0 replaces the predecessor, but keeps the rows of that cluster's fork.
        let parent: Option<Predecessor> = tables.get(&PREDECESSOR, &());
        let (id, revision) = parent.map_or((None, 0), |parent| (parent.cluster_id, parent.revision));
        let fork = tables.get(&FORK, &()).filter(|fork| fork.first_revision > revision);
        let earlier = tables.get(&ANCESTORS, &()).unwrap_or_default();
        let nearest = match &fork {
            Some(fork) => (fork.role != Role::Clone).then(|| (fork.original.clone(), fork.original_end)),
            None => id.clone().map(|id| (id, revision)),
        };
        let root = nearest.as_ref().and(earlier.last().map(|(first, _)| first).or(id.as_ref())).cloned();
        let ancestors: Vec<_> = match nearest {
            Some(nearest) => std::iter::once(nearest).chain(earlier).take(MAX_ANCESTORS).collect(),
            None => Vec::new(),
        };
        let mut replaced = tables.get(&REPLACED, &()).unwrap_or_default();
        // A restore by release 0.6.0 keeps the parent's row.
        if id.as_ref().is_none_or(|parent| !replaced.clusters.contains(parent)) {
            replaced = Replaced::default();
        }
        // Up to that release, a person confirmed a loss with this setting.
        replaced.clusters.extend(settings::get(tables, REPLACES));
        match settings::get(tables, FENCE_ORIGINAL).as_deref() {
            Some("done") => replaced.locations.clear(),
            Some("off") => replaced = Replaced::default(),
            _ => {}
        }
        Self {
            replaced,
            ancestors,
            root,
            keeps_tokens: fork.as_ref().is_some_and(|fork| fork.role != Role::Clone)
                || tables.get(&KEEPS_TOKENS, &()).is_some(),
            fork,
            manual_fork: tables.get(&MANUAL_FORK, &()).filter(|fork| id.as_ref() == Some(&fork.original)),
            original: tables.get(&ORIGINAL, &()),
        }
    }

    /// The id that names the epochs of this cluster, of its ancestors and of its successors.
    pub fn root<'a>(&'a self, own_id: &'a str) -> &'a str {
        self.root.as_deref().unwrap_or(own_id)
    }

    /// Whether that cluster is an ancestor, and its successor knew this revision.
    pub fn continues(&self, cluster_id: &str, revision: u64) -> bool {
        self.ancestors.iter().any(|(id, known)| id == cluster_id && revision <= *known)
    }

    /// The ids of the clusters that this one continues, the latest first.
    pub fn ancestors(&self) -> Vec<String> {
        self.ancestors.iter().map(|(id, _)| id.clone()).collect()
    }

    /// The id of the cluster whose place this one may take.
    pub fn replaceable(&self) -> Option<&str> {
        match (&self.original, &self.fork) {
            (Some(original), _) if !original.is_cloned => Some(&original.cluster_id),
            (_, Some(fork)) => (fork.role == Role::Successor).then_some(&fork.original),
            (_, None) => self.manual_fork.as_ref().map(|fork| &*fork.original),
        }
    }

    /// Whether that cluster was declared lost.
    pub fn is_confirmed(&self) -> bool {
        self.replaceable().is_some_and(|original| self.replaced.clusters.iter().any(|id| id == original))
    }

    /// The original, if this cluster is a copy.
    pub fn copy_of(&self) -> Option<&Original> {
        self.original.as_ref().filter(|original| original.is_cloned || !self.is_confirmed())
    }

    /// The id of the original, if this cluster is a copy, but no clone.
    pub fn unconfirmed(&self) -> Option<&str> {
        self.copy_of().filter(|original| !original.is_cloned).map(|original| &*original.cluster_id)
    }
}

/// Replaces the rows of the parent with those of a new cluster.
pub(crate) fn begin(
    tables: &mut Tables<'_>,
    fork: Option<&Fork>,
    manual_fork: Option<ManualFork>,
    keeps_tokens: bool,
    replaced: Option<Replaced>,
) {
    let parent = Provenance::read(tables);
    tables.remove(&REPLACED, &());
    if let Some(Replaced { clusters, locations }) = replaced {
        // The parent may have been lost before it had fenced its own original.
        let clusters = distinct(clusters.iter().chain(&parent.replaced.clusters));
        let locations = distinct(locations.iter().chain(&parent.replaced.locations));
        tables.put(&REPLACED, &(), &Replaced { clusters, locations });
    }
    settings::reset(tables, FENCE_ORIGINAL);
    let mut original = parent.copy_of().cloned();
    tables.remove(&ANCESTORS, &());
    let mut ancestors = parent.ancestors;
    if let Some(root) = parent.root.filter(|root| ancestors.last().is_none_or(|(last, _)| last != root)) {
        ancestors.push((root, 0));
    }
    if !ancestors.is_empty() {
        tables.put(&ANCESTORS, &(), &ancestors);
    }
    settings::reset(tables, REPLACES);
    tables.remove(&FORK, &());
    tables.remove(&MANUAL_FORK, &());
    tables.remove(&KEEPS_TOKENS, &());
    tables.remove(&ORIGINAL, &());
    if keeps_tokens && fork.is_none() {
        tables.put(&KEEPS_TOKENS, &(), &true);
    }
    if let Some(manual_fork) = manual_fork {
        tables.put(&MANUAL_FORK, &(), &manual_fork);
    }
    if let Some(fork) = fork {
        tables.put(&FORK, &(), fork);
        if fork.role != Role::Successor {
            let mut locations = original.map(|earlier| earlier.locations).unwrap_or_default();
            locations.extend(fork.locations.iter().cloned().chain(settings::backup_destination(tables)));
            original = Some(Original {
                cluster_id: fork.original.clone(),
                is_cloned: fork.role == Role::Clone,
                locations,
            });
            settings::reset(tables, CLUSTER_NAME);
        }
    }
    if let Some(original) = original {
        tables.put(&ORIGINAL, &(), &original);
    }
}

/// The first [`MAX_ANCESTORS`] different ones.
fn distinct<'a>(texts: impl Iterator<Item = &'a String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    texts.filter(|text| seen.insert(*text)).take(MAX_ANCESTORS).cloned().collect()
}

#[cfg(test)]
mod tests {
    use quorate_service::tables::{MemRows, Scratch};

    use super::*;

    #[test]
    fn the_root_outlasts_the_list_of_ancestors() {
        let mut rows = MemRows::default();
        let scratch = Scratch::default();
        let mut tables = Tables::new(&mut rows, &scratch, "system");
        for generation in 0..2 * MAX_ANCESTORS {
            let id = generation.to_string();
            assert_eq!(Provenance::read(&tables).root(&id), "0");
            begin(&mut tables, None, None, false, None);
            tables.put(
                &PREDECESSOR,
                &(),
                &Predecessor { cluster_id: Some(id), revision: 1, hash: 0, time: 0 },
            );
        }
    }

    #[test]
    fn the_fork_of_a_parent_does_not_count_after_a_restore_by_an_older_release() {
        let mut rows = MemRows::default();
        let scratch = Scratch::default();
        let mut tables = Tables::new(&mut rows, &scratch, "system");
        let fork = Fork {
            role: Role::Successor,
            original: "first".to_owned(),
            original_end: 5,
            first_revision: 100,
            at: None,
            locations: Vec::new(),
            ended_tokens: Vec::new(),
        };
        let manual_fork = ManualFork { original: "first".to_owned(), time: 0, keeps_schedule: true };
        begin(&mut tables, Some(&fork), Some(manual_fork), true, None);
        for (id, revision, counts) in [("first", 5, true), ("second", 100, false)] {
            let parent = Predecessor { cluster_id: Some(id.to_owned()), revision, hash: 0, time: 0 };
            tables.put(&PREDECESSOR, &(), &parent);
            let read = Provenance::read(&tables);
            assert_eq!([read.fork.is_some(), read.manual_fork.is_some()], [counts; 2], "{id}");
        }
    }
}
