//! What a bootstrap needs from a backup location.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use quorate_machine::Reader;
use quorate_machine::delta::Command;
use quorate_machine::provenance::Fork;
use quorate_policy::epochs::{Epoch, Word};
use quorate_service::Millis;
use quorate_service::tables::Damage;
use quorate_storage::raft_types::NodeInfo;

use crate::message::bootstrap::Origin;

/// The backups from which empty peers bootstrap their cluster. Errors are for people.
pub trait Backups: Send + Sync {
    /// Whether this peer has `--clone-from`.
    fn clones(&self) -> bool;

    /// What a person has said about a restore.
    fn consent(&self) -> Consent;

    /// Reads the last epoch of the family `root` in a location. Without one, it returns `assumed`.
    fn last_epoch<'a>(
        &'a self,
        location: &'a str,
        root: &'a str,
        assumed: &'a Epoch,
    ) -> BoxFuture<'a, Result<Epoch, String>>;

    /// Tries to create an epoch there, and returns the one that has its number afterwards.
    fn create_epoch<'a>(
        &'a self,
        location: &'a str,
        root: &'a str,
        epoch: &'a Epoch,
    ) -> BoxFuture<'a, Result<Epoch, String>>;

    /// Finds the state to begin with; `None` for an empty cluster.
    fn find(&self) -> BoxFuture<'_, Result<Option<Target>, String>>;

    /// Reads the last state of the original. This can take long.
    fn inspect<'a>(&'a self, target: &'a Target) -> BoxFuture<'a, Result<LastState, String>>;

    /// Returns the names of the target's tokens that were revoked or rotated later.
    fn ended_tokens<'a>(&'a self, target: &'a Target) -> BoxFuture<'a, Result<Vec<String>, String>>;

    /// Records in the location that the cluster `successor` begins at the target.
    fn record<'a>(&'a self, successor: &'a str, target: &'a Target) -> BoxFuture<'a, Result<(), String>>;

    /// Writes a snapshot file with a state. It stays until the next call.
    fn fetch<'a>(
        &'a self,
        origin: &'a Origin,
        fork: Option<&'a Fork>,
    ) -> BoxFuture<'a, Result<PathBuf, String>>;

    /// Returns commands that the new cluster applies first, given the last state of the old one.
    ///
    /// # Errors
    /// If a row cannot be read.
    fn carry_over(&self, old: &Reader<'_>) -> Result<Vec<Command>, Damage>;
}

/// The flags that say whether a cluster may be replaced.
#[derive(Debug, Clone)]
pub struct Consent {
    /// False only with `--restore-mode auto`.
    pub asks: bool,
    /// `--replaces`.
    pub word: Option<Word>,
}

impl Default for Consent {
    fn default() -> Self {
        Self { asks: true, word: None }
    }
}

/// What a listing of the location says.
#[derive(Debug, Clone)]
pub struct Target {
    /// The path or URL.
    pub location: String,
    /// Whether that is the one of `--clone-from`.
    pub is_clone: bool,
    /// The state to begin with.
    pub origin: Origin,
    /// The value of `--at`, if it has chosen that state.
    pub at: Option<String>,
    /// The *original*, which is the last cluster that has written there, and its last revision.
    pub end: Origin,
    /// The time of the newest object of the original.
    pub end_time: Millis,
    /// A revision far above those of all clusters there.
    pub first_revision: u64,
}

/// What the last state of the original says about it.
#[derive(Debug, Clone, Default)]
pub struct LastState {
    /// The voters at its last backup.
    pub voters: Vec<NodeInfo>,
    /// The learners at its last backup.
    pub learners: Vec<NodeInfo>,
    /// The names of the servers that have joined since. The archive lacks their addresses. `None` if it
    /// cannot be read.
    pub joined: Option<BTreeSet<String>>,
    /// The certificates of its CAs, the current one first; empty if it was not secured.
    pub authorities: Vec<Vec<u8>>,
    /// The id that names its epochs.
    pub root: String,
    /// The location of its schedule.
    pub scheduled_to: Option<String>,
    /// The commands that set its schedule and its archive; empty without a schedule.
    pub schedule: Vec<Command>,
}
