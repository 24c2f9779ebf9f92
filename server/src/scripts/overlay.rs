//! The keys as a job sees them: its own writes, over the pending effects of earlier jobs, over the
//! committed state.
//!
//! Invariant: whatever a job has read from the two lower layers is one of its conditions. So a
//! transaction is right wherever it lands in the log, even if the pending effects never get there.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use quorate_lua::Aborted;
use quorate_redis::{DATABASES, Database, Entry, Expiry, Key, Keyspace, Lookup, Now, Page, Value};
use quorate_services::keyspace::{Condition, Effect, Ends, MAX_OPERATIONS};

use super::keys::Keys;
use super::replica::Replica;

/// Maximum size of the values that a job reads from the lower layers, plus its largest write to each key.
const MAX_BYTES: usize = 32 << 20;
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
    /// Whether it was stopped at a listing. No condition covers one, so a turn must hold its prefix.
    pub(super) needs_turn: bool,
    /// Whether it has read something that is not committed.
    pub(super) saw_pending: bool,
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

pub(super) struct Overlay<'a> {
    replica: &'a Replica,
    pending: &'a Pending,
    /// During a turn, the keys that no other command can change.
    held: Option<&'a Keys>,
    used: BTreeMap<Name, Used>,
    bytes: usize,
    /// The estimated deadlines that the job has seen, with the expiry that sets them.
    estimates: BTreeMap<u64, Expiry>,
    trace: Trace,
}

impl<'a> Overlay<'a> {
    pub(super) fn new(replica: &'a Replica, pending: &'a Pending, held: Option<&'a Keys>) -> Self {
        let (used, estimates, trace) = Default::default();
        Self { replica, pending, held, used, bytes: 0, estimates, trace }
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
        self.trace
            .conditions
            .push(Condition { ends: version.ends, ..Condition::of(key, version.entry.as_ref()) });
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
        let before = self.used.get(&name).map_or(0, |used| used.bytes);
        let bytes = match &version.entry {
            Some(Entry { value: Value::Bytes(bytes), .. }) => bytes.len().max(before),
            _ => before,
        };
        self.bytes += bytes - before;
        self.used.insert(name, Used { version, written, bytes });
        if self.used.len() > MAX_OPERATIONS {
            return Err(exceeded(format_args!("{MAX_OPERATIONS} keys")));
        }
        if self.bytes > MAX_BYTES {
            return Err(exceeded(format_args!("{} MiB of values", MAX_BYTES >> 20)));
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
        self.read(key).map(|(version, _)| version.entry)
    }

    /// The keys of the upper layers are all on the last page.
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
        let first = name_of(Key { database, name: prefix });
        let is_listed = |name: &Name| name.0 == database && name.1.starts_with(prefix);
        // A pending key may never be committed, so each becomes a condition.
        let pending = self.pending;
        for ((_, name), _) in pending.0.range(&first..).take_while(|(name, _)| is_listed(name)) {
            self.read(Key { database, name })?;
        }
        let used = self.used.range(&first..).take_while(|(name, _)| is_listed(name));
        let exist =
            BTreeMap::from_iter(used.map(|((_, key), used)| (key.clone(), self.exists(&used.version))));
        let mut page = self.replica.scan(database, prefix, after, limit)?;
        page.keys.retain(|key| !exist.contains_key(key));
        if page.next.is_none() {
            page.keys.extend(exist.into_iter().filter_map(|(key, exists)| exists.then_some(key)));
        }
        Ok(page)
    }
}

impl Keyspace for Overlay<'_> {
    fn put(&mut self, key: Key<'_>, value: Value, expiry: Expiry) -> Result<(), Aborted> {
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
        let existed = self.get(key)?.is_some();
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
