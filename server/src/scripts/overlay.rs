//! The keys as a job sees them: its own writes, over the pending effects of earlier jobs, over the
//! committed state.
//!
//! Invariant: whatever a job has read from the two lower layers is one of its conditions. So a
//! transaction is right wherever it lands in the log, even if the pending effects never get there.
//!
//! A listing has too many keys for that. The job's turn keeps commands from adding or removing any, and
//! [a few conditions](Overlay::guard_listings) fail if one has expired.
//!
//! A job that only lists and deletes needs no condition for the keys that it deletes. If it exceeds the
//! limits of a transaction, it becomes a [sweep](crate::sweep).

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use quorate_lua::Aborted;
use quorate_redis::{
    DATABASES, Database, Deadline, Entry, Expiry, Key, KeyName, Keyspace, Lookup, Now, Page, Value,
};
use quorate_services::keyspace::{Condition, Effect, Ends, MAX_OPERATIONS};

use super::keys::Keys;
use super::replica::Replica;
use crate::sweep::{Deletion, MAX_BULK_KEYS};

/// Maximum size of the values that a job reads from the lower layers, plus its largest write to each key.
const MAX_BYTES: usize = 32 << 20;
/// Maximum size of the keys of a listing, or of a sweep. The latter travel in one message.
pub(super) const MAX_NAME_BYTES: usize = 16 << 20;
/// Maximum number of prefixes that a job lists. During its turn, each command is compared with all.
const MAX_PREFIXES: usize = 64;
/// The number of keys that a flush lists at once.
const FLUSH_PAGE: usize = 1_000;

type Name = (Database, Bytes);

/// The state of a key.
#[derive(Clone)]
struct Version {
    entry: Option<Entry>,
    /// How a condition recognises the deadline. That of `entry` is an estimate until `apply`.
    ends: Ends,
}

impl Version {
    const ABSENT: Self = Self { entry: None, ends: Ends::Never };
}

/// Keeps the effects of a transaction pending. Drop it when the outcome is known.
pub(super) type Claim = Arc<()>;

/// The effects of transactions that have no outcome yet.
#[derive(Default)]
pub(super) struct Pending(BTreeMap<Name, (Version, Weak<()>)>);

impl Pending {
    pub(super) fn forget_settled(&mut self) {
        self.0.retain(|_, (_, claim)| claim.strong_count() > 0);
    }

    /// Lets later jobs see the writes.
    pub(super) fn add(&mut self, writes: Writes) -> Claim {
        let claim = Claim::default();
        for (name, version, _) in writes.0 {
            self.0.insert(name, (version, Arc::downgrade(&claim)));
        }
        claim
    }
}

/// The last write to each key.
#[derive(Default)]
pub(super) struct Writes(Vec<(Name, Version, Expiry)>);

impl Writes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The writes of a sweep.
    pub(super) fn deletions(&self) -> Vec<Deletion> {
        let deletion = |writes: &[(Name, Version, Expiry)]| {
            let ((database, _), ..) = writes[0];
            let keys = writes.iter().map(|((_, key), ..)| KeyName::from(&key[..])).collect();
            Deletion { database, keys }
        };
        self.0.chunk_by(|((one, _), ..), ((next, _), ..)| one == next).map(deletion).collect()
    }

    pub(super) fn effects(&self) -> Vec<Effect> {
        let effect = |((database, key), version, expiry): &(Name, Version, Expiry)| {
            let (database, key, expiry) = (*database, key.clone(), *expiry);
            match version.entry.clone() {
                Some(entry) => Effect::Put { database, key, value: entry.value.into_bytes(), expiry },
                None => Effect::Remove { database, key },
            }
        };
        self.0.iter().map(effect).collect()
    }
}

/// What a job has done.
#[derive(Default)]
pub(super) struct Trace {
    pub(super) conditions: Vec<Condition>,
    /// The prefixes that it has listed.
    pub(super) listed: BTreeSet<Bytes>,
    /// Whether it must run again in a turn: it was stopped at a listing, or a listed key has expired.
    pub(super) needs_turn: bool,
    /// The cursor at which it was stopped, because only another server can know it.
    pub(super) needs_cursor: Option<u64>,
    /// Whether it has read something that is not committed.
    pub(super) saw_pending: bool,
    /// Whether it has deleted too much for a transaction. Then the conditions are incomplete.
    pub(super) is_sweep: bool,
    pub(super) writes: Writes,
}

