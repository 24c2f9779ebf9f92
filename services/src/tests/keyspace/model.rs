//! Runs random calls on the tables and on a map, with the same interpreter.

use std::collections::BTreeMap;
use std::convert::Infallible;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use quorate_redis::{Bytes, Database, Entry, Expiry, Key, Keyspace, Lookup, Now, Page, Value, execute};

use super::{Cluster, START, call_in};
use crate::keyspace::{self, Command, Reading, Size};

const DATABASES: [Database; 2] = [0, 15];
/// Names of counters and registers, and others that sort between them.
const KEYS: &[&str] =
    &["", "a", "a\0", "ab", "a\u{7f}", "a\u{c3}\u{a4}", "a\u{c3}", "a\u{ff}", "b", "\u{ff}"];
const VALUES: &[&str] = &["", "7", "07", "text", "\u{80}\0"];
/// `#k` stands for a key, `#o` for another, `#v` for a value, and `#t` for a Unix time.
const LINES: &[&str] = &[
    "GET #k",
    "PTTL #k",
    "PEXPIRETIME #k",
    "SET #k #v",
    "SET #k #v PX 25",
    "SET #k #v PXAT #t GET",
    "SET #k #v KEEPTTL",
    "MSET #k #v #o #v",
    "INCR #k",
    "APPEND #k #v",
    "PEXPIRE #k 45",
    "PERSIST #k",
    "DEL #k #o",
    "RENAME #k #o",
    "COPY #k #o DB 15",
    "KEYS #k*",
    "FLUSHDB",
];

struct Map {
    entries: BTreeMap<(Database, Bytes), Entry>,
    now: Now,
}

fn owned(key: Key<'_>) -> (Database, Bytes) {
    (key.database, Bytes::copy_from_slice(key.name))
}

impl Lookup for Map {
    type Error = Infallible;

    fn now(&self) -> Now {
        self.now
    }

    fn get(&mut self, key: Key<'_>) -> Result<Option<Entry>, Infallible> {
        Ok(self.entries.get(&owned(key)).cloned())
    }

    fn scan(
        &mut self,
        database: Database,
        prefix: &[u8],
        _: Option<&[u8]>,
        _: usize,
    ) -> Result<Page, Infallible> {
        let keys = self.entries.keys().filter(|key| key.0 == database && key.1.starts_with(prefix));
        Ok(Page { keys: keys.map(|key| key.1.clone()).collect(), next: None })
    }
}

impl Keyspace for Map {
    fn put(&mut self, key: Key<'_>, value: Value, expiry: Expiry) -> Result<(), Infallible> {
        let deadline = expiry.deadline(self.now, self.get(key)?.and_then(|entry| entry.deadline));
        self.entries.insert(owned(key), Entry { value, deadline });
        Ok(())
    }

    fn remove(&mut self, key: Key<'_>) -> Result<bool, Infallible> {
        Ok(self.entries.remove(&owned(key)).is_some())
    }

    fn flush(&mut self, database: Option<Database>) -> Result<(), Infallible> {
        self.entries.retain(|key, _| database.is_some_and(|database| key.0 != database));
        Ok(())
    }
}

/// Lists a database in pages of two keys.
fn paged(cluster: &Cluster, database: Database) -> Vec<Bytes> {
    let (mut keys, mut after) = (Vec::new(), None::<Bytes>);
    loop {
        let page =
            cluster.view(|view| Reading::new(view, 0).scan(database, b"", after.as_deref(), 2)).unwrap();
        assert!(page.keys.len() <= 2);
        keys.extend(page.keys);
        after = page.next;
        if after.is_none() {
            return keys;
        }
    }
}

/// Counts the rows as a server does. No name has both a counter and a register here.
fn size(cluster: &Cluster, database: Database) -> Size {
    let mut counts = BTreeMap::new();
    for (index, table) in keyspace::key_tables().iter().enumerate() {
        for (row, record) in cluster.replicas.rows().iter().filter(|(row, _)| row.starts_with(table)) {
            *counts.entry(keyspace::key_class(index, &row[table.len()..], record)).or_default() += 1;
        }
    }
    Size::of(&counts, database)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 48, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn the_tables_behave_like_a_map(
        steps in vec((select(&DATABASES[..]), select(LINES), select(KEYS), select(KEYS), select(VALUES), 0..8_u64), 60),
    ) {
        let mut cluster = Cluster::new();
        let mut map = Map { entries: BTreeMap::new(), now: Now { uptime: START, unix: START } };
        for (database, line, key, other, value, pause) in steps {
            cluster.time += pause;
            map.now = Now { uptime: cluster.time, unix: cluster.time };
            map.entries.retain(|_, entry| entry.deadline.is_none_or(|deadline| deadline.uptime > cluster.time));
            let line = line.replace("#k", key).replace("#o", other).replace("#v", value);
            let call = call_in(database, &line.replace("#t", &(cluster.time + 35).to_string()));
            let Ok(expected) = execute(&mut map, &call);
            prop_assert_eq!(cluster.send(&Command::Call(call)), Ok(expected), "{:?}", line);
            let Ok(all) = map.scan(database, b"", None, usize::MAX);
            prop_assert_eq!(paged(&cluster, database), all.keys);
            if pause == 0 {
                cluster.tick();
                let entries = || map.entries.iter().filter(|(key, _)| key.0 == database);
                let expires = entries().filter(|(_, entry)| entry.deadline.is_some()).count();
                let counted = size(&cluster, database);
                prop_assert_eq!((counted.keys, counted.expires), (entries().count() as u64, expires as u64));
            }
        }
        cluster.time += 100;
        cluster.tick();
        prop_assert_eq!(cluster.rows(), map.entries.values().filter(|entry| entry.deadline.is_none()).count());
    }
}
