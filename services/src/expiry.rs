//! The rows of counters, registers and the other keys of Redis, which can expire. Every service reads
//! and writes them through this module.
//!
//! Expiry is lazy. A key is absent as soon as the [key time](Timed::key_time) reaches its deadline, or its
//! lease ends. The next tick or the next write removes its row and emits the event, whichever comes first.
//!
//! Invariants:
//! - The [`End`] of a key and its [stamp](revisions) are extensions of its own row, so a read takes one
//!   lookup. Other rows have the same bytes as before cluster version 3.
//! - A row has an entry in [`DEADLINES`] or [`LEASED`] if and only if it has that kind of end.
//! - An entry in [`DEADLINES`] is at or before the deadline. A write that postpones the deadline leaves
//!   the entry where it is, and the tick that reaches it moves it.

use quorate_service::codec::{self, CodecError};
use quorate_service::{Context, Extended, Millis, Refusal, Table, Tables, Timed, View};
use serde::{Deserialize, Serialize};

use super::index::Deadlines;
pub(super) use super::leased::{LEASED, SERVICE};
use super::names::{self, Listed, Listing, Page};
use super::{locks, revisions};

/// Keys by their deadline. As in [`LEASED`], the names begin with [`Content::TAG`].
pub(super) const DEADLINES: Deadlines = Deadlines::of(SERVICE).counting_outages();

/// The tag of the extension that contains the [`End`].
const END: u32 = 1;
/// The tag of the extension that contains [`Ending::early_entry`]. Registers use the tag 2.
const EARLY_ENTRY: u32 = 3;
/// The tag of the extension that contains the stamp, and then the [`End`] if there is one. Sharing a tag keeps a
/// small counter with a TTL within the bytes that the store holds without an allocation.
const STAMP: u32 = 4;

/// Before this cluster version, each change of a deadline moves its entry.
const EARLY_ENTRIES_SINCE: u32 = 4;

/// When a key expires. Stored by position.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum End {
    /// At this key time.
    At(Millis),
    /// When this lease ends.
    Lease(u64),
    /// At the key time `deadline`, which a client gave as this Unix time.
    Dated { deadline: Millis, unix: Millis },
}

impl End {
    /// The key time at which the key expires, unless its lease is renewed. `None` if it has expired.
    pub(super) fn deadline(self, tables: &impl Timed) -> Option<Millis> {
        match self {
            Self::At(deadline) | Self::Dated { deadline, .. } => {
                (!tables.has_key_time_passed(deadline)).then_some(deadline)
            }
            Self::Lease(lease) => {
                locks::lease_deadline(tables, lease).map(|uptime| uptime + tables.downtime())
            }
        }
    }

    /// The time until the key expires. `None` if it has expired.
    pub(super) fn ttl(self, tables: &impl Timed) -> Option<Millis> {
        self.deadline(tables).map(|deadline| deadline.saturating_sub(tables.key_time()))
    }

    pub(super) fn has_come(self, tables: &impl Timed) -> bool {
        self.deadline(tables).is_none()
    }

    /// The deadline of a key without a lease.
    fn own_deadline(self) -> Option<Millis> {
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
    /// The key time of the entry in [`DEADLINES`], if that is before the deadline.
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
        let early_entry = match (previous.map(Self::entry), end.own_deadline()) {
            (Some(IndexEntry::Deadline(entry)), Some(deadline)) if entry < deadline => Some(entry),
            _ => None,
        };
        Self { end, early_entry: early_entry.filter(|_| context.cluster_version() >= EARLY_ENTRIES_SINCE) }
    }
}

/// What a row has besides its value.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Extras {
    ending: Option<Ending>,
    stamp: Option<u64>,
}

impl Extras {
    pub(super) fn end(self) -> Option<End> {
        self.ending.map(|ending| ending.end)
    }

    pub(super) fn revision(self, tables: &impl Timed) -> u64 {
        self.stamp.unwrap_or_else(|| revisions::of_unstamped(tables))
    }

    fn encode(self, record: &mut Vec<u8>) {
        match (self.stamp, self.end()) {
            (Some(stamp), end) => codec::extend_with(record, STAMP, |record| {
                codec::push_number(stamp, record);
                if let Some(end) = end {
                    codec::push_item(&end, record);
                }
            }),
            (None, Some(end)) => codec::extend(record, END, &end),
            (None, None) => {}
        }
        if let Some(entry) = self.ending.and_then(|ending| ending.early_entry) {
            codec::extend(record, EARLY_ENTRY, &entry);
        }
    }
}

/// Decodes a record. The value may borrow from it.
#[inline]
pub(super) fn decode<'a, T: Deserialize<'a>>(record: &'a [u8]) -> Result<(T, Extras), CodecError> {
    let mut rest = codec::body(record)?;
    let value = codec::take(&mut rest)?;
    let (mut end, mut early_entry, mut stamp) = (None, None, None);
    for extension in codec::each_extension(rest) {
        match extension? {
            (STAMP, mut content) => {
                stamp = Some(codec::take_number(&mut content)?);
                if !content.is_empty() {
                    end = Some(codec::take(&mut content)?);
                }
            }
            (END, mut content) => end = Some(codec::take(&mut content)?),
            (EARLY_ENTRY, mut content) => early_entry = Some(codec::take(&mut content)?),
            _ => {}
        }
    }
    Ok((value, Extras { ending: end.map(|end| Ending { end, early_entry }), stamp }))
}

