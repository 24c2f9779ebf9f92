//! The services that come with Quorate: types of their commands, replies, queries and answers, and
//! the logic that applies them.
//!
//! The services depend on nothing that could differ between replicas: no disk, network, clock or
//! randomness.
//!
//! ```
//! use quorate_services::counter::Command;
//!
//! let add = Command::Add { name: "hits".to_owned(), amount: 5 };
//! assert_eq!(serde_json::to_string(&add).unwrap(), r#"{"add":{"name":"hits","amount":5}}"#);
//! ```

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
mod leased;
mod letters;
mod names;
#[cfg(feature = "schemas")]
mod schemas;
mod strings;
mod tokens;

#[cfg(test)]
mod tests;

pub use self::names::{DEFAULT_NAME, Listing};
