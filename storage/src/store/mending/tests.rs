//! Each repair runs as in `recover`: after a failed start, and before another one in the same process.

use rand::rngs::StdRng;
use rand::{Rng as _, SeedableRng as _};

use super::*;
use crate::medium::Medium;
use crate::state_machine::Flushed;
use crate::store::FlushMeta;

type Rows = BTreeMap<Vec<u8>, Vec<u8>>;

const LENGTH: usize = 10_000;

/// A short row, and the large rows `a`, `b` and `c`.
fn rows(seed: u64) -> Rows {
    let mut rng = StdRng::seed_from_u64(seed);
    let lengths = [("a", LENGTH), ("b", LENGTH), ("c", LENGTH), ("short", 100)];
    Rows::from(lengths.map(|(key, length)| {
        let mut value = vec![0; length];
        rng.fill_bytes(&mut value);
        (key.into(), value)
    }))
}

/// The data directory of a stopped server.
struct Server(TempDir);

impl Server {
    fn with(rows: &Rows) -> Self {
        Self::create(rows, |store| store.separate_values().unwrap())
    }

    fn create(rows: &Rows, prepare: impl FnOnce(&SledStore)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let store = SledStore::open(&dir.path().join("state-1")).unwrap();
        files::point(&Os, &dir.path().join(LINK), "state-1").unwrap();
        prepare(&store);
        let hash = rows.iter().fold(0u128, |sum, (key, value)| sum.wrapping_add(row_hash(key, value)));
        let mut changes = rows.iter().map(|(key, value)| (key.clone(), Some(&value[..])));
        store.flush(&mut changes, &FlushMeta { hash, ..FlushMeta::default() }).unwrap();
        Self(dir)
    }

    fn tables(&self) -> PathBuf {
        self.0.path().join(LINK)
    }

    fn values(&self) -> PathBuf {
        self.tables().join(values::FILE)
    }

    /// Changes the large value of the row `key` on disk.
    fn damage(&self, key: &str, change: impl FnOnce(&mut [u8])) {
        let stored = SledStore::open(&self.tables()).unwrap().stored(key.as_bytes()).unwrap().unwrap();
        let start = Pointer::decode(&stored).unwrap().range().start as usize;
        let mut file = fs::read(self.values()).unwrap();
        change(&mut file[start..start + LENGTH]);
        fs::write(self.values(), file).unwrap();
    }

    fn start(&self) -> io::Result<Flushed> {
        Flushed::open(&Medium::default(), self.0.path())
    }

    fn starts(&self) -> bool {
        self.start().inspect_err(|error| assert!(files::is_damage(error), "{error}")).is_ok()
    }

    fn mend(&self, copies: &[&Server]) -> bool {
        assert!(!self.starts());
        let copies: Vec<PathBuf> = copies.iter().map(|copy| copy.0.path().to_owned()).collect();
        mend_values(self.0.path(), &copies).unwrap()
    }
}

fn flip(value: &mut [u8]) {
    value[value.len() / 2] ^= 0x10;
}

fn zero(value: &mut [u8]) {
    value[1000..5096].fill(0);
}

fn contents(path: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    if !path.is_dir() {
        return BTreeMap::from([(path.to_owned(), fs::read(path).unwrap())]);
    }
    fs::read_dir(path).unwrap().flat_map(|entry| contents(&entry.unwrap().path())).collect()
}

#[test]
fn flipped_bits_need_no_copy() {
    let server = Server::with(&rows(1));
    let intact = fs::read(server.values()).unwrap();
    server.damage("a", flip);
    server.damage("c", flip);
    assert!(server.mend(&[]) && server.starts());
    assert_eq!(fs::read(server.values()).unwrap(), intact);
    assert!(!mend_values(server.0.path(), &[]).unwrap());
}

#[test]
fn zeroed_blocks_come_from_damaged_copies_which_do_not_change() {
    let [server, first, second] = [(); 3].map(|()| Server::with(&rows(1)));
    server.damage("a", zero);
    server.damage("b", zero);
    server.damage("c", flip);
    first.damage("a", zero);
    first.damage("c", zero);
    second.damage("a", flip);
    second.damage("b", zero);
    second.damage("c", zero);
    let before = [&first, &second].map(|copy| contents(copy.0.path()));
    assert!(server.mend(&[&first, &second]) && server.starts());
    assert!([&first, &second].map(|copy| contents(copy.0.path())) == before);
}

#[test]
fn without_the_same_value_nothing_changes() {
    let [server, newer] = [1, 2].map(|seed| Server::with(&rows(seed)));
    server.damage("b", zero);
    let before = fs::read(server.values()).unwrap();
    assert!(!server.mend(&[]));
    assert!(!server.mend(&[&newer, &Server::with(&Rows::new())]));
    assert_eq!(fs::read(server.values()).unwrap(), before);
}

