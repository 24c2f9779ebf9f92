//! A server's directory: creating it, opening it, and the errors that prevent either.
//!
//! ```text
//! DIR/identity.json   cluster id, node id and name
//! DIR/log/            the delta log
//! DIR/log-new/        exists only while a log of an older format is being converted
//! DIR/log-mark        where the log on disk ended; a log that ends earlier has lost records
//! DIR/state           -> state-N/, a sled store: tables and position; only flushes write it
//! DIR/snapshots/      files for peers and backups; not needed to start
//! DIR/incomplete      exists only while the directory is being created
//! DIR/fenced.json     exists if this replica must not start again: it lost acknowledged entries
//! DIR/set-aside/      the fenced replica, after the server has rejoined
//! DIR/log-damaged/    the old log of a server without peers, if its end was lost but is in the tables
//! DIR/predecessor.json  after a recovery: the servers of the old cluster, which this one stops
//! DIR/secrets         the keys of a server in a secured cluster
//! DIR/admin.token     the token of the first administrator, in the directory of the first server
//! DIR/held            exists while an operator holds the server down; for its fault detector only
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use openraft::storage::{IOFlushed, RaftLogStorage};
use quorate_machine::delta::{Command, encode_entry};
use quorate_machine::{ApplyError, Reader, Registry};
use quorate_text::shell;
use rustix::fs::{Access, access};

use crate::fence::{self, Fence};
use crate::files;
pub use crate::files::free_bytes;
use crate::identity::{Identity, IdentityError, Stored};
use crate::log::{DAMAGED_DIR, DeltaLog, LogMark, LogOptions, LostTail, MARK_FILE, TornTail, begin_after};
use crate::medium::Medium;
use crate::raft_types::{Deltas, Entry, LogId, NodeId, NodeInfo, Payload, StoredMembership, log_id};
use crate::state_machine::{Flushed, State};
use crate::store::{FlushMeta, Store};

/// The format version of release 0.2.0.
const FIRST_RELEASED_FORMAT: u32 = 6;

