//! The bytes of one file: in the page cache, and on the disk.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::sync::Arc;

use rand::RngExt as _;
use rand::rngs::SmallRng;

/// The unit of the page cache and of disk space, in bytes.
pub(super) const BLOCK: usize = 4096;
/// The largest unit that the disk writes atomically, in bytes.
pub(super) const SECTOR: usize = 512;

type Block = [u8; BLOCK];
static ZEROS: Block = [0; BLOCK];

/// One version of a file. Missing blocks are zeros, and so are the bytes after its end.
#[derive(Debug, Clone, Default)]
struct Version {
    length: u64,
    blocks: BTreeMap<u64, Arc<Block>>,
}

impl Version {
    fn block(&self, number: u64) -> &Block {
        self.blocks.get(&number).map_or(&ZEROS, |block| block)
    }

    fn edit(&mut self, number: u64, edit: impl FnOnce(&mut Block)) {
        let mut block = *self.block(number);
        edit(&mut block);
        if block == ZEROS {
            self.blocks.remove(&number);
        } else {
            self.blocks.insert(number, Arc::new(block));
        }
    }

    fn set_len(&mut self, length: u64) {
        let last = length / BLOCK as u64;
        self.blocks.split_off(&(last + 1));
        self.edit(last, |block| block[length as usize % BLOCK..].fill(0));
        self.length = length;
    }
}

/// A file as reads see it, and as a power cut would leave it at least.
#[derive(Debug, Default)]
pub(super) struct Contents {
    cached: Version,
    durable: Version,
    /// The blocks in which the two may differ.
    dirty: BTreeSet<u64>,
}

impl Contents {
    pub(super) fn length(&self) -> u64 {
        self.cached.length
    }

    /// Fills `bytes` from `offset` on, as far as the file reaches. Returns how many it filled.
    pub(super) fn read(&self, bytes: &mut [u8], offset: u64) -> usize {
        let length = bytes.len().min(self.length().saturating_sub(offset) as usize);
        for (number, in_block, in_bytes) in pieces(offset, length) {
            bytes[in_bytes].copy_from_slice(&self.cached.block(number)[in_block]);
        }
        length
    }

    pub(super) fn read_all(&self) -> Vec<u8> {
        let mut bytes = vec![0; self.length() as usize];
        self.read(&mut bytes, 0);
        bytes
    }

    /// A synced file with the same bytes.
    pub(super) fn copy(&self) -> Self {
        Self { cached: self.cached.clone(), durable: self.cached.clone(), dirty: BTreeSet::new() }
    }

    pub(super) fn write(&mut self, bytes: &[u8], offset: u64) {
        for (number, in_block, in_bytes) in pieces(offset, bytes.len()) {
            self.cached.edit(number, |block| block[in_block].copy_from_slice(&bytes[in_bytes]));
            self.dirty.insert(number);
        }
        self.cached.length = self.cached.length.max(offset + bytes.len() as u64);
    }

    pub(super) fn set_len(&mut self, length: u64) {
        self.dirty.extend(self.cached.blocks.range(length / BLOCK as u64..).map(|(number, _)| *number));
        self.cached.set_len(length);
    }

    pub(super) fn sync(&mut self) {
        for number in std::mem::take(&mut self.dirty) {
            match self.cached.blocks.get(&number) {
                Some(block) => self.durable.blocks.insert(number, Arc::clone(block)),
                None => self.durable.blocks.remove(&number),
            };
        }
        self.durable.length = self.cached.length;
    }

    /// Writes some of the unsynced sectors to the disk, and forgets the others. The length of the file
    /// is independent of them.
    pub(super) fn tear(&mut self, rng: &mut SmallRng) {
        // The probabilities for the first sector, and for each further one.
        let shares = [(0.0, 0.0), (0.5, 0.5), (1.0, 0.0), (1.0, 0.5), (1.0, 0.9), (1.0, 1.0)];
        let (mut share, further) = shares[rng.random_range(0..shares.len())];
        for number in std::mem::take(&mut self.dirty) {
            let new = self.cached.block(number).chunks(SECTOR);
            self.durable.edit(number, |old| {
                for (old, new) in old.chunks_mut(SECTOR).zip(new) {
                    if rng.random_bool(std::mem::replace(&mut share, further)) {
                        old.copy_from_slice(new);
                    }
                }
            });
        }
        let old = self.durable.length;
        let new = self.cached.length;
        let between = rng.random_range(old.min(new)..=old.max(new)).next_multiple_of(SECTOR as u64);
        self.durable.set_len([old, between.min(old.max(new)), new][rng.random_range(0..3)]);
        self.cached = self.durable.clone();
    }
}

/// Splits `length` bytes from `offset` on into blocks. For each one, returns its number, and the
/// range that it shares with the bytes: within the block, and within the bytes.
fn pieces(offset: u64, length: usize) -> impl Iterator<Item = (u64, Range<usize>, Range<usize>)> {
    let start = offset as usize;
    let end = offset as usize + length;
    (start / BLOCK..end.div_ceil(BLOCK)).map(move |number| {
        let first = number * BLOCK;
        let from = start.max(first);
        let to = end.min(first + BLOCK);
        (number as u64, from - first..to - first, from - start..to - start)
    })
}
