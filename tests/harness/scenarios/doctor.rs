//! `quorate doctor` must find each fault, and none in a healthy cluster.

use std::fs;
use std::os::unix::fs::symlink;

use quorate_api::doctor::Findings;
use quorate_harness::{Cluster, Port, Process, Setup, cli, ensure, ok, step};

use crate::common::{bare, next_version, preload, until_metric, until_prints, words};

pub(crate) const DAY: u32 = 24 * 3600;
/// The disk and the limits of this machine are not under test.
const OF_THIS_MACHINE: [&str; 3] = ["slow_disk", "low_resources", "low_memory"];

pub(crate) async fn run() {
    let (gfd, manager) = (Port::reserve(), Port::reserve());
    let watched = |servers| bare(servers).env("QUORATE_GFD", &gfd.address());
    one_and_two_servers(watched(1), &gfd, &manager).await;
    three_hashes(watched(3), &gfd, &manager).await;
    backups().await;
    network().await;
    old_and_damaged().await;
}

async fn one_and_two_servers(setup: Setup, gfd: &Port, manager: &Port) {
    step!("A new server, and the fixes that the doctor prints");
    let cluster = &mut Cluster::with(setup).await;
    finds(cluster, &["[not_settled]", "[no_detector]", "[no_backup]"]).await;
    cluster.soon("cluster set target-size 1").await;
    cluster.soon("backup schedule --every 1h --to backups").await;
    let _gfd = start_role(cluster, "gfd", gfd, &[]);
    finds(cluster, &["[no_manager]", "no local fault detector"]).await;
    let roles = (start_lfd(cluster, "S1"), start_role(cluster, "rm", manager, &[]));
    let is_healthy = |codes: Vec<String>| ensure(codes.is_empty(), codes);
    cluster.until("the findings are gone", async || is_healthy(findings(cluster).await)).await;
    ok!("the findings are gone");
    let metrics = until_metric(cluster, "S1", "quorate_clock_ahead_ms 0").await;
    assert!(metrics.split_once("\nquorate_memory_bytes ").is_some_and(|(_, bytes)| !bytes.starts_with('0')));
    cluster.soon("client add 1").await;
    cluster.soon("cluster set max-state-size 1").await;
    finds(cluster, &["[state_size]"]).await;
    until_metric(cluster, "S1", "quorate_state_size_limit_bytes 1").await;
    cluster.soon("cluster set max-state-size off").await;
    drop(roles);

    step!("A second server with a wrong clock, a slow disk, low limits and another program");
    cluster.add("S2");
    cluster.server_mut("S2").program = next_version();
    restart_with(cluster, "S2", "AHEAD_SECS=5 SYNC_MS=60 prlimit --nofile=400", "--heartbeat 90ms");
    cluster.settle("S2").await;
    shell(cluster, "rm -r backups; touch backups");
    let of_s2 = ["[clock_offset]", "S2: the 99th percentile of fsync", "file descriptors are free"];
    let of_both = ["[mixed_versions]", "[two_voters]", "[timeouts]", "[backup_destination]"];
    finds(cluster, &[&of_s2[..], &of_both].concat()).await;
    cluster.cli("cluster safe-to-stop S2").await.expect(1).says("no: ");

    step!("A server that is down, and a disk that is nearly full");
    cluster.kill9_all();
    restart_with(cluster, "S1", "", "--disk-reserve 1000000GB");
    finds(cluster, &["[no_primary]", "without S2", "from S1 to S2", "writes stop at"]).await;

    step!("An upgrade to a service that is not deterministic");
    cluster.server_mut("S1").program = next_version();
    cluster.names().iter().for_each(|name| restart_with(cluster, name, "", ""));
    finds(cluster, &["[not_finalized]"]).await;
    cluster.soon("cluster upgrade finalize").await;
    diverge(cluster).await;
    finds(cluster, &["[hashes_differ]"]).await;
}

