//! Tests of large values, and of the memory and disk space that changes leave behind.

use std::collections::BTreeMap;
use std::ops::Bound::Unbounded;
use std::os::unix::fs::MetadataExt as _;
use std::process::Command;

use quorate_service::tables::Rows as _;
use rand::rngs::StdRng;
use rand::{Rng as _, RngExt as _, SeedableRng as _};

use super::values::{FILE, MAX_SHORT, Pointer};
use super::*;
use crate::rows::{Inventory, OverlaidRows};

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

fn key(number: u64) -> Vec<u8> {
    format!("k{number:08}").into_bytes()
}

/// Bytes that do not compress.
fn noise(rng: &mut StdRng, length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rng.fill_bytes(&mut bytes);
    bytes
}

fn rows_of(count: u64, length: usize, seed: u64) -> Rows {
    let mut rng = StdRng::seed_from_u64(seed);
    (0..count).map(|number| (key(number), noise(&mut rng, length))).collect()
}

fn separated(dir: &Path) -> SledStore {
    let store = SledStore::open(dir).unwrap();
    store.separate_values().unwrap();
    store
}

fn put(store: &SledStore, rows: &Rows) {
    let mut changes = rows.iter().map(|(key, value)| (key.clone(), Some(&value[..])));
    store.flush(&mut changes, &FlushMeta::default()).unwrap();
}

fn remove(store: &SledStore, numbers: impl Iterator<Item = u64>) {
    store.flush(&mut numbers.map(|number| (key(number), None)), &FlushMeta::default()).unwrap();
}

fn all(store: &SledStore) -> Rows {
    store.range(Unbounded, Unbounded).map(Result::unwrap).collect()
}

/// The bytes of the pages that sled writes for a change of one short row. It compresses them under
/// their locks, and keeps them in memory.
fn cost_of_a_small_change(store: &SledStore, value: u8) -> u64 {
    let written = || store.tree.storage_stats().cache.heap.write_batch_sum.heap_bytes_written;
    let before = written();
    put(store, &Rows::from([(b"k0".to_vec(), vec![value])]));
    written() - before
}

#[test]
fn large_values_leave_the_pages_of_an_old_store() {
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::open(dir.path()).unwrap();
    let mut rows = rows_of(100, 16 << 10, 1);
    put(&store, &rows);
    assert!(cost_of_a_small_change(&store, 1) > 1 << 20);
    assert!(!dir.path().join(FILE).exists(), "an older build could not read the store");

    store.separate_values().unwrap();
    put(&store, &Rows::new());
    assert!(cost_of_a_small_change(&store, 2) < 16 << 10);
    drop(store);
    let store = SledStore::open(dir.path()).unwrap();
    rows.insert(b"k0".to_vec(), vec![2]);
    assert!(store.separates_values() && all(&store) == rows);
}

#[test]
fn no_size_of_value_makes_a_page_large() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    for (round, length) in [MAX_SHORT, MAX_SHORT + 1, 4 << 10].into_iter().enumerate() {
        put(&store, &rows_of(1_000, length, 1));
        assert!(cost_of_a_small_change(&store, round as u8) < 300 << 10, "values of {length} bytes");
    }
}

