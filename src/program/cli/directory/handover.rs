//! Gives the files that root has written in a data directory to the user who runs the server.

use std::fs::{self, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, lchown};
use std::path::{Path, PathBuf};

use quorate_storage::identity;
use quorate_text::shell;
use rustix::process::geteuid;

use crate::cli::text::output::{CliError, Output};

const GROUP_ALL: u32 = 0o070;
const SET_GID: u32 = 0o2000;

/// Who gets the files.
#[derive(Debug, Clone, Copy)]
enum Recipient {
    User {
        uid: u32,
        gid: u32,
    },
    /// Root owns the volume, and shares it with the server's group.
    Group(u32),
}

/// Runs `write`, which writes a server's files in `dir`. If this process runs as root, the files then
/// go to the owner of the directory or, for a new directory, to the owner of its parent.
pub(super) async fn write_for_owner<T>(
    dir: &Path,
    write: impl Future<Output = Result<T, CliError>>,
) -> Result<T, CliError> {
    let found = geteuid().is_root().then(|| survey(dir)).flatten();
    let Some((top, recipient)) = found else { return write.await };
    let mode = dir.metadata().map(|before| before.permissions());
    let written = write.await;
    // A server makes its directory private, which would lock the group out.
    let shared = match (recipient, mode) {
        (Recipient::Group(_), Ok(mode)) => fs::set_permissions(dir, mode),
        _ => Ok(()),
    };
    // After a failure, the directory may hold files that are not ours.
    let value = written?;
    let (whom, owner) = match recipient {
        Recipient::User { uid, gid } => (format!("user {uid}"), format!("{uid}:{gid}")),
        Recipient::Group(gid) => (format!("group {gid}"), "USER".to_owned()),
    };
    match shared.and_then(|()| give(&top.canonicalize()?, recipient)) {
        Ok(()) => Output::note(&format!("the files in {} belong to {whom}", dir.display())),
        Err(error) => Output::note(&format!(
            "quorate: warning: cannot give the new files to {whom}: {error}. Before you start the server, \
             run: chown -R {owner} {}",
            shell::path(&top)
        )),
    }
    Ok(value)
}

/// Returns the topmost directory that will be written, and who gets it. `None`: root keeps it.
fn survey(dir: &Path) -> Option<(PathBuf, Recipient)> {
    let dir = std::path::absolute(dir).ok()?;
    let existing = dir.ancestors().find_map(|path| path.metadata().ok())?;
    let created = dir.ancestors().take_while(|path| !path.exists()).last();
    let server = dir.join(identity::FILE).metadata().ok();
    let recipient = match server.iter().chain([&existing]).find(|owned| owned.uid() != 0) {
        Some(owned) => Recipient::User { uid: owned.uid(), gid: owned.gid() },
        None if is_shared(&existing, created.is_some()) => Recipient::Group(existing.gid()),
        None => return None,
    };
    Some((created.unwrap_or(&dir).to_owned(), recipient))
}

/// Whether root has prepared a directory for its group. A parent that everybody can read, such as
/// `/var/local`, is not meant for one server.
fn is_shared(dir: &Metadata, is_parent: bool) -> bool {
    let mode = dir.mode();
    mode & GROUP_ALL == GROUP_ALL
        && (mode & SET_GID != 0 || dir.gid() != 0)
        && !(is_parent && mode & 0o007 != 0)
}

/// Hands over root's files at and below `path`. It follows no links.
fn give(path: &Path, recipient: Recipient) -> io::Result<()> {
    let metadata = path.symlink_metadata()?;
    if metadata.is_dir() {
        for entry in fs::read_dir(path)? {
            let entry = entry?;
            if entry.file_name() != "lost+found" {
                give(&entry.path(), recipient)?;
            }
        }
    }
    match recipient {
        _ if metadata.uid() != 0 => Ok(()),
        Recipient::User { uid, gid } => lchown(path, Some(uid), Some(gid)),
        Recipient::Group(_) if metadata.is_symlink() => Ok(()),
        Recipient::Group(gid) => {
            lchown(path, None, Some(gid))?;
            let mode = metadata.mode() & 0o7777;
            fs::set_permissions(path, Permissions::from_mode(mode | ((mode >> 3) & GROUP_ALL)))
        }
    }
}
