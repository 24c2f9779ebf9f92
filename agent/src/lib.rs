//! The loops of the local fault detector (LFD), the global fault detector (GFD) and the replication
//! manager, alone or together in a [`node`]. `quorate_policy` makes their decisions, as pure code; this
//! crate does their IO, through a [`host`].
//!
//! This crate is internal to Quorate, and its API can change in any release. The crate `quorate`
//! re-exports the stable parts.

pub mod detectors;
pub mod host;
pub mod manager;
pub mod node;
pub mod process;
mod slow;
pub mod sometimes;