/// Why a server's directory cannot be used. The message names the cause and the remedy.
#[derive(Debug, thiserror::Error)]
pub enum DiskError {
    /// The operating system reported an error.
    #[error("{path}: {error}{remedy}", remedy = files::remedy(.path, .error))]
    Io {
        /// The file or directory that was accessed.
        path: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// The path exists but is not a directory.
    #[error("{0} is a file, not a directory. Name another directory with --data, or move the file away")]
    NotADirectory(PathBuf),
    /// The directory contains files that do not belong to a server.
    #[error(
        "{dir} is not empty and holds no server (found: {holds}). A new server needs an empty directory: \
         name another one with --data, or move these files away"
    )]
    NotEmpty {
        /// The directory.
        dir: PathBuf,
        /// The names of some of the files.
        holds: String,
    },
    /// The directory already belongs to a server.
    #[error(
        "{dir} is not empty: it holds server {name} of cluster {cluster}. To start that server, run: \
         quorate server {flag} --data {path} …. For a new server, name another directory",
        flag = shell::flag("--name", .name),
        path = shell::path(.dir)
    )]
    Inhabited {
        /// The directory.
        dir: PathBuf,
        /// The server's name.
        name: String,
        /// Its cluster's id.
        cluster: String,
    },
    /// The directory has a log or tables, but no identity.
    #[error(
        "{dir} holds parts of a server ({holds}), but identity.json is missing. If you have a copy of that \
         file, put it back. {REMEDY}"
    )]
    NoIdentity {
        /// The directory.
        dir: PathBuf,
        /// The parts of a server that exist.
        holds: String,
    },
    /// The identity cannot be read.
    #[error("{path}: {error}. {remedy}", remedy = identity_remedy(.error))]
    Identity {
        /// The directory.
        path: PathBuf,
        /// The cause.
        error: IdentityError,
    },
    /// The directory was created by a program with services that this one does not have.
    #[error(
        "{dir} needs services that this program does not have: {lacks}. Start the server with the program \
         that created the directory"
    )]
    Services {
        /// The directory.
        dir: PathBuf,
        /// The missing services, separated by commas.
        lacks: String,
    },
    /// This program cannot run the state.
    #[error(transparent)]
    Program(Box<ApplyError>),
    /// The directory has an identity, but its log, tables or log mark are missing. Acknowledged
    /// entries may be lost. The server can rejoin, as after [`Self::TailLost`].
    #[error("{cause}. {REJOIN} {dir}/{aside}", cause = .fence.cause, aside = fence::SET_ASIDE)]
    Incomplete {
        /// The directory.
        dir: PathBuf,
        /// The fence to write when the server rejoins.
        fence: Box<Fence>,
    },
    /// The replica lost entries that it had acknowledged.
    #[error(
        "{dir} is fenced, so this server does not start: {cause}. Add --rejoin to its command: the server \
         then joins the cluster as a new replica and keeps the old one in \
         {dir}/{aside}", aside = fence::SET_ASIDE
    )]
    Fenced {
        /// The directory.
        dir: PathBuf,
        /// The evidence.
        cause: String,
    },
    /// The other servers lost entries that are committed here.
    #[error(
        "{dir} may have the only copy of acknowledged entries, so this server does not start, even with \
         --rejoin: {cause}. Keep this directory"
    )]
    OnlyCopy {
        /// The directory.
        dir: PathBuf,
        /// The evidence.
        cause: String,
    },
    /// An inspection cannot create or use its copy of the directory.
    #[error(
        "cannot work on a copy of {dir}: {error}. Check its disk and its permissions, and that TMPDIR has room"
    )]
    NoCopy {
        /// The directory.
        dir: PathBuf,
        /// The error of the operating system.
        error: io::Error,
    },
    /// Parts of the directory are damaged or missing, and a rejoin is not the remedy.
    #[error("{0}")]
    Unusable(String),
    /// Another process has the directory open.
    #[error(
        "{0} is in use by another process{holder}. Stop that server first, or name another directory",
        holder = holder(.0)
    )]
    InUse(PathBuf),
    /// The end of the log is missing or unreadable, and may have been acknowledged. This server
    /// must not vote: it could help to elect a primary that lacks entries which it had
    /// acknowledged. It can rejoin as a new replica, under a new node id.
    #[error("{lost}. {REJOIN} {dir}/{aside}", aside = fence::SET_ASIDE)]
    TailLost {
        /// The directory.
        dir: PathBuf,
        /// The lost part of the log.
        lost: Box<LostTail>,
        /// The fence to write when the server rejoins. It is not needed earlier, because each start
        /// detects the loss again.
        fence: Box<Fence>,
    },
    /// The log or the tables are damaged. The server can rejoin, as after [`Self::TailLost`].
    #[error("{cause}. Check the disk. {REJOIN} {dir}/{aside}", cause = .fence.cause, aside = fence::SET_ASIDE)]
    Damaged {
        /// The directory.
        dir: PathBuf,
        /// The fence to write when the server rejoins. It names the damaged part.
        fence: Box<Fence>,
    },
}

impl DiskError {
    /// The fence to write when the server rejoins as a new replica; `None` if it cannot rejoin with
    /// this error.
    pub fn fence(&self) -> Option<&Fence> {
        match self {
            Self::Incomplete { fence, .. } | Self::TailLost { fence, .. } | Self::Damaged { fence, .. } => {
                Some(fence)
            }
            _ => None,
        }
    }
}

const REJOIN: &str = "This server does not start, because it could vote for a primary that lacks \
                      acknowledged entries. Nothing was changed. Add --rejoin to its command: the server \
                      then joins the cluster as a new replica and keeps the old one in";

const REMEDY: &str = "If the other servers are healthy, let this server rejoin as a new replica: move the \
                      directory away, then start the server with an empty directory and --join";

