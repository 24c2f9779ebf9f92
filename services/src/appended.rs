//! A field that was appended to a released reply.
//!
//! Sessions store replies by position, and their bytes must not change before the upgrade is finalized. So such a
//! field comes last in its reply, is left out while it is empty, and is read with [`or_default`].

use serde::{Deserialize, Deserializer};

/// Reads the field, unless the record ends before it.
pub(crate) fn or_default<'de, T, D>(deserializer: D) -> Result<T, D::Error>
where
    T: Deserialize<'de> + Default,
    D: Deserializer<'de>,
{
    let has_names = deserializer.is_human_readable();
    T::deserialize(deserializer).or_else(|error| if has_names { Err(error) } else { Ok(T::default()) })
}