/// What a row contains, such as the number of a counter.
pub(super) trait Content: PartialEq + Sized {
    /// Distinguishes a counter from a register of the same name.
    const TAG: char;
    const TABLE: Table<String, Self>;

    /// Appends the record, without the [`Extras`].
    fn encode(&self, record: &mut Vec<u8>);

    fn decode(record: &[u8]) -> Result<(Self, Extras), CodecError>;

    /// The size in bytes.
    fn size(&self) -> usize;

    /// Emits the event of a write, if it is a change. `None` stands for an absent key.
    fn emit_change(context: &mut Context<'_>, name: &str, previous: Option<&Self>, new: Option<&Self>);

    fn emit_expiry(context: &mut Context<'_>, name: &str);

    /// Runs after the row `name` was removed.
    fn removed(_tables: &mut Tables<'_>, _context: &mut Context<'_>, _name: &String) {}
}

/// A key that was read in order to change it.
pub(super) struct Slot<'a, V> {
    name: &'a String,
    /// The row, which may have expired.
    stored: Option<V>,
    extras: Extras,
    /// That of the row, or 0.
    revision: u64,
    has_expired: bool,
}

impl<'a, V: Content> Slot<'a, V> {
    #[inline]
    pub(super) fn read(tables: &impl Extended, name: &'a String) -> Self {
        let (stored, extras) = tables.get_record(&V::TABLE, name, V::decode).unzip();
        let revision = extras.map_or(0, |extras| extras.revision(tables));
        let extras = extras.unwrap_or_default();
        Self {
            name,
            stored,
            extras,
            revision,
            has_expired: extras.end().is_some_and(|end| end.has_come(tables)),
        }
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
        if self.has_expired { None } else { self.extras.end() }
    }

    /// The revision of the last write; 0 if the key is absent.
    pub(super) fn revision(&self) -> u64 {
        if self.has_expired { 0 } else { self.row_revision() }
    }

    /// Like [`Self::revision`], also for a row that has expired.
    pub(super) fn row_revision(&self) -> u64 {
        self.revision
    }

    #[inline]
    fn next_stamp(&self, context: &mut Context<'_>) -> Option<u64> {
        revisions::stamp(context, self.extras.stamp.unwrap_or(u64::from(self.stored.is_some())))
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
        match value {
            Some(value) => {
                let ending = end.map(|end| Ending::after(self.extras.ending, end, context));
                let stamp = self.next_stamp(context);
                self.store(tables, value, Extras { ending, stamp });
            }
            None if self.stored.is_some() => self.erase(tables, context),
            None => {}
        }
        if self.has_expired {
            V::emit_expiry(context, self.name);
        }
        V::emit_change(context, self.name, self.value(), value);
    }

    pub(super) fn remove(self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        self.write(tables, context, None, None);
    }

    /// Gives a key that exists the revision of this command, and changes nothing else.
    pub(super) fn touch(self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        if let Some(value) = self.value() {
            let stamp = self.next_stamp(context);
            self.store(tables, value, Extras { stamp, ..self.extras });
        }
    }

    #[inline]
    fn store(&self, tables: &mut Tables<'_>, value: &V, extras: Extras) {
        if extras == self.extras && Some(value) == self.stored.as_ref() {
            return;
        }
        tables.put_record(&V::TABLE, self.name, |record| {
            value.encode(record);
            extras.encode(record);
        });
        if extras.ending != self.extras.ending {
            self.move_in_indexes(tables, extras.ending);
        }
    }

    fn erase(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        tables.remove(&V::TABLE, self.name);
        self.move_in_indexes(tables, None);
        if let Some(stamp) = self.extras.stamp {
            revisions::note_removal(tables, self.name, stamp);
        }
        V::removed(tables, context, self.name);
    }

    fn move_in_indexes(&self, tables: &mut Tables<'_>, ending: Option<Ending>) {
        let [from, to] = [self.extras.ending, ending].map(|ending| ending.map(Ending::entry));
        if from == to {
            return;
        }
        let tagged = || format!("{}{}", V::TAG, self.name);
        match from {
            Some(IndexEntry::Deadline(time)) => DEADLINES.remove(tables, time, tagged()),
            Some(IndexEntry::Lease(lease)) => LEASED.remove(tables, lease, tagged()),
            None => {}
        }
        match to {
            Some(IndexEntry::Deadline(time)) => DEADLINES.insert(tables, time, tagged()),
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
    if let (Some(value), Some(Ending { end, early_entry: Some(_) })) = (slot.value(), slot.extras.ending) {
        // This is no write of a client, so the stamp stays.
        slot.store(tables, value, Extras { ending: Some(Ending { end, early_entry: None }), ..slot.extras });
    } else {
        tables.check(slot.has_expired, "a key that is due in an index has expired");
        slot.remove(tables, context);
    }
    size
}

/// Like [`names::page`], without the keys that have expired.
pub(super) fn page<V: Content>(view: &View<'_>, listing: &Listing) -> Result<Page<(V, Extras)>, Refusal> {
    names::page_of_records(view, &V::TABLE, listing, |record| {
        let (value, extras) = V::decode(record)?;
        let is_live = extras.end().is_none_or(|end| !end.has_come(view));
        Ok(Listed { bytes: value.size(), value: is_live.then_some((value, extras)) })
    })
}

/// The uptime from which a tick may have rows to remove.
pub(super) fn next_deadline(view: &View<'_>) -> Option<Millis> {
    if locks::ended_leases(view, 1).is_empty() { DEADLINES.next(view) } else { Some(0) }
}
