//! What a bootstrap needs from a backup location.

use std::collections::BTreeSet;
use std::path::PathBuf;

use futures_util::future::BoxFuture;
use quorate_machine::delta::Command;
use quorate_machine::provenance::{Fork, Replaced};
use quorate_policy::epochs::{Confirmation, Epoch, Trail};
use quorate_service::Millis;
use quorate_storage::raft_types::NodeInfo;

use crate::message::bootstrap::Origin;

/// The backups from which empty peers bootstrap their cluster. Errors are for people.
pub trait Backups: Send + Sync {
    /// Whether this peer has `--clone-from`.
    fn clones(&self) -> bool;

    /// What a person has said about a restore.
    fn consent(&self) -> Consent;

    /// Checks that this peer can write to the location of `--restore-from`.
    fn probe(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Reads the last epochs of the family `root`, beginning in that location. Without one there, `assumed`
    /// stands for it.
    fn trail<'a>(
        &'a self,
        root: &'a str,
        assumed: &'a Epoch,
        scheduled_to: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Trail, String>>;

    /// The highest revision in a location.
    fn highest_revision<'a>(&'a self, location: &'a str) -> BoxFuture<'a, Result<u64, String>>;

    /// Tries to create an epoch in a location, and returns the one that has its number afterwards.
    fn create_epoch<'a>(
        &'a self,
        location: &'a str,
        root: &'a str,
        epoch: &'a Epoch,
    ) -> BoxFuture<'a, Result<Epoch, String>>;

    /// Finds the state to begin with.
    fn find(&self) -> BoxFuture<'_, Result<Found, String>>;

    /// Reads the last state of the original. This can take long.
    fn inspect<'a>(&'a self, target: &'a Target) -> BoxFuture<'a, Result<LastState, String>>;

    /// Returns the names of the target's tokens that were revoked or rotated later, also in the `other` locations.
    fn ended_tokens<'a>(
        &'a self,
        target: &'a Target,
        other: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<String>, String>>;

    /// Records in the location that the cluster `successor` begins at the target.
    fn record<'a>(&'a self, successor: &'a str, target: &'a Target) -> BoxFuture<'a, Result<(), String>>;

    /// Writes a snapshot file with a state. It stays until the next call.
    fn fetch<'a>(
        &'a self,
        origin: &'a Origin,
        fork: Option<&'a Fork>,
    ) -> BoxFuture<'a, Result<PathBuf, String>>;
}

/// The flags that say whether a cluster may be replaced.
#[derive(Debug, Clone)]
pub struct Consent {
    /// False only with `--restore-mode auto`.
    pub asks: bool,
    /// `--replaces`.
    pub confirmation: Option<Confirmation>,
}

impl Default for Consent {
    fn default() -> Self {
        Self { asks: true, confirmation: None }
    }
}

/// What a listing of the location says.
#[derive(Debug, Clone)]
pub enum Found {
    /// No cluster has used it.
    Nothing,
    /// A cluster has created epochs there, but no backup.
    Epochs {
        /// The end of the id that names their folder.
        root: String,
    },
    /// A state to begin with.
    Backups(Target),
}

/// The backups that the peers restore.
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
    /// What it has replaced, and has yet to fence. An earlier state does not know that.
    pub replaced: Replaced,
    /// The commands that set its schedule and its archive; empty without a schedule.
    pub schedule: Vec<Command>,
}

/// The state that the peers would restore.
#[derive(Clone, Copy)]
pub(super) struct Restore<'a> {
    pub(super) target: &'a Target,
    pub(super) scheduled_to: Option<&'a str>,
    pub(super) has_other_ca: bool,
}
