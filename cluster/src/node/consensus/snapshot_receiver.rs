//! Receives snapshots piece by piece and builds the new tables beside the current state, before
//! openraft gets the snapshot.
//!
//! openraft treats a failed installation as a failed disk and stops the node. Therefore everything
//! that can fail because of missing disk space or a damaged file is done earlier, and a failure
//! does not affect the running server.

use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::Path;

use quorate_storage::fs::{FileSystem, Open};
use quorate_storage::state_machine::{Built, INCOMING, State};

use crate::error::{Code, NodeError};
use crate::message::SnapshotChunk;
use crate::sometimes;

type Result<T> = std::result::Result<T, NodeError>;

/// After this time, a server without room for a snapshot may be asked again.
const NO_ROOM_RETRY_MS: u64 = 5_000;

/// Prefix of the files that this server requested because its state hash differs. Their prefix
/// differs from that of Raft snapshots, so that the two kinds of transfer do not delete each
/// other's files.
pub(crate) const SENT_STATE: &str = "sent-state-";

/// Appends a piece to `file`. The first piece starts the file anew and deletes the files of earlier
/// transfers; the last one syncs it.
fn store(fs: &dyn FileSystem, kind: &str, file: &Path, chunk: &SnapshotChunk) -> io::Result<()> {
    let mut out = fs.open(file, Open::CREATE)?;
    if chunk.offset == 0 {
        out.set_len(0)?;
        remove_received(fs, kind, file.parent(), Some(file))?;
    }
    if out.seek(SeekFrom::End(0))? != chunk.offset {
        return Err(io::Error::other("a piece of the snapshot is missing"));
    }
    out.write_all(&chunk.bytes)?;
    if chunk.last { out.sync_all() } else { Ok(()) }
}

/// Deletes the files that interrupted or rejected transfers of one kind have left, because they
/// would fill the disk. If one of the transfers is still in progress, it starts again.
fn remove_received(
    fs: &dyn FileSystem,
    kind: &str,
    dir: Option<&Path>,
    keep: Option<&Path>,
) -> io::Result<()> {
    let Some(dir) = dir else { return Ok(()) };
    for name in fs.names(dir)? {
        let path = dir.join(name?);
        let received = path.file_name().is_some_and(|name| name.to_string_lossy().starts_with(kind));
        if received && Some(&*path) != keep {
            fs.remove_file(&path)?;
        }
    }
    Ok(())
}

fn failed(error: io::Error) -> NodeError {
    match error.kind() {
        io::ErrorKind::StorageFull => {
            NodeError::not_applied(Code::DiskFull, error.to_string()).retry_after(NO_ROOM_RETRY_MS)
        }
        _ => NodeError::not_applied(Code::Failed, format!("cannot store the snapshot: {error}")),
    }
}

/// Checks that this server has room for a snapshot of `bytes` bytes: for the file, and for the
/// tables that are built from it.
pub(crate) fn check_offer(state: &State, bytes: u64) -> Result<()> {
    state.make_room_to_receive(bytes).map_err(|e| refuse(state, INCOMING, e))
}

/// Stores a piece. After the last one, it builds the tables and returns them.
pub(crate) async fn take_piece(
    state: &State,
    kind: &'static str,
    chunk: SnapshotChunk,
) -> Result<Option<Built>> {
    let path = state.received_file(kind, chunk.transfer).map_err(failed)?;
    let last = chunk.last;
    let checked = state.clone();
    let file = path.clone();
    let stored = state.blocking().run(move || {
        // The disk may have filled up since the offer.
        checked.check_room(chunk.bytes.len() as u64)?;
        store(&**checked.fs(), kind, &file, &chunk)
    });
    stored.await.flatten().map_err(|e| refuse(state, kind, e))?;
    if !last {
        return Ok(None);
    }
    state.build(path).await.map(Some).map_err(|e| refuse(state, kind, e))
}

/// Returns the error for a rejected snapshot. If the disk is full, it deletes the received files,
/// because they may be what fills the disk.
fn refuse(state: &State, kind: &str, error: io::Error) -> NodeError {
    if error.kind() == io::ErrorKind::StorageFull {
        sometimes::NO_ROOM_FOR_SNAPSHOT.reach();
        let removed = remove_received(&**state.fs(), kind, Some(&state.snapshots_dir()), None);
        tracing::warn!(%error, "snapshot rejected");
        if let Err(e) = removed
            && e.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!(error = %e, "cannot delete the received part of a snapshot");
        }
    }
    failed(error)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_storage::fs::Os;
    use quorate_storage::raft_types::Vote;

    use super::*;

    fn piece(bytes: &[u8], last: bool) -> SnapshotChunk {
        let vote = Vote::new_committed(1, 1);
        SnapshotChunk { transfer: 1, vote, offset: 0, bytes: Bytes::copy_from_slice(bytes), last }
    }

    #[test]
    fn a_new_transfer_deletes_the_files_of_an_interrupted_one() {
        let dir = tempfile::tempdir().unwrap();
        let [interrupted, new] = [1, 2].map(|n| dir.path().join(format!("incoming-{n}.tmp")));
        let backup = dir.path().join("backup.snapshot");
        std::fs::write(&backup, "kept").unwrap();
        // A requested state uses its own kind of transfer.
        let state = dir.path().join("sent-state-1.tmp");
        store(&Os, SENT_STATE, &state, &piece(b"half a state", false)).unwrap();
        store(&Os, INCOMING, &interrupted, &piece(b"half", false)).unwrap();
        store(&Os, INCOMING, &new, &piece(b"a piece", false)).unwrap();
        assert!(!interrupted.exists() && backup.exists() && state.exists());
        store(&Os, SENT_STATE, &state, &piece(b"half a state", false)).unwrap();
        assert!(new.exists(), "a requested state does not delete the files of Raft snapshots");
        // A restarted primary may use the same transfer number again: the file then starts anew.
        store(&Os, INCOMING, &new, &piece(b"another", true)).unwrap();
        assert_eq!(std::fs::read(&new).unwrap(), b"another");
        remove_received(&Os, INCOMING, Some(dir.path()), None).unwrap();
        assert!(!new.exists() && backup.exists() && state.exists());
    }
}
