//! Where a backup reads its snapshot: in a file, or straight from the tables.
//!
//! An install waits while the tables are read, and the old values of changed rows pile up. So that way is only
//! for a disk without room for the file.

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
use tokio::time::timeout;

/// Time limit for one block from the tables.
const BLOCK_LIMIT: Duration = Duration::from_secs(60);

pub(super) enum Source {
    File(File),
    Tables {
        /// Closing it ends the `writer`.
        pipe: UnixStream,
        writer: JoinHandle<io::Result<()>>,
    },
}

impl Source {
    /// Flushes the tables, and begins to read them.
    pub(super) async fn tables(node: &Node) -> Result<(Self, FlushMeta), BackupError> {
        let (input, pipe) = net::UnixStream::pair()?;
        pipe.set_nonblocking(true)?;
        let pipe = UnixStream::from_std(pipe)?;
        let state = node.state().clone();
        let (begun, flushed) = oneshot::channel();
        let writer = tokio::spawn(async move {
            let writing = state.read_flushed(move |rows, meta| {
                // Without a receiver, the pipe is closed too.
                let _ = begun.send(meta.clone());
                snapshot::write_to(input, rows, &meta)
            });
            writing.await
        });
        let Ok(meta) = flushed.await else {
            writer.await.map_err(io::Error::other)??;
            return Err(io::Error::other("the tables were not flushed").into());
        };
        Ok((Self::Tables { pipe, writer }, meta))
    }

    /// Copies the next block. Returns false at the end of a complete snapshot.
    pub(super) async fn copy_block(&mut self, upload: &mut Upload) -> Result<bool, BackupError> {
        match self {
            Self::File(file) => upload.copy_block(file).await,
            Self::Tables { pipe, writer } => {
                let has_more =
                    timeout(BLOCK_LIMIT, upload.copy_block(pipe)).await.map_err(|_| too_slow())??;
                if !has_more {
                    // The pipe also ends if a row cannot be read.
                    writer.await.map_err(io::Error::other)??;
                }
                Ok(has_more)
            }
        }
    }
}

fn too_slow() -> io::Error {
    io::Error::other(
        "this server has no room for a snapshot file, and its tables cannot wait for the location any \
         longer. Free disk space, or use a faster destination",
    )
}
