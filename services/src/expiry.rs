//! The rows of counters, registers and the other keys of Redis, which can expire. Every service reads
//! and writes them through this module.
//!
//! Expiry is lazy. A key is absent as soon as the logged uptime reaches its deadline, or its lease
//! ends. The next tick or the next write removes its row and emits the event, whichever comes first.
//!
//! Invariants:
//! - The [`End`] of a key is an extension of its own row, so a read takes one lookup. Other rows have
//!   the same bytes as before cluster version 3.
//! - A row has an entry in [`DEADLINES`] or [`LEASED`] if and only if it has that kind of end.

use quorate_service::codec::{self, CodecError};
use quorate_service::{Context, Extended, Millis, Refusal, Table, Tables, Timed, View};
use serde::{Deserialize, Serialize};

use super::index::Deadlines;
pub(super) use super::leased::{LEASED, SERVICE};
use super::locks;
use super::names::{self, Listed, Listing, Page};

/// Keys by their deadline. As in [`LEASED`], the names begin with [`Content::TAG`].
pub(super) const DEADLINES: Deadlines = Deadlines::of(SERVICE);

/// The tag of the extension that contains the [`End`].
const END: u32 = 1;

/// When a key expires. Stored by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum End {
    /// At this uptime.
    At(Millis),
    /// When this lease ends.
    Lease(u64),
    /// At the uptime `deadline`, which a client gave as this Unix time.
    Dated { deadline: Millis, unix: Millis },
}

impl End {
    /// The uptime at which the key expires, unless its lease is renewed. `None` if it has expired.
    pub(super) fn deadline(self, tables: &impl Timed) -> Option<Millis> {
        match self {
            Self::At(deadline) | Self::Dated { deadline, .. } => {
                (!tables.has_passed(deadline)).then_some(deadline)
            }
            Self::Lease(lease) => locks::lease_deadline(tables, lease),
        }
    }

    pub(super) fn has_come(self, tables: &impl Timed) -> bool {
        self.deadline(tables).is_none()
    }
}

/// Decodes the value of a record, which may borrow from it, and the end.
pub(super) fn decode<'a, T: Deserialize<'a>>(record: &'a [u8]) -> Result<(T, Option<End>), CodecError> {
    codec::decode_extended(record, END)
}

/// What a row contains, such as the number of a counter.
pub(super) trait Content: PartialEq + Sized {
    /// Distinguishes a counter from a register of the same name.
    const TAG: char;
    const TABLE: Table<String, Self>;

    /// Appends the record, without the end.
    fn encode(&self, record: &mut Vec<u8>);

    fn decode(record: &[u8]) -> Result<(Self, Option<End>), CodecError>;

    /// The size in bytes.
    fn size(&self) -> usize;

    /// Emits the event of a write, if it is a change. `None` stands for an absent key.
    fn emit_change(context: &mut Context<'_>, name: &str, previous: Option<&Self>, new: Option<&Self>);

    fn emit_expiry(context: &mut Context<'_>, name: &str);
}

/// A key that was read in order to change it.
pub(super) struct Slot<'a, V> {
    name: &'a String,
    /// The row, which may have expired.
    stored: Option<V>,
    end: Option<End>,
    has_expired: bool,
}

impl<'a, V: Content> Slot<'a, V> {
    #[inline]
    pub(super) fn read(tables: &impl Extended, name: &'a String) -> Self {
        let (stored, end) = tables.get_record(&V::TABLE, name, V::decode).unzip();
        let end = end.flatten();
        Self { name, stored, end, has_expired: end.is_some_and(|end| end.has_come(tables)) }
    }

    /// The value; `None` if the key is absent.
    pub(super) fn value(&self) -> Option<&V> {
        self.stored.as_ref().filter(|_| !self.has_expired)
    }

    pub(super) fn into_value(self) -> Option<V> {
        self.stored.filter(|_| !self.has_expired)
    }

    /// The end of the key; `None` if it is absent, or never expires.
    pub(super) fn end(&self) -> Option<End> {
        self.end.filter(|_| !self.has_expired)
    }

    /// How many bytes were read.
    pub(super) fn size(&self) -> usize {
        self.stored.as_ref().map_or(0, V::size)
    }

    /// Gives the key this value and this end, and emits the events. `None` removes the key.
    #[inline]
    pub(super) fn write(
        self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        value: Option<&V>,
        end: Option<End>,
    ) {
        let end = value.and(end);
        match value {
            _ if value == self.stored.as_ref() && end == self.end => {}
            Some(value) => tables.put_record(&V::TABLE, self.name, |record| {
                value.encode(record);
                if let Some(end) = &end {
                    codec::extend(record, END, end);
                }
            }),
            None => tables.remove(&V::TABLE, self.name),
        }
        if end != self.end {
            self.move_in_indexes(tables, end);
        }
        if self.has_expired {
            V::emit_expiry(context, self.name);
        }
        V::emit_change(context, self.name, self.value(), value);
    }

    pub(super) fn remove(self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        self.write(tables, context, None, None);
    }

    fn move_in_indexes(&self, tables: &mut Tables<'_>, end: Option<End>) {
        let tagged = || format!("{}{}", V::TAG, self.name);
        match self.end {
            Some(End::At(deadline) | End::Dated { deadline, .. }) => {
                DEADLINES.remove(tables, deadline, tagged());
            }
            Some(End::Lease(lease)) => LEASED.remove(tables, lease, tagged()),
            None => {}
        }
        match end {
            Some(End::At(deadline) | End::Dated { deadline, .. }) => {
                DEADLINES.insert(tables, deadline, tagged());
            }
            Some(End::Lease(lease)) => LEASED.insert(tables, lease, tagged()),
            None => {}
        }
    }
}

/// Removes the row of a key that has expired. Returns how many bytes it has read.
pub(super) fn remove_expired<V: Content>(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: &str,
) -> usize {
    let name = name.to_owned();
    let slot = Slot::<V>::read(tables, &name);
    tables.check(slot.has_expired, "a key that is due in an index has expired");
    let size = slot.size();
    slot.remove(tables, context);
    size
}

/// Returns the value of a key, or `None` if it is absent.
pub(super) fn get<V: Content>(view: &View<'_>, name: &String) -> Option<V> {
    Slot::read(view, name).into_value()
}

/// Like [`names::page`], without the keys that have expired.
pub(super) fn page<V: Content>(view: &View<'_>, listing: &Listing) -> Result<Page<V>, Refusal> {
    names::page_of_records(view, &V::TABLE, listing, |record| {
        let (value, end) = V::decode(record)?;
        Ok(Listed { bytes: value.size(), value: end.is_none_or(|end| !end.has_come(view)).then_some(value) })
    })
}

/// The uptime from which a tick may have rows to remove.
pub(super) fn next_deadline(view: &View<'_>) -> Option<Millis> {
    if locks::ended_leases(view, 1).is_empty() { DEADLINES.next(view) } else { Some(0) }
}
