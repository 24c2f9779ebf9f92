//! The three tables of keys, for those who read many rows and need no values.

use quorate_service::Table;
use quorate_service::codec::CodecError;

use super::other;
use crate::expiry::End;
use crate::kinds::{self, Kind};

pub(super) struct Source {
    pub(super) table: Table<Vec<u8>, ()>,
    /// Decodes the end of a row, without copying its value.
    pub(super) end_of: fn(&[u8]) -> Result<Option<End>, CodecError>,
}

impl Source {
    const fn of(kind: &Kind) -> Self {
        Self { table: Table::of(kind.service, kind.table), end_of: kind.end_of }
    }
}

pub(super) const COUNTERS: Source = Source::of(&kinds::COUNTERS);
pub(super) const REGISTERS: Source = Source::of(&kinds::REGISTERS);
pub(super) const OTHERS: Source = Source { table: Table::of(other::OWNER, other::TABLE), ..REGISTERS };
