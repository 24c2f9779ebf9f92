//! The archive: the committed log entries of one cluster, in *parts* beside its backups.
//!
//! ```text
//! DEST/archive-CLUSTER/DAY/FIRST-LAST-TIME.zst
//! ```
//!
//! The name of a part has its first and last revision, and its last logged time. So a listing shows what
//! can be restored. Parts can overlap, because committed entries are equal on all servers.

#[cfg(any(test, fuzzing))]
pub mod fuzz;

use std::io;

use bytes::{Buf as _, BufMut as _, Bytes};
use futures_util::future::try_join;
use futures_util::stream::BoxStream;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use xxhash_rust::xxh3::Xxh3;

use crate::error::BackupError;
use crate::location::Location;

/// The beginning of the name of each archive.
pub(crate) const PREFIX: &str = "archive-";
/// The last byte is the version of the format.
const MAGIC: &[u8; 8] = b"QRARCH\x00\x01";
/// A writer ends a part when it has this size before compression.
pub const PART_BYTES: usize = 8 << 20;
/// The largest part. Its last entry may be far larger than [`PART_BYTES`].
const MAX_PART_BYTES: u64 = 128 << 20;
/// How many requests run at once.
const REQUESTS: usize = 32;
/// How many days are listed at once. The listing of a busy day takes about 4 MiB.
const DAYS: usize = 8;
/// A replay downloads parts ahead until it has this many, or this many compressed bytes.
const AHEAD: (usize, u64) = (512, 32 << 20);

/// The archive of one cluster.
#[derive(Clone)]
pub struct Archive {
    location: Location,
    cluster_id: String,
}

/// What a listing says about a part.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Part {
    /// The revision of its first delta.
    pub first: u64,
    /// The revision of its last delta.
    pub last: u64,
    /// The latest time of its entries, in milliseconds since 1970.
    pub time_ms: u64,
    /// Its compressed size; 0 until it is written.
    pub bytes: u64,
}

/// What a part contains.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Entries {
    /// The revisions of checkpoints in this part, and the writer's state hashes at them.
    pub hashes: Vec<(u64, u128)>,
    /// The log entries with deltas, in order. This crate treats them as opaque bytes.
    pub entries: Vec<Bytes>,
}

impl Part {
    fn day(&self) -> String {
        Timestamp::from_millisecond(self.time_ms.cast_signed())
            .unwrap_or_default()
            .strftime("%Y%m%d")
            .to_string()
    }

    pub(crate) fn name(&self) -> String {
        format!("{:020}-{:020}-{}.zst", self.first, self.last, self.time_ms)
    }

    fn parse(day: &str, name: &str, bytes: u64) -> Option<Self> {
        let mut numbers = name.strip_suffix(".zst")?.split('-').map(|number| number.parse().ok());
        let part = Self { first: numbers.next()??, last: numbers.next()??, time_ms: numbers.next()??, bytes };
        Some(part)
            .filter(|part| (1..=part.last).contains(&part.first) && part.day() == day && part.name() == name)
    }

    /// Selects from sorted `parts` those that continue after `revision` without a gap.
    pub fn chain(parts: &[Self], mut revision: u64) -> Vec<Self> {
        let mut chain = Vec::new();
        for part in parts {
            if part.first - 1 > revision {
                break;
            }
            if part.last > revision {
                chain.push(*part);
                revision = part.last;
            }
        }
        chain
    }
}

impl Entries {
    /// Whether `later`, which begins among these entries, has the same ones where both overlap.
    fn agree_with(&self, later: &Self) -> bool {
        (0..self.entries.len())
            .any(|start| self.entries[start..].iter().zip(&later.entries).all(|(own, other)| own == other))
    }

    fn encode(&self) -> Vec<u8> {
        let mut bytes = Vec::new();
        bytes.put_u32_le(self.hashes.len() as u32);
        for (revision, hash) in &self.hashes {
            bytes.put_u64_le(*revision);
            bytes.put_u128_le(*hash);
        }
        for entry in &self.entries {
            bytes.put_u32_le(entry.len() as u32);
            bytes.put_slice(entry);
        }
        bytes
    }

    fn decode(mut bytes: Bytes) -> Option<Self> {
        let mut all = Self::default();
        for _ in 0..bytes.try_get_u32_le().ok()? {
            all.hashes.push((bytes.try_get_u64_le().ok()?, bytes.try_get_u128_le().ok()?));
        }
        while bytes.has_remaining() {
            let length = bytes.try_get_u32_le().ok().map(|length| length as usize);
            all.entries.push(bytes.split_to(length.filter(|length| *length <= bytes.len())?));
        }
        Some(all)
    }
}

impl Archive {
    /// The archive of this cluster in `destination`. It need not exist.
    pub fn new(destination: &Location, cluster_id: &str) -> Self {
        Self {
            location: destination.child(&format!("{PREFIX}{cluster_id:.12}")),
            cluster_id: cluster_id.to_owned(),
        }
    }

    /// Where the archive is.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// The destination that the archive is in.
    pub fn destination(&self) -> Location {
        self.location.parent()
    }

