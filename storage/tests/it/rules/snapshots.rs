//! Flushes continue while a snapshot is read, and do not change what it sees.

use std::collections::BTreeMap;
use std::io;
use std::sync::mpsc;

use quorate_storage::store::Row;
use tokio::sync::mpsc::{UnboundedReceiver, unbounded_channel};
use tokio::task::JoinHandle;

use super::*;
use crate::support::{Change, Rng, finalizing};

const KEYS: u64 = 3_000;

/// A server with many more rows than a snapshot reads at once.
struct Server {
    _dir: TempDir,
    disk: NodeDisk,
    machine: StateMachine,
    last: u64,
    rng: Rng,
}

impl Server {
    async fn new(seed: u64) -> Self {
        let (_dir, mut disk, mut machine) = server(0).await;
        // From this version on, large values have a file of their own.
        append(&mut disk.log, [finalizing(1, 3)]).await;
        apply(&mut machine, [finalizing(1, 3)]).await;
        let mut server = Self { _dir, disk, machine, last: 1, rng: Rng(seed) };
        server.change(0..KEYS, 100).await;
        server
    }

    /// Sets `percent` of these keys, removes the others, and flushes.
    async fn change(&mut self, keys: impl Iterator<Item = u64>, percent: u64) {
        self.last += 1;
        let change = |key| {
            let length = if self.rng.one_in(4) { 2_000 } else { 100 };
            let value = format!("{}{}", self.last, "x".repeat(length));
            (format!("key-{key:05}"), (self.rng.below(100) < percent).then_some(value))
        };
        let changes: Vec<Change> = keys.map(change).collect();
        let entry = entry_of(1, self.last, &changes);
        append(&mut self.disk.log, [entry.clone()]).await;
        apply(&mut self.machine, [entry]).await;
        self.disk.state.flush().await.unwrap();
    }

    async fn rows(&self) -> Vec<Row> {
        self.disk.state.read_flushed(|rows, _| rows.collect()).await.unwrap()
    }

    /// Begins a snapshot, which stops before each 500 rows.
    async fn read_in_steps(&self) -> Reader {
        let (resume, resumed) = mpsc::channel::<()>();
        let (stop, mut stops) = unbounded_channel();
        let state = self.disk.state.clone();
        let pause = move |n: usize| {
            if n.is_multiple_of(500) && stop.send(()).is_ok() {
                let _ = resumed.recv();
            }
        };
        let rows = tokio::spawn(async move {
            state
                .read_flushed(move |rows, _| (0..).inspect(|n| pause(*n)).zip(rows).map(|it| it.1).collect())
                .await
        });
        stops.recv().await.unwrap();
        Reader { resume, stops, rows }
    }
}

struct Reader {
    resume: mpsc::Sender<()>,
    stops: UnboundedReceiver<()>,
    rows: JoinHandle<io::Result<Vec<Row>>>,
}

impl Reader {
    /// Returns false at the end.
    async fn step(&mut self) -> bool {
        self.resume.send(()).unwrap();
        self.stops.recv().await.is_some()
    }

    async fn finish(self) -> io::Result<Vec<Row>> {
        drop(self.resume);
        self.rows.await.unwrap()
    }
}

#[tokio::test]
async fn a_snapshot_sees_none_of_the_flushes_beside_it() {
    // Mostly removals, mostly updates, and then a table that is empty.
    for (seed, percent) in [(1, 30), (2, 90), (3, 0)] {
        let mut server = Server::new(seed).await;
        let before = server.rows().await;
        let mut reader = server.read_in_steps().await;
        for round in 1.. {
            server.change((0..KEYS + 200).step_by(round), percent).await;
            server.disk.state.compact().await.unwrap();
            if !reader.step().await {
                assert!(round > 5);
                break;
            }
        }
        assert!(reader.finish().await.unwrap() == before, "seed {seed}");
        assert!(server.rows().await != before);
        assert_eq!(std::fs::read_dir(server.disk.state.snapshots_dir()).unwrap().count(), 0);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_files_are_whole_while_another_thread_flushes() {
    let mut server = Server::new(4).await;
    let state = server.disk.state.clone();
    let snapshots = tokio::spawn(async move {
        let mut hashes = BTreeMap::new();
        while hashes.len() < 5 {
            let (file, meta) = state.snapshot_file().await.unwrap();
            hashes.insert(meta.revision, snapshot::verify(&file).unwrap().hash);
        }
        hashes
    });
    let mut flushed = BTreeMap::new();
    for round in 0.. {
        let meta = server.disk.state.last_flush();
        flushed.insert(meta.revision, meta.hash);
        if snapshots.is_finished() {
            break;
        }
        server.change((round % 7..KEYS).step_by(7), 70).await;
    }
    for (revision, hash) in snapshots.await.unwrap() {
        assert_eq!(flushed[&revision], hash);
    }
}

#[tokio::test]
async fn a_flush_that_cannot_save_the_old_rows_fails_only_the_snapshot() {
    let mut server = Server::new(5).await;
    let reader = server.read_in_steps().await;
    std::fs::create_dir_all(server.disk.state.snapshots_dir().join("old-rows.tmp")).unwrap();
    server.change(0..KEYS, 50).await;
    assert_eq!(reader.finish().await.unwrap_err().kind(), io::ErrorKind::IsADirectory);
    assert_eq!(*server.disk.state.damage().borrow(), None);
    snapshot::verify(&server.disk.state.snapshot_file().await.unwrap().0).unwrap();
}
