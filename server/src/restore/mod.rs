//! Rebuilds a state from backups and their archive. This is internal to Quorate.
//!
//! `quorate_backup::Listing::lineage` decides what can be restored, and this module replays it. A replay
//! blocks its thread.
//!
//! | module | job |
//! |---|---|
//! | `catalog` | finds the cluster and the revision of a moment |
//! | `history` | reads and replays the archive of one cluster |
//! | `source` | holds a state as a local snapshot file |
//! | `tokens` | finds the tokens that were revoked after a state |
//! | `peers` | serves `--restore-from` and `--clone-from` |

mod catalog;
mod error;
mod history;
pub mod moment;
mod peers;
mod source;
mod tokens;

pub use self::catalog::Catalog;
pub use self::error::RestoreError;
pub use self::history::{Entry, History};
pub use self::moment::Moment;
pub use self::peers::PeerBackups;
pub use self::source::{Source, scratch};
pub use crate::backups::stored_locations;