    /// Writes a part, reads it back and compares it.
    ///
    /// # Errors
    /// If it cannot be written, or comes back changed.
    pub async fn write(&self, part: Part, entries: &Entries) -> Result<(), BackupError> {
        let plain = entries.clone();
        let mut checksum = self.checksum(part);
        let compressing = tokio::task::spawn_blocking(move || {
            let compressed = zstd::bulk::compress(&plain.encode(), 1)?;
            checksum.update(&compressed);
            io::Result::Ok(Bytes::from(
                [MAGIC, &checksum.digest128().to_le_bytes()[..], &compressed].concat(),
            ))
        });
        let bytes = compressing.await.map_err(io::Error::other)??;
        let day = self.location.child(&part.day());
        if let Err(error) = day.create(&part.name(), bytes.clone()).await {
            // An earlier primary may have written these entries, with other hashes or another zstd.
            let is_there = self.read(part).await.is_ok_and(|found| found.entries == entries.entries);
            return if is_there { Ok(()) } else { Err(error) };
        }
        if day.get(&part.name(), MAX_PART_BYTES).await? == Some(bytes) {
            Ok(())
        } else {
            Err(self.damaged(part, "it differs from what was written"))
        }
    }

    /// Reads a part.
    ///
    /// # Errors
    /// If it is missing or damaged, or has a later format.
    pub async fn read(&self, part: Part) -> Result<Entries, BackupError> {
        self.decode(part, self.download(part).await?).await
    }

