//! The directory of a server of an earlier build. Every later build must be able to start with it.
//! It is older than the first release. scripts/scenarios/compatibility.sh checks those of releases.

use std::path::Path;

use openraft::storage::RaftStateMachine as _;
use quorate::services::registry;
use quorate_harness::{Cluster, Setup, cli};
use quorate_storage::log::LogOptions;
use quorate_storage::node_disk;
use quorate_storage::state_machine::StateMachine;
use serde_json::json;

const REVISION: u64 = 9;
const STATE_HASH: u128 = 0xc0b4_94b5_0267_206b_381a_5066_8556_baad;

/// Creates `to/data`: the directory of the server S1, with cluster version 1.
pub(crate) fn unpack(to: &Path) {
    let file = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/it/pins/directory.tar.gz");
    let status = cli::command("tar").args(["xzf", file, "-C"]).arg(to).status().expect("tar can be run");
    assert!(status.success(), "tar ended with {status}");
}

#[tokio::test]
async fn a_directory_of_an_earlier_build_gives_the_same_state() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack(dir.path());
    let disk = node_disk::open(&dir.path().join("data"), registry(), &LogOptions::default())
        .expect("the directory can be opened");
    let mut machine = StateMachine::new(disk.state.clone());
    let (applied, _) = machine.applied_state().await.expect("the last flush");
    let (_, last) = disk.log.range().expect("a log");
    let from = applied.map_or(0, |id| id.index + 1);
    assert!(from <= last, "the directory must contain entries to replay");
    let entries = disk.log.read(from, last + 1).expect("the rest of the log");
    let entries = entries.into_iter().map(|entry| Ok((entry, None)));
    machine.apply(futures_util::stream::iter(entries)).await.expect("the entries can be applied");
    let found = disk.state.read_hashed(|machine, hash| (machine.revision(), hash)).expect("the tables");
    assert_eq!(found, (REVISION, STATE_HASH));
}

/// Starts S1 with the directory of [`unpack`].
pub(crate) async fn start_at_version_1() -> Cluster {
    let cluster = Cluster::with(Setup::bare(1)).await;
    cluster.kill9("S1");
    let data = &cluster.server("S1").data;
    std::fs::remove_dir_all(data).expect("its own directory");
    unpack(cluster.server("S1").data.parent().expect("a parent"));
    std::fs::rename(data.with_file_name("data"), data).expect("the earlier directory in its place");
    cluster.start_server("S1");
    cluster.wait_in_sync("S1").await;
    cluster
}

#[tokio::test]
async fn the_drill_of_a_recovery_passes_although_old_data_is_not_ready() {
    let dir = tempfile::tempdir().expect("a directory");
    unpack(dir.path());
    let data = dir.path().join("data").display().to_string();
    cli::quorate(["recover", "apply", "--data", &data, "--drill"]).await.expect(0);
}

#[tokio::test]
async fn a_trial_cluster_with_old_data_keeps_running_for_finalize() {
    let cluster = Cluster::new(Setup::dev(1)).await;
    let data = &cluster.server("S1").data;
    let parent = data.parent().expect("a parent");
    std::fs::create_dir_all(parent).expect("a directory");
    unpack(parent);
    std::fs::rename(parent.join("data"), data).expect("the earlier directory in its place");
    let base = cluster.server("W").listen.number;
    cluster.cli(&format!("dev up 1 --base-port {base}")).await.expect(0).complains(&["upgrade finalize"]);
    cluster.soon("cluster upgrade finalize").await;
    cluster.wait_ready("S1").await;
}

#[tokio::test]
async fn a_server_starts_with_a_directory_of_an_earlier_build() {
    let cluster = start_at_version_1().await;
    cluster.cli("client get hits").await.fails(1, "upgrade finalize");
    cluster.cli("cluster upgrade finalize").await.expect(0);
    let url = cluster.url("S1");
    let get = async |path: &str| cluster.http.json(&format!("{url}/v1/{path}")).await.expect("an answer");
    assert_eq!(get("counter/get?name=hits").await["value"], 11);
    assert_eq!(get("register/get").await["text"], "hello");
    assert_eq!(get("exchange/lookup?name=A").await["quantity"], json!(7));
    assert_eq!(get("jobs/queues").await["queues"][0]["name"], "mails");
}