/// Every fourth flush is interrupted: the test continues with a copy from before its sync.
#[test]
fn random_changes_survive_crashes_and_reuse_their_space() {
    let root = tempfile::tempdir().unwrap();
    let mut store = separated(&root.path().join("first"));
    let mut model = Rows::new();
    let mut rng = StdRng::seed_from_u64(1);
    let like_a_pointer = [&b"\xffQV\x01"[..], &[0; 16]].concat();
    assert!(Pointer::decode(&like_a_pointer).is_some());
    for round in 0..24 {
        let mut changes = BTreeMap::new();
        for _ in 0..100 {
            let value = match rng.random_range(0..10) {
                0 | 1 => None,
                2 => Some(like_a_pointer.clone()),
                3 | 4 => Some(noise(&mut rng, round)),
                _ => {
                    let length = rng.random_range(MAX_SHORT..4_000);
                    Some(noise(&mut rng, length))
                }
            };
            changes.insert(key(rng.random_range(0..100)), value);
        }
        let copy = root.path().join(round.to_string());
        let crashes = round % 4 == 3;
        let crash = std::iter::from_fn(|| {
            assert!(
                !crashes || Command::new("cp").arg("-r").args([store.dir(), &copy]).status().ok()?.success()
            );
            None
        });
        let rows = changes.iter().map(|(key, value)| (key.clone(), value.as_deref()));
        store.flush(&mut rows.chain(crash), &FlushMeta::default()).unwrap();
        if crashes {
            store = SledStore::open(&copy).unwrap();
        } else {
            model.retain(|key, _| !changes.contains_key(key));
            model.extend(changes.into_iter().filter_map(|(key, value)| Some((key, value?))));
        }
        assert!(all(&store) == model, "round {round}");
        assert!((0..100).map(key).all(|key| store.get(&key).unwrap().as_ref() == model.get(&key)));
        // About 100 KB are in use, and each flush writes 70 KB.
        assert!(store.dir().join(FILE).metadata().unwrap().len() < 300_000, "round {round}");
    }
}

#[test]
fn removed_values_free_their_disk_space() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    let file = || dir.path().join(FILE).metadata().unwrap();
    let mut rows = rows_of(64, 64 << 10, 1);
    put(&store, &rows);
    remove(&store, 0..60);
    assert!(file().blocks() * 512 < 1 << 20, "{} blocks", file().blocks());
    assert!(all(&store) == rows.split_off(&key(60)));
    remove(&store, 60..64);
    assert_eq!(file().len(), 0);
}

#[test]
fn a_scan_continues_while_flushes_replace_its_values() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    put(&store, &rows_of(10, 1_000, 1));
    let mut scan = store.range(Unbounded, Unbounded);
    scan.next().unwrap().unwrap();
    remove(&store, 0..10);
    let mut rows = rows_of(5, 700, 2);
    put(&store, &rows);
    assert!(scan.map(Result::unwrap).collect::<Rows>() == rows.split_off(&key(1)));
}

/// A page takes the same memory, however few rows it has.
#[test]
fn a_run_of_new_keys_fills_its_pages() {
    const PAGES: u64 = 40;
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::open(dir.path()).unwrap();
    // sled itself fills only the last page of a tree.
    let later_table = Rows::from_iter((0..2 * PAGE_ROWS).map(|n| (format!("z{n:04}").into_bytes(), vec![1])));
    put(&store, &later_table);
    let pages = || store.tree.storage_stats().cache.heap.allocator.objects_allocated;
    let before = pages();
    let mut rows = rows_of(PAGES * PAGE_ROWS as u64, 1, 1);
    put(&store, &rows);
    assert!(pages() - before <= PAGES * 5 / 4, "{} pages", pages() - before);
    rows.extend(later_table);
    assert!(all(&store) == rows);
}

/// As events and jobs do: the number of rows stays the same, but their keys grow.
#[test]
fn a_moving_window_of_keys_leaves_no_pages_behind() {
    const WINDOW: u64 = 3_000;
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::open(dir.path()).unwrap();
    let window = |from: u64| (from..from + WINDOW).map(|number| (key(number), vec![1])).collect::<Rows>();
    for from in (0..20).map(|round| round * WINDOW) {
        put(&store, &window(from));
        remove(&store, from.saturating_sub(WINDOW)..from);
    }
    let stats = store.tree.storage_stats().cache;
    let pages = stats.heap.allocator.objects_allocated - stats.tree_leaves_merged;
    assert!(pages < 12, "{pages} pages for {WINDOW} rows");
    drop(store);
    assert!(all(&SledStore::open(dir.path()).unwrap()) == window(19 * WINDOW));
}

