//! The child process: a server's disk, driven as its node would drive it.
//!
//! All scenarios have the same shape. The tables have the entries up to [`FLUSHED`], the log has those
//! up to [`LOGGED`], and the work that fails concerns those up to [`LAST`].

use std::collections::BTreeMap;
use std::io;
use std::ops::Bound::{Excluded, Included};
use std::path::Path;

use openraft::storage::{IOFlushed, RaftLogStorage as _, RaftStateMachine as _};
use quorate_machine::versions::VERSION_3;
use quorate_storage::node_disk::{self, NodeDisk};
use quorate_storage::raft_types::{Deltas, Entry, Payload, SnapshotMeta, log_id};
use quorate_storage::snapshot;
use quorate_storage::state_machine::{SnapshotHandle, StateMachine};
use serde::{Deserialize, Serialize};

use crate::support::{self, Change, Model, Rng};

const FLUSHED: u64 = 10;
const LOGGED: u64 = 15;
const LAST: u64 = 20;
/// The snapshot of another server, beside the directory of this one.
const SNAPSHOT: &str = "other.snapshot";
/// A file of sled that gets free slots, as deletes would leave them.
const WASTEFUL_SLAB: &str = "state/slabs/1048576";

/// The work whose file operations fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Scenario {
    /// Two flushes with purges of the log, and appends between them.
    Flush,
    /// The same, while sled begins a new log of its journal and merges the old one.
    Journal,
    Snapshot,
    Install,
    /// The flush that moves large values to their file, for disk format 7.
    Conversion,
    /// The start that converts a log of disk format 5.
    LogConversion,
    Compaction,
    Start,
    Stop,
}

impl Scenario {
    /// The entry that finalizes cluster version 3.
    fn finalizes(self) -> u64 {
        if self == Self::Conversion { LOGGED } else { 0 }
    }

    fn changes(self, index: u64) -> Vec<Change> {
        let bulk = |number: u64, length: Option<usize>| {
            (
                format!("bulk-{number:04}"),
                length.map(|length| format!("{index:04}{number:04}").repeat(length / 8)),
            )
        };
        match (self, index) {
            _ if index == self.finalizes() => Vec::new(),
            (Self::Compaction, 1) => (0..40).map(|number| bulk(number, Some(80 << 10))).collect(),
            (Self::Compaction, LOGGED) => (0..40).filter(|n| n % 10 != 9).map(|n| bulk(n, None)).collect(),
            // sled logs the lowest key of each page that it writes. These rows make it split a page
            // in the middle, between two long keys, so that two flushes fill a log.
            (Self::Journal, 1) => {
                let mut rng = Rng(1);
                let long: String = (0..10_000).map(|_| format!("{:x}", rng.next())).collect();
                let long = (0..8).map(|number| (format!("c{long}{number}"), Some(String::new())));
                let later = (0..600).map(|number| (format!("d{number:04}"), Some(String::new())));
                (0..508).map(|number| bulk(number, Some(8))).chain(long).chain(later).collect()
            }
            // Values that stay, grow, shrink, and change between short and large.
            _ if index % 5 == 2 => {
                let mut rng = Rng(index);
                (0..8)
                    .map(|n| bulk(n, [None, Some(8), Some(400), Some(9_000)][rng.below(4) as usize]))
                    .collect()
            }
            _ => support::changes(1, index),
        }
    }

    fn entry(self, index: u64) -> Entry {
        if index != self.finalizes() {
            return support::entry_of(1, index, &self.changes(index));
        }
        support::finalizing(index, VERSION_3)
    }

