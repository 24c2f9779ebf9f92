//! Compares a survivor with the backups of its cluster.

use std::time::Duration;

use quorate_backup::{Archive, BackupError, Depth, Line, Location};
use quorate_storage::offline::Tail;
use quorate_storage::snapshot;
use tokio::time::timeout;

use super::survivor::Survivor;
use crate::cli::backups::source;
use crate::cli::text::output::CliError;

/// Time limit for the listing of the backups.
const LIST_LIMIT: Duration = Duration::from_secs(10);
/// Time limit for reading the objects that overlap the survivor's uncommitted entries.
const READ_LIMIT: Duration = Duration::from_secs(120);

/// How far a backup location reaches, compared with a survivor.
pub(crate) enum Comparison {
    NoBackup,
    NotNewer { revision: u64 },
    Further { revision: u64 },
    Replaced { by: String },
}

impl Comparison {
    pub(crate) async fn of(survivor: &Survivor, location: &str) -> Result<Self, CliError> {
        let location = source::location(location)?;
        let listed = timeout(LIST_LIMIT, location.listing(Depth::Recent)).await;
        let listing = match listed.map_err(|_| location.timed_out(LIST_LIMIT))? {
            // In S3, an empty path does not exist. A missing directory may not be mounted.
            Err(BackupError::Missing(_)) if location.dir().is_none() => return Ok(Self::NoBackup),
            listing => listing?,
        };
        if listing.lines().next().is_none() {
            return Ok(Self::NoBackup);
        }
        let lineage = listing.lineage().map_err(|cause| location.explain(cause))?;
        let newest = lineage.newest().map_err(|cause| location.explain(cause))?;
        let has_writes = async {
            let comparing = timeout(READ_LIMIT, has_all_writes(&survivor.tail, &location, lineage.head));
            comparing.await.unwrap_or_else(|_| Err(location.timed_out(READ_LIMIT)))
        };
        // The lineage leaves out a successor that has no backup yet.
        let successors = listing.successors_of(&survivor.cluster_id);
        let recorded = successors.into_iter().find(|it| !it.is_contested && it.begun_ms >= survivor.time_ms);
        Ok(if !lineage.includes(&survivor.cluster_id) {
            recorded.map_or(Self::NoBackup, |successor| Self::Replaced { by: successor.id })
        } else if newest.cluster_id != survivor.cluster_id {
            Self::Replaced { by: newest.cluster_id }
        } else if let Some(successor) = recorded {
            Self::Replaced { by: successor.id }
        } else if newest.revision > survivor.revision
            || newest.revision > survivor.tail.committed() && !has_writes.await?
        {
            Self::Further { revision: newest.revision }
        } else {
            Self::NotNewer { revision: newest.revision }
        })
    }

    pub(crate) fn describe(&self, location: &str) -> String {
        match self {
            Self::NoBackup => format!("{location} has no backup of this cluster."),
            Self::NotNewer { revision } => {
                format!("The backups in {location} are not newer: they reach revision {revision}.")
            }
            Self::Further { revision } => {
                format!(
                    "Warning: {location} has later writes, up to revision {revision}, so a restore loses less than a recovery."
                )
            }
            Self::Replaced { by } => {
                format!(
                    "Warning: in {location}, cluster {by} has replaced this one. A recovery would create a rival."
                )
            }
        }
    }
}

