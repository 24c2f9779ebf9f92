//! Creates the directory of a new cluster's first server from a snapshot of another cluster.

use std::io;
use std::path::{Path, PathBuf};

use openraft::storage::RaftLogStorage as _;
use quorate_machine::delta::encode_entry;
use quorate_machine::{ApplyError, Machine, Reader, Registry, Succession};
use quorate_service::Millis;
use quorate_service::tables::{Damage, Rows as _};

use crate::fs::Os;
use crate::identity::Identity;
use crate::log::{DeltaLog, LogOptions};
use crate::medium::Medium;
use crate::node_disk::{self, DiskError, Founding, io_at};
use crate::raft_types::{NodeId, StoredMembership, Vote, log_id};
use crate::rows::OverlaidRows;
use crate::state_machine::check_hash;
use crate::store::{FlushMeta, SledStore, Store};
use crate::{NEWEST_FORMAT_VERSION, snapshot};

/// The first term of the new cluster, however high that of the old one was.
const TERM: u64 = 1;

/// Builds the tables of a snapshot file in the new directory `dir`, and checks their hash.
///
/// # Errors
/// `InvalidData` if the snapshot is damaged; other I/O errors.
pub fn rebuild(snapshot: &Path, dir: &Path) -> io::Result<FlushMeta> {
    fill(&SledStore::open(dir)?, snapshot)
}

pub(super) fn fill(store: &dyn Store, snapshot: &Path) -> io::Result<FlushMeta> {
    let meta = snapshot::load(snapshot, store)?;
    store.sync()?;
    check_hash(store, &meta)?;
    Ok(meta)
}

/// A directory that has the tables of a new cluster, but no identity yet.
pub struct Successor {
    /// The node id of the first server. Those of other first voters follow it.
    pub node_id: NodeId,
    /// Whether the old cluster was secured. The new one then needs an authority, too.
    pub was_secured: bool,
    dir: PathBuf,
    machine: Machine,
    rows: OverlaidRows,
}

impl Successor {
    /// Loads `snapshot` into the empty directory `dir`. `now` is the wall clock. `before` sees the last
    /// state of the old cluster.
    ///
    /// # Errors
    /// If the directory is not empty, the snapshot is damaged, or this program cannot run it.
    pub fn load(
        dir: &Path,
        registry: Registry,
        snapshot: &Path,
        succession: Succession,
        now: Millis,
        before: impl FnOnce(&Reader<'_>) -> Result<(), Damage>,
    ) -> Result<Self, DiskError> {
        snapshot::read_meta(snapshot).map_err(io_at(snapshot))?;
        let store = node_disk::begin(&Medium::default(), dir)?;
        let meta = fill(&*store, snapshot).map_err(io_at(snapshot))?;
        let mut rows = OverlaidRows::new(store, meta.hash);
        let mut machine = Machine::new(registry, &rows, meta.revision, meta.time).map_err(cannot_run)?;
        before(&machine.reader(&rows)).map_err(cannot_run)?;
        let node_id = machine.succeed(&mut rows, succession, now).map_err(cannot_run)?;
        let was_secured = machine.reader(&rows).permissions() != 0;
        Ok(Self { node_id, was_secured, dir: dir.to_owned(), machine, rows })
    }

    /// Applies the first commands, and completes the directory. Its log counts as purged, so that
    /// servers that join get a snapshot.
    ///
    /// # Errors
    /// I/O errors. The directory then counts as empty.
    pub async fn complete(self, identity: &Identity, founding: Founding) -> Result<(), DiskError> {
        let (Self { node_id: first_id, dir, mut machine, mut rows, .. }, node_id) = (self, identity.node_id);
        assert_eq!(founding.others.keys().fold(node_id, |least, id| least.min(*id)), first_id);
        machine.apply(&mut rows, &encode_entry(0, &founding.commands)).map_err(cannot_run)?;
        let (revision, time, first) = (machine.revision(), machine.time(), log_id(TERM, 1));
        let writing = async {
            let (mut log, _) = DeltaLog::open(&dir, &LogOptions::default())?;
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
        node_disk::complete(&Os, &dir, &identity)
    }
}

fn cannot_run(error: impl Into<ApplyError>) -> DiskError {
    DiskError::Program(Box::new(error.into()))
}