fn identity_remedy(error: &IdentityError) -> &'static str {
    match error {
        IdentityError::Format(_) => "Start the server with the version of Quorate that created the directory",
        IdentityError::Damaged(_) | IdentityError::Io(_) => REMEDY,
    }
}

/// Distinguishes a file that cannot be read from one that is damaged.
fn unreadable(dir: &Path, error: IdentityError) -> DiskError {
    match error {
        IdentityError::Io(error) => DiskError::Io { path: dir.join(crate::identity::FILE), error },
        error => DiskError::Identity { path: dir.to_owned(), error },
    }
}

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
}

/// How a new cluster begins.
#[derive(Debug, Clone)]
pub struct Founding {
    /// The first server, the only member.
    pub info: NodeInfo,
    /// The commands to apply first, such as those that secure the cluster.
    pub commands: Vec<Command>,
}

impl From<NodeInfo> for Founding {
    fn from(info: NodeInfo) -> Self {
        Self { info, commands: Vec::new() }
    }
}

/// Checks that `dir` can be used for a new server.
///
/// # Errors
/// [`DiskError`].
pub fn check_new(dir: &Path) -> Result<(), DiskError> {
    if inhabited(dir)? { Err(occupied(dir)) } else { Ok(()) }
}

/// Creates the directory of a new server. With `founding`, this is the first server of a new
/// cluster. Without it, the server must join an existing one.
///
/// # Errors
/// [`DiskError`]. A directory that is not empty stays unchanged.
pub async fn create(dir: &Path, identity: &Identity, founding: Option<Founding>) -> Result<(), DiskError> {
    create_on(&Medium::default(), dir, identity, founding).await
}

/// [`create`], with the log and the tables on `medium`.
///
/// # Errors
/// As [`create`].
pub async fn create_on(
    medium: &Medium,
    dir: &Path,
    identity: &Identity,
    founding: Option<Founding>,
) -> Result<(), DiskError> {
    drop(begin(medium, dir)?);
    write_first_entries(medium, dir, identity, founding).await.map_err(io_at(&dir.join("log")))?;
    complete(dir, identity)
}

/// Adds the path to an I/O error.
pub(crate) fn io_at(path: &Path) -> impl Fn(io::Error) -> DiskError + use<> {
    let path = path.to_owned();
    move |error| DiskError::Io { path: path.clone(), error }
}

/// Creates a directory with empty tables. Until [`complete`], the next start removes its files.
pub(crate) fn begin(medium: &Medium, dir: &Path) -> Result<Box<dyn Store>, DiskError> {
    if !dir.try_exists().map_err(io_at(dir))? {
        DirBuilder::new().recursive(true).mode(0o700).create(dir).map_err(io_at(dir))?;
    }
    check_access(dir)?;
    sweep_incomplete(dir).map_err(io_at(dir))?;
    if !is_empty(dir).map_err(io_at(dir))? {
        return Err(occupied(dir));
    }
    files::make_private(dir).map_err(io_at(dir))?;
    files::sync_parent(dir).map_err(io_at(dir))?;
    // Written in place: only its existence matters, and it must exist before any other file.
    let marker = dir.join(INCOMPLETE);
    File::create(&marker).and_then(|file| file.sync_all()).map_err(io_at(&marker))?;
    files::sync_dir(dir).map_err(io_at(dir))?;

    let state = dir.join("state-1");
    let store = medium.open_store(&state).map_err(io_at(&state))?;
    store.sync().map_err(io_at(&state))?;
    files::point(&dir.join("state"), "state-1").map_err(io_at(&dir.join("state")))?;

    Ok(store)
}

/// Makes the directory from [`begin`] that of a server.
pub(crate) fn complete(dir: &Path, identity: &Identity) -> Result<(), DiskError> {
    let marker = dir.join(INCOMPLETE);

    identity.write(dir).map_err(io_at(dir))?;
    std::fs::remove_file(&marker).map_err(io_at(&marker))?;
    files::sync_dir(dir).map_err(io_at(dir))
}

