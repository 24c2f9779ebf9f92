//! The keys that are neither counters nor registers. They emit no events.
//!
//! The name of a row has one character for the database, and one for each byte of the key. That keeps
//! the order, and lets the indexes of [`expiry`] hold the name as a text. The first character is a control
//! character, so no counter or register has such a name.

use quorate_redis::{Bytes, Key};
use quorate_service::codec::{self, CodecError, Raw};
use quorate_service::{Context, Table};

use crate::expiry::{self, Content, Extras};

/// The service that owns the table.
pub(crate) const OWNER: &str = "quorate-keyspace";
pub(super) const TABLE: &str = "others";

/// The value of such a key.
#[derive(PartialEq)]
pub(crate) struct Other(pub(crate) Bytes);

impl Content for Other {
    const TAG: char = 'o';
    const TABLE: Table<String, Self> = Table::of(OWNER, TABLE);

    fn encode(&self, record: &mut Vec<u8>) {
        codec::encode_into(&Raw(&self.0), record);
    }

    fn decode(record: &[u8]) -> Result<(Self, Extras), CodecError> {
        expiry::decode(record).map(|(bytes, extras)| (Self(Bytes::copy_from_slice(bytes)), extras))
    }

    fn size(&self) -> usize {
        self.0.len()
    }

    fn emit_change(_: &mut Context<'_>, _: &str, _: Option<&Self>, _: Option<&Self>) {}

    fn emit_expiry(_: &mut Context<'_>, _: &str) {}
}

/// The name of a key's row.
pub(crate) fn row_name(key: Key<'_>) -> String {
    [key.database].iter().chain(key.name).copied().map(char::from).collect()
}

/// The key that a row's name stands for, without the database.
pub(crate) fn key_name(row_name: &[u8]) -> Vec<u8> {
    String::from_utf8_lossy(row_name).chars().skip(1).map(|byte| byte as u8).collect()
}
