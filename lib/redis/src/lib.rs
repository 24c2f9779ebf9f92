//! Redis's commands on strings and keys, without IO and without a clock.
//!
//! A request takes three steps:
//! 1. [`find`] looks up the command and counts its arguments. In a transaction, Redis reports these
//!    errors while it queues the command, and then refuses `EXEC`.
//! 2. [`Spec::parse`] turns the words into a [`Call`]. In a transaction, Redis reports these errors
//!    in the reply to `EXEC`, and runs the other commands.
//! 3. [`execute`] runs the call on a [`Keyspace`], or [`query`] runs a read on a [`Lookup`].
//!
//! The state machine, reads, transactions and scripts all use this interpreter. It runs inside
//! `apply`, so what a [`Call`] does must not change within a cluster version.
//!
//! This crate is internal to Quorate, and its API can change in any release.

mod call;
mod float;
mod glob;
mod keyspace;
mod limits;
mod parse;
mod read;
pub mod readable;
mod reply;
mod scan;
mod table;
#[cfg(test)]
mod tests;
mod time;
mod write;

pub use bytes::Bytes;

pub use self::call::{
    Access, Action, Call, Condition, ExpireIf, KeyName, NewTtl, Read, Scan, Target, Word, Write,
};
pub use self::glob::matches as glob_matches;
pub use self::keyspace::{Database, Entry, Key, Keyspace, Lookup, Page, Value, whole_number};
pub use self::limits::{
    DATABASES, MAX_KEY_BYTES, MAX_KEYS, MAX_LISTED_KEYS, MAX_REPLY_BYTES, MAX_VALUE_BYTES,
};
pub use self::parse::{Parsed, integer};
pub use self::read::query;
pub use self::reply::{MAX_REPLY_DEPTH, Protocol, Reply};
pub use self::scan::scan_page;
pub use self::table::{COMMANDS, REDIS_VERSION, Rejected, Spec, find};
pub use self::time::{Deadline, Expiry, Now, Time, Unit};
pub use self::write::execute;