    /// Creates the directory that each case begins with.
    pub(super) async fn prepare(self, dir: &Path) -> io::Result<()> {
        node_disk::create(dir, &support::identity(1), None).await.unwrap();
        if self == Self::LogConversion {
            return self.write_old_log(&dir.join("log"));
        }
        let mut server = Server::start(self, dir).await?;
        for last in [FLUSHED / 2, FLUSHED] {
            server.write(last).await?;
            server.flush().await?;
        }
        server.disk.state.snapshot_file().await?;
        server.write(LOGGED).await?;
        if self == Self::Compaction {
            std::fs::File::create(dir.join(WASTEFUL_SLAB))?.set_len(3 << 20)?;
        }
        if self == Self::Install {
            let other = dir.with_file_name("other");
            node_disk::create(&other, &support::identity(2), None).await.unwrap();
            let mut other = Server::start(self, &other).await?;
            other.write(LAST).await?;
            std::fs::copy(other.disk.state.snapshot_file().await?.0, dir.with_file_name(SNAPSHOT))?;
        }
        Ok(())
    }

    /// `src/log/conversion.rs` describes the format.
    fn write_old_log(self, dir: &Path) -> io::Result<()> {
        let checked = |bytes: &[u8]| [bytes, &crc32fast::hash(bytes).to_be_bytes()].concat();
        let record = |kind: u32, content: &[&[u8]]| {
            let bytes = [&kind.to_be_bytes()[..], &content.concat()].concat();
            [&bytes[..], &u64::from(crc32fast::hash(&bytes)).to_be_bytes()].concat()
        };
        let mut file = record(5, &[&[1, 0, 0, 0, 0, 0]]);
        for index in 0..=LOGGED {
            let Payload::Normal(Deltas(deltas)) = self.entry(index).payload else { unreachable!() };
            let header = checked(&[&[1, 1][..], &(deltas.len() as u32).to_be_bytes()].concat());
            file.extend(record(1, &[&1u64.to_be_bytes(), &index.to_be_bytes(), &header, &checked(&deltas)]));
        }
        std::fs::remove_dir_all(dir)?;
        std::fs::create_dir(dir)?;
        std::fs::write(dir.join("LOCK"), [])?;
        std::fs::write(dir.join("r-0.wal"), file)
    }

    /// Calls `arm`, and does the work until its first error. Then stops the server if `stops`.
    pub(super) async fn run(self, dir: &Path, arm: impl Fn(), stops: bool) -> Outcome {
        if matches!(self, Self::Start | Self::LogConversion) {
            arm();
        }
        let mut server = match Server::start(self, dir).await {
            Ok(server) => server,
            Err(error) => {
                return Outcome { acknowledged: LOGGED, flushed: 0, error: Some(error.to_string()) };
            }
        };
        arm();
        let mut result = server.work().await;
        if stops {
            result = result.and(server.disk.state.close().await);
        }
        let error = result.err().map(|error| error.to_string());
        let outcome = Outcome { acknowledged: server.acknowledged, flushed: server.flushed(), error };
        if !stops {
            std::mem::forget(server);
        }
        outcome
    }

    /// Starts the server twice. Each time, it must have all data, and be able to write more.
    pub(super) async fn check(self, dir: &Path, mut outcome: Outcome) -> io::Result<()> {
        for _ in 0..2 {
            let mut server = Server::start(self, dir).await?;
            assert!(server.acknowledged >= outcome.acknowledged, "acknowledged entries are lost");
            assert!(server.flushed() >= outcome.flushed, "a flush is lost");
            server.compare()?;
            for file in std::fs::read_dir(dir.join("snapshots")).into_iter().flatten() {
                snapshot::verify(&file?.path())?;
            }
            server.write(server.acknowledged + 3).await?;
            server.disk.state.close().await?;
            server.compare()?;
            (outcome.acknowledged, outcome.flushed) = (server.acknowledged, server.acknowledged);
        }
        Ok(())
    }
}

/// What a server has promised before its end.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Outcome {
    acknowledged: u64,
    flushed: u64,
    pub(super) error: Option<String>,
}

struct Server {
    scenario: Scenario,
    disk: NodeDisk,
    /// The last entry that is durable.
    acknowledged: u64,
}

