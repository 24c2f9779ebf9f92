//! Creates the directory of a new cluster's first server from a snapshot of another cluster.

use std::io;
use std::path::{Path, PathBuf};

use openraft::storage::RaftLogStorage as _;
use quorate_machine::delta::encode_entry;
use quorate_machine::provenance::{Fork, Replaced};
use quorate_machine::{ApplyError, Machine, Reader, Registry, Succession};
use quorate_service::Millis;
use quorate_service::tables::Rows as _;

use crate::NEWEST_FORMAT_VERSION;
use crate::fs::Os;
use crate::identity::Identity;
use crate::log::{LogMark, LogOptions};
use crate::medium::Medium;
use crate::node_disk::{self, DiskError, Founding, io_at};
use crate::raft_types::{NodeId, StoredMembership, Vote, log_id};
use crate::rows::{Inventory, OverlaidRows};
use crate::snapshot::Verified;
use crate::state_machine::check_hash;
use crate::store::{FlushMeta, SledStore, Store};

/// The first term of the new cluster, however high that of the old one was.
const TERM: u64 = 1;

/// Builds the tables of a snapshot file in the new directory `dir`, and checks their hash.
///
/// # Errors
/// `InvalidData` if the snapshot is damaged; other I/O errors.
pub fn rebuild(snapshot: &Path, dir: &Path) -> io::Result<FlushMeta> {
    fill(&SledStore::open(dir)?, snapshot).map(|(meta, _)| meta)
}

pub(super) fn fill(store: &dyn Store, snapshot: &Path) -> io::Result<(FlushMeta, Inventory)> {
    fill_from(store, &Verified::new(&Os, snapshot)?)
}

fn fill_from(store: &dyn Store, snapshot: &Verified<'_>) -> io::Result<(FlushMeta, Inventory)> {
    let meta = snapshot.load(store, |_| Ok(()))?;
    store.sync()?;
    let inventory = check_hash(store, &meta)?;
    Ok((meta, inventory))
}

/// A directory that has the tables of an old cluster, and no identity.
pub struct Restored {
    medium: Medium,
    dir: PathBuf,
    machine: Machine,
    rows: OverlaidRows,
}

/// A directory that has the tables of a new cluster, but no identity yet.
pub struct Successor {
    /// The node id of the first server. Those of other first voters follow it.
    pub node_id: NodeId,
    /// Whether the old cluster was secured. The new one then needs an authority, too.
    pub was_secured: bool,
    tables: Restored,
}

impl Restored {
    /// Loads `snapshot` into the empty directory `dir`.
    ///
    /// # Errors
    /// If the directory is not empty, or the snapshot is damaged.
    pub fn load(medium: &Medium, dir: &Path, registry: Registry, snapshot: &Path) -> Result<Self, DiskError> {
        let verified = Verified::new(&*medium.fs, snapshot).map_err(io_at(snapshot))?;
        let store = node_disk::begin(medium, dir)?;
        let (meta, inventory) = fill_from(&*store, &verified).map_err(io_at(snapshot))?;
        let rows = OverlaidRows::within(medium.memory, store, meta.hash, inventory);
        let machine = Machine::new(registry, &rows, meta.revision, meta.time).map_err(cannot_run)?;
        Ok(Self { medium: medium.clone(), dir: dir.to_owned(), machine, rows })
    }

    /// The last state of the old cluster.
    pub fn reader(&self) -> Reader<'_> {
        self.machine.reader(&self.rows)
    }

    /// See [`Machine::succeed_at`].
    ///
    /// # Errors
    /// If this program cannot run the state.
    pub fn succeed(
        mut self,
        succession: Succession,
        fork: Option<&Fork>,
        replaced: Option<Replaced>,
        now: Millis,
    ) -> Result<Successor, DiskError> {
        let node_id =
            self.machine.succeed_at(&mut self.rows, succession, fork, replaced, now).map_err(cannot_run)?;
        Ok(Successor { node_id, was_secured: self.reader().permissions() != 0, tables: self })
    }
}

impl Successor {
    /// Applies the first commands, and completes the directory. Its log counts as purged, so that
    /// servers that join get a snapshot.
    ///
    /// # Errors
    /// I/O errors. The directory then counts as empty.
    pub async fn complete(self, identity: &Identity, founding: Founding) -> Result<(), DiskError> {
        let Restored { medium, dir, mut machine, mut rows } = self.tables;
        let node_id = identity.node_id;
        assert_eq!(founding.others.keys().fold(node_id, |least, id| least.min(*id)), self.node_id);
        machine.apply(&mut rows, &encode_entry(0, &founding.commands)).map_err(cannot_run)?;
        let revision = machine.revision();
        let time = machine.time();
        let first = log_id(TERM, 1);
        let writing = async {
            let (mut log, _) = medium.open_log(&dir, &LogOptions::default(), &LogMark::default())?;
            log.save_vote(&Vote::new(TERM, node_id)).await?;
            log.purge(first).await?;
            let mark = log.sync().await?;
            let membership = StoredMembership::new(Some(first), founding.membership(node_id)?);
            Ok((mark, membership))
        };
        let (mark, membership) = writing.await.map_err(io_at(&dir))?;
        let meta = FlushMeta { applied: Some(first), membership, revision, time, hash: rows.hash(), mark };
        rows.freeze();
        let mut changes = rows.take_frozen();
        rows.store().flush(&mut changes.sorted(), &meta).map_err(io_at(&dir))?;
        let mut identity = identity.clone();
        if rows.store().separates_values() {
            identity.format_version = NEWEST_FORMAT_VERSION;
        }
        node_disk::complete(&*medium.fs, &dir, &identity)
    }
}

fn cannot_run(error: impl Into<ApplyError>) -> DiskError {
    DiskError::Program(Box::new(error.into()))
}
