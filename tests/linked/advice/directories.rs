//! What `quorate doctor --offline` finds in the directories of stopped servers. It is always that of S3.

use std::fs;

use quorate_harness::{Cluster, Setup};
use quorate_server::doctor::finding::Kind;
use quorate_storage::fence::Fence;

use super::doctor::{Doctor, run, start};
use super::machines::three_nodes;

const ALL: [&str; 3] = ["S1", "S2", "S3"];

async fn servers() -> Cluster {
    Cluster::with(Setup { secured: false, ..Setup::bare(3) }).await
}

/// Waits until S3 votes again, and checks the directories of all servers.
async fn check_repair(cluster: &Cluster) {
    cluster.settle("S3").await;
    cluster.check_serves().await;
    cluster.equal_hashes().await;
    cluster.kill9_all();
    Doctor::offline(cluster, &ALL).finds_no_error().await;
}

/// Puts the flags of S3 in the place of `…`, and names S1 as the server to join.
fn with_flags(cluster: &Cluster, command: &str) -> String {
    let command = command.replace("HOST:PORT", &cluster.server("S1").peer.address());
    command.replace('…', &cluster.server("S3").identity().join(" "))
}

fn move_away(cluster: &Cluster) {
    let data = &cluster.server("S3").data;
    fs::rename(data, data.with_extension("kept")).expect("a directory");
}

async fn lose_the_log(cluster: &Cluster) {
    cluster.terminate("S3").await;
    run(cluster, "S3", "truncate --size 0 S3/log/*.wal").await.expect(0);
}

pub(super) async fn rejoin_a_damaged_server(kind: Kind) {
    let cluster = servers().await;
    lose_the_log(&cluster).await;
    let rejoin = Doctor::offline(&cluster, &["S3"]).finds(kind).await.quoted("quorate server");
    start(&cluster, "S3", &with_flags(&cluster, &rejoin));
    check_repair(&cluster).await;
}

pub(super) async fn start_a_damaged_node(kind: Kind) {
    let cluster = three_nodes().await;
    lose_the_log(&cluster).await;
    Doctor::offline(&cluster, &["S3"]).finds(kind).await;
    cluster.start_server("S3");
    check_repair(&cluster).await;
}

pub(super) async fn replace_a_removed_server(kind: Kind) {
    let cluster = servers().await;
    cluster.cli("cluster remove S3").await.expect(0);
    assert_eq!(cluster.ended("S3").await.code(), Some(8));
    let server = Doctor::offline(&cluster, &["S3"]).finds(kind).await.quoted("quorate server");
    run(&cluster, "S3", &with_flags(&cluster, &format!("{server} …"))).await.fails(8, "empty directory");
    move_away(&cluster);
    cluster.start_server("S3");
    check_repair(&cluster).await;
}

pub(super) async fn start_a_fenced_node(kind: Kind) {
    let cluster = three_nodes().await;
    let node_id = cluster.own_status("S3").await.expect("its status").server.node_id.expect("an id");
    cluster.terminate("S3").await;
    // A running node would rejoin at once, so only a crash leaves this file.
    let peers = vec![cluster.server("S1").peer.address()];
    let fence = Fence { node_id, cause: "the log lacks an entry".to_owned(), peers, ..Fence::default() };
    fence.write(&cluster.server("S3").data).expect("a file");
    Doctor::offline(&cluster, &["S3"]).finds(kind).await;
    cluster.start_server("S3");
    check_repair(&cluster).await;
}

/// Stops all servers, and gives S3 a copy of the directory of S2.
async fn copy_a_directory(cluster: &Cluster) {
    cluster.kill9_all();
    run(cluster, "S3", "rm -r S3 && cp -a S2 S3").await.expect(0);
}

pub(super) async fn replace_a_copied_server(kind: Kind) {
    let cluster = servers().await;
    copy_a_directory(&cluster).await;
    let join = Doctor::offline(&cluster, &ALL).finds(kind).await.quoted("quorate server");
    move_away(&cluster);
    cluster.start_server("S1");
    cluster.start_server("S2");
    start(&cluster, "S3", &with_flags(&cluster, &join));
    check_repair(&cluster).await;
}

pub(super) async fn replace_a_copied_node(kind: Kind) {
    let cluster = three_nodes().await;
    copy_a_directory(&cluster).await;
    Doctor::offline(&cluster, &ALL).finds(kind).await;
    move_away(&cluster);
    cluster.start_server("S1");
    cluster.start_server("S2");
    // This starts the node with the cluster's secret.
    cluster.join("S3", "S1").await;
    check_repair(&cluster).await;
}
