//! Failure detection and membership policy, as pure functions of the caller's observations.
//!
//! This crate is internal to Quorate, and its API can change in any release.
//!
//! - [`detect`] decides whether a silent peer is suspect or dead, maintains the view of all
//!   servers, and decides when a server process is launched again.
//! - [`epochs`] decides which cluster owns a backup location, and which must stop.
//! - [`health`] decides when a server hands over, is not ready, or refuses growth.
//! - [`membership`] derives the next membership change, and its reason, from the view and the state of
//!   the cluster.
//! - [`quorum`] says which voters can elect and commit.
//! - [`hashes`] describes how the state hashes of servers differ.
//!
//! This crate does no IO and uses no clock, randomness, processes or Raft. The detectors and the
//! replication manager in `quorate-agent` observe the cluster, pass their observations and the
//! time to this crate, and execute its decisions.
//!
//! # Example
//!
//! S3 has been dead for an hour, and S4 has caught up. One change replaces S3 by S4:
//!
//! ```
//! use std::time::Duration;
//!
//! use quorate_policy::membership::{Change, Member, Observation, Settings, plan};
//!
//! let hour = Duration::from_secs(3_600);
//! let live = |id: u64, voter: bool| Member {
//!     id,
//!     name: format!("S{id}"),
//!     witness: false,
//!     voter,
//!     view_dead: None,
//!     other: None,
//!     silent: None,
//!     steady: Some(hour),
//!     fenced: false,
//!     overdue: false,
//! };
//! let dead = Member { view_dead: Some(hour), silent: Some(hour), steady: None, ..live(3, true) };
//! let seen = Observation {
//!     settings: Settings { target_size: 3, stabilization: Duration::from_secs(10), relaunch: true },
//!     view: true,
//!     primary: Some(1),
//!     joint: false,
//!     members: vec![live(1, true), live(2, true), dead, live(4, false)],
//!     down: Vec::new(),
//!     strays: Vec::new(),
//!     refused: Vec::new(),
//! };
//! let (change, _why) = plan(&seen).change.expect("a change");
//! assert_eq!(change, Change::Replace { old: 3, new: 4 });
//! ```

pub mod detect;
pub mod elections;
pub mod epochs;
pub mod hashes;
pub mod health;
pub mod membership;
pub mod quorum;

/// A Raft node id. A server that returns with an empty disk gets a new one.
pub type NodeId = u64;
/// Milliseconds since the Unix epoch.
pub type Millis = u64;