impl Server {
    /// Opens the directory, and applies the whole log.
    async fn start(scenario: Scenario, dir: &Path) -> io::Result<Self> {
        let mut disk = support::open(dir).map_err(|error| {
            assert!(error.fence().is_none(), "the directory counts as damaged: {error}");
            io::Error::other(error.to_string())
        })?;
        let (applied, logged) = (disk.state.last_flush().applied, disk.log.mark().last);
        match applied {
            Some(installed) if applied > logged => disk.log.purge(installed).await?,
            _ => disk.log.save_committed(logged).await?,
        }
        disk.state.replay().await?;
        Ok(Self { scenario, disk, acknowledged: applied.max(logged).map_or(0, |id| id.index) })
    }

    async fn work(&mut self) -> io::Result<()> {
        let state = self.disk.state.clone();
        match self.scenario {
            Scenario::Flush | Scenario::Journal | Scenario::Conversion => {
                self.flush().await?;
                self.write(LAST).await?;
                self.flush().await
            }
            // A server outlives the errors of these two, and tries again.
            Scenario::Snapshot => state.snapshot_file().await.or(state.snapshot_file().await).map(drop),
            Scenario::Install => {
                let receive = async |transfer| {
                    let file = state.incoming_file(transfer)?;
                    std::fs::write(&file, std::fs::read(state.dir().with_file_name(SNAPSHOT))?)?;
                    state.build(file).await.map(SnapshotHandle::Received)
                };
                let received = match receive(1).await {
                    Ok(received) => received,
                    Err(_) => receive(2).await?,
                };
                StateMachine::new(state.clone()).install_snapshot(&SnapshotMeta::default(), received).await?;
                self.acknowledged = LAST;
                self.flush().await
            }
            Scenario::Compaction => {
                self.flush().await?;
                // It waits while it cannot find out the free space.
                for _ in 0..3 {
                    state.compact().await?;
                }
                for file in ["state/values", WASTEFUL_SLAB] {
                    if state.dir().join(file).metadata()?.len() > 1 << 20 {
                        return Err(io::Error::other(format!("{file} has not shrunk")));
                    }
                }
                Ok(())
            }
            Scenario::Start | Scenario::LogConversion => Ok(()),
            Scenario::Stop => state.close().await,
        }
    }

    /// Logs and applies the entries up to `last`.
    async fn write(&mut self, last: u64) -> io::Result<()> {
        let first = self.disk.state.applied().borrow().log_id.map_or(0, |id| id.index + 1);
        let entries: Vec<Entry> = (first..=last).map(|index| self.scenario.entry(index)).collect();
        self.disk.log.append(entries, IOFlushed::noop()).await?;
        self.disk.log.sync().await?;
        self.acknowledged = last;
        self.disk.log.save_committed(Some(log_id(1, last))).await?;
        self.disk.state.replay().await
    }

    /// Flushes, and purges the log, so that only the tables have the data.
    async fn flush(&mut self) -> io::Result<()> {
        self.disk.state.flush().await?;
        self.disk.log.purge(log_id(1, self.flushed())).await?;
        self.disk.log.sync().await.map(drop)
    }

    fn flushed(&self) -> u64 {
        self.disk.state.last_flush().applied.map_or(0, |id| id.index)
    }

    /// Compares each row of the tables with what the entries of the last flush have written.
    fn compare(&self) -> io::Result<()> {
        let last: BTreeMap<_, _> =
            (0..=self.flushed()).flat_map(|index| self.scenario.changes(index)).collect();
        let rows = last.into_iter().filter_map(|(key, value)| Some((key, value?))).collect();
        let store = self.disk.state.store()?;
        let found = store.range(Included(b"kv\0"), Excluded(b"kv\x01")).collect::<io::Result<Vec<_>>>()?;
        let model = Model { rows, ..Model::default() };
        assert!(model.stored().eq(found), "the rows differ from those at entry {}", self.flushed());
        Ok(())
    }
}
