//! Opens a data directory, and checks that its identity, log and tables are complete and agree.

use std::io;
use std::path::{Path, PathBuf};

use quorate_machine::{Reader, Registry};

use super::contents::{INCOMPLETE, check_access, ignore_absent, occupied};
use super::error::{DiskError, io_at, unreadable};
use super::log_repair::{LogRepair, Means, Repair, lost_tail};
use crate::fence::{self, Fence};
use crate::files;
use crate::identity::{Identity, Stored};
use crate::log::{DeltaLog, LogOptions, MARK_FILE, TornTail};
use crate::medium::Medium;
use crate::raft_types::{LogId, StoredMembership};
use crate::state_machine::{Flushed, State};
use crate::store::{FlushMeta, mend_values};

/// The format version of release 0.2.0.
const FIRST_RELEASED_FORMAT: u32 = 6;

/// An open directory.
pub struct NodeDisk {
    /// Cluster id, node id and name of the server.
    pub identity: Identity,
    /// The delta log.
    pub log: DeltaLog,
    /// The replicated state, as of the last flush.
    pub state: State,
    /// Incomplete writes at the end of the log, left by a crash, that were removed.
    pub torn: Vec<TornTail>,
    /// How the directory was repaired, if it was damaged.
    pub repair: Option<LogRepair>,
}

/// Opens a server's directory. Must run within a tokio runtime.
///
/// # Errors
/// [`DiskError`]; [`DiskError::TailLost`] if entries that the tables lack are lost. An error changes
/// nothing on disk, except that a torn tail may have been cut.
pub fn open(dir: &Path, registry: Registry, options: &LogOptions) -> Result<NodeDisk, DiskError> {
    open_on(&Medium::default(), dir, registry, options)
}

/// [`open`], with all files on `medium`, on which they were created.
///
/// # Errors
/// As [`open`].
pub fn open_on(
    medium: &Medium,
    dir: &Path,
    registry: Registry,
    options: &LogOptions,
) -> Result<NodeDisk, DiskError> {
    open_with(medium, dir, registry, options, Means::OwnFiles)
}

/// Mends the log, the large values and the identity of the stopped server in `dir`. For the log, it needs only
/// the identity and the log of the servers in `copies`. Returns `None` if the directory is intact.
///
/// # Errors
/// As [`open`]. The log is then unchanged.
pub fn mend_log(dir: &Path, registry: Registry, copies: &[PathBuf]) -> Result<Option<LogRepair>, DiskError> {
    let disk = open_with(&Medium::default(), dir, registry, &LogOptions::default(), Means::Copies(copies))?;
    Ok(disk.repair)
}

/// [`open_on`], with these `means` to repair the log.
pub(crate) fn open_with(
    medium: &Medium,
    dir: &Path,
    registry: Registry,
    options: &LogOptions,
    means: Means<'_>,
) -> Result<NodeDisk, DiskError> {
    let fs = &*medium.fs;
    let fenced =
        Fence::read_on(fs, dir).map_err(|error| DiskError::Io { path: dir.join(fence::FILE), error })?;
    if let Some(Fence { cause, only_copy, .. }) = fenced {
        let dir = dir.to_owned();
        if !only_copy {
            return Err(DiskError::Fenced { dir, cause });
        }
        if cause == fence::INTERRUPTED {
            return Err(DiskError::Unusable(cause));
        }
        return Err(DiskError::OnlyCopy { dir, cause });
    }
    let mends = !matches!(means, Means::OwnFiles);
    let mut is_mended = mends && Identity::mend(fs, dir).map_err(io_at(dir))?;
    let Stored { identity, log_mark, .. } =
        Stored::read(fs, dir).map_err(|error| unreadable(dir, error))?.ok_or_else(|| occupied(fs, dir))?;
    // A start raises the format only to that of the first release, so that a downgrade stays possible.
    let format_version = identity.format_version.max(FIRST_RELEASED_FORMAT);
    let is_current = log_mark && identity.format_version == format_version;
    let identity = Identity { format_version, ..identity };
    check_access(fs, dir)?;
    let state_dir = dir.join("state");
    if !medium.has_store(&state_dir).map_err(|error| DiskError::Io { path: state_dir.clone(), error })? {
        return Err(incomplete(dir, &identity, &StoredMembership::default(), "state/"));
    }
    ignore_absent(fs.remove_file(&dir.join(INCOMPLETE)))
        .map_err(|error| DiskError::Io { path: dir.join(INCOMPLETE), error })?;
    for part in ["log", "snapshots"] {
        let path = dir.join(part);
        if fs.metadata(&path).is_ok_and(|metadata| !metadata.is_dir) {
            return Err(DiskError::NotADirectory(path));
        }
    }
    if let Err(error) = fs.make_private(dir) {
        tracing::warn!(dir = %dir.display(), %error, "data directory may be readable by other users");
    }
    // The tables come first: their last flush recorded how far the log must reach.
    let unusable = |path: &Path, membership: &StoredMembership, error: io::Error| match error.kind() {
        io::ErrorKind::WouldBlock => DiskError::InUse(dir.to_owned()),
        _ if files::is_damage(&error) => {
            let cause = format!("{} is damaged: {error}", path.display());
            DiskError::Damaged { dir: dir.to_owned(), fence: fence_for(&identity, membership, cause) }
        }
        _ => DiskError::Io { path: path.to_owned(), error },
    };
    let mut flushed = Flushed::open(medium, dir);
    if mends
        && flushed.as_ref().is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock)
        && mend_values(dir, &means.copies_of(fs, &identity)).map_err(io_at(&state_dir))?
    {
        is_mended = true;
        flushed = Flushed::open(medium, dir);
    }
    let flushed = flushed.map_err(|error| unusable(&state_dir, &StoredMembership::default(), error))?;
    let membership = flushed.meta().membership.clone();
    let log_dir = dir.join("log");
    let io = |path: PathBuf| |error| DiskError::Io { path, error };
    let missing = if !DeltaLog::exists(fs, dir).map_err(io(log_dir.clone()))? {
        Some("log/".to_owned())
    } else if log_mark && !DeltaLog::has_mark(fs, dir).map_err(io(dir.join(MARK_FILE)))? {
        Some(format!("readable {MARK_FILE}, which records where the log ended"))
    } else {
        None
    };
    let repairer = Repair { fs, dir, identity: &identity, flush: flushed.meta(), means };
    let open_log = || medium.open_log(dir, options, &flushed.meta().mark);
    let (opened, mut repair) = match missing {
        Some(missing) if !means.accepts_loss() => {
            return Err(incomplete(dir, &identity, &membership, &missing));
        }
        Some(_) => repairer.after_deletion().map(|repair| (open_log(), Some(repair))),
        None => open_or_repair(&repairer, open_log),
    }
    .map_err(io(log_dir.clone()))?;
    if is_mended && matches!(repair, None | Some(LogRepair::FromOwnFiles)) {
        repair = Some(LogRepair::FromCopies);
    }
    let (log, torn) = opened.map_err(|error| match lost_tail(&error) {
        Some(lost) => {
            let fence = fence_for(&identity, &membership, lost.to_string());
            DiskError::TailLost { dir: dir.to_owned(), lost: Box::new(lost.clone()), fence }
        }
        None => unusable(&log_dir, &membership, error),
    })?;
    if !is_current {
        // An older version created the directory. The log has the current format now, and a mark.
        identity.write_on(fs, dir).map_err(io(dir.join(crate::identity::FILE)))?;
    }
    for tail in &torn {
        // After a power cut, the mark can be outdated or missing, so a loss cannot be ruled out.
        tracing::warn!(
            file = %tail.file.display(),
            bytes = tail.bytes,
            "torn tail cut; acknowledged entries may be lost if the power or the disk failed"
        );
    }
    check_joined(&log, flushed.meta()).map_err(|error| unusable(&state_dir, &membership, error))?;
    let state = State::new(dir, registry, log.clone(), flushed)
        .map_err(|error| unusable(&state_dir, &membership, error))?;
    let checked = state.read(|reader| check_program(dir, &identity, state.registry(), reader));
    checked.map_err(io_at(dir))??;
    Ok(NodeDisk { identity, log, state, torn, repair })
}