/// The membership of a cluster with one server.
pub(crate) fn alone(id: NodeId, info: NodeInfo) -> io::Result<openraft::Membership<NodeId, NodeInfo>> {
    openraft::Membership::new(vec![BTreeSet::from([id])], BTreeMap::from([(id, info)]))
        .map_err(io::Error::other)
}

/// Creates the log of a new server. For a new cluster, it begins with the membership and the first
/// commands, so that all replicas get both from the log or a snapshot.
async fn write_first_entries(
    medium: &Medium,
    dir: &Path,
    identity: &Identity,
    founding: Option<Founding>,
) -> io::Result<()> {
    let (mut log, _) = medium.open_log(dir, &LogOptions::default(), &LogMark::default())?;
    if let Some(Founding { info, commands }) = founding {
        let membership = alone(identity.node_id, info)?;
        // The same entry as openraft's `initialize` writes: index 0 of term 0, committed by the
        // first leader.
        let mut entries = vec![Entry { log_id: log_id(0, 0), payload: Payload::Membership(membership) }];
        if !commands.is_empty() {
            // Time 0: logged time begins with the clock of the first primary.
            let deltas = encode_entry(0, &commands);
            entries.push(Entry { log_id: log_id(0, 1), payload: Payload::Normal(Deltas(deltas)) });
        }
        log.append(entries, IOFlushed::noop()).await?;
    }
    log.sync().await.map(|_| ())
}

const INCOMPLETE: &str = "incomplete";

/// Removes the files of an interrupted [`create`]. Without an identity, the server never joined a
/// cluster.
fn sweep_incomplete(dir: &Path) -> io::Result<()> {
    let marker = dir.join(INCOMPLETE);
    if !marker.try_exists()? || dir.join(crate::identity::FILE).try_exists()? {
        return Ok(());
    }
    for name in ["log", "state-1"] {
        ignore_absent(std::fs::remove_dir_all(dir.join(name)))?;
    }
    for name in ["state", "state.tmp", "identity.tmp", MARK_FILE, INCOMPLETE] {
        ignore_absent(std::fs::remove_file(dir.join(name)))?;
    }
    files::sync_dir(dir)
}