impl Trace {
    /// The keys on which the job's result depends.
    pub(super) fn keys(&self) -> Keys {
        let names = self.conditions.iter().map(|condition| condition.key.clone()).collect();
        Keys { names, prefixes: self.listed.clone() }
    }
}

/// A key that the job has read or written.
struct Used {
    version: Version,
    /// The expiry of its effect, if the job has written it.
    written: Option<Expiry>,
    /// The size of its largest value so far.
    bytes: usize,
}

/// What a run of a job may do.
#[derive(Clone, Copy)]
pub(super) struct Rules {
    pub(super) may_sweep: bool,
    /// The time limit, if it is too short for a listing of several pages.
    pub(super) short_time: Option<Duration>,
}

pub(super) struct Overlay<'a> {
    pub(super) replica: &'a Replica,
    pending: &'a Pending,
    /// During a turn, the keys that no other command can change.
    held: Option<&'a Keys>,
    rules: Rules,
    used: BTreeMap<Name, Used>,
    /// The committed keys that the job has seen in listings, before it used them.
    listed_keys: BTreeSet<Name>,
    bytes: usize,
    name_bytes: usize,
    /// Whether the job has neither read nor written a value.
    only_deletes: bool,
    /// The estimated deadlines that the job has seen, with the expiry that sets them.
    estimates: BTreeMap<u64, Expiry>,
    trace: Trace,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(
        replica: &'a Replica,
        pending: &'a Pending,
        held: Option<&'a Keys>,
        rules: Rules,
    ) -> Self {
        let (used, estimates, trace) = Default::default();
        Self {
            replica,
            pending,
            held,
            rules,
            used,
            listed_keys: BTreeSet::new(),
            bytes: 0,
            name_bytes: 0,
            only_deletes: true,
            estimates,
            trace,
        }
    }

    /// Returns the error that stops the job until the other servers have been asked for `cursor`.
    pub(super) fn stop_for_cursor(&mut self, cursor: u64) -> Aborted {
        self.trace.needs_cursor = Some(cursor);
        Aborted::Other("ERR the script must wait for its cursor".to_owned())
    }

    /// Whether a condition of `WATCH` holds. If so, the job's commit requires it too.
    pub(super) fn is_as_watched(&mut self, watched: &Condition) -> Result<bool, Aborted> {
        if !watched.matches(self.get(watched.key())?.as_ref(), self.now().uptime) {
            return Ok(false);
        }
        let Some(since) = watched.unwritten_since() else { return Ok(true) };
        if self.replica.last_write(watched.key())? > since {
            return Ok(false);
        }
        self.trace.conditions.push(watched.clone());
        Ok(true)
    }

    /// Records that the job has seen these keys in a listing.
    pub(super) fn note_listed(&mut self, database: Database, keys: &[Bytes]) {
        let names = keys.iter().map(|key| (database, key.clone()));
        self.listed_keys.extend(names.filter(|name| !self.used.contains_key(name)));
    }

    /// Adds the conditions under which all listed keys still exist: one for the key whose TTL ends first, and
    /// one for a key of each lease. Call it after the job's last step.
    pub(super) fn guard_listings(&mut self) -> Result<(), Aborted> {
        let Trace { conditions, listed, saw_pending, is_sweep, .. } = &mut self.trace;
        let is_listed = |key: &Bytes| listed.iter().any(|prefix| key.starts_with(prefix));
        let written = || self.used.iter().filter(|(_, used)| used.written.is_some()).map(|((_, key), _)| key);
        // Among thousands of keys, one expires during every run, so a guard would fail each cleanup of a cache.
        let only_deletes = self.only_deletes && !*saw_pending;
        if only_deletes {
            conditions.retain(|seen| !is_listed(&seen.key));
        }
        // A job that changes nothing, or only deletes what the turn holds, counts as having run when it listed.
        if *is_sweep || written().all(|key| only_deletes && is_listed(key)) {
            return Ok(());
        }
        let listed_keys = std::mem::take(&mut self.listed_keys);
        let mut first_to_end: BTreeMap<Option<u64>, (u64, Condition)> = BTreeMap::new();
        for (database, name) in &listed_keys {
            let key = Key { database: *database, name };
            let Some(entry) = self.replica.get(key)? else {
                self.trace.needs_turn = true;
                return Err(Aborted::Other("ERR a key has expired since the script listed it".to_owned()));
            };
            let Some(Deadline { uptime, .. }) = entry.deadline else { continue };
            let lease = self.replica.lease(key)?;
            if first_to_end.get(&lease).is_none_or(|(first, _)| uptime < *first) {
                // This accepts a later deadline too, so the renewal of a lease is no conflict.
                let ends = Ends::After { millis: uptime, since: 0 };
                first_to_end.insert(lease, (uptime, Condition { ends, ..Condition::of(key, Some(&entry)) }));
            }
        }
        self.trace.conditions.extend(first_to_end.into_values().map(|(_, condition)| condition));
        if self.trace.conditions.len() > MAX_OPERATIONS {
            return Err(exceeded(format_args!("{MAX_OPERATIONS} keys and leases")));
        }
        Ok(())
    }

    pub(super) fn into_trace(self) -> Trace {
        let writes =
            self.used.into_iter().filter_map(|(name, used)| Some((name, used.version, used.written?)));
        Trace { writes: Writes(writes.collect()), ..self.trace }
    }

    /// Returns a key, and the expiry of the job's own write to it. The first read becomes a condition.
    fn read(&mut self, key: Key<'_>) -> Result<(Version, Option<Expiry>), Aborted> {
        let name = name_of(key);
        if let Some(used) = self.used.get(&name) {
            return Ok((used.version.clone(), used.written));
        }
        let pending = self.pending.0.get(&name).map(|(version, _)| version.clone());
        self.trace.saw_pending |= pending.is_some();
        let version = match pending {
            Some(version) => version,
            None => {
                let entry = self.replica.get(key)?;
                let deadline = entry.as_ref().and_then(|entry| entry.deadline);
                Version { entry, ends: deadline.map_or(Ends::Never, |deadline| Ends::At(deadline.uptime)) }
            }
        };
        let version = if self.exists(&version) { version } else { Version::ABSENT };
        if !self.trace.is_sweep {
            let seen = Condition::of(key, version.entry.as_ref());
            self.trace.conditions.push(Condition { ends: version.ends, ..seen });
        }
        self.note(name, version.clone(), None)?;
        Ok((version, None))
    }

    fn exists(&self, version: &Version) -> bool {
        let lives = |entry: &Entry| entry.deadline.is_none_or(|deadline| deadline.uptime > self.now().uptime);
        version.entry.as_ref().is_some_and(lives)
    }

    fn note(&mut self, name: Name, version: Version, written: Option<Expiry>) -> Result<(), Aborted> {
        let deadline = version.entry.as_ref().and_then(|entry| entry.deadline);
        match (deadline, version.ends) {
            (Some(deadline), Ends::After { millis, .. }) => {
                self.estimates.insert(deadline.uptime, Expiry::After(millis))
            }
            (Some(deadline), Ends::Dated(unix)) => self.estimates.insert(deadline.uptime, Expiry::At(unix)),
            _ => None,
        };
        let size = match &version.entry {
            Some(Entry { value: Value::Bytes(bytes), .. }) => bytes.len(),
            _ => 0,
        };
        let used = self.used.entry(name).or_insert_with_key(|(_, key)| {
            self.name_bytes += key.len();
            Used { version: Version::ABSENT, written: None, bytes: 0 }
        });
        let bytes = size.max(used.bytes);
        self.bytes += bytes - used.bytes;
        *used = Used { version, written, bytes };
        self.check_limits()
    }

    fn check_limits(&mut self) -> Result<(), Aborted> {
        let keys = self.used.len();
        if keys <= MAX_OPERATIONS && self.bytes <= MAX_BYTES {
            return Ok(());
        }
        self.trace.is_sweep = self.rules.may_sweep && self.only_deletes && !self.trace.listed.is_empty();
        if !self.trace.is_sweep {
            return Err(exceeded(format_args!("{MAX_OPERATIONS} keys or {} MiB of values", MAX_BYTES >> 20)));
        }
        if keys > MAX_BULK_KEYS || self.name_bytes > MAX_NAME_BYTES {
            return Err(exceeded(format_args!(
                "{MAX_BULK_KEYS} keys or {} MiB of names",
                MAX_NAME_BYTES >> 20
            )));
        }
        Ok(())
    }
}

