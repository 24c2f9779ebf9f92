//! The keys of Redis as rows. The services `redis` and `quorate-keyspace` share them.
//!
//! - In database 0, a key with a valid name is a counter or a register. Every other key is an [`Other`].
//! - If a name has [both kinds](crate::kinds), the key has the counter's value, and a delete removes both.

mod census;
mod list;
mod other;
mod row;
mod source;

pub use self::census::{Size, key_class, key_tables};
pub(super) use self::list::{list, list_named};
pub(super) use self::other::{OWNER, Other, key_name, row_name};
pub(super) use self::row::{Name, Named, Row};

/// The service whose permissions cover these keys.
pub(super) const SERVICE: &str = "redis";
