//! The format of the files in sled's metadata journal. Integers are little-endian.
//!
//! ```text
//! frame     length (6 bytes), CRC-32 of it (2), records in zstd, CRC-32 of all these xor 0xAF (4)
//! record    page id (8), tree id (8), location or 0 if freed (8), key length (8), lowest key
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use super::flipped_bit;

const LENGTH_MASK: u64 = 0xFFFF_FFFF_FFFF;
const CHECKSUM_MASK: u32 = 0xAF;

/// Takes a frame from the beginning of `bytes`, if it is intact. Returns its compressed records.
pub(super) fn take<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let found = bytes.first_chunk::<8>()?;
    let length = u64::from_le_bytes(*found) & LENGTH_MASK;
    let (frame, rest) = bytes.split_at_checked(usize::try_from(length + 8).ok()?)?;
    if *found != header(length) {
        return None;
    }
    *bytes = rest.strip_prefix(&checksum(frame))?;
    Some(&frame[8..])
}

/// Corrects one flipped bit in each frame of a file. Returns whether it has changed any.
pub(super) fn correct(mut file: &mut [u8]) -> bool {
    let mut is_corrected = false;
    while let Some(found) = file.first_chunk::<8>().copied().map(u64::from_le_bytes) {
        // The flipped bit may be in the length.
        let lengths = (0..48).map(|bit| (found ^ 1 << bit) & LENGTH_MASK).chain([found & LENGTH_MASK]);
        let is_close = |length: &u64| (u64::from_le_bytes(header(*length)) ^ found).count_ones() <= 1;
        let Some(length) = lengths.rev().find(is_close) else { break };
        let Some((frame, rest)) = file.split_at_mut_checked(length as usize + 12) else { break };
        is_corrected |= flipped_bit::correct_record(frame, CHECKSUM_MASK);
        file = rest;
    }
    is_corrected
}

/// The location and the whole last record of each page that exists, by its id.
pub(super) struct Pages(BTreeMap<u64, (u64, Vec<u8>)>);

impl Pages {
    /// Replays the intact frames of `files`.
    pub(super) fn read(files: impl Iterator<Item = io::Result<Vec<u8>>>) -> io::Result<Self> {
        let malformed = || io::Error::new(io::ErrorKind::InvalidData, "a record of the journal is malformed");
        let mut pages = BTreeMap::new();
        for file in files {
            let file = file?;
            let mut frames = &file[..];
            while let Some(frame) = take(&mut frames) {
                let records = zstd::decode_all(frame)?;
                let mut rest = &records[..];
                while !rest.is_empty() {
                    let fields = rest.as_chunks().0.first_chunk().ok_or_else(malformed)?;
                    let [page, _, location, key_length] = fields.map(u64::from_le_bytes);
                    let length = size_of_val(fields).saturating_add(key_length as usize);
                    let record = rest.split_off(..length).ok_or_else(malformed)?;
                    match location {
                        0 => pages.remove(&page),
                        _ => pages.insert(page, (location, record.to_vec())),
                    };
                }
            }
        }
        Ok(Self(pages))
    }

    pub(super) fn locations(self) -> impl Iterator<Item = u64> {
        self.0.into_values().map(|(location, _)| location)
    }

    /// The lowest key that each page of the rows can hold, in order. The first one is empty.
    pub(super) fn starts(self) -> Vec<Vec<u8>> {
        let keys = self.0.into_values().map(|(_, mut record)| record.split_off(size_of::<[u64; 4]>()));
        // A new store has no record yet. The only page of sled's other tree starts with the empty key too.
        Vec::from_iter(BTreeSet::from_iter(keys.chain([Vec::new()])))
    }

    /// One frame with all records.
    pub(super) fn snapshot(self) -> io::Result<Vec<u8>> {
        let records: Vec<Vec<u8>> = self.0.into_values().map(|(_, record)| record).collect();
        let records = zstd::encode_all(&records.concat()[..], 1)?;
        let mut frame = [&header(records.len() as u64)[..], &records].concat();
        frame.extend(checksum(&frame));
        Ok(frame)
    }
}

fn header(length: u64) -> [u8; 8] {
    let checksum = crc32fast::hash(&length.to_le_bytes()[..6]);
    (length | u64::from(checksum) << 48).to_le_bytes()
}

fn checksum(frame: &[u8]) -> [u8; 4] {
    (crc32fast::hash(frame) ^ CHECKSUM_MASK).to_le_bytes()
}
