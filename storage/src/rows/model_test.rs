//! Compares the tables with a `BTreeMap`, including flushes, reads during a flush, and restarts.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{ControlFlow, RangeBounds as _};
use std::path::Path;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_service::codec;
use quorate_service::tables::{Key as _, Scratch, Table, Tables, View, row_hash};

use super::*;
use crate::medium::Medium;
use crate::simulated::SimDisk;
use crate::state_machine::check_hash;
use crate::store::{FlushMeta, Store};

type Key = (String, u64);
type Model = BTreeMap<Key, String>;

const TABLE: Table<Key, String> = Table::new("table");
/// Other tables whose names are prefixes of the tested one, or the other way round.
const NEIGHBOURS: [(&str, Table<Key, String>); 3] =
    [("s", Table::new("tabl")), ("s", Table::new("table2")), ("ss", Table::new("table"))];

#[derive(Debug, Clone)]
enum Step {
    Put(Key, String),
    /// Uses [`Tables::put_new`] if the row never existed, else [`Tables::put`].
    PutNew(Key, String),
    Remove(Key),
    Get(Key),
    Range(Bound<Key>, Bound<Key>, usize),
    /// Starts a flush.
    Freeze,
    /// Does the next part of the running flush, for this many rows.
    Continue(usize),
    /// Finishes the flush, if one is running.
    Flush,
    /// Kills and restarts the process.
    Restart,
}

fn keys() -> impl Strategy<Value = Key> {
    // Few different keys, so that steps often use the same one. Zero bytes and shared prefixes test
    // the order.
    ("[ab\0]{0,2}|a{50}", 0u64..3)
}

fn bounds() -> impl Strategy<Value = Bound<Key>> {
    prop_oneof![Just(Bound::Unbounded), keys().prop_map(Bound::Included), keys().prop_map(Bound::Excluded),]
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let value = prop_oneof![8 => "[a-z]{0,8}", 1 => "[a-z]{18,24}", 1 => "[a-z]{2000,3000}"];
    let step = prop_oneof![
        12 => (keys(), value.clone()).prop_map(|(key, value)| Step::Put(key, value)),
        6 => (keys(), value).prop_map(|(key, value)| Step::PutNew(key, value)),
        6 => keys().prop_map(Step::Remove),
        6 => keys().prop_map(Step::Get),
        6 => (bounds(), bounds(), 1usize..8).prop_map(|(from, to, limit)| Step::Range(from, to, limit)),
        4 => Just(Step::Freeze),
        8 => (1usize..4).prop_map(Step::Continue),
        1 => Just(Step::Flush),
        1 => Just(Step::Restart),
    ];
    proptest::collection::vec(step, 1..80)
}

/// The rows of `store`, with room for only a few in the cache.
fn cramped(store: Box<dyn Store>, hash: u128, inventory: Inventory) -> OverlaidRows {
    OverlaidRows { cache: RowCache::new(1_000), ..OverlaidRows::new(store, hash, inventory) }
}

/// The tables and the model with their expected contents.
struct Run<'a> {
    medium: &'a Medium,
    dir: &'a Path,
    rows: OverlaidRows,
    scratch: Scratch,
    model: Model,
    /// All keys that have ever had a row.
    used: BTreeSet<Key>,
    /// The hash, the size and the model at the start of the running flush, until it has written its rows.
    frozen: Option<(u128, DataSize, Model)>,
    /// The model as of the last written flush.
    flushed: Model,
    neighbours: u128,
    /// A store to use while the tested one is closed.
    nothing: Box<dyn Store>,
    _elsewhere: tempfile::TempDir,
}

impl<'a> Run<'a> {
    fn new(medium: &'a Medium, dir: &'a Path) -> Self {
        let mut rows = cramped(medium.open_store(dir).unwrap(), 0, Inventory::default());
        let scratch = Scratch::default();
        for (namespace, table) in &NEIGHBOURS {
            let mut tables = Tables::new(&mut rows, &scratch, namespace);
            tables.put(table, &("a".to_owned(), 1), &"a neighbour's".to_owned());
        }
        let neighbours = rows.hash();
        let elsewhere = tempfile::tempdir().unwrap();
        let nothing = medium.open_store(elsewhere.path()).unwrap();
        let mut run = Self {
            medium,
            dir,
            rows,
            scratch,
            model: Model::new(),
            used: BTreeSet::new(),
            frozen: None,
            flushed: Model::new(),
            neighbours,
            nothing,
            _elsewhere: elsewhere,
        };
        run.freeze();
        run.flush();
        run
    }

