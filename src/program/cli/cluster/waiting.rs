//! What the commands with `--wait` have in common.

use std::time::Duration;

use crate::cli::text::output::Output;
use crate::cli::text::terminal::whole;

/// Pause between two polls of the cluster.
pub(super) const PAUSE: Duration = Duration::from_millis(500);

/// Prints the reason for a wait whenever it changes.
#[derive(Default)]
pub(super) struct WaitNotes {
    last: String,
}

impl WaitNotes {
    pub(super) fn note(&mut self, reason: String) {
        if reason != self.last {
            Output::note(&format!("waiting: {}", whole(reason.clone())));
            self.last = reason;
        }
    }
}
