//! The format of the log's files: batches of entries.
//!
//! A batch is everything that one sync writes: a header and the new entries. It begins at a multiple
//! of [`BLOCK`], and the rest of its last block is unused, so no write touches a block that contains
//! acknowledged entries.
//!
//! The header contains the vote and the bounds of the log as of the end of the batch. So votes,
//! truncations and purges need no records, and old files are not needed for them.
//!
//! A file can be one that was used before, and is then full of old batches. The header therefore
//! contains the number of its file and its position in the log. It also contains the random number
//! of the log, so that no client can send a value that looks like a batch.
//!
//! ```text
//! header   CRC-32 of the record (4 bytes), length of the record (2), record; HEADER bytes in all
//! entry    CRC-32 of the rest (4), length with the CRC (4), term (8), index (8), kind (1), content
//! ```
//!
//! All integers are little-endian.

use std::io;

use openraft::EntryPayload;
use quorate_service::codec;
use serde::{Deserialize, Serialize};

use crate::log::extent::Extent;
use crate::raft_types::{Deltas, Entry, Payload, log_id, term_of};

/// The unit of writes. Disks write at least this much without touching other data, and accept it as
/// an alignment for direct writes.
pub(super) const BLOCK: usize = 4096;
/// Bytes before the first entry.
pub(super) const HEADER: usize = 256;
/// Bytes before the record of a header.
const PREFIX: usize = 6;

/// Bytes before the content of an entry.
const ENTRY: usize = 25;
/// Maximum size of an entry, in bytes. The proposer keeps entries far smaller.
const MAX_ENTRY: usize = 64 << 20;

/// No log reaches this index.
const MAX_INDEX: u64 = u64::MAX / 2;

const BLANK: u8 = 0;
const DELTAS: u8 = 1;
const MEMBERSHIP: u8 = 2;

/// The record in the header of a batch.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Header {
    /// The random number of the log.
    pub(super) log: u64,
    /// The number of the file.
    pub(super) segment: u64,
    /// The end of the log before the batch. All of it was on disk before the batch was written.
    pub(super) from: u64,
    /// The end of the log after the batch.
    pub(super) to: u64,
    /// Length of the entries in bytes.
    pub(super) length: u64,
    /// CRC-32 of the entries' checksums.
    pub(super) digest: u32,
    /// The vote and the bounds of the log after the batch.
    pub(super) extent: Extent,
}

impl Header {
    /// Writes the header to the beginning of `batch`.
    pub(super) fn write(&self, batch: &mut [u8]) {
        let record = codec::encode(self);
        let header = &mut batch[..HEADER];
        header[4..PREFIX].copy_from_slice(&(record.len() as u16).to_le_bytes());
        header[PREFIX..PREFIX + record.len()].copy_from_slice(&record);
        let checksum = crc32fast::hash(&header[4..PREFIX + record.len()]);
        header[..4].copy_from_slice(&checksum.to_le_bytes());
    }

    /// Reads the header at the beginning of `batch`. `None` if there is none, or a damaged one.
    pub(super) fn read(batch: &[u8]) -> Option<Self> {
        let header = batch.get(..HEADER)?;
        let length = usize::from(u16::from_le_bytes([header[4], header[5]]));
        let record = header.get(PREFIX..PREFIX + length).filter(|record| !record.is_empty())?;
        if crc32fast::hash(&header[4..PREFIX + length]).to_le_bytes() != header[..4] {
            return None;
        }
        codec::decode(record).ok().filter(Self::is_possible)
    }

    /// Reads a header in which one bit has flipped. At this length, CRC-32 has a Hamming distance of at
    /// least 5, so the bit is unique, and up to three flipped bits never lead to a wrong header.
    pub(super) fn read_corrected(batch: &[u8]) -> Option<Self> {
        let damaged: [u8; HEADER] = *batch.first_chunk()?;
        (0..HEADER * 8).find_map(|bit| {
            let mut header = damaged;
            header[bit / 8] ^= 1 << (bit % 8);
            Self::read(&header)
        })
    }

    /// Whether a writer can have made this header. Larger numbers would overflow.
    fn is_possible(&self) -> bool {
        let Extent { last, purged, .. } = &self.extent;
        self.length <= u64::from(u32::MAX) && last.iter().chain(purged).all(|id| id.index <= MAX_INDEX)
    }

    /// Length of the batch in bytes, with the unused rest of its last block.
    pub(super) fn batch_length(&self) -> u64 {
        padded(HEADER as u64 + self.length)
    }

