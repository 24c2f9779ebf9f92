//! Everything that runs between servers: the Raft node, the peer transport, consistent reads,
//! joining and membership changes.
//!
//! This crate is internal to Quorate, and its API can change in any release.
//!
//! The server crate uses one type, [`node::Node`]: it starts the node, proposes commands, reads the
//! state, changes the membership and stops the node. This crate knows nothing about HTTP or
//! clients.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use quorate_cluster::error::NodeError;
//! use quorate_cluster::node::{Node, ReadLevel};
//! use quorate_machine::delta::Command;
//! use tokio::time::Instant;
//!
//! /// Applies a command, then returns a revision that includes it and all earlier commands.
//! async fn write_and_read(node: &Node, command: Command) -> Result<u64, NodeError> {
//!     let deadline = Instant::now() + Duration::from_secs(5);
//!     let outcome = node.propose(command, deadline).await?;
//!     node.read_point(ReadLevel::Linearizable, deadline).await?;
//!     Ok(node.state().applied().borrow().revision.max(outcome.revision))
//! }
//! ```

pub mod clock;
pub mod error;
pub mod failure;
pub mod founding;
pub mod message;
pub mod node;
pub mod open_files;
pub mod repeated;
pub mod sometimes;
pub mod stages;
pub mod subject;
pub mod transport;

mod acknowledged;
mod confirmations;
mod contacts;
mod downtime;
pub mod key_files;
mod raft_network;
mod terms;
mod timing;
mod uptime;

/// The newest version of the peer protocol that this build reads.
pub const PROTOCOL_VERSION: u8 = 4;
/// The oldest version that it reads. It sends frames in this one, so that the previous release can read them.
pub const OLDEST_PROTOCOL_VERSION: u8 = 4;
