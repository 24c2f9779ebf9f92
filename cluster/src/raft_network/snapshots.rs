//! Sends a snapshot file to a member, in pieces.

use std::io::{self, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use openraft::errors::{StreamingError, Unreachable};
use openraft::network::RPCTypes;
use openraft::raft::SnapshotResponse;
use quorate_storage::fs::Open;
use quorate_storage::raft_types::{TypeConfig, Vote};
use quorate_storage::state_machine::State;

use super::{Member, streaming};
use crate::error::Code;
use crate::message::{Reply, Request, SnapshotChunk};
use crate::transport::lane::{CallError, Lane};

const SNAPSHOT_CHUNK: usize = 1 << 20;
/// Time limit for one piece of a snapshot.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the last piece, which is answered when the snapshot is installed.
const INSTALL_TIMEOUT: Duration = Duration::from_secs(300);
/// That limit grows by a second for this many bytes of the snapshot.
const INSTALL_BYTES_PER_SECOND: u64 = 1 << 20;
/// Pause before the next attempt when this server or the receiver has no room for a snapshot. It is
/// long because each attempt reads all rows.
const NO_ROOM_PAUSE: Duration = Duration::from_secs(5);
/// How often a rejected size is offered again before a new file is written. Deletes may have shrunk it.
const REPEATED_OFFERS: usize = 12;

/// The time limit for writing or installing a snapshot of `bytes` bytes.
pub(crate) fn snapshot_limit(bytes: u64) -> Duration {
    INSTALL_TIMEOUT + Duration::from_secs(bytes / INSTALL_BYTES_PER_SECOND)
}

impl Member {
    /// Asks whether the peer has room for a snapshot of `bytes` bytes, and pauses if it has not.
    async fn offer(&self, lane: &Lane, bytes: u64) -> Result<bool, StreamingError<TypeConfig>> {
        let reply = lane.call(&Request::Offer(bytes), CHUNK_TIMEOUT).await;
        if let Err(CallError::Peer(e)) = &reply
            && e.code == Code::DiskFull
        {
            tracing::warn!(to = self.id, error = %e, "snapshot rejected");
            tokio::time::sleep(NO_ROOM_PAUSE).await;
            return Ok(false);
        }
        match reply.map_err(|e| streaming(self.error(RPCTypes::InstallSnapshot, e)))? {
            Reply::Offer => Ok(true),
            _ => Err(streaming(self.unexpected())),
        }
    }

    /// Sends the snapshot file of the last flush. It may be newer than the snapshot that openraft
    /// asked for: the receiver reads its log id from the file.
    pub(crate) async fn send_snapshot(
        &self,
        vote: Vote,
        state: &State,
        piece: fn(SnapshotChunk) -> Request,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        static TRANSFERS: AtomicU64 = AtomicU64::new(1);
        let unreadable =
            |e: std::io::Error| Unreachable::from_string(format!("cannot provide a snapshot: {e}"));
        let no_room = || Unreachable::from_string("the peer has no room for a snapshot");
        // A dead voter stays a member. Without this question, each retry would write all rows for it.
        let lane = Lane::to(self.endpoint.clone());
        if !self.offer(&lane, 0).await? {
            return Err(no_room().into());
        }
        let keeps_log = self.network.snapshots.subscribe();
        let written = state.snapshot_file().await;
        if let Err(e) = &written {
            if e.kind() == io::ErrorKind::StorageFull {
                tracing::warn!(to = self.id, error = %e, "no room to write a snapshot, retrying");
            } else {
                tracing::warn!(to = self.id, error = %e, "cannot write a snapshot, retrying");
            }
            tokio::time::sleep(NO_ROOM_PAUSE).await;
        }
        let (path, meta) = written.map_err(unreadable)?;
        let blocking = state.blocking();
        let fs = Arc::clone(state.fs());
        let opened = path.clone();
        let opening =
            blocking.run(move || fs.open(&opened, Open::READ).and_then(|file| Ok((file.size()?, file))));
        let (size, mut file) = opening.await.flatten().map_err(unreadable)?;
        if !self.offer(&lane, size).await? {
            // An open file would keep its space after it is deleted.
            drop(file);
            drop(keeps_log);
            for _ in 0..REPEATED_OFFERS {
                if self.offer(&lane, size).await? {
                    break;
                }
            }
            return Err(no_room().into());
        }
        tracing::info!(to = self.id, revision = meta.revision, bytes = size, "sending snapshot");
        // The node id keeps transfers from different primaries apart.
        let transfer =
            self.network.node << 32 | TRANSFERS.fetch_add(1, Ordering::Relaxed) & u64::from(u32::MAX);
        let mut offset = 0;
        loop {
            let reading = blocking.run(move || {
                let mut bytes = Vec::with_capacity(SNAPSHOT_CHUNK);
                Read::take(&mut file, SNAPSHOT_CHUNK as u64).read_to_end(&mut bytes)?;
                Ok((file, bytes))
            });
            let bytes;
            (file, bytes) = reading.await.flatten().map_err(unreadable)?;
            let next = offset + bytes.len() as u64;
            let last = next >= size;
            let chunk = SnapshotChunk { transfer, vote, offset, bytes: Bytes::from(bytes), last };
            let limit = if last { snapshot_limit(size) } else { CHUNK_TIMEOUT };
            let reply = lane.call(&piece(chunk), limit).await;
            if let Err(CallError::Peer(e)) = &reply
                && e.code == Code::Failed
            {
                // The receiver may be out of file descriptors, for example. Pause, because each
                // attempt reads all rows, and log it, because openraft does not.
                tracing::warn!(to = self.id, error = %e, "snapshot rejected");
                tokio::time::sleep(NO_ROOM_PAUSE).await;
            }
            if last && matches!(&reply, Err(CallError::Peer(e)) if e.code != Code::DiskFull) {
                // The receiver has checked the file. In case it is damaged here, remove it, so that
                // the next attempt writes a new one.
                let fs = Arc::clone(state.fs());
                let removed = path.clone();
                let _ = blocking.run(move || fs.remove_file(&removed)).await;
            }
            match reply.map_err(|e| streaming(self.error(RPCTypes::InstallSnapshot, e)))? {
                Reply::Snapshot(Some(vote)) => return Ok(SnapshotResponse::new(vote)),
                Reply::Snapshot(None) if !last => offset = next,
                _ => return Err(streaming(self.unexpected())),
            }
        }
    }
}