    /// The entries of the batch, with their positions in it. `None` if one of them is damaged or
    /// missing.
    pub(super) fn entries(&self, batch: &[u8]) -> Option<Vec<(Entry, Span)>> {
        let end = HEADER.checked_add(usize::try_from(self.length).ok()?)?;
        let content = batch.get(..end)?;
        let mut entries = Vec::new();
        let mut digest = crc32fast::Hasher::new();
        let mut at = HEADER;
        while at < end {
            let length = u32_at(content, at + 4)? as usize;
            let record = content.get(at..at.checked_add(length)?)?;
            let entry = read_entry(record).ok()?;
            digest.update(&record[..4]);
            entries.push((entry, Span { offset: at as u32, length: length as u32 }));
            at += length;
        }
        (digest.finalize() == self.digest).then_some(entries)
    }

    /// The entries of a damaged batch, in order. `None` stands for one or more that cannot be read.
    pub(super) fn intact_entries(&self, batch: &[u8]) -> Vec<Option<Entry>> {
        let content = &batch[..batch.len().min(HEADER + self.length as usize)];
        let mut entries = Vec::new();
        let mut digest = crc32fast::Hasher::new();
        let mut at = HEADER;
        while let Some(length) = u32_at(content, at + 4).map(|length| length as usize)
            && length >= ENTRY
            && let Some(record) = content.get(at..at + length)
        {
            entries.push(read_entry(record).ok());
            digest.update(&record[..4]);
            at += length;
        }
        if digest.finalize() != self.digest {
            // A wrong length may have led into a client's value, which can look like an entry.
            entries.truncate(entries.iter().take_while(|entry| entry.is_some()).count());
            entries.push(None);
        }
        entries
    }
}

/// `length`, rounded up to whole blocks.
pub(super) fn padded(length: u64) -> u64 {
    length.next_multiple_of(BLOCK as u64)
}

/// The bytes of an entry in a batch or in a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Span {
    pub(super) offset: u32,
    pub(super) length: u32,
}

/// Appends an entry to `batch`, and its checksum to `digest`.
///
/// # Errors
/// If the entry is too large. `batch` is then unchanged.
pub(super) fn push_entry(
    batch: &mut Vec<u8>,
    digest: &mut crc32fast::Hasher,
    entry: &Entry,
) -> io::Result<Span> {
    let start = batch.len();
    let encoded;
    let (kind, content) = match &entry.payload {
        EntryPayload::Blank => (BLANK, &[][..]),
        EntryPayload::Normal(deltas) => (DELTAS, &deltas.0[..]),
        EntryPayload::Membership(membership) => {
            encoded = codec::encode(membership);
            (MEMBERSHIP, &encoded[..])
        }
    };
    let length = ENTRY + content.len();
    if length > MAX_ENTRY || start + length > u32::MAX as usize {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the log entry is too large"));
    }
    batch.reserve(length);
    batch.extend_from_slice(&[0; 4]);
    batch.extend_from_slice(&(length as u32).to_le_bytes());
    batch.extend_from_slice(&term_of(&entry.log_id).to_le_bytes());
    batch.extend_from_slice(&entry.log_id.index.to_le_bytes());
    batch.push(kind);
    batch.extend_from_slice(content);
    let checksum = crc32fast::hash(&batch[start + 4..]).to_le_bytes();
    batch[start..start + 4].copy_from_slice(&checksum);
    digest.update(&checksum);
    Ok(Span { offset: start as u32, length: length as u32 })
}

/// Reads an entry from its whole record.
///
/// # Errors
/// `InvalidData` if the record is damaged.
pub(super) fn read_entry(record: &[u8]) -> io::Result<Entry> {
    let damaged = |text: &str| io::Error::new(io::ErrorKind::InvalidData, text.to_owned());
    let (Some(header), Some(content)) = (record.get(..ENTRY), record.get(ENTRY..)) else {
        return Err(damaged("a log entry is cut short"));
    };
    if crc32fast::hash(&record[4..]).to_le_bytes() != header[..4] {
        return Err(damaged("a log entry fails its checksum"));
    }
    let number = |at: usize| u64::from_le_bytes(std::array::from_fn(|i| header[at + i]));
    let payload = match header[ENTRY - 1] {
        BLANK => Payload::Blank,
        DELTAS => Payload::Normal(Deltas(content.to_vec().into())),
        MEMBERSHIP => {
            let membership = codec::decode(content)
                .map_err(|e| damaged(&format!("a membership entry cannot be decoded: {e}")))?;
            Payload::Membership(membership)
        }
        other => return Err(damaged(&format!("a log entry has the unknown kind {other}"))),
    };
    if number(16) > MAX_INDEX {
        return Err(damaged("a log entry has an impossible index"));
    }
    Ok(Entry { log_id: log_id(number(8), number(16)), payload })
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..at.checked_add(4)?)?.try_into().ok().map(u32::from_le_bytes)
}
