//! Tests of the rules for flushes, purges, snapshots and truncations, and of starts after a crash.
//! (Power cuts: `power_cut/`. Damage: `damage/`.)

mod backlog;
mod directory;
mod flushes;
mod formats;
mod installs;
mod repairs;
mod root;
mod snapshots;

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use openraft::storage::{RaftLogStorage, RaftStateMachine, StorageHelper};
use openraft::{Raft, RaftSnapshotBuilder as _};
use quorate_storage::identity::Identity;
use quorate_storage::node_disk::{self, DiskError, NodeDisk};
use quorate_storage::raft_types::{SnapshotMeta, TypeConfig, log_id};
use quorate_storage::snapshot;
use quorate_storage::state_machine::{DirtyLimits, NotReplaced, SnapshotHandle, StateMachine};
use quorate_storage::store::{FlushMeta, SledStore};
use tempfile::TempDir;

use crate::support::{
    self, append, apply, copy, create, entry, entry_of, identity, info, model_at, open, options, read_all,
    registry, server_with, used,
};

const GIB: u64 = 1 << 30;

/// Like [`server_with`], in a temporary directory.
async fn server(entries: u64) -> (TempDir, NodeDisk, StateMachine) {
    let dir = tempfile::tempdir().unwrap();
    let (disk, machine) = server_with(dir.path(), entries).await;
    (dir, disk, machine)
}

/// The log mark. Each sync of the log changes it.
fn log_mark(dir: &Path) -> Vec<u8> {
    std::fs::read(dir.join("log-mark")).unwrap()
}

fn hash(disk: &NodeDisk) -> u128 {
    disk.state.read_hashed(|_, hash| hash).unwrap()
}

/// Applies the entries after the last flush.
async fn replay(disk: &NodeDisk) -> StateMachine {
    let mut machine = StateMachine::new(disk.state.clone());
    let (applied, _) = machine.applied_state().await.unwrap();
    let unapplied = |index| applied.as_ref().is_none_or(|id| index > id.index);
    let rest: Vec<_> = read_all(&disk.log).into_iter().filter(|e| unapplied(e.log_id.index)).collect();
    apply(&mut machine, rest).await;
    machine
}

fn refusal(result: Result<NodeDisk, DiskError>) -> DiskError {
    result.map(drop).expect_err("the directory was opened")
}

/// Writes a snapshot of a server that has applied the entries `1..=last` to the file `to`.
async fn snapshot_of(last: u64, to: &Path) {
    let (_dir, disk, _) = server(last).await;
    let (file, meta) = disk.state.snapshot_file().await.unwrap();
    assert_eq!(meta.applied, Some(log_id(1, last)));
    std::fs::copy(file, to).unwrap();
}

async fn install(disk: &NodeDisk, machine: &mut StateMachine, last: u64) -> std::io::Result<()> {
    let file = disk.state.incoming_file(1).unwrap();
    snapshot_of(last, &file).await;
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, last)), ..SnapshotMeta::default() };
    machine.install_snapshot(&meta, SnapshotHandle::Received(disk.state.build(file).await?)).await
}
