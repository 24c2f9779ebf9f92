//! The events of the cluster: elections, failures, repairs and changes (design/observability.md).
//!
//! Events do not go through the log, because they matter most when it cannot commit. Each server
//! keeps a bounded list, and fetches the lists of the others. Servers that notice the same thing give
//! it the same id, so the lists converge without duplicates. No decision depends on an event.
//!
//! | file | job |
//! |---|---|
//! | `list` | merges events, and bounds their number |
//! | `journal` | this server's list, to which the other parts add |
//! | `file` | keeps the list over a restart |
//! | `peers` | fetches the other lists, and records who stops answering |
//! | `primary` | records elections, and times without a primary |
//! | `members` | records membership changes |

pub(crate) mod file;
pub(crate) mod journal;
mod list;
pub(crate) mod members;
pub(crate) mod peers;
pub(crate) mod primary;

use crate::error::NodeError;
use crate::message::events::{Cursor, EventId, EventPage, Phase};
use crate::node::Node;

impl Node {
    /// Returns the cluster's events that this server has learned of after `cursor`. With the cursor of
    /// another process, it returns all.
    ///
    /// # Errors
    /// When this server was removed, and so no longer gets events.
    pub fn events(&self, cursor: Option<Cursor>) -> Result<EventPage, NodeError> {
        self.parts
            .core
            .removed_error()
            .map_or_else(|| Ok(self.parts.events.journal.page(cursor, usize::MAX)), Err)
    }

    /// Records something that this server has done. `kind` is a word of the HTTP API.
    pub fn record_event(&self, kind: &str, cause: &str) {
        let id = EventId::new(format!("{kind}{}", self.node_id()), self.wall(), Phase::Begin);
        self.parts.events.journal.record_own(id, kind, cause);
    }
}