    /// Reads the parts in order, with many requests at once. No request is in flight while the caller has
    /// a part, so the caller may block its thread.
    pub fn read_all(&self, parts: Vec<Part>) -> BoxStream<'_, (Part, Result<Entries, BackupError>)> {
        let mut batches: Vec<Vec<Part>> = Vec::new();
        let mut bytes = 0;
        for part in parts {
            match batches.last_mut() {
                Some(batch) if batch.len() < AHEAD.0 && bytes < AHEAD.1 => batch.push(part),
                _ => {
                    batches.push(vec![part]);
                    bytes = 0;
                }
            }
            bytes += part.bytes;
        }
        let download = move |part| async move { (part, self.download(part).await) };
        let downloaded = stream::iter(batches)
            .then(move |batch| stream::iter(batch).map(download).buffered(REQUESTS).collect::<Vec<_>>());
        let decoded = downloaded.flat_map(stream::iter).then(move |(part, bytes)| async move {
            (part, async { self.decode(part, bytes?).await }.await)
        });
        decoded.boxed()
    }

    async fn download(&self, part: Part) -> Result<Bytes, BackupError> {
        let bytes = self.location.child(&part.day()).get(&part.name(), MAX_PART_BYTES).await?;
        let cause = "it has just vanished. If the schedule's --keep has deleted it, run the command again";
        bytes.ok_or_else(|| self.damaged(part, cause))
    }

    async fn decode(&self, part: Part, bytes: Bytes) -> Result<Entries, BackupError> {
        let mut checksum = self.checksum(part);
        let decoding = tokio::task::spawn_blocking(move || {
            let (stored, compressed) = bytes.strip_prefix(MAGIC)?.split_first_chunk()?;
            checksum.update(compressed);
            (checksum.digest128() == u128::from_le_bytes(*stored)).then_some(())?;
            let mut plain = Vec::new();
            let mut decoder = io::Read::take(zstd::Decoder::new(compressed).ok()?, MAX_PART_BYTES);
            io::copy(&mut decoder, &mut plain).ok()?;
            Entries::decode(plain.into())
        });
        let decoded = decoding.await.map_err(io::Error::other)?;
        decoded.ok_or_else(|| self.damaged(part, "it fails its checksum, or a newer Quorate has written it"))
    }

    /// Lists all parts, in order.
    ///
    /// # Errors
    /// If the destination cannot be listed.
    pub async fn list(&self) -> Result<Vec<Part>, BackupError> {
        let days = stream::iter(self.days().await?).map(|day| async move { self.parts_of(&day).await });
        let mut parts = days.buffered(DAYS).try_concat().await?;
        parts.sort_unstable();
        Ok(parts)
    }

    /// Reads those of the sorted `parts` that overlap, and returns the first two whose entries differ.
    /// Overlaps are rare: a change of the primary causes at most a few.
    pub(crate) async fn find_conflict(&self, parts: &[Part]) -> Result<Option<[Part; 2]>, BackupError> {
        let Some((&(mut furthest), later)) = parts.split_first() else { return Ok(None) };
        for &part in later {
            if part.first <= furthest.last {
                match try_join(self.read(furthest), self.read(part)).await {
                    Ok((before, after)) if !before.agree_with(&after) => return Ok(Some([furthest, part])),
                    // A replay reports damage if it needs that part.
                    Ok(_) | Err(BackupError::Damaged { .. }) => {}
                    Err(error) if error.is_in_cold_storage() => {}
                    Err(error) => return Err(error),
                }
            }
            if part.last > furthest.last {
                furthest = part;
            }
        }
        Ok(None)
    }

    /// Lists the parts of the last days, in order. They include all that follow `revision`.
    pub(crate) async fn list_back_to(&self, revision: u64) -> Result<Vec<Part>, BackupError> {
        let mut parts = Vec::new();
        for day in self.days().await?.iter().rev() {
            parts.extend(self.parts_of(day).await?);
            if parts.iter().any(|part| part.last <= revision) {
                break;
            }
        }
        parts.sort_unstable();
        Ok(parts)
    }

    /// Deletes the parts that have no revision after this one. Returns their number.
    ///
    /// # Errors
    /// If the destination cannot be listed, or a part cannot be deleted.
    pub async fn prune(&self, revision: u64) -> Result<usize, BackupError> {
        let mut deleted = 0;
        let days = self.days().await?;
        for day in &days {
            let (old, kept): (Vec<_>, Vec<_>) =
                self.parts_of(day).await?.into_iter().partition(|part| part.last <= revision);
            let folder = &self.location.child(day);
            deleted += old.len();
            let deletions = stream::iter(old).map(|part| async move { folder.delete(&part.name()).await });
            deletions.buffered(REQUESTS).try_collect::<()>().await?;
            // A writer may be about to use the last folder.
            if !kept.is_empty() || days.last() == Some(day) {
                break;
            }
            folder.remove_if_empty().await;
        }
        Ok(deleted)
    }

    /// The error for a part whose bytes are not those that were written.
    pub fn damaged(&self, part: Part, cause: &str) -> BackupError {
        self.location.child(&part.day()).child(&part.name()).damaged(cause)
    }

    /// Covers the cluster and the name, so that a part cannot stand in for another one.
    fn checksum(&self, part: Part) -> Xxh3 {
        let mut checksum = Xxh3::new();
        checksum.update(format!("{}/{}", self.cluster_id, part.name()).as_bytes());
        checksum
    }

    async fn days(&self) -> Result<Vec<String>, BackupError> {
        let mut days = match self.location.folders().await {
            Err(BackupError::Missing(_)) => Vec::new(),
            listed => listed?,
        };
        days.sort_unstable();
        Ok(days)
    }

    async fn parts_of(&self, day: &str) -> Result<Vec<Part>, BackupError> {
        let names = self.location.child(day).objects().await?;
        Ok(names.iter().filter_map(|(name, bytes)| Part::parse(day, name, *bytes)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Credentials;

    const DAY_MS: u64 = 86_400_000;

    fn part(first: u64, last: u64) -> Part {
        Part { first, last, time_ms: last / 10 * DAY_MS, bytes: 0 }
    }

    fn archive(dir: &tempfile::TempDir, cluster_id: &str) -> Archive {
        Archive::new(
            &Location::open(dir.path().to_str().unwrap(), &Credentials::default()).unwrap(),
            cluster_id,
        )
    }

    fn entries(text: &'static str) -> Entries {
        Entries { hashes: vec![(3, 7)], entries: vec![text.into(), "second".into()] }
    }

    #[test]
    fn a_chain_passes_overlaps_and_ends_at_a_gap() {
        let parts = [part(1, 4), part(5, 7), part(5, 9), part(8, 9), part(10, 12), part(14, 20)];
        assert_eq!(Part::chain(&parts, 4), [part(5, 7), part(5, 9), part(10, 12)]);
        assert_eq!(Part::chain(&parts, 12), []);
        assert_eq!(Part::chain(&parts, 15), [part(14, 20)]);
    }

    #[tokio::test]
    async fn two_writers_do_no_harm_and_a_prune_keeps_what_a_backup_needs() {
        let dir = tempfile::tempdir().unwrap();
        let archive = archive(&dir, "c1");
        let parts = [part(1, 9), part(10, 12), part(13, 19), part(20, 30)];
        assert_eq!(archive.list().await.unwrap(), []);
        for part in parts {
            archive.write(part, &entries("first")).await.unwrap();
        }
        archive.write(parts[0], &Entries { hashes: Vec::new(), ..entries("first") }).await.unwrap();
        assert!(archive.write(parts[0], &entries("other")).await.is_err());
        assert_eq!(archive.read(parts[0]).await.unwrap(), entries("first"));
        assert_eq!(archive.prune(13).await.unwrap(), 2);
        let listed = archive.list().await.unwrap().into_iter().map(|part| Part { bytes: 0, ..part });
        assert_eq!(Vec::from_iter(listed), parts[2..]);
    }

    #[tokio::test]
    async fn every_damaged_byte_and_every_foreign_part_is_noticed() {
        let dir = tempfile::tempdir().unwrap();
        let own = archive(&dir, "0123456789ab-1");
        let part = part(1, 2);
        own.write(part, &entries("first")).await.unwrap();
        assert!(archive(&dir, "0123456789ab-2").read(part).await.is_err());
        let path = own.location.dir().unwrap().join(part.day()).join(part.name());
        let bytes = std::fs::read(&path).unwrap();
        for at in 0..bytes.len() {
            let mut flipped = bytes.clone();
            flipped[at] ^= 1;
            for damaged in [&flipped, &bytes[..at]] {
                std::fs::write(&path, damaged).unwrap();
                assert!(matches!(own.read(part).await, Err(BackupError::Damaged { .. })), "{at}");
            }
        }
    }
}
