//! The three tables of keys, for those who read many rows and need no values.

use quorate_service::codec::CodecError;
use quorate_service::{Service as _, Table};

use super::other;
use crate::counter::{self, Counter};
use crate::expiry::{self, End};
use crate::register::{self, Register};

pub(super) struct Source {
    pub(super) table: Table<Vec<u8>, ()>,
    /// Decodes the end of a row, without copying its value.
    pub(super) end_of: fn(&[u8]) -> Result<Option<End>, CodecError>,
}

pub(super) const COUNTERS: Source =
    Source { table: Table::of(Counter::NAME, counter::TABLE), end_of: end_of_number };
pub(super) const REGISTERS: Source =
    Source { table: Table::of(Register::NAME, register::TABLE), end_of: end_of_bytes };
pub(super) const OTHERS: Source =
    Source { table: Table::of(other::OWNER, other::TABLE), end_of: end_of_bytes };

fn end_of_number(record: &[u8]) -> Result<Option<End>, CodecError> {
    expiry::decode::<i64>(record).map(|(_, ending)| Some(ending?.end))
}

fn end_of_bytes(record: &[u8]) -> Result<Option<End>, CodecError> {
    expiry::decode::<&[u8]>(record).map(|(_, ending)| Some(ending?.end))
}