#[test]
fn a_cut_or_deleted_file_is_restored() {
    let [server, copy] = [(); 2].map(|()| Server::with(&rows(1)));
    File::options().write(true).open(server.values()).unwrap().set_len(LENGTH as u64 * 3 / 2).unwrap();
    assert!(server.mend(&[&copy]) && server.starts());
    fs::remove_file(server.values()).unwrap();
    assert!(server.mend(&[&copy]) && server.starts());
}

#[test]
fn a_copy_may_have_its_values_in_its_pages() {
    let server = Server::with(&rows(1));
    server.damage("a", zero);
    assert!(server.mend(&[&Server::create(&rows(1), |_| ())]) && server.starts());
}

#[test]
fn unusable_copies_are_skipped() {
    let [server, running, broken, inspected] = [(); 4].map(|()| Server::with(&rows(1)));
    let empty = Server(tempfile::tempdir().unwrap());
    fs::write(broken.tables().join("position"), b"damaged").unwrap();
    let _running = running.start().unwrap();
    let _inspection = files::lock(&Os, inspected.0.path()).unwrap();
    server.damage("a", zero);
    assert!(!server.mend(&[&running]));
    assert!(server.mend(&[&empty, &broken, &inspected]) && server.starts());
    assert_eq!(mend_values(running.0.path(), &[]).unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

#[test]
fn damage_that_looks_like_a_flipped_bit_waits_for_a_copy() {
    let [server, copy] = [(); 2].map(|()| Server::with(&rows(1)));
    server.damage("a", |value| {
        // Adding the polynomial does not change the checksum.
        value.iter_mut().zip([0x41, 0x06, 0x71, 0xDB, 0x01]).for_each(|(byte, mask)| *byte ^= mask);
        assert_eq!(crc32fast::hash(value), crc32fast::hash(&rows(1)[&b"a"[..]]));
        flip(value);
    });
    assert!(!server.mend(&[]));
    assert!(server.mend(&[&copy]) && server.starts());
}

/// Flips a bit in each slot of each slab, in the byte that `at` picks for the size of the slot.
fn flip_pages(server: &Server, at: impl Fn(usize) -> usize) {
    for (slab, mut bytes) in contents(&server.tables().join("slabs")) {
        let size: usize = slab.file_name().unwrap().to_str().unwrap().parse().unwrap();
        bytes.chunks_mut(size).for_each(|slot| slot[at(size)] ^= 4);
        fs::write(slab, bytes).unwrap();
    }
}

#[test]
fn flipped_bits_in_pages_are_corrected() {
    let mut many = rows(1);
    many.extend((0..5_000u32).map(|n| (format!("k{n}").into_bytes(), n.to_le_bytes().to_vec())));
    let places: [fn(usize) -> usize; 3] = [|_| 0, |size| size - 5, |size| size - 1];
    for at in places {
        let [server, copy] = [(); 2].map(|()| Server::with(&many));
        server.damage("a", zero);
        flip_pages(&server, at);
        flip_pages(&copy, at);
        assert!(server.mend(&[&copy]) && server.starts());
        assert!(copy.mend(&[]) && copy.starts());
    }
}

/// The bits are in the length of a frame, in its checksums, and in its records.
#[test]
fn a_flipped_bit_in_the_journal_is_corrected() {
    for at in [0, 5, 6, 12, 19] {
        let server = Server::with(&rows(1));
        assert!(server.starts());
        let files = contents(&server.tables().join("metadata")).into_keys();
        for path in files.chain([server.tables().join("position")]) {
            let mut bytes = fs::read(&path).unwrap();
            bytes.get_mut(at).into_iter().for_each(|byte| *byte ^= 8);
            fs::write(path, bytes).unwrap();
        }
        assert!(server.mend(&[]) && server.starts(), "byte {at}");
    }
}

/// sled cannot write after it has met a damaged page, but it would like to defragment these files.
#[test]
fn fragmented_tables_open_again_after_a_damaged_page() {
    let many: Rows = (0..20_000u32).map(|n| (format!("k{n}").into_bytes(), vec![1])).collect();
    let server = Server::with(&many);
    let store = SledStore::open(&server.tables()).unwrap();
    let meta = store.meta().unwrap().unwrap();
    store.flush(&mut many.keys().map(|key| (key.clone(), Some(&[1][..]))), &meta).unwrap();
    // The files after a crash, which leaves sled no time to move its pages.
    let crashed = Server(tempfile::tempdir().unwrap());
    fs::create_dir(crashed.0.path().join("state-1")).unwrap();
    files::point(&Os, &crashed.0.path().join(LINK), "state-1").unwrap();
    copy_pages(&server.tables(), &crashed.tables()).unwrap();
    flip_pages(&crashed, |_| 0);
    assert!(crashed.mend(&[]) && crashed.starts());
}

#[test]
fn unreadable_pages_are_not_mended() {
    let [server, other, copy] = [(); 3].map(|()| Server::with(&rows(1)));
    for (slab, bytes) in contents(&server.tables().join("slabs")) {
        fs::write(slab, vec![0; bytes.len()]).unwrap();
    }
    assert!(!server.mend(&[&copy]));
    other.damage("a", zero);
    assert!(!other.mend(&[&server]));
}
