//! The file `DIR/node/moving-ID`. It exists from a start at a new address until the replica has its move.
//!
//! The other voters commit a move before the new address gets entries. Without the mark, a replica that
//! crashes in between and returns to its old address would look like one that was left behind.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quorate_storage::fence::NODE;
use quorate_storage::files;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::State;

fn path(state: &State, node_id: NodeId) -> PathBuf {
    state.dir().join(NODE).join(format!("moving-{node_id}"))
}

pub(crate) async fn exists(state: &State, node_id: NodeId) -> io::Result<bool> {
    let fs = Arc::clone(state.fs());
    let file = path(state, node_id);
    state.blocking().run(move || fs.exists(&file)).await.flatten()
}

pub(crate) async fn set(state: &State, node_id: NodeId, is_moving: bool) -> io::Result<()> {
    let fs = Arc::clone(state.fs());
    let file = path(state, node_id);
    let change = move || {
        if is_moving {
            return files::write_with_parent(&*fs, &file, b"");
        }
        if fs.exists(&file)? {
            fs.remove_file(&file)?;
        }
        files::sync_parent(&*fs, &file)
    };
    state.blocking().run(change).await.flatten()
}
