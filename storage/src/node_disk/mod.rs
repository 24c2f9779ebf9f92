//! A server's directory: creating it, opening it, and the errors that prevent either.
//!
//! ```text
//! DIR/identity.json   cluster id, node id and name
//! DIR/log/            the delta log
//! DIR/log-new/        exists only while a log of an older format is being converted
//! DIR/log-mark        where the log on disk ended; a log that ends earlier has lost records
//! DIR/state           -> state-N/, a sled store: tables and position; only flushes write it
//! DIR/snapshots/      files for peers and backups; not needed to start
//! DIR/incomplete      exists only while the directory is being created
//! DIR/fenced.json     exists if this replica must not start again: it lost acknowledged entries
//! DIR/set-aside/      the fenced replica, after the server has rejoined
//! DIR/log-damaged/    the old log, after a damaged one was replaced
//! DIR/predecessor.json  after a recovery: the servers of the old cluster, which this one stops
//! DIR/secrets         the keys of a server in a secured cluster
//! DIR/admin.token     the token of the first administrator, in the directory of the first server
//! DIR/held            exists while an operator holds the server down; for its fault detector only
//! DIR/node/           the settings of `quorate node`, and its copy of the members' addresses
//! ```

mod contents;
mod creation;
mod error;
mod log_repair;
mod opening;

pub use self::contents::{check_new, check_new_on, inhabited, inhabited_on};
pub use self::creation::{Founding, create, create_on};
pub(crate) use self::creation::{begin, complete};
pub use self::error::DiskError;
pub(crate) use self::error::io_at;
pub use self::log_repair::LogRepair;
pub(crate) use self::log_repair::Means;
pub(crate) use self::opening::open_with;
pub use self::opening::{NodeDisk, mend_log, open, open_on};
pub use crate::fs::free_bytes;