fn ignore_absent(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// The process that has locked `dir`, as ` (pid N)`; empty if it is unknown.
fn holder(dir: &Path) -> String {
    use std::os::unix::fs::MetadataExt as _;
    let Ok(inode) = dir.metadata().map(|metadata| metadata.ino()) else { return String::new() };
    let locks = std::fs::read_to_string("/proc/locks").unwrap_or_default();
    // "1: FLOCK ADVISORY WRITE 4711 fe:00:1234 0 EOF"
    let pids = locks.lines().filter_map(|line| {
        let mut words = line.split_whitespace().skip(1);
        let (kind, pid, file) = (words.next()?, words.nth(2)?, words.next()?);
        let held: u64 = file.rsplit(':').next()?.parse().ok()?;
        (kind == "FLOCK" && held == inode).then_some(pid).filter(|pid| !pid.starts_with('-'))
    });
    pids.into_iter().next().map_or_else(String::new, |pid| format!(" (pid {pid})"))
}

/// Checks that `dir` is a directory that this process can read and write.
fn check_access(dir: &Path) -> Result<(), DiskError> {
    let io = |error| DiskError::Io { path: dir.to_owned(), error };
    if !dir.metadata().map_err(io)?.is_dir() {
        return Err(DiskError::NotADirectory(dir.to_owned()));
    }
    let all = Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK;
    access(dir, all).map_err(|e| io(e.into()))
}

/// Explains why the non-empty `dir` cannot be used for a new server, or cannot be opened.
fn occupied(dir: &Path) -> DiskError {
    match Identity::read(dir) {
        Ok(Some(identity)) => {
            return DiskError::Inhabited {
                dir: dir.to_owned(),
                name: identity.name,
                cluster: identity.cluster_id,
            };
        }
        Ok(None) => {}
        Err(error) => return unreadable(dir, error),
    }
    let mut names: Vec<String> = match std::fs::read_dir(dir) {
        Ok(entries) => {
            entries.flatten().map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
        }
        Err(error) => return DiskError::Io { path: dir.to_owned(), error },
    };
    names.sort();
    let ours = |name: &&String| *name == "log" || name.starts_with("state");
    let parts: Vec<&str> = names.iter().filter(ours).map(String::as_str).collect();
    match parts[..] {
        [] => {
            const SHOWN: usize = 3;
            let more = if names.len() > SHOWN { ", …" } else { "" };
            names.truncate(SHOWN);
            DiskError::NotEmpty { dir: dir.to_owned(), holds: names.join(", ") + more }
        }
        _ => DiskError::NoIdentity { dir: dir.to_owned(), holds: parts.join(", ") },
    }
}

/// Whether `dir` can be used for a new server. It may contain files that are not part of a replica,
/// such as `lost+found` and replicas that were set aside.
fn is_empty(dir: &Path) -> io::Result<bool> {
    for entry in std::fs::read_dir(dir)? {
        if fence::is_of_replica(&entry?.file_name()) {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether `dir` belongs to a server, that is, has an identity or a fence. False if `dir` is
/// missing or empty.
///
/// # Errors
/// [`DiskError`] if the directory contains other files.
pub fn inhabited(dir: &Path) -> Result<bool, DiskError> {
    let io = |error| DiskError::Io { path: dir.to_owned(), error };
    if !dir.try_exists().map_err(io)? {
        // Fail before the server joins a cluster, not when it creates the directory.
        let parent = dir.ancestors().skip(1).find(|parent| parent.exists());
        return parent.map_or(Ok(()), check_access).map(|()| false);
    }
    check_access(dir)?;
    // Setting a replica aside moves the fence last, so a crash can leave a fence without an
    // identity.
    for file in [crate::identity::FILE, fence::FILE] {
        if dir.join(file).try_exists().map_err(io)? {
            return Ok(true);
        }
    }
    sweep_incomplete(dir).map_err(io)?;
    if is_empty(dir).map_err(io)? { Ok(false) } else { Err(occupied(dir)) }
}

/// Opens a server's directory. Must run within a tokio runtime.
///
/// # Errors
/// [`DiskError`]; [`DiskError::TailLost`] if the end of the log is missing. An error changes
/// nothing on disk, except that a torn tail may have been cut.
pub fn open(dir: &Path, registry: Registry, options: &LogOptions) -> Result<NodeDisk, DiskError> {
    open_on(&Medium::default(), dir, registry, options)
}

/// [`open`], with the log and the tables on `medium`, on which they were created.
///
/// # Errors
/// As [`open`].
pub fn open_on(
    medium: &Medium,
    dir: &Path,
    registry: Registry,
    options: &LogOptions,
) -> Result<NodeDisk, DiskError> {
    let fenced = Fence::read(dir).map_err(|error| DiskError::Io { path: dir.join(fence::FILE), error })?;
    if let Some(Fence { cause, only_copy, .. }) = fenced {
        let dir = dir.to_owned();
        return Err(match only_copy {
            true if cause == fence::INTERRUPTED => DiskError::Unusable(cause),
            true => DiskError::OnlyCopy { dir, cause },
            false => DiskError::Fenced { dir, cause },
        });
    }
    let Stored { identity, log_mark, .. } =
        Stored::read(dir).map_err(|error| unreadable(dir, error))?.ok_or_else(|| occupied(dir))?;
    // A start raises the format only to that of the first release, so that a downgrade stays possible.
    let format_version = identity.format_version.max(FIRST_RELEASED_FORMAT);
    let is_current = log_mark && identity.format_version == format_version;
    let identity = Identity { format_version, ..identity };
    check_access(dir)?;
    let state_dir = dir.join("state");
    if !medium.has_store(&state_dir).map_err(|error| DiskError::Io { path: state_dir.clone(), error })? {
        return Err(incomplete(dir, &identity, &StoredMembership::default(), "state/"));
    }
    ignore_absent(std::fs::remove_file(dir.join(INCOMPLETE)))
        .map_err(|error| DiskError::Io { path: dir.join(INCOMPLETE), error })?;
    for part in ["log", "snapshots"] {
        let path = dir.join(part);
        if path.metadata().is_ok_and(|metadata| !metadata.is_dir()) {
            return Err(DiskError::NotADirectory(path));
        }
    }
    if let Err(error) = files::make_private(dir) {
        tracing::warn!(dir = %dir.display(), %error, "data directory may be readable by other users");
    }
    // The tables come first: their last flush recorded how far the log must reach.
    let unusable = |path: &Path, membership: &StoredMembership, error: io::Error| match error.kind() {
        io::ErrorKind::WouldBlock => DiskError::InUse(dir.to_owned()),
        io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof | io::ErrorKind::Other => {
            let cause = format!("{} is damaged: {error}", path.display());
            DiskError::Damaged { dir: dir.to_owned(), fence: fence_for(&identity, membership, cause) }
        }
        _ => DiskError::Io { path: path.to_owned(), error },
    };
    let flushed = Flushed::open(medium, dir)
        .map_err(|error| unusable(&state_dir, &StoredMembership::default(), error))?;
    let membership = flushed.meta().membership.clone();
    let log_dir = dir.join("log");
    let io = |path: PathBuf| |error| DiskError::Io { path, error };
    if !medium.has_log(dir).map_err(io(log_dir.clone()))? {
        return Err(incomplete(dir, &identity, &membership, "log/"));
    }
    if log_mark && !DeltaLog::has_mark(dir).map_err(io(dir.join(MARK_FILE)))? {
        let missing = format!("readable {MARK_FILE}, which records where the log ended");
        return Err(incomplete(dir, &identity, &membership, &missing));
    }
    let open_log = || medium.open_log(dir, options, &flushed.meta().mark);
    let opened = match open_log() {
        Err(error) if renew_log(&identity, flushed.meta(), dir, &error) => open_log(),
        opened => opened,
    };
    let (log, torn) = opened.map_err(|error| match lost_tail(&error) {
        Some(lost) => {
            let fence = fence_for(&identity, &membership, lost.to_string());
            DiskError::TailLost { dir: dir.to_owned(), lost: Box::new(lost.clone()), fence }
        }
        None => unusable(&log_dir, &membership, error),
    })?;
    if !is_current {
        // An older version created the directory. The log has the current format now, and a mark.
        identity.write(dir).map_err(io(dir.join(crate::identity::FILE)))?;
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
    Ok(NodeDisk { identity, log, state, torn })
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

fn lost_tail(error: &io::Error) -> Option<&LostTail> {
    error.get_ref()?.downcast_ref()
}

/// Replaces a log that lost its end with a new one, if this server is the only voter and its tables
/// contain everything that is lost. Returns whether it did.
fn renew_log(identity: &Identity, flush: &FlushMeta, dir: &Path, error: &io::Error) -> bool {
    let Some((lost, applied)) = lost_tail(error).zip(flush.applied) else { return false };
    let is_only_voter = flush.membership.membership().voter_ids().eq([identity.node_id]);
    if !is_only_voter || !lost.is_covered_by(Some(&applied)) {
        return false;
    }
    match begin_after(dir, lost, applied) {
        Ok(()) => {
            tracing::error!(
                cause = %lost,
                kept = %dir.join(DAMAGED_DIR).display(),
                "the end of the log was lost, but the tables contain it: continuing with a new log. Check the disk"
            );
            true
        }
        Err(error) => {
            tracing::warn!(%error, "cannot replace the damaged log");
            false
        }
    }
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