async fn three_hashes(setup: Setup, gfd: &Port, manager: &Port) {
    step!("Three different hashes, which the manager only reports");
    let cluster = &Cluster::with(Setup { program: Some(next_version()), ..setup }).await;
    let _roles = [start_role(cluster, "gfd", gfd, &[]), start_role(cluster, "rm", manager, &[])];
    let _lfds = ["S1", "S2", "S3"].map(|name| start_lfd(cluster, name));
    cluster.soon("cluster set checkpoint-interval 100ms").await;
    cluster.soon("cluster set stabilization 100ms").await;
    cluster.settled().await;
    diverge(cluster).await;
    for name in cluster.names() {
        until_metric(cluster, &name, "quorate_state_differs 1").await;
    }
    until_prints(cluster, "cluster status", 0, &["unsettled: state hashes differ"]).await;
    until_prints(cluster, &format!("rm explain --rm {}", manager.address()), 0, &["state hashes differ"])
        .await;
    finds(cluster, &["[hashes_differ]", "none has a majority"]).await;
    let mut voters = cluster.repaired().await.status.membership.voters;
    voters.sort();
    assert_eq!(voters, cluster.names());
}

async fn backups() {
    step!("Backups on the disk of each host, and a server with a wrong address of S3");
    let s3 = "AWS_ACCESS_KEY_ID=dummy AWS_SECRET_ACCESS_KEY=dummy AWS_EC2_METADATA_DISABLED=true \
              AWS_ENDPOINT=127.0.0.1:1 AWS_ENDPOINT_URL=127.0.0.1:1 AWS_ENDPOINT_URL_S3=127.0.0.1:1";
    let cluster = &mut Cluster::new(Setup::bare(2)).await;
    for name in cluster.names() {
        fs::create_dir(&name).expect("a directory");
        cluster.server_mut(&name).wrapper = words(&format!("env --chdir {name} {s3}"));
    }
    cluster.launch().await;
    // Each server has another directory at this path, so it is accepted only while a link joins them.
    let schedule = "backup schedule --every 1h --to /proc/self/cwd/backups";
    fs::create_dir("S1/backups").and_then(|()| symlink("../S1/backups", "S2/backups")).expect("a link");
    cluster.soon(schedule).await;
    fs::remove_file("S2/backups").and_then(|()| fs::create_dir("S2/backups")).expect("a directory");
    assert!(!finds(cluster, &["[backup_missing]", "S2: it is not in"]).await.contains("S1: it is not in"));
    for line in ["backup schedule --every 1h --to s3://bucket/x", "backup list s3://bucket/x"] {
        let mut command = cluster.command(&[]);
        command.args(words(line)).envs(s3.split(' ').filter_map(|pair| pair.split_once('=')));
        assert_ne!(cli::run(command).await.says("must be a URL").code, 0);
    }
    assert!(cluster.names().iter().all(|name| !cluster.server(name).log().contains("panicked")));
    ok!("the address of S3 is refused");
}

async fn network() {
    step!("A slow network, and a firewall that blocks one direction");
    let cluster = &mut Cluster::with(Setup::bare(2).env("QUORATE_HEARTBEAT", "250ms")).await;
    cluster.add("S3");
    restart_with(cluster, "S3", &format!("BLOCKED_PORT={}", cluster.server("S2").peer.number), "");
    cluster.wait_ready("S3").await;
    let advice = finds(cluster, &["[unreachable]", "from S3 to S2"]).await;
    assert!(!advice.contains("cluster remove"), "the doctor offers to remove a server that runs");
    restart_with(cluster, "S3", "SEND_MS=40", "--heartbeat 50ms --election-timeout 150ms");
    let advice = finds(cluster, &["[timeouts]", "--heartbeat 50ms"]).await;
    assert!(!advice.contains("a round trip from"), "the doctor asks for tuning on a link that works");

    step!("A name server that hangs delays neither the doctor nor a stop");
    cluster.add("S4");
    cluster.server_mut("S4").wrapper = preload("LOOKUP_SECS=600");
    let lost = cluster.server("S4");
    lost.serve("lost.invalid:9001", &[]);
    let doctor =
        cli::run(lost.command(&["doctor", "--servers", "lost.invalid:8001", "--timeout", "1s"])).await;
    assert_ne!(doctor.says("lost.invalid").code, 0);
    lost.until_says("join failed").await;
    cluster.terminate("S4").await;
    assert!(!lost.log().contains("shutdown timed out"), "S4 has waited for the name server");
    ok!("both have ended");
}

