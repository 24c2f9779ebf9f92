//! What a local fault detector does in addition when it is part of a node. It relaunches its server
//! without a manager, kills a server that hangs, and gives up on one that cannot run.

use std::path::Path;
use std::time::{Duration, Instant};

use quorate_storage::fence::{Fence, NODE};
use quorate_storage::fs::FileSystem;
use tokio::sync::watch;

use crate::detectors::DetectorError;

/// A node kills its server after this time without an answer. A kill loses no acknowledged command.
const HUNG: Duration = Duration::from_secs(60);
/// A server that still opens its data may be silent this many times as long.
const SLOW_START: u32 = 10;
/// A second failure within this time after the node's start counts as a failure to start. The cluster may
/// refuse a server after it has opened its data, for example because another one has its name.
const STARTING: Duration = Duration::from_secs(30);
/// The exit code of a server that has failed for a reason without a code of its own.
const FAILED: i32 = 1;
/// The exit code of a server that has wrong settings.
const WRONG_SETTINGS: i32 = 2;
/// The exit code of a server whose directory has disappeared.
const DIRECTORY_LOST: i32 = 7;

/// How far a node is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Its server has not opened its data yet.
    Starting,
    /// Its server has opened its data at least once, or is held down. There may be no quorum.
    Started,
    /// It is stopping its server.
    Stopping,
}

/// The reason why a node stopped or did not start.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// A detector or the manager has failed.
    #[error(transparent)]
    Detector(#[from] DetectorError),
    /// The server has exited with this code at the start of the node.
    #[error("the server cannot start (exit code {0}). Its error above names the cause")]
    ServerFailed(i32),
    /// The data directory was deleted, replaced or unmounted.
    #[error("the data directory was deleted, replaced or unmounted")]
    DirectoryLost,
    /// A person has removed the server from its cluster for good. The text is the cause in its fence.
    #[error("{0}")]
    Removed(String),
}

pub(crate) struct InNode {
    /// False after `quorate cluster set restart never`.
    relaunch: watch::Receiver<bool>,
    stage: watch::Sender<Stage>,
    /// Whether a server has opened its data since the node started.
    has_run: bool,
    /// Whether a server has exited with [`FAILED`].
    has_failed: bool,
    /// The end of the time [`STARTING`].
    starting_until: Instant,
    /// The heartbeat intervals since the last answer. A node that is paused itself counts none.
    silence: Duration,
}

impl InNode {
    pub(crate) fn new(relaunch: watch::Receiver<bool>, stage: watch::Sender<Stage>) -> Self {
        Self {
            relaunch,
            stage,
            has_run: false,
            has_failed: false,
            starting_until: Instant::now() + STARTING,
            silence: Duration::ZERO,
        }
    }

    pub(super) fn may_relaunch(&self) -> bool {
        *self.relaunch.borrow()
    }

    /// Records a turn of the detector's loop.
    pub(super) fn turned(&mut self, is_open: bool, is_held: bool) {
        self.has_run |= is_open;
        self.stage.send_replace(if self.has_run || is_held { Stage::Started } else { Stage::Starting });
    }

    pub(super) fn stopping(&self) {
        self.stage.send_replace(Stage::Stopping);
    }

    pub(super) fn answered(&mut self) {
        self.silence = Duration::ZERO;
    }

    /// Records a heartbeat. Returns whether to kill the server.
    pub(super) fn is_hung_after(&mut self, interval: Duration, has_started: bool) -> bool {
        self.silence += if has_started { interval } else { interval / SLOW_START };
        let is_hung = self.silence >= HUNG && self.may_relaunch();
        if is_hung {
            self.silence = Duration::ZERO;
        }
        is_hung
    }

    /// Returns why the node must end after its server has exited with `code`, if it must. A new server
    /// on a directory that is only unmounted would join as a new replica.
    pub(super) fn gives_up(
        &mut self,
        code: Option<i32>,
        fs: &dyn FileSystem,
        data: &Path,
    ) -> Option<NodeError> {
        if code == Some(DIRECTORY_LOST) || matches!(fs.exists(&data.join(NODE)), Ok(false)) {
            return Some(NodeError::DirectoryLost);
        }
        if let Ok(Some(Fence { removed: true, cause, .. })) = Fence::read_on(fs, data) {
            return Some(NodeError::Removed(cause));
        }
        let is_starting = !self.has_run || Instant::now() < self.starting_until;
        let is_lasting = match code? {
            // A relaunch cures some failures of a running server, such as damaged tables.
            FAILED => std::mem::replace(&mut self.has_failed, true) || !self.has_run,
            code => code == WRONG_SETTINGS,
        };
        code.filter(|_| is_starting && is_lasting).map(NodeError::ServerFailed)
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::fs::Os;

    use super::*;

    fn in_node(relaunch: bool) -> InNode {
        InNode::new(watch::channel(relaunch).1, watch::Sender::new(Stage::Starting))
    }

    #[test]
    fn a_silent_server_is_killed_once_unless_restarts_are_off() {
        let kills =
            |node: &mut InNode, beats| (0..beats).filter(|_| node.is_hung_after(HUNG / 10, true)).count();
        let mut node = in_node(true);
        assert_eq!((1..20).find(|_| node.is_hung_after(HUNG, false)), Some(SLOW_START));
        assert_eq!(kills(&mut node, 9), 0);
        node.answered();
        assert_eq!(kills(&mut node, 9), 0);
        assert_eq!(kills(&mut node, 5), 1);
        assert_eq!(kills(&mut in_node(false), 50), 0);
    }

    #[test]
    fn a_node_gives_up_only_if_a_relaunch_cannot_help() {
        let data = tempfile::tempdir().unwrap();
        let (data, mut node) = (data.path(), in_node(true));
        assert!(matches!(node.gives_up(None, &Os, data), Some(NodeError::DirectoryLost)));
        std::fs::create_dir(data.join(NODE)).unwrap();
        assert!(matches!(node.gives_up(Some(1), &Os, data), Some(NodeError::ServerFailed(1))));
        // Killed, fenced, or with a full disk.
        assert!([None, Some(4), Some(5)].into_iter().all(|code| node.gives_up(code, &Os, data).is_none()));
        node.turned(true, false);
        node.starting_until = Instant::now() + HUNG * 60;
        assert!(matches!(node.gives_up(Some(1), &Os, data), Some(NodeError::ServerFailed(1))));
        node.starting_until = Instant::now();
        assert!(node.gives_up(Some(1), &Os, data).is_none());
        assert!(matches!(node.gives_up(Some(7), &Os, data), Some(NodeError::DirectoryLost)));
    }

    #[test]
    fn a_server_that_fails_soon_after_it_has_opened_its_data_gets_one_relaunch() {
        let data = tempfile::tempdir().unwrap();
        let (data, mut node) = (data.path(), in_node(true));
        std::fs::create_dir(data.join(NODE)).unwrap();
        node.turned(true, false);
        node.starting_until = Instant::now() + HUNG * 60;
        assert!(node.gives_up(Some(1), &Os, data).is_none());
        assert!(matches!(node.gives_up(Some(1), &Os, data), Some(NodeError::ServerFailed(1))));
    }
}
