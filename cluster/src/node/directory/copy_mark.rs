//! The file `DIR/node/copy-of-ID`, which marks a directory as a copy of that of the node ID.
//!
//! A server writes it when it has seen the original run. Otherwise a supervisor would restart the copy
//! until the original is down for a moment, and the copy would then pass for a member that has moved.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_storage::fence::NODE;
use quorate_storage::files;
use quorate_storage::fs::FileSystem;
use quorate_storage::node_disk::DiskError;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::State;

/// The mark of one replica. It need not exist.
#[derive(Clone)]
pub struct CopyMark {
    fs: Arc<dyn FileSystem>,
    file: PathBuf,
}

impl CopyMark {
    /// The mark of the replica `node_id` in the directory `data`.
    pub fn of(fs: Arc<dyn FileSystem>, data: &Path, node_id: NodeId) -> Self {
        Self { fs, file: data.join(NODE).join(format!("copy-of-{node_id}")) }
    }

    /// # Errors
    /// If the mark exists, or cannot be read.
    pub fn check_absent(&self) -> Result<(), DiskError> {
        match self.fs.read_text(&self.file) {
            Ok(original) => Err(DiskError::Unusable(self.explain(original.trim()))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(DiskError::Io { path: self.file.clone(), error }),
        }
    }

    /// Marks the directory of a running server, and returns the reason why that must stop. `original` is the
    /// peer address at which the original has answered.
    pub(crate) async fn set(state: &State, node_id: NodeId, original: String) -> String {
        let mark = Self::of(Arc::clone(state.fs()), state.dir(), node_id);
        let cause = mark.explain(&original);
        if let Err(error) = state.blocking().run(move || mark.write(&original)).await.flatten() {
            tracing::error!(%error, "cannot mark the data directory as a copy, do not start it again");
        }
        cause
    }

    fn write(&self, original: &str) -> io::Result<()> {
        files::write_with_parent(&*self.fs, &self.file, format!("{original}\n").as_bytes())
    }

    fn explain(&self, original: &str) -> String {
        format!(
            "the same member has answered at {original:?}, so this server has a copy of its data directory. Start \
             with an empty directory: to join the cluster, or with `quorate node --clone-from DEST` for a \
             separate one. Only if the original is lost for good, delete {} instead",
            self.file.display()
        )
    }
}
