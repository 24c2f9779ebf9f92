//! Watches the node's files: whether they still exist, and whether the log can be written.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_storage::presence::Presence;
use quorate_storage::state_machine::State;

use crate::failure::{Failure, FailureKind};
use crate::node::shared::core::Core;
use crate::node::shared::lifecycle::Lifecycle;

/// Interval between two checks that the files exist. A loss is noticed within a second.
const POLL: Duration = Duration::from_millis(500);

/// The part that watches the files.
pub(crate) struct FileWatch {
    core: Arc<Core>,
    lifecycle: Arc<Lifecycle>,
    state: State,
    presence: Arc<Mutex<Presence>>,
}

impl FileWatch {
    pub(crate) fn new(core: Arc<Core>, lifecycle: Arc<Lifecycle>, state: State, presence: Presence) -> Self {
        Self { core, lifecycle, state, presence: Arc::new(Mutex::new(presence)) }
    }

    /// Returns a failure if a file of the node is missing. If the disk hangs, only the caller
    /// waits.
    pub(crate) async fn lost(&self) -> Option<Failure> {
        let presence = Arc::clone(&self.presence);
        let check = move || presence.lock().lost();
        let lost = self.state.blocking().run(check).await.ok()??;
        let cause = format!(
            "{lost}. This server has stopped acknowledging writes, because they would be lost when this \
             process ends. If the directory was moved, move it back and start this server again. If it is \
             gone, start this server with an empty directory and --join: it rejoins as a new replica"
        );
        Some(Failure::new(FailureKind::DirectoryLost, cause))
    }
}

/// Stops the node when its files are deleted, replaced, or hidden by a mount.
pub(crate) async fn watch_presence(watch: Arc<FileWatch>) {
    loop {
        watch.core.pace(POLL).await;
        if let Some(lost) = watch.lost().await {
            watch.lifecycle.fail_as(lost.clone());
            watch.state.log().end(&lost.cause);
            return;
        }
    }
}

/// Stops the node when the log fails. The error of the log names the cause, unlike the error of the
/// Raft core, which stops as well.
pub(crate) async fn watch_log(watch: Arc<FileWatch>) {
    let cause = watch.state.log().failed().await;
    watch.lifecycle.fail(cause);
}