#[test]
fn small_flushes_free_the_memory_of_emptied_pages() {
    const ALONE: &str = "QUORATE_TEST_ALONE";
    const WINDOW: u64 = 4_000;
    // Other tests would add to the memory of this process.
    if std::env::var_os(ALONE).is_none() {
        let name = std::thread::current().name().unwrap().to_owned();
        let mut test = Command::new(std::env::current_exe().unwrap());
        let output = test.args(["--exact", &name]).env(ALONE, "1").output().unwrap();
        let said = String::from_utf8_lossy(&output.stdout);
        return assert!(said.contains("1 passed"), "{said}");
    }
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::open(dir.path()).unwrap();
    let memory_after = |rounds: std::ops::Range<u64>| {
        for from in rounds.map(|round| round * WINDOW) {
            put(&store, &(from..from + WINDOW).map(|number| (key(number), vec![1])).collect());
            remove(&store, from.saturating_sub(WINDOW)..from);
        }
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:")).unwrap();
        line.trim_end_matches("kB").trim().parse::<u64>().unwrap()
    };
    let before = memory_after(0..40);
    let after = memory_after(40..100);
    assert!(after < before + 3_000, "from {before} to {after} KiB");
}

#[test]
fn a_flush_needs_room_for_large_values_and_for_the_pages_that_keep_rows() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    put(&store, &rows_of(20_000, 100, 1));
    let need = |numbers: &mut dyn Iterator<Item = u64>, value: Option<&[u8]>| {
        store.prepare_flush(&mut numbers.map(|number| (key(number), value))).unwrap()
    };
    assert!(need(&mut (0..20_000), None) < 100_000);
    assert!(need(&mut (0..200), None) < 200_000);
    assert!(need(&mut (0..20_000).step_by(100), None) > 1_000_000);
    assert!(need(&mut (0..10), Some(&[0; 100_000])) >= 1_000_000);
}

/// The pages differ in size and in how well they compress, and change their slabs in each round.
#[test]
fn the_need_of_a_flush_is_a_close_upper_bound() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    let mut rng = StdRng::seed_from_u64(1);
    // Not the lengths: sled can extend a trimmed slab with a hole.
    let size = || crate::files::tree_size(&crate::fs::Os, dir.path()).unwrap().allocated;
    let written = || store.tree.storage_stats().cache.heap.write_batch_sum.heap_bytes_written;
    for (numbers, step, length) in [
        (0..20_000, 2, Some(200)),
        (20_000..50_000, 1, Some(0)),
        (0..20_000, 6, None),
        (1..20_000, 2, Some(60)),
        (0..20_000, 2, None),
        (20_000..50_000, 3, Some(250)),
        (0..50_000, 500, None),
        (5_000..45_000, 1, None),
    ] {
        let change = |number| (key(number), length.map(|length| noise(&mut rng, length)));
        let changes = Vec::from_iter(numbers.step_by(step).map(change));
        let changes = || changes.iter().map(|(key, value)| (key.clone(), value.as_deref()));
        let needed = store.prepare_flush(&mut changes()).unwrap();
        let before = (size(), written());
        store.flush(&mut changes(), &FlushMeta::default()).unwrap();
        let growth = size().saturating_sub(before.0);
        let written = written() - before.1;
        assert!((growth..2 * written + 100_000).contains(&needed), "{needed} for {growth} and {written}");
    }
}

