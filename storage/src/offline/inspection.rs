//! Finds out what a directory holds, without changing it.
//!
//! sled and the log write to their files when they are opened. So this opens a temporary copy, with
//! all checks of a normal start.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use openraft::storage::RaftLogStorage as _;
use quorate_machine::provenance::Provenance;
use quorate_machine::{Checkpoint, Registry, Settings};
use tempfile::TempDir;

use super::tail::Tail;
use crate::fence::Fence;
use crate::files::{self, Remains};
use crate::fs::{File, FileSystem as _, Os};
use crate::identity::{self, Identity};
use crate::log::{self, LogOptions};
use crate::medium::Medium;
use crate::node_disk::{self, DiskError, LogRepair, Means, NodeDisk, io_at};
use crate::raft_types::{NodeInfo, StoredMembership};
use crate::state_machine::{State, Summary, link};

/// What the directory of a stopped server holds. No server can start there while this value exists.
pub struct Inspection {
    /// The server's identity.
    pub identity: Identity,
    /// The fence, if the server must not start with this directory.
    pub fence: Option<Fence>,
    /// What the log needs, if it is damaged. The other fields describe the result of that repair.
    pub repair: Option<LogRepair>,
    /// The term of the server's last vote.
    pub term: u64,
    /// The state after the last entry that the server knew to be committed.
    pub committed: Summary,
    /// The later entries.
    pub tail: Tail,
    /// The state after the last entry of its log. Clients may have got replies up to here.
    pub last: Summary,
    /// The membership after that entry.
    pub membership: StoredMembership,
    /// The server's name and addresses; `None` if its own log has removed it from the cluster.
    pub own_info: Option<NodeInfo>,
    /// The last checkpoints, oldest first.
    pub checkpoints: Vec<Checkpoint>,
    /// The settings of the cluster at the end of the log.
    pub settings: Settings,
    /// Where its cluster came from.
    pub provenance: Provenance,
    state: State,
    _copy: TempDir,
    _lock: Box<dyn File>,
}

impl Inspection {
    /// Checks the identity, the log's checksums and continuity and the hash of the rows, and applies
    /// the whole log. The temporary directory (`TMPDIR`) needs room for a copy of `dir`.
    ///
    /// # Errors
    /// [`DiskError::InUse`] if the server is running. Otherwise, why it could not start.
    pub async fn of(dir: &Path, registry: Registry) -> Result<Self, DiskError> {
        Self::with(dir, registry, Means::OwnFiles).await
    }

    /// Like [`Self::of`], but also accepts a log that has lost entries. It takes them from the servers'
    /// directories `copies`, or else keeps only the intact beginning. [`Self::repair`] tells which.
    ///
    /// # Errors
    /// As [`Self::of`].
    pub async fn of_remains(dir: &Path, registry: Registry, copies: &[PathBuf]) -> Result<Self, DiskError> {
        Self::with(dir, registry, Means::CopiesOrLoss(copies)).await
    }

    /// Like [`Self::of_remains`], but keeps all that a recovery can: the tables, and the most recent entries that
    /// continue them in any of the logs.
    ///
    /// # Errors
    /// As [`Self::of`].
    pub async fn for_recovery(dir: &Path, registry: Registry, copies: &[PathBuf]) -> Result<Self, DiskError> {
        Self::with(dir, registry, Means::Recovery(copies)).await
    }

