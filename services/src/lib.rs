#![doc = include_str!("../README.md")]

pub mod chat;
pub mod counter;
pub mod exchange;
pub mod jobs;
pub mod keys;
pub mod keyspace;
pub mod kv;
pub mod limits;
pub mod locks;
pub mod queues;
#[doc(hidden)]
pub mod records;
pub mod redis;
pub mod register;
pub mod schedules;

mod appended;
mod blocks;
mod buckets;
mod expiry;
mod index;
mod kinds;
mod leased;
mod letters;
mod names;
mod revisions;
#[cfg(feature = "schemas")]
mod schemas;
mod strings;
mod tokens;

#[cfg(test)]
mod tests;

#[doc(hidden)]
pub use self::kinds::{SharedNames, is_shared, shared_names};
pub use self::names::{DEFAULT_NAME, Listing};