/// Whether the log that ends with `tail` has all that its cluster has backed up.
async fn has_all_writes(tail: &Tail, location: &Location, line: &Line) -> Result<bool, BackupError> {
    let mut compared = tail.committed();
    if let Some(backup) = line.backups.last().filter(|backup| backup.manifest().revision > compared) {
        let meta = snapshot::parse_meta(&backup.first_block().await?)?;
        if !meta.applied.is_some_and(|id| tail.has_id(&id)) {
            return Ok(false);
        }
        compared = backup.manifest().revision;
    }
    let archive = Archive::new(location, line.cluster_id());
    for part in &line.parts {
        if part.last > compared && !tail.has_entries(part.first - 1, &archive.read(*part).await?.entries)? {
            return Ok(false);
        }
    }
    Ok(true)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_api::backup::Manifest;
    use quorate_backup::{Ancestry, Entries, Part, Position, Takeover, Upload};
    use quorate_machine::delta::{Command, encode_entry};
    use quorate_server::restore::scratch;
    use quorate_storage::raft_types::{Deltas, Entry, Payload, log_id};
    use quorate_storage::store::FlushMeta;

    use super::*;

    const CLUSTER: &str = "0123456789abcdef0123456789abcdef";
    /// The time of all the survivor's entries.
    const TIME_MS: u64 = 5_000;

    fn entry(time_ms: u64, body: &'static str) -> Bytes {
        encode_entry(time_ms, &[Command::sessionless("counter", body)])
    }

    /// Compares with a survivor that has the revisions up to 85, each in an entry of term 1.
    async fn is_further(to: &str, committed: u64) -> bool {
        let mut tail = Tail::after(committed);
        for index in committed + 1..=85 {
            let payload = Payload::Normal(Deltas(entry(TIME_MS, "own")));
            tail.push(&Entry { log_id: log_id(1, index), payload }).unwrap();
        }
        let cluster_id = CLUSTER.to_owned();
        let survivor = Survivor { cluster_id, revision: 85, tail, time_ms: TIME_MS, ..Survivor::default() };
        matches!(Comparison::of(&survivor, to).await.unwrap(), Comparison::Further { .. })
    }

    /// Writes a backup of revision 24.
    async fn back_up(to: &str, term: u64, time_ms: u64) {
        let meta = FlushMeta { applied: Some(log_id(term, 24)), revision: 24, ..FlushMeta::default() };
        let mut bytes: Vec<u8> = Vec::new();
        snapshot::write_to(&mut bytes, std::iter::empty(), &meta).unwrap();
        let manifest =
            Manifest { cluster_id: CLUSTER.to_owned(), revision: 24, time_ms, ..Manifest::default() };
        let mut upload = Upload::new(&source::location(to).unwrap(), manifest);
        upload.copy_block(bytes.as_slice()).await.unwrap();
        upload.finish().await.unwrap();
    }

    #[tokio::test]
    async fn uncommitted_entries_do_not_outweigh_the_writes_of_a_later_primary() {
        for (term, time_ms) in [(1, 4_000), (1, 6_000), (2, 4_000), (2, 6_000)] {
            let dir = scratch().unwrap();
            let to = dir.path().to_str().unwrap();
            back_up(to, term, time_ms).await;
            assert_eq!(is_further(to, 21).await, term == 2, "{term}, {time_ms}");
            assert!(!is_further(to, 24).await);
        }
    }

    #[tokio::test]
    async fn a_successor_without_a_backup_counts_unless_the_survivor_has_written_since() {
        let dir = scratch().unwrap();
        let to = dir.path().to_str().unwrap();
        back_up(to, 1, 3_000).await;
        let takeover = Takeover {
            successor: Position { cluster_id: "f".repeat(32), revision: 100 },
            ancestry: Ancestry::default(),
            replaces: Position { cluster_id: CLUSTER.to_owned(), revision: 24 },
            at: None,
            keeps_tokens: true,
            time_ms: Some(5_000),
        };
        source::location(to).unwrap().record(&takeover).await.unwrap();
        for (time_ms, is_replaced) in [(4_000, true), (6_000, false)] {
            let survivor = Survivor { cluster_id: CLUSTER.to_owned(), time_ms, ..Survivor::default() };
            let comparison = Comparison::of(&survivor, to).await.unwrap();
            assert_eq!(matches!(comparison, Comparison::Replaced { .. }), is_replaced, "{time_ms}");
        }

        // A second restore passes over that successor.
        let survivor = Survivor { cluster_id: "f".repeat(32), ..Survivor::default() };
        let successor = Position { cluster_id: "e".repeat(32), revision: 200 };
        let second = Takeover { successor, time_ms: Some(7_000), ..takeover };
        source::location(to).unwrap().record(&second).await.unwrap();
        assert!(matches!(Comparison::of(&survivor, to).await.unwrap(), Comparison::Replaced { .. }));
    }

    #[tokio::test]
    async fn archived_entries_are_compared_whatever_their_times() {
        for (time_ms, body) in [(TIME_MS, "own"), (TIME_MS, "other"), (4_000, "other")] {
            let dir = scratch().unwrap();
            let to = dir.path().to_str().unwrap();
            back_up(to, 1, 3_000).await;
            let entries =
                Entries { hashes: Vec::new(), entries: vec![entry(3_000, "early"), entry(time_ms, body)] };
            let part = Part { first: 25, last: 26, time_ms, bytes: 0 };
            Archive::new(&source::location(to).unwrap(), CLUSTER).write(part, &entries).await.unwrap();
            assert_eq!(is_further(to, 25).await, body == "other", "{time_ms}, {body}");
        }
    }
}
