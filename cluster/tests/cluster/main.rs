//! Whole clusters in one process, in scripted scenarios.
//!
//! The network, the disks and the time are simulated, so the speed of the machine changes nothing.
//! Only [`real_disks`] uses real files, threads and time. Random scenarios are in tests/sim/.
//!
//! Election timeouts follow from a fixed seed; `QUORATE_TEST_SEED=2` selects other ones. Hash maps
//! and the `select!` of libraries stay random, so two runs can still differ in details.
//!
//! Simulated time passes only while all tasks wait. A test that never ends has found a busy loop.

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod succession;
mod support;

mod absences;
mod bootstrap;
mod changes;
mod checkpoints;
mod copies;
mod elections;
mod events;
mod flushes;
mod forgeries;
mod lag;
mod late_replies;
mod log;
mod losses;
mod members;
mod mode;
mod moves;
mod overload;
mod packet_sizes;
mod panics;
mod partitions;
mod proposer;
mod reads;
mod real_disks;
mod removals;
mod reversions;
mod reworded;
mod secured;
mod slow_links;
mod snapshots;
mod space;
mod syncs;
mod time;
mod uptime;
mod weather;
mod witness;
