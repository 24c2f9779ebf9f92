//! The limits of a call, and their errors.

use crate::reply::Reply;

/// The number of databases. They are numbered from 0.
pub const DATABASES: u8 = 16;
/// Maximum size of a key. A longer key is absent, and cannot be created.
pub const MAX_KEY_BYTES: usize = 1 << 10;
/// Maximum size of a value.
pub const MAX_VALUE_BYTES: usize = 1 << 20;
/// Maximum number of keys that one call names.
pub const MAX_KEYS: usize = 10_000;
/// Maximum number of keys that [`query`](crate::query) visits for `KEYS`.
pub const MAX_LISTED_KEYS: usize = 10_000;
/// Maximum size of the values in the reply to `MGET`, and of the keys in the reply to `KEYS`.
pub const MAX_REPLY_BYTES: usize = 4 << 20;

pub(crate) fn check_database(database: u8) -> Result<(), Reply> {
    if database < DATABASES { Ok(()) } else { Err(no_such_database()) }
}

pub(crate) fn no_such_database() -> Reply {
    Reply::error("DB index is out of range")
}

pub(crate) fn check_key(key: &[u8]) -> Result<(), Reply> {
    match key.len() {
        ..=MAX_KEY_BYTES => Ok(()),
        bytes => {
            Err(Reply::error(format!("the key has {bytes} bytes, and may have at most {MAX_KEY_BYTES}")))
        }
    }
}

/// The error begins with the words of Redis, which has a higher limit.
pub(crate) fn check_value(bytes: usize) -> Result<(), Reply> {
    if bytes <= MAX_VALUE_BYTES {
        return Ok(());
    }
    Err(Reply::error(format!(
        "string exceeds maximum allowed size: the value has {bytes} bytes, and may have at most \
         {MAX_VALUE_BYTES}"
    )))
}

pub(crate) fn check_count(keys: usize) -> Result<(), Reply> {
    if keys <= MAX_KEYS {
        return Ok(());
    }
    Err(Reply::error(format!("a command takes at most {MAX_KEYS} keys; send several commands")))
}