#[test]
fn compaction_merges_sparse_pages_and_no_read_misses_a_row() {
    const ROWS: u64 = 80_000;
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    let mut rows = rows_of(ROWS, 1, 1);
    rows.insert(key(ROWS / 2), vec![7; 1_000]);
    put(&store, &rows);
    remove(&store, (0..ROWS).filter(|number| number % 100 != 0));
    let rows = Rows::from_iter(rows.into_iter().step_by(100));
    let pages = || journal::pages(dir.path()).unwrap().starts().len();
    assert!(pages() > 70, "{} pages", pages());
    let writer = store.clone();
    let compacting = std::thread::spawn(move || writer.compact(u64::MAX).unwrap());
    while !compacting.is_finished() {
        assert!(all(&store) == rows);
    }
    compacting.join().unwrap();
    assert!(pages() <= 3 && !store.wants_compaction(), "{} pages", pages());
    assert!(all(&store) == rows && on_disk(dir.path()) == rows);
}

#[test]
fn a_damaged_or_deleted_file_of_values_is_detected() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    let file = dir.path().join(FILE);
    put(&store, &rows_of(1, 1_000, 1));
    std::fs::write(&file, [0; 1_000]).unwrap();
    let error = store.get(&key(0)).unwrap_err();
    assert!(error.kind() == io::ErrorKind::InvalidData && error.to_string().contains("checksum"), "{error}");
    assert_eq!(store.missing().unwrap(), None);
    std::fs::remove_file(&file).unwrap();
    assert_eq!(store.missing().unwrap(), Some(file));
}

/// The rows that another process would find in `dir`.
fn on_disk(dir: &Path) -> Rows {
    let copy = tempfile::tempdir().unwrap();
    assert!(Command::new("cp").arg("-rT").args([dir, copy.path()]).status().unwrap().success());
    all(&SledStore::open(copy.path()).unwrap())
}

#[test]
fn nothing_commits_the_part_of_a_flush_before_its_panic() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    let old = rows_of(50, 1_000, 1);
    put(&store, &old);
    let mut changes = (0..50).inspect(|number| assert!(*number < 40)).map(|number| (key(number), None));
    assert!(store.handle().flush(&mut changes, &FlushMeta::default()).is_err());
    assert!(store.flush(&mut std::iter::empty(), &FlushMeta::default()).is_err());
    assert!(store.sync().is_err() && store.compact(u64::MAX).is_err() && store.settle().is_err());
    drop(store);
    assert!(on_disk(dir.path()) == old);
}

#[test]
fn a_drop_commits_nothing() {
    let dir = tempfile::tempdir().unwrap();
    separated(dir.path()).fill(&[(b"key", b"value")]).unwrap();
    assert!(on_disk(dir.path()).is_empty());
}

#[test]
fn a_scan_does_not_read_the_values_of_removed_or_replaced_rows() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    put(&store, &rows_of(10, 1_000, 1));
    let mut inventory = Inventory::default();
    rows_of(10, 1_000, 1).iter().for_each(|(key, value)| inventory.add(key, value));
    let mut rows = OverlaidRows::new(store.handle(), 0, inventory);
    let mut found = Vec::new();
    (0..9).for_each(|number| rows.remove(&key(number)).unwrap());
    rows.put(&key(9), b"new").unwrap();
    // Any read of a value now fails.
    std::fs::write(dir.path().join(FILE), []).unwrap();
    let scanned = rows.scan(Unbounded, Unbounded, &mut |_, value| {
        found.push(value.to_vec());
        std::ops::ControlFlow::Continue(())
    });
    scanned.unwrap();
    assert_eq!(found, [b"new"]);
}

/// Writes 16 MiB of values, and removes nine in ten. The last value fits into none of the gaps.
fn with_gaps(dir: &Path) -> (SledStore, Rows) {
    let store = separated(dir);
    let mut rows = Rows::new();
    rows.extend((0..500).map(|number| (key(number), number.to_le_bytes().repeat(4 << 10))));
    rows.insert(key(500), vec![7; 400 << 10]);
    put(&store, &rows);
    remove(&store, (0..500).filter(|number| number % 10 != 0));
    (store, rows.into_iter().step_by(10).collect())
}