    fn step(&mut self, step: Step) {
        match step {
            Step::PutNew(key, value) if !self.used.contains(&key) => {
                Tables::new(&mut self.rows, &self.scratch, "s").put_new(&TABLE, &key, &value);
                self.was_put(key, value);
            }
            Step::Put(key, value) | Step::PutNew(key, value) => {
                Tables::new(&mut self.rows, &self.scratch, "s").put(&TABLE, &key, &value);
                self.was_put(key, value);
            }
            Step::Remove(key) => {
                let mut tables = Tables::new(&mut self.rows, &self.scratch, "s");
                tables.remove(&TABLE, &key);
                assert_eq!(tables.get(&TABLE, &key), None);
                assert_eq!(tables.damage(), None);
                self.model.remove(&key);
            }
            Step::Get(key) => self.check_row(&key),
            Step::Range(from, to, limit) => self.check_range(&from, &to, limit),
            Step::Freeze => self.freeze(),
            Step::Continue(rows) => self.continue_flush(rows),
            Step::Flush => self.flush(),
            Step::Restart => self.restart(),
        }
        self.check();
    }

    fn was_put(&mut self, key: Key, value: String) {
        self.used.insert(key.clone());
        self.model.insert(key.clone(), value);
        self.check_row(&key);
    }

    fn check_row(&self, key: &Key) {
        let view = View::new(&self.rows, &self.scratch, "s");
        assert_eq!(view.get(&TABLE, key).as_ref(), self.model.get(key));
        assert_eq!(view.damage(), None);
    }

    fn freeze(&mut self) {
        if !self.rows.is_frozen() {
            self.rows.freeze();
            self.frozen = Some((self.rows.hash(), self.rows.size(), self.model.clone()));
        }
    }

    fn continue_flush(&mut self, rows: usize) {
        if let Some((hash, size, model)) = self.frozen.take_if(|_| self.rows.copy_frozen(rows)) {
            let mut changes = self.rows.take_frozen();
            let meta = FlushMeta { hash, ..FlushMeta::default() };
            self.rows.store().flush(&mut changes.sorted(), &meta).unwrap();
            assert_eq!(check_hash(self.rows.store(), &meta).unwrap().size(), size);
            self.flushed = model;
        } else if self.frozen.is_none() && self.rows.is_frozen() {
            self.rows.release_frozen(rows);
        }
    }

    fn flush(&mut self) {
        while self.rows.is_frozen() {
            self.continue_flush(usize::MAX);
            self.check();
        }
    }

    fn restart(&mut self) {
        // A frozen batch that was never written is lost, as after a kill.
        self.rows = OverlaidRows::new(self.nothing.handle(), 0, Inventory::default());
        let store = self.medium.open_store(self.dir).unwrap();
        let meta = store.meta().unwrap().unwrap();
        let inventory = check_hash(&*store, &meta).unwrap();
        self.rows = cramped(store, meta.hash, inventory);
        self.frozen = None;
        self.model = self.flushed.clone();
        assert_eq!(self.rows.dirty_bytes(), 0);
    }

    /// Compares all rows, and recomputes the hash.
    fn check(&self) {
        self.check_range(&Bound::Unbounded, &Bound::Unbounded, usize::MAX);
        let sum = self.model.iter().fold(self.neighbours, |sum, (key, value)| {
            let mut row = b"s\0table\0".to_vec();
            key.encode_into(&mut row);
            sum.wrapping_add(row_hash(&row, &codec::encode(value)))
        });
        assert_eq!(self.rows.hash(), sum, "the incremental hash differs from the hash of the rows");
        let mut scanned = 0u128;
        let all = self.rows.scan(Bound::Unbounded, Bound::Unbounded, &mut |key, value| {
            scanned = scanned.wrapping_add(row_hash(key, value));
            ControlFlow::Continue(())
        });
        all.unwrap();
        assert_eq!(scanned, sum, "the hash of a full scan differs from the hash of the rows");
    }