async fn old_and_damaged() {
    step!("A certificate that the server cannot renew, and an old backup");
    let cluster = &mut Cluster::with(Setup { secured: true, ..bare(1) }).await;
    cluster.soon("backup create manual").await;
    cluster.kill9("S1");
    shell(cluster, "mkdir S1/secrets.tmp");
    restart_with(cluster, "S1", &format!("AHEAD_SECS={}", 25 * DAY), "");
    finds(cluster, &["[certificate]", "minutes old"]).await;
    cluster.terminate("S1").await;

    step!("Directories of stopped servers");
    let before = shell(cluster, "tar c S1 | sha256sum");
    cluster.cli("doctor --offline S1").await.expect(0);
    assert_eq!(shell(cluster, "tar c S1 | sha256sum"), before, "the doctor has changed the directory");
    let (overwrite, empty) = (r"printf '\377\377' | dd bs=1 seek=24 conv=notrunc of=", "truncate --size 0 ");
    let log = "log/00000000000000000001.wal";
    for (harm, file) in
        [(overwrite, "identity.json"), (overwrite, log), (empty, log), (empty, "state/slabs/*")]
    {
        shell(cluster, &format!("rm -rf damaged; cp -a S1 damaged; {harm}damaged/{file}"));
        cluster.cli("doctor --offline damaged").await.expect(1).says("[damaged]");
        ok!("found the damage in {file}");
    }
}

pub(crate) async fn finds(cluster: &Cluster, texts: &[&str]) -> String {
    until_prints(cluster, "doctor", 1, texts).await
}

pub(crate) async fn findings(cluster: &Cluster) -> Vec<String> {
    let all = cluster.cli("doctor --json").await.parse::<Findings>().findings;
    all.into_iter().map(|finding| finding.code).filter(|code| !OF_THIS_MACHINE.contains(&&**code)).collect()
}

/// Kills the server if it runs, and starts it with just these faults of [`preload`] and these flags.
pub(crate) fn restart_with(cluster: &mut Cluster, name: &str, faults: &str, flags: &str) {
    let server = cluster.server_mut(name);
    server.kill9();
    (server.wrapper, server.flags) = (preload(faults), words(flags));
    cluster.start_server(name);
}

fn start_role(cluster: &Cluster, role: &str, port: &Port, flags: &[String]) -> Process {
    let mut command = cluster.command(&[role, "--listen", &port.address()]);
    command.args(flags).envs(cluster.setup.env.clone());
    Process::spawn(role, command)
}

fn start_lfd(cluster: &Cluster, server: &str) -> (Process, Port) {
    let (port, flags) =
        (Port::reserve(), words(&format!("--name LFD{} --adopt-only -- server", &server[1..])));
    (start_role(cluster, "lfd", &port, &[flags, cluster.server(server).identity()].concat()), port)
}

async fn diverge(cluster: &Cluster) {
    let (url, body) = (format!("{}/v1/novelty/diverge", cluster.url("S1")), serde_json::json!({}));
    let is_applied = async || ensure(cluster.http.post(&url, &body).await?.status == 200, &url);
    cluster.until("the replicas diverge", is_applied).await;
}

fn shell(cluster: &Cluster, script: &str) -> String {
    cli::blocking(cluster.tool("sh").args(["-ec", script])).expect(0).stdout
}