    async fn with(dir: &Path, registry: Registry, means: Means<'_>) -> Result<Self, DiskError> {
        let lock = files::lock(&Os, dir).map_err(|error| match error.kind() {
            io::ErrorKind::WouldBlock => DiskError::InUse(dir.to_owned()),
            _ => io_at(dir)(error),
        })?;
        let file = dir.join(identity::FILE);
        file.metadata().map_err(io_at(&file))?;
        let fence = Fence::read(dir).map_err(io_at(dir))?;
        let copy = copy(dir).map_err(|error| DiskError::NoCopy { dir: dir.to_owned(), error })?;
        // The operator does not know the copy.
        let rename = |text: String| text.replace(&*copy.path().to_string_lossy(), &dir.to_string_lossy());
        let opened =
            node_disk::open_with(&Medium::default(), copy.path(), registry, &LogOptions::default(), means);
        let NodeDisk { identity, mut log, state, repair, .. } = opened.map_err(|error| match error {
            DiskError::Services { lacks, .. } => DiskError::Services { dir: dir.to_owned(), lacks },
            DiskError::Io { error, .. } => DiskError::NoCopy { dir: dir.to_owned(), error },
            DiskError::Program(_) => error,
            _ => DiskError::Unusable(rename(
                error.fence().map_or_else(|| error.to_string(), |fence| fence.cause.clone()),
            )),
        })?;
        let mark = log.mark();
        let replayed = async {
            state.replay().await?;
            let committed = state.summary()?;
            let committed_membership = state.applied_state()?.1;
            let tail = read_tail(&state, &committed, mark.last.map_or(0, |id| id.index + 1))?;
            log.save_committed(mark.last).await?;
            state.replay().await?;
            Ok((committed, committed_membership, tail, state.summary()?, state.applied_state()?.1))
        };
        let (committed, committed_membership, tail, last, membership) = replayed.await.map_err(io_at(dir))?;
        let info_in = |members: &StoredMembership| members.membership().get_node(&identity.node_id).cloned();
        let mut own_info = info_in(&membership);
        if let (None, Some(LogRepair::Extended { .. })) = (&own_info, &repair) {
            // The cluster has removed this server while it was away. Its tables are still needed.
            own_info = info_in(&committed_membership);
        }
        let term = mark.vote.map_or(0, |vote| vote.leader_id.term);
        let checkpoints = state.checkpoints().borrow().clone();
        Ok(Self {
            identity,
            fence,
            repair,
            term,
            committed,
            tail,
            last,
            membership,
            own_info,
            checkpoints,
            provenance: state
                .read(|reader| reader.provenance().map_err(io::Error::other))
                .flatten()
                .map_err(io_at(dir))?,
            settings: state
                .read(|reader| reader.settings().map_err(io::Error::other))
                .flatten()
                .map_err(io_at(dir))?,
            state,
            _copy: copy,
            _lock: lock,
        })
    }

    /// Writes the state [`Self::last`] to a snapshot file, which exists as long as this value.
    ///
    /// # Errors
    /// I/O errors.
    pub async fn snapshot(&self) -> io::Result<PathBuf> {
        Ok(self.state.snapshot_file().await?.0)
    }
}

/// Reads the entries after `committed`, and before the index `end`.
fn read_tail(state: &State, committed: &Summary, end: u64) -> io::Result<Tail> {
    let mut tail = Tail::after(committed.revision);
    let mut next = committed.applied.map_or(0, |id| id.index + 1);
    while next < end {
        let entries = state.log().read(next, end)?;
        // The replay reports a missing entry.
        let Some(last) = entries.last() else { break };
        next = last.log_id.index + 1;
        entries.iter().try_for_each(|entry| tail.push(entry))?;
    }
    Ok(tail)
}

/// Copies the parts of a replica that exist.
fn copy(dir: &Path) -> io::Result<TempDir> {
    let copy = tempfile::tempdir()?;
    Os.make_private(copy.path())?;
    for part in [identity::FILE, log::DIR, log::MARK_FILE] {
        copy_tree(&dir.join(part), &copy.path().join(part))?;
    }
    if dir.join("state").try_exists()? {
        let tables = link(&Os, dir)?;
        // Only the name: an absolute link would lead back to the original.
        let name = tables.file_name().unwrap_or_default().to_string_lossy();
        copy_tree(&dir.join(&tables), &copy.path().join(&*name))?;
        files::point(&Os, &copy.path().join("state"), &name)?;
    }
    Ok(copy)
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    if from.is_dir() {
        fs::create_dir(to)?;
        for entry in fs::read_dir(from)? {
            let name = entry?.file_name();
            copy_tree(&from.join(&name), &to.join(&name))?;
        }
    } else if from.try_exists()? {
        // Not `fs::copy`, which would keep a file read-only.
        match io::copy(&mut fs::File::open(from)?, &mut fs::File::create(to)?) {
            // In the copy, a bad sector is damage like any other.
            Err(error) if files::is_unreadable(&error) => fs::write(to, Remains::read(&Os, from)?.bytes)?,
            copied => drop(copied?),
        }
    }
    Ok(())
}
