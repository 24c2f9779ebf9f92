//! The fuzz target for the log's files.
//!
//! Few random bytes pass a checksum. So the input describes batches, and the damage that they then get.

use std::collections::BTreeMap;
use std::io::{self, Write as _};
use std::path::Path;

use quorate_service::codec;
use serde::{Deserialize, Serialize};

use super::batch::{HEADER, Header, padded};
use super::disk;
use super::recovery::recover;
use crate::fs::Open;
use crate::log::extent::Extent;
use crate::raft_types::log_id;
use crate::simulated::SimDisk;

#[derive(Serialize, Deserialize)]
struct Batch {
    /// Its length and its digest are corrected.
    header: Header,
    /// The entries, without their checksums and lengths.
    entries: Vec<Vec<u8>>,
    /// Positions in the batch, with their new bytes.
    damage: Vec<(usize, u8)>,
}

impl Batch {
    fn into_bytes(mut self) -> Vec<u8> {
        let mut bytes = vec![0; HEADER];
        let mut digest = crc32fast::Hasher::new();
        for entry in &self.entries {
            let rest = [&(8 + entry.len() as u32).to_le_bytes()[..], entry].concat();
            let checksum = crc32fast::hash(&rest).to_le_bytes();
            digest.update(&checksum);
            bytes.extend(checksum.iter().chain(&rest));
        }
        (self.header.length, self.header.digest) = ((bytes.len() - HEADER) as u64, digest.finalize());
        self.header.write(&mut bytes);
        let length = bytes.len();
        for (at, byte) in self.damage {
            bytes[at % length] = byte;
        }
        bytes.resize(padded(length as u64) as usize, 0);
        bytes
    }
}

/// Returns whether `input` describes an intact log.
pub fn run(input: &[u8]) -> bool {
    let Ok(batches) = codec::decode::<Vec<Batch>>(input) else { return false };
    let mut files = BTreeMap::<u64, Vec<u8>>::new();
    for batch in batches {
        files.entry(batch.header.segment).or_default().extend(batch.into_bytes());
    }
    is_intact(&files).expect("the disk has no fault")
}

/// Returns a valid input.
pub fn sample() -> Vec<u8> {
    codec::encode(&[batch(1, 0, 0), batch(1, 1, 1), batch(2, 2, 2)][..])
}

/// A batch with the entry `index`, whose header names the entry `last`.
fn batch(segment: u64, index: u64, last: u64) -> Batch {
    let extent = Extent { last: Some(log_id(1, last)), ..Extent::default() };
    let header =
        Header { log: 7, segment, from: index, to: index.wrapping_add(1), length: 0, digest: 0, extent };
    let entry = [&1_u64.to_le_bytes()[..], &index.to_le_bytes(), b"\x01deltas"].concat();
    Batch { header, entries: vec![entry], damage: Vec::new() }
}

fn is_intact(files: &BTreeMap<u64, Vec<u8>>) -> io::Result<bool> {
    let fs = SimDisk::new(1).fs();
    let dir = Path::new("/log");
    fs.create_dirs(dir, 0o700)?;
    for (number, bytes) in files {
        fs.open(&dir.join(disk::name(*number)), Open::REPLACE)?.write_all(bytes)?;
    }
    let found = recover(&*fs, dir, &Vec::from_iter(files.keys().copied()), 100)?;
    Ok(found.check_complete().is_ok() && found.tail.damage.is_none() && found.torn.is_none())
}

#[test]
fn the_sample_is_accepted() {
    assert!(run(&sample()));
}

#[test]
fn the_highest_index_is_damage() {
    for (index, last) in [(u64::MAX, 0), (0, u64::MAX)] {
        assert!(!run(&codec::encode(&[batch(1, index, last)][..])));
    }
}
