//! Where a backup reads its snapshot: in a file, or straight from the tables.
//!
//! Flushes wait while the tables are read. So that way is only for a disk without room for the file,
//! and it gives up before it would hold back the cluster.

use std::io;
use std::os::unix::net;
use std::time::Duration;

use quorate_backup::{BackupError, Upload};
use quorate_cluster::node::Node;
use quorate_storage::snapshot;
use quorate_storage::store::FlushMeta;
use tokio::fs::File;
use tokio::net::UnixStream;
use tokio::sync::oneshot;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// Time limit for one block while flushes wait.
const BLOCK_LIMIT: Duration = Duration::from_secs(60);
/// Maximum growth of the log while flushes wait, in bytes.
const LOG_GROWTH: u64 = 64 << 20;
const POLL: Duration = Duration::from_millis(200);

pub(super) enum Source {
    File(File),
    Tables {
        node: Node,
        /// Closing it ends the `writer`.
        pipe: UnixStream,
        writer: JoinHandle<io::Result<()>>,
        max_log_bytes: u64,
    },
}

impl Source {
    /// Flushes the tables, and begins to read them.
    pub(super) async fn tables(node: &Node) -> Result<(Self, FlushMeta), BackupError> {
        let (input, pipe) = net::UnixStream::pair()?;
        pipe.set_nonblocking(true)?;
        let (pipe, state, (begun, flushed)) =
            (UnixStream::from_std(pipe)?, node.state().clone(), oneshot::channel());
        let writer = tokio::spawn(async move {
            let writing = state.read_flushed(move |store, meta| {
                // Without a receiver, the pipe is closed too.
                let _ = begun.send(meta.clone());
                snapshot::write_to(input, store, &meta)
            });
            writing.await
        });
        let Ok(meta) = flushed.await else {
            writer.await.map_err(io::Error::other)??;
            return Err(io::Error::other("the tables were not flushed").into());
        };
        let max_log_bytes = node.state().log().disk_bytes() + LOG_GROWTH;
        Ok((Self::Tables { node: node.clone(), pipe, writer, max_log_bytes }, meta))
    }

    /// Copies the next block. Returns false at the end of a complete snapshot.
    pub(super) async fn copy_block(&mut self, upload: &mut Upload) -> Result<bool, BackupError> {
        match self {
            Self::File(file) => upload.copy_block(file).await,
            Self::Tables { node, pipe, writer, max_log_bytes } => {
                let has_more = tokio::select! {
                    copied = upload.copy_block(pipe) => copied?,
                    error = flush_needed(node, *max_log_bytes) => return Err(error.into()),
                };
                if !has_more {
                    // The pipe also ends if a row cannot be read.
                    writer.await.map_err(io::Error::other)??;
                }
                Ok(has_more)
            }
        }
    }
}

/// Returns the error for the backup when the next flush can wait no longer.
async fn flush_needed(node: &Node, max_log_bytes: u64) -> io::Error {
    let (state, deadline) = (node.state(), Instant::now() + BLOCK_LIMIT);
    while Instant::now() < deadline
        && !node.draining()
        && state.log().disk_bytes() <= max_log_bytes
        && state.dirty_bytes().is_ok_and(|dirty| dirty < 2 * state.dirty_limits().flush)
    {
        sleep(POLL).await;
    }
    io::Error::other(
        "this server has no room for a snapshot file, and its flushes cannot wait for the destination any \
         longer. Free disk space, or use a faster destination",
    )
}
