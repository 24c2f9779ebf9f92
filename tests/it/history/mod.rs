//! The archive and what it is for: restores to a moment, `backup log`, exports and imports.

mod archive;
mod copies;
mod defects;
mod mounts;
pub(crate) mod pairs;
mod recordings;
mod replays;
mod requested;
mod services;
mod transfer;
mod unfinalized;

use quorate_harness::cli::{self, Run};
use quorate_harness::{Cluster, Setup, ensure};
use serde_json::Value;

/// Runs a shell command in the cluster's directory, with `quorate` as its administrator.
pub(crate) async fn sh(cluster: &Cluster, script: &str) -> Run {
    let mut command = cluster.tool("bash");
    let script = format!("set -eo pipefail; quorate() {{ \"$0\" \"$@\"; }}; {script}");
    let program = cluster.setup.program.clone().unwrap_or_else(quorate_harness::program);
    command.current_dir(cluster.dir()).arg("-c").arg(script).arg(program);
    cli::run(command).await
}

/// Extracts a recording of `tests/it/pins/` into the cluster's directory.
pub(crate) async fn unpack(cluster: &Cluster, file: &str) {
    let pins = concat!(env!("CARGO_MANIFEST_DIR"), "/pins");
    sh(cluster, &format!("tar --no-same-owner -xzf '{pins}/{file}'")).await.expect(0);
}

/// Begins an archive in `backups`, which is a link to a directory, and waits for the first backup.
async fn begin_archive(cluster: &Cluster) {
    let schedule = "quorate backup schedule --every 1h --to backups --continuous";
    sh(cluster, &format!("mkdir store; ln -s store backups; {schedule}")).await.expect(0);
    until_archived(cluster, 1).await;
}

/// Waits until a revision can be restored. Returns the list of backups.
async fn until_archived(cluster: &Cluster, revision: u64) -> Run {
    let probe = async || {
        let list = sh(cluster, "quorate backup list backups --json").await.ok()?;
        let backups: Vec<Value> = list.parse();
        let end = backups.last().and_then(|backup| backup["archive_until"]["revision"].as_u64());
        ensure(end >= Some(revision), &list).map(|()| list)
    };
    cluster.until(&format!("the archive has revision {revision}"), probe).await
}

/// Runs `quorate client` with these words, and returns the revision of its command.
async fn write(cluster: &Cluster, words: &str) -> u64 {
    let reply = sh(cluster, &format!("quorate client {words} --json --timeout 30s")).await.expect(0).json();
    reply["revision"].as_u64().expect("a revision")
}

/// No server of it is ready before `finalize`.
pub(crate) async fn at_version_6() -> Cluster {
    restore_recording("releases/v0.6.0.tar.gz").await
}

/// Restores the backup of an earlier release. That gives a secured cluster, which keeps its cluster version.
async fn restore_recording(file: &str) -> Cluster {
    let recorded = Cluster::new(Setup { secured: true, ..Setup::bare(1) }).await;
    unpack(&recorded, file).await;
    archive::restore_old(&recorded, &[]).await.0
}
