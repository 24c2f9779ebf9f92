//! The disk of one server: the delta log, the tables with their flushes and snapshots, and the
//! identity. This crate runs the [machine](quorate_machine) on them, and implements openraft's log
//! storage and state machine.
//!
//! This crate is internal to Quorate, and its API can change in any release.
//!
//! Nothing in this crate opens a socket or knows about clients. A server's directory is created
//! once ([`node_disk::create`]), then opened at each start ([`node_disk::open`]):
//!
//! ```no_run
//! use std::path::Path;
//!
//! use quorate_machine::Registry;
//! use quorate_storage::log::LogOptions;
//! use quorate_storage::node_disk::{self, DiskError};
//!
//! /// Must run within a tokio runtime.
//! fn show(dir: &Path) -> Result<(), DiskError> {
//!     let disk = node_disk::open(dir, Registry::new(), &LogOptions::default())?;
//!     let applied = disk.state.applied().borrow().revision;
//!     println!("{} has applied the log up to revision {applied}", disk.identity.name);
//!     Ok(())
//! }
//! ```

pub mod data_size;
pub mod fence;
pub mod files;
pub mod fs;
pub mod identity;
pub mod log;
pub mod medium;
pub mod node_disk;
pub mod observer;
pub mod offline;
pub mod presence;
pub mod raft_types;
pub mod ram;
pub mod rows;
pub mod runtime;
pub mod simulated;
pub mod snapshot;
pub mod sometimes;
pub mod state_machine;
pub mod store;
pub mod task;

/// The format version of a new directory. Release 0.2.0 can open it.
pub const FORMAT_VERSION: u32 = 6;

/// The format version of a directory whose tables keep large values in a separate file. A directory
/// gets it after its cluster has finalized version 3. A directory with a later version is refused.
pub const NEWEST_FORMAT_VERSION: u32 = 7;

/// The oldest format version that this crate reads. [`node_disk::open`] converts such a directory.
pub const OLDEST_FORMAT_VERSION: u32 = 5;