impl Lookup for Overlay<'_> {
    type Error = Aborted;

    fn now(&self) -> Now {
        self.replica.now
    }

    fn get(&mut self, key: Key<'_>) -> Result<Option<Entry>, Aborted> {
        self.only_deletes = false;
        self.check_limits()?;
        self.read(key).map(|(version, _)| version.entry)
    }

    /// The keys are in order. Those of the upper layers can make a page longer than `limit`.
    fn scan(
        &mut self,
        database: Database,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, Aborted> {
        self.trace.listed.insert(Bytes::copy_from_slice(prefix));
        if self.trace.listed.len() > MAX_PREFIXES {
            return Err(exceeded(format_args!("{MAX_PREFIXES} patterns")));
        }
        if !self.held.is_some_and(|held| held.prefixes.contains(prefix)) {
            self.trace.needs_turn = true;
            return Err(Aborted::Other("ERR the script must wait for its turn".to_owned()));
        }
        if let (Some(time), Some(_)) = (self.rules.short_time, after) {
            return Err(Aborted::Time(time));
        }
        let mut page = self.replica.scan(database, prefix, after, limit)?;
        let start = match after.filter(|after| *after >= prefix) {
            Some(name) => Bound::Excluded(name_of(Key { database, name })),
            None => Bound::Included(name_of(Key { database, name: prefix })),
        };
        let (rest, last) = ((start, Bound::Unbounded), page.next.clone());
        let is_listed = |name: &Name| {
            name.0 == database
                && name.1.starts_with(prefix)
                && last.as_ref().is_none_or(|last| name.1 <= *last)
        };
        // A pending key may never be committed, so each becomes a condition.
        let pending = self.pending;
        for ((_, name), _) in pending.0.range(rest.clone()).take_while(|(name, _)| is_listed(name)) {
            self.read(Key { database, name })?;
        }
        let used = self.used.range(rest).take_while(|(name, _)| is_listed(name));
        let exist =
            BTreeMap::from_iter(used.map(|((_, key), used)| (key.clone(), self.exists(&used.version))));
        page.keys.retain(|key| !exist.contains_key(key));
        page.keys.extend(exist.into_iter().filter_map(|(key, exists)| exists.then_some(key)));
        page.keys.sort();
        Ok(page)
    }
}