#[test]
fn compaction_shrinks_the_file_between_flushes_and_beside_reads() {
    let dir = tempfile::tempdir().unwrap();
    let (store, mut rows) = with_gaps(dir.path());
    let reader = store.clone();
    let last = rows[&key(500)].clone();
    let reading = std::thread::spawn(move || {
        while reader.get(&key(0)).unwrap().is_some() {
            assert!(reader.get(&key(500)).unwrap().unwrap() == last);
        }
    });
    // Each flush changes rows that the pass has planned to move.
    for number in (100..400).step_by(20) {
        store.compact(3 << 20).unwrap();
        put(&store, &Rows::from([(key(number), vec![1; 300])]));
        rows.insert(key(number), vec![1; 300]);
        remove(&store, number + 10..number + 11);
        rows.remove(&key(number + 10));
        assert!(all(&store) == rows);
    }
    assert!(dir.path().join(FILE).metadata().unwrap().len() < 3 << 20);
    remove(&store, 0..1);
    reading.join().unwrap();
}

#[test]
fn compaction_waits_for_room_and_continues_after_a_restart() {
    let dir = tempfile::tempdir().unwrap();
    let (store, rows) = with_gaps(dir.path());
    let file = || std::fs::read(dir.path().join(FILE)).unwrap();
    let before = file();
    [0, 1 << 20].into_iter().for_each(|free| store.compact(free).unwrap());
    assert!(file() == before);
    drop(store);
    let store = SledStore::open(dir.path()).unwrap();
    while store.wants_compaction() {
        store.compact(u64::MAX).unwrap();
    }
    assert!(file().len() < 3 << 20 && all(&store) == rows);
}

#[test]
fn gaps_that_the_next_flush_fills_cause_no_compaction() {
    let dir = tempfile::tempdir().unwrap();
    let store = separated(dir.path());
    let rows = (0..8).map(|number| (key(number), vec![1; 1 << 20])).collect();
    put(&store, &rows);
    put(&store, &rows);
    store.compact(u64::MAX).unwrap();
    assert_eq!(dir.path().join(FILE).metadata().unwrap().len(), 16 << 20);
}

#[test]
fn compaction_shrinks_the_files_of_pages() {
    let dir = tempfile::tempdir().unwrap();
    let store = SledStore::open(dir.path()).unwrap();
    let mut rows = rows_of(5_000, 1_000, 1);
    put(&store, &rows);
    remove(&store, (0..4_000).filter(|number| number % 50 != 0));
    store.compact(8 << 20).unwrap();
    let bytes: u64 = store.files().unwrap().iter().map(|file| file.metadata().unwrap().len()).sum();
    assert!(bytes < 2 << 20, "{bytes}");
    assert!(on_disk(dir.path()) == all(&store));
    // sled uses the slots again that were cut off.
    rows.values_mut().for_each(|value| value[0] = 0);
    put(&store, &rows);
    assert!(on_disk(dir.path()) == rows);
}

#[test]
fn a_start_frees_the_slots_of_a_failed_flush() {
    let dir = tempfile::tempdir().unwrap();
    let rows = rows_of(5_000, 100, 1);
    put(&separated(dir.path()), &rows);
    let slabs = || std::fs::read_dir(dir.path().join("slabs")).unwrap().map(|slab| slab.unwrap().path());
    let length = || slabs().map(|slab| slab.metadata().unwrap().len()).sum::<u64>();
    let before = length();
    // A failed flush leaves pages that the journal does not know.
    for slab in slabs().filter(|slab| slab.metadata().unwrap().len() > 0) {
        let file = std::fs::File::options().write(true).open(slab).unwrap();
        file.set_len(file.metadata().unwrap().len() + (8 << 20)).unwrap();
    }
    let store = SledStore::open(dir.path()).unwrap();
    assert!(length() <= before, "{} bytes, and {before} before", length());
    assert_eq!(store.range(Unbounded, Unbounded).collect::<io::Result<Rows>>().unwrap(), rows);
}