/// The result of an attempt to open the log. Its error says what is wrong with the log.
type OpenedLog = io::Result<(DeltaLog, Vec<TornTail>)>;

/// Opens the log, and opens it again if it was replaced. Fails if the replacement does.
fn open_or_repair(
    repairer: &Repair<'_>,
    open_log: impl Fn() -> OpenedLog,
) -> io::Result<(OpenedLog, Option<LogRepair>)> {
    if let Some(repair) = repairer.extend()? {
        return Ok((open_log(), Some(repair)));
    }
    match open_log() {
        Err(error) if files::is_damage(&error) || files::is_unreadable(&error) => {
            match repairer.after(&error)? {
                Some(repair) => Ok((open_log(), Some(repair))),
                None => Ok((Err(error), None)),
            }
        }
        opened => Ok((opened, None)),
    }
}

/// Checks that this program has the services and versions that the directory needs.
fn check_program(
    dir: &Path,
    identity: &Identity,
    registry: &Registry,
    reader: &Reader<'_>,
) -> Result<(), DiskError> {
    let needed = identity.services.iter().filter(|name| reader.versions().of(name).is_some());
    let lacks: Vec<&str> = needed.filter(|name| registry.get(name).is_none()).map(String::as_str).collect();
    if !lacks.is_empty() {
        return Err(DiskError::Services { dir: dir.to_owned(), lacks: lacks.join(", ") });
    }
    reader.check_build().map_err(|error| DiskError::Program(Box::new(error)))
}

/// Checks that the log and the tables overlap. The log is never purged beyond the last flush, so a
/// log that is purged further means that a flush was lost.
fn check_joined(log: &DeltaLog, flush: &FlushMeta) -> io::Result<()> {
    let purged = log.purged();
    if purged <= flush.applied {
        return Ok(());
    }
    let show = |id: Option<LogId>| id.map_or("its beginning".to_owned(), |id| format!("entry {id}"));
    let text = format!(
        "the tables cover the log up to {}, but the log is purged up to {}: a flush is lost",
        show(flush.applied),
        show(purged)
    );
    Err(io::Error::new(io::ErrorKind::InvalidData, text))
}

fn incomplete(dir: &Path, identity: &Identity, membership: &StoredMembership, missing: &str) -> DiskError {
    let cause = format!(
        "{} has an identity but no {missing}: part of the directory is lost, and perhaps acknowledged \
         entries",
        dir.display()
    );
    DiskError::Incomplete { dir: dir.to_owned(), fence: fence_for(identity, membership, cause) }
}

/// The fence for a replica that must not start again. The peers for a rejoin come from the last
/// flush and the identity.
fn fence_for(identity: &Identity, membership: &StoredMembership, cause: String) -> Box<Fence> {
    let (own, nodes): (Vec<_>, Vec<_>) =
        membership.membership().nodes().partition(|(id, _)| **id == identity.node_id);
    let mut peers: Vec<String> = nodes.into_iter().map(|(_, info)| info.peer.clone()).collect();
    peers.extend(identity.seeds.iter().cloned());
    peers.retain(|peer| own.iter().all(|(_, info)| info.peer != *peer));
    peers.sort();
    peers.dedup();
    Box::new(Fence { node_id: identity.node_id, cause, peers, ..Fence::default() })
}