impl Keyspace for Overlay<'_> {
    fn put(&mut self, key: Key<'_>, value: Value, expiry: Expiry) -> Result<(), Aborted> {
        self.only_deletes = false;
        let now = self.now();
        let expiry = match expiry {
            // A copy of an estimate would expire early.
            Expiry::Until(deadline) => self.estimates.get(&deadline.uptime).copied().unwrap_or(expiry),
            _ => expiry,
        };
        let deadline = expiry.deadline(now, None);
        let (deadline, ends, expiry) = match expiry {
            Expiry::Keep => {
                let (Version { entry, ends }, written) = self.read(key)?;
                (entry.and_then(|entry| entry.deadline), ends, written.unwrap_or(expiry))
            }
            Expiry::Never => (deadline, Ends::Never, expiry),
            Expiry::After(millis) => (deadline, Ends::After { millis, since: now.uptime }, expiry),
            Expiry::At(unix) => (deadline, Ends::Dated(unix), expiry),
            Expiry::Until(until) => (deadline, Ends::At(until.uptime), expiry),
        };
        self.note(name_of(key), Version { entry: Some(Entry { value, deadline }), ends }, Some(expiry))
    }

    fn remove(&mut self, key: Key<'_>) -> Result<bool, Aborted> {
        let existed = self.read(key)?.0.entry.is_some();
        if existed {
            self.note(name_of(key), Version::ABSENT, Some(Expiry::Never))?;
        }
        Ok(existed)
    }

    fn flush(&mut self, database: Option<Database>) -> Result<(), Aborted> {
        for database in database.map_or(0..DATABASES, |database| database..database + 1) {
            let mut after = None;
            loop {
                let Page { keys, next } = self.scan(database, b"", after.as_deref(), FLUSH_PAGE)?;
                for key in keys {
                    self.note((database, key), Version::ABSENT, Some(Expiry::Never))?;
                }
                after = next;
                if after.is_none() {
                    break;
                }
            }
        }
        Ok(())
    }
}

fn name_of(key: Key<'_>) -> Name {
    (key.database, Bytes::copy_from_slice(key.name))
}

/// The end of a job that has used more than `limit`.
pub(super) fn exceeded(limit: impl std::fmt::Display) -> Aborted {
    Aborted::Other(format!(
        "ERR the script exceeded its limit of {limit}, and changed nothing; do the work in several scripts"
    ))
}
