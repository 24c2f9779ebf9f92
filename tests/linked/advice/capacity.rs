//! Disks, memory and quotas that are full.

use quorate_harness::{Cluster, Setup, ensure, example};
use quorate_server::doctor::finding::Kind;

use super::doctor::{Advice, Doctor, run};
use super::machines::{peers, settle};

const MIB: u64 = 1 << 20;
const RESERVE: u64 = 4 * MIB;

async fn on_small_disks(servers: usize) -> Cluster {
    let setup = peers(servers).env("QUORATE_DISK_RESERVE", &RESERVE.to_string());
    let mut cluster = Cluster::new(setup.env("QUORATE_LOG_KEEP", "10")).await;
    cluster.use_namespaces();
    // The doctor expects 512 MiB above the reserve.
    cluster.use_disks(1024 * MIB);
    cluster.launch().await;
    cluster.set("target-size", &servers.to_string()).await;
    settle(&cluster).await;
    cluster
}

/// Runs the commands for the finding, which show the space, and frees that space.
async fn free(cluster: &Cluster, name: &str, kind: Kind) {
    let doctor = Doctor::on(cluster, "S1");
    doctor.finds(kind).await.follow(cluster).await;
    cluster.disk(name).empty();
    doctor.finds_no_error().await;
    cluster.check_serves().await;
}

pub(super) async fn free_the_disk_of_a_follower(kind: Kind) {
    let cluster = on_small_disks(3).await;
    fill(&cluster, "S3", RESERVE * 3 / 4).await;
    free(&cluster, "S3", kind).await;
}

pub(super) async fn free_the_only_disk(kind: Kind) {
    let cluster = on_small_disks(1).await;
    fill(&cluster, "S1", RESERVE * 3 / 4).await;
    free(&cluster, "S1", kind).await;
}

/// Leaves this much space, after the log has given back what it can spare.
async fn fill(cluster: &Cluster, name: &str, left: u64) {
    let log = cluster.server(name).data.join("log");
    let has_shrunk = async || {
        cluster.disk(name).leave(left);
        let files = std::fs::read_dir(&log).expect("the log").flatten();
        let bytes: u64 = files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
        ensure(bytes <= 2 * MIB, bytes)
    };
    cluster.until("the log has given its space back", has_shrunk).await;
    cluster.disk(name).leave(left);
}

/// S3 needs a snapshot that does not fit on its disk.
async fn with_a_server_behind() -> Cluster {
    let cluster = on_small_disks(3).await;
    cluster.flush_often().await;
    fill(&cluster, "S3", 2 * RESERVE).await;
    cluster.kill9("S3");
    let (client, text) = (cluster.client().build().expect("a client"), "x".repeat(250_000));
    let mut revisions = Vec::new();
    for number in 0..60 {
        revisions.push(client.register(format!("r{number}")).set(&text).await.expect("a write").revision);
    }
    for name in ["S1", "S2"] {
        cluster.until_purged(name, revisions[20]).await;
    }
    cluster.start_server("S3");
    cluster
}

pub(super) async fn make_room_for_a_snapshot(kind: Kind) {
    free(&with_a_server_behind().await, "S3", kind).await;
}

pub(super) async fn make_room_for_a_snapshot_that_the_quorum_needs(kind: Kind) {
    let cluster = with_a_server_behind().await;
    cluster.until_logged("S3", "no room for a snapshot").await;
    cluster.kill9("S2");
    let doctor = Doctor::on(&cluster, "S1");
    doctor.finds(kind).await.follow(&cluster).await;
    cluster.disk("S3").empty();
    cluster.until_writable("S1").await;
    cluster.start_server("S2");
    doctor.finds_no_error().await;
}

/// This is a client's command, so it runs with a login.
async fn purge_jobs(cluster: &Cluster, advice: &Advice) {
    let purge = advice.quoted("quorate jobs purge").replace("QUEUE", "mails");
    cluster.cli(purge.trim_start_matches("quorate ")).await.expect(0);
}

pub(super) async fn raise_the_quota(kind: Kind) {
    let cluster = Cluster::with(Setup::nodes(1)).await;
    let doctor = Doctor::on(&cluster, "S1");
    cluster.cli("jobs submit --queue mails hello").await.expect(0);
    cluster.set("max-state-size", "1").await;
    let advice = doctor.finds(kind).await;
    cluster.cli("kv set second 2").await.expect(1);
    purge_jobs(&cluster, &advice).await;
    let raise = advice.quoted("quorate cluster set max-state-size").replace("SIZE", "1GiB");
    run(&cluster, "S1", &raise).await.expect(0);
    doctor.finds_no_error().await;
    cluster.cli("kv set second 2").await.expect(0);
}

pub(super) async fn add_memory(kind: Kind) {
    let mut cluster = Cluster::new(Setup::nodes(1)).await;
    cluster.server_mut("S1").env.push(("QUORATE_MEMORY".to_owned(), "32MiB".to_owned()));
    cluster.launch().await;
    // A quarter of the memory is for the data. The process alone takes most of the rest.
    cluster.set("limit-by-memory", "off").await;
    cluster.cli("jobs submit --queue mails hello").await.expect(0);
    let line = |number| format!("{{\"register\":\"{number:0250}\",\"value\":\"{number:0240}\"}}\n");
    let lines = (0..15_000).map(line);
    std::fs::write(cluster.dir().join("registers"), String::from_iter(lines)).expect("a file");
    cluster.cli("import registers").await.expect(0);
    cluster.set("limit-by-memory", "on").await;

    let advice = Doctor::on(&cluster, "S1").finds(kind).await;
    cluster.cli("kv set more 1").await.expect(1);
    purge_jobs(&cluster, &advice).await;
    cluster.terminate("S1").await;
    cluster.server_mut("S1").env.push(("QUORATE_MEMORY".to_owned(), "1GiB".to_owned()));
    cluster.restart("S1").await;
    Doctor::on(&cluster, "S1").finds_no_error().await;
    cluster.cli("kv set more 1").await.expect(0);
}

pub(super) async fn restart_the_servers(kind: Kind) {
    let setup = Setup { program: Some(example("next_version")), ..peers(3) };
    let cluster = Cluster::with(setup.env("QUORATE_MEMORY", "256MiB")).await;
    settle(&cluster).await;
    let doctor = Doctor::on(&cluster, "S1");
    cluster.cli("call novelty leak mib=210").await.expect(0);
    let safe_to_stop = doctor.finds(kind).await.quoted("quorate cluster safe-to-stop");
    cluster.cli("kv set more 1").await.fails(1, "Restart");
    for name in cluster.names() {
        let line = safe_to_stop.replace("NAME", &name);
        cluster.until(&line, async || run(&cluster, "S1", &line).await.ok()).await;
        cluster.terminate(&name).await;
        cluster.restart(&name).await;
    }
    doctor.finds_no_error().await;
    cluster.cli("kv set more 1").await.expect(0);
}
