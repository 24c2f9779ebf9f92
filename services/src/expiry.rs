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
//! - An entry in [`DEADLINES`] is at or before the deadline. A write that postpones the deadline leaves
//!   the entry where it is, and the tick that reaches it moves it.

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
/// The tag of the extension that contains [`Ending::early_entry`]. Registers use the tag 2.
const EARLY_ENTRY: u32 = 3;

/// Before this cluster version, each change of a deadline moves its entry.
const EARLY_ENTRIES_SINCE: u32 = 4;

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

    /// The deadline of a key without a lease.
    fn uptime(self) -> Option<Millis> {
        match self {
            Self::At(deadline) | Self::Dated { deadline, .. } => Some(deadline),
            Self::Lease(_) => None,
        }
    }
}

/// The end of a row, and where an index has it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Ending {
    pub(super) end: End,
    /// The uptime of the entry in [`DEADLINES`], if that is before the deadline.
    early_entry: Option<Millis>,
}

/// A number in one of the two indexes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexEntry {
    Deadline(Millis),
    Lease(u64),
}

impl Ending {
    fn entry(self) -> IndexEntry {
        match self.end {
            End::At(deadline) | End::Dated { deadline, .. } => {
                IndexEntry::Deadline(self.early_entry.unwrap_or(deadline))
            }
            End::Lease(lease) => IndexEntry::Lease(lease),
        }
    }

    /// The ending of a row that had `previous`, and gets `end`.
    fn after(previous: Option<Self>, end: End, context: &Context<'_>) -> Self {
        let early_entry = match (previous.map(Self::entry), end.uptime()) {
            (Some(IndexEntry::Deadline(entry)), Some(deadline)) if entry < deadline => Some(entry),
            _ => None,
        };
        Self { end, early_entry: early_entry.filter(|_| context.cluster_version() >= EARLY_ENTRIES_SINCE) }
    }
}

/// Decodes the value of a record, which may borrow from it, and the end.
pub(super) fn decode<'a, T: Deserialize<'a>>(record: &'a [u8]) -> Result<(T, Option<Ending>), CodecError> {
    let mut rest = codec::body(record)?;
    let (value, mut end, mut early_entry) = (codec::take(&mut rest)?, None, None);
    if rest.is_empty() {
        return Ok((value, None));
    }
    for extension in codec::each_extension(rest) {
        match extension? {
            (END, mut content) => end = Some(codec::take(&mut content)?),
            (EARLY_ENTRY, mut content) => early_entry = Some(codec::take(&mut content)?),
            _ => {}
        }
    }
    Ok((value, end.map(|end| Ending { end, early_entry })))
}

/// What a row contains, such as the number of a counter.
pub(super) trait Content: PartialEq + Sized {
    /// Distinguishes a counter from a register of the same name.
    const TAG: char;
    const TABLE: Table<String, Self>;

    /// Appends the record, without the end.
    fn encode(&self, record: &mut Vec<u8>);

    fn decode(record: &[u8]) -> Result<(Self, Option<Ending>), CodecError>;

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
    ending: Option<Ending>,
    has_expired: bool,
}

impl<'a, V: Content> Slot<'a, V> {
    #[inline]
    pub(super) fn read(tables: &impl Extended, name: &'a String) -> Self {
        let (stored, ending) = tables.get_record(&V::TABLE, name, V::decode).unzip();
        let ending = ending.flatten();
        Self { name, stored, ending, has_expired: ending.is_some_and(|it| it.end.has_come(tables)) }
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
        self.ending.filter(|_| !self.has_expired).map(|ending| ending.end)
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
        self.store(tables, value, value.and(end).map(|end| Ending::after(self.ending, end, context)));
        if self.has_expired {
            V::emit_expiry(context, self.name);
        }
        V::emit_change(context, self.name, self.value(), value);
    }

    pub(super) fn remove(self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        self.write(tables, context, None, None);
    }

    #[inline]
    fn store(&self, tables: &mut Tables<'_>, value: Option<&V>, ending: Option<Ending>) {
        match value {
            _ if value == self.stored.as_ref() && ending == self.ending => return,
            Some(value) => tables.put_record(&V::TABLE, self.name, |record| {
                value.encode(record);
                if let Some(Ending { end, early_entry }) = &ending {
                    codec::extend(record, END, end);
                    if let Some(entry) = early_entry {
                        codec::extend(record, EARLY_ENTRY, entry);
                    }
                }
            }),
            None => tables.remove(&V::TABLE, self.name),
        }
        let [from, to] = [self.ending, ending].map(|ending| ending.map(Ending::entry));
        if from != to {
            self.move_in_indexes(tables, from, to);
        }
    }

    fn move_in_indexes(&self, tables: &mut Tables<'_>, from: Option<IndexEntry>, to: Option<IndexEntry>) {
        let tagged = || format!("{}{}", V::TAG, self.name);
        match from {
            Some(IndexEntry::Deadline(uptime)) => DEADLINES.remove(tables, uptime, tagged()),
            Some(IndexEntry::Lease(lease)) => LEASED.remove(tables, lease, tagged()),
            None => {}
        }
        match to {
            Some(IndexEntry::Deadline(uptime)) => DEADLINES.insert(tables, uptime, tagged()),
            Some(IndexEntry::Lease(lease)) => LEASED.insert(tables, lease, tagged()),
            None => {}
        }
    }
}

/// Removes a key whose entry in an index is due, or moves that entry to the key's later deadline.
/// Returns how many bytes it has read.
pub(super) fn settle_due<V: Content>(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: &str,
) -> usize {
    let name = name.to_owned();
    let slot = Slot::<V>::read(tables, &name);
    let size = slot.size();
    if let Some(Ending { end, early_entry: Some(_) }) = slot.ending.filter(|_| !slot.has_expired) {
        slot.store(tables, slot.value(), Some(Ending { end, early_entry: None }));
    } else {
        tables.check(slot.has_expired, "a key that is due in an index has expired");
        slot.remove(tables, context);
    }
    size
}

/// Returns the value of a key, or `None` if it is absent.
pub(super) fn get<V: Content>(view: &View<'_>, name: &String) -> Option<V> {
    Slot::read(view, name).into_value()
}

/// Like [`names::page`], without the keys that have expired.
pub(super) fn page<V: Content>(view: &View<'_>, listing: &Listing) -> Result<Page<V>, Refusal> {
    names::page_of_records(view, &V::TABLE, listing, |record| {
        let (value, ending) = V::decode(record)?;
        let is_live = ending.is_none_or(|ending| !ending.end.has_come(view));
        Ok(Listed { bytes: value.size(), value: is_live.then_some(value) })
    })
}

/// The uptime from which a tick may have rows to remove.
pub(super) fn next_deadline(view: &View<'_>) -> Option<Millis> {
    if locks::ended_leases(view, 1).is_empty() { DEADLINES.next(view) } else { Some(0) }
}
