//! Whole clusters in one process, over a network that the tests control.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod support;

mod changes;
mod checkpoints;
mod copies;
mod elections;
mod forgeries;
mod log;
mod losses;
mod members;
mod panics;
mod partitions;
mod proposer;
mod reads;
mod removals;
mod reversions;
mod reworded;
mod scenarios;
mod secured;
mod slow_links;
mod snapshots;
mod syncs;
mod time;
mod witness;
