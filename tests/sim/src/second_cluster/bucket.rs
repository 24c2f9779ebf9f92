//! A model of a backup location: one real snapshot, its epochs, and an idle archive that grows once a minute.
//!
//! The product's locations do real I/O. The property tests of `quorate-backup` cover their listings.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, ready};
use quorate_cluster::message::bootstrap::Origin;
use quorate_cluster::node::{Backups, Consent, Found, LastState, Target};
use quorate_machine::GAP;
use quorate_machine::provenance::Fork;
use quorate_policy::epochs::{Epoch, Trail};
use quorate_storage::files;
use quorate_storage::raft_types::NodeInfo;

use crate::cluster::Machine;
use crate::world;

/// No server can open it, so a successor that fences its original tries no real network.
pub(super) const LOCATION: &str = "simulated://bucket";
const DOWNLOAD: &str = "/snapshot";

pub(super) struct Bucket {
    pub(super) origin: Origin,
    pub(super) snapshot: Vec<u8>,
    pub(super) voters: Vec<NodeInfo>,
    /// When the original was lost.
    pub(super) lost: OnceLock<Duration>,
    pub(super) epochs: Mutex<Vec<Epoch>>,
}

impl Bucket {
    /// A copy without known voters or an archive that grows. Only the epochs can show that the original lives.
    pub(super) fn without_signs_of_life(&self) -> Arc<Self> {
        Arc::new(Self {
            origin: self.origin.clone(),
            snapshot: self.snapshot.clone(),
            voters: Vec::new(),
            lost: OnceLock::from(Duration::ZERO),
            epochs: Mutex::default(),
        })
    }

    pub(super) fn last_epoch(&self) -> Epoch {
        let last = self.epochs.lock().expect("the epochs").last().cloned();
        last.unwrap_or_else(|| Epoch::assumed(&self.origin.cluster_id))
    }

    pub(super) fn create_epoch(&self, epoch: &Epoch) -> Epoch {
        let mut epochs = self.epochs.lock().expect("the epochs");
        if epoch.number > epochs.len() as u64 {
            epochs.push(epoch.clone());
        }
        epochs[epoch.number as usize - 1].clone()
    }
}

/// The `--restore-from` of one machine.
pub(super) struct RestoreFrom {
    pub(super) bucket: Arc<Bucket>,
    pub(super) machine: &'static Machine,
    pub(super) has_other_secret: bool,
}

impl Backups for RestoreFrom {
    fn clones(&self) -> bool {
        false
    }

    fn consent(&self) -> Consent {
        Consent { asks: false, ..Consent::default() }
    }

    fn probe(&self) -> BoxFuture<'_, Result<(), String>> {
        ready(Ok(())).boxed()
    }

    fn trail<'a>(
        &'a self,
        _: &'a str,
        _: &'a Epoch,
        _: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Trail, String>> {
        ready(Ok(Trail::new(LOCATION, self.bucket.last_epoch(), None))).boxed()
    }

    fn highest_revision<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<u64, String>> {
        ready(Ok(self.bucket.origin.revision)).boxed()
    }

    fn create_epoch<'a>(
        &'a self,
        _: &'a str,
        _: &'a str,
        epoch: &'a Epoch,
    ) -> BoxFuture<'a, Result<Epoch, String>> {
        // Another site may come first.
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..800)))
            .map(|()| Ok(self.bucket.create_epoch(epoch)))
            .boxed()
    }

    fn find(&self) -> BoxFuture<'_, Result<Found, String>> {
        let origin = self.bucket.origin.clone();
        let minutes = self.bucket.lost.get().copied().unwrap_or_else(world::now).as_secs() / 60;
        let end = Origin { revision: origin.revision + minutes, ..origin.clone() };
        let first_revision = end.revision + GAP;
        ready(Ok(Found::Backups(Target {
            location: LOCATION.to_owned(),
            is_clone: false,
            origin,
            at: None,
            end,
            end_time: 0,
            first_revision,
        })))
        .boxed()
    }

    fn inspect<'a>(&'a self, _: &'a Target) -> BoxFuture<'a, Result<LastState, String>> {
        // Simulated servers have no CA, so any certificate differs from theirs.
        let authorities = Vec::from_iter(self.has_other_secret.then(|| vec![1]));
        ready(Ok(LastState {
            voters: self.bucket.voters.clone(),
            authorities,
            joined: Some([].into()),
            ..LastState::default()
        }))
        .boxed()
    }

    fn ended_tokens<'a>(
        &'a self,
        _: &'a Target,
        _: &'a [String],
    ) -> BoxFuture<'a, Result<Vec<String>, String>> {
        ready(Ok(Vec::new())).boxed()
    }

    fn record<'a>(&'a self, _: &'a str, _: &'a Target) -> BoxFuture<'a, Result<(), String>> {
        // Only other releases read the record.
        ready(Ok(())).boxed()
    }

    fn fetch<'a>(&'a self, _: &'a Origin, _: Option<&'a Fork>) -> BoxFuture<'a, Result<PathBuf, String>> {
        let written =
            files::write_atomically(&*self.machine.disk.fs(), Path::new(DOWNLOAD), &self.bucket.snapshot);
        ready(written.map(|()| DOWNLOAD.into()).map_err(|error| error.to_string())).boxed()
    }
}