    fn check_range(&self, from: &Bound<Key>, to: &Bound<Key>, limit: usize) {
        let wanted: Vec<(Key, String)> = (self.model.iter())
            .filter(|(key, _)| (from.clone(), to.clone()).contains(*key))
            .take(limit)
            .map(|(key, value)| (key.clone(), value.clone()))
            .collect();
        let view = View::new(&self.rows, &self.scratch, "s");
        let mut found = Vec::new();
        view.range(&TABLE, (from.as_ref(), to.as_ref()), |key, value| {
            found.push((key, value));
            if found.len() < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        assert_eq!(view.damage(), None);
        assert_eq!(found, wanted);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn tables_behave_like_a_map_through_flushes_and_restarts(steps in steps()) {
        for medium in [Medium::default(), SimDisk::new(1).boot()] {
            let dir = tempfile::tempdir().unwrap();
            let mut run = Run::new(&medium, dir.path());
            for step in steps.clone() {
                run.step(step);
            }
            run.freeze();
            run.flush();
            run.restart();
            run.check();
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    /// Many more cases than above, without the time that sled takes to open.
    #[test]
    fn rows_can_change_between_any_two_steps_of_a_flush(steps in steps()) {
        let medium = SimDisk::new(1).boot();
        let mut run = Run::new(&medium, Path::new("/tables"));
        steps.into_iter().for_each(|step| run.step(step));
        run.flush();
    }
}

/// Puts, flushes and removes a row, and puts it again while its removal is being flushed.
#[test]
fn a_row_can_change_while_it_is_being_flushed() {
    let medium = Medium::default();
    let dir = tempfile::tempdir().unwrap();
    let mut run = Run::new(&medium, dir.path());
    let key = ("k".to_owned(), 1);
    let put = |value: &str| Step::Put(("k".to_owned(), 1), value.to_owned());
    for step in [
        put("one"),
        Step::Freeze,
        Step::Flush,
        Step::Remove(key.clone()),
        Step::Freeze,
        put("two"),
        Step::Remove(key.clone()),
        put("three"),
        Step::Flush,
        Step::Freeze,
        Step::Remove(key),
        Step::Restart,
    ] {
        run.step(step);
    }
    assert!(run.model.is_empty(), "the removal was flushed, the last put was not");
}

/// A write does not look up the row again that was just read.
#[test]
fn a_row_can_be_read_flushed_and_then_written() {
    let medium = Medium::default();
    let dir = tempfile::tempdir().unwrap();
    let mut run = Run::new(&medium, dir.path());
    let key = ("k".to_owned(), 1);
    let put = |value: &str| Step::Put(("k".to_owned(), 1), value.to_owned());
    run.step(Step::Get(key.clone()));
    run.step(Step::PutNew(key.clone(), "one".to_owned()));
    run.step(Step::Freeze);
    run.step(put("two"));
    run.step(Step::Flush);
    for value in ["three", "four"] {
        run.step(Step::Freeze);
        run.step(Step::Get(key.clone()));
        run.step(Step::Flush);
        run.step(put(value));
    }
}

#[test]
fn a_row_put_and_removed_between_two_flushes_takes_no_memory() {
    let medium = Medium::default();
    let dir = tempfile::tempdir().unwrap();
    let mut run = Run::new(&medium, dir.path());
    for n in 0..100 {
        run.step(Step::Put(("k".to_owned(), n), "value".to_owned()));
    }
    assert!(run.rows.dirty_bytes() > 1_000);
    for n in 0..100 {
        run.step(Step::Remove(("k".to_owned(), n)));
    }
    assert_eq!(run.rows.dirty_bytes(), 0);
}

#[test]
fn a_row_that_does_not_decode_is_reported_as_damage() {
    let dir = tempfile::tempdir().unwrap();
    let mut rows =
        OverlaidRows::new(Medium::default().open_store(dir.path()).unwrap(), 0, Inventory::default());
    let scratch = Scratch::default();
    const AS_NUMBER: Table<Key, u64> = Table::new("table");
    let key = ("k".to_owned(), 1);
    Tables::new(&mut rows, &scratch, "s").put(&TABLE, &key, &"not a number at all".to_owned());
    let view = View::new(&rows, &scratch, "s");
    assert_eq!(view.get(&AS_NUMBER, &key), None);
    let damage = view.damage().expect("the damage was not detected");
    assert!(damage.to_string().starts_with("row s\\x00table\\x00k"), "{damage}");
    let view = View::new(&rows, &scratch, "s");
    view.range(&AS_NUMBER, (Bound::Unbounded, Bound::Unbounded), |_, _| ControlFlow::Continue(()));
    assert!(view.damage().is_some());
}
