//! A server for Arm, under qemu-user, in one cluster with two native servers.

use std::path::PathBuf;

use quorate_harness::{Cluster, Load, Port, ensure, ok, step};

use crate::common::{bare, compare_replicas, verify, words};

const ARM: &str = "S3";
/// Together with the adds and the Redis commands, they reach each built-in service.
const COMMANDS: [&str; 12] = [
    "bench --secs 1 --warmup 0 --clients 2 --op set",
    "bench --secs 1 --warmup 0 --clients 2 --op order",
    "bench --secs 1 --warmup 0 --clients 2 --op say",
    "bench --secs 1 --warmup 0 --clients 2 --op lock",
    "bench --secs 1 --warmup 0 --clients 2 --op transaction",
    "kv set größe 😀 --ttl 1h",
    "limit take api --rate 7/3s",
    "jobs submit --queue mail --key a hello",
    "jobs submit --queue mail --key b world",
    "jobs work --queue mail --until-empty -- cat",
    "jobs schedule add tick --queue clock --every 1s tick",
    "cluster snapshot",
];
/// Its numbers are floating-point, which processors may round or convert differently.
const SCRIPT: &str = "return redis.call('set', KEYS[1], tostring(0.1 + 0.2) .. math.floor(2 ^ 40 / 3))";

pub(crate) async fn run(program: PathBuf) {
    step!("Start two native servers, and use all services");
    // Servers purge their logs at each checkpoint, so a new replica needs a snapshot.
    let setup = bare(2).env("QUORATE_LOG_KEEP", "0").env("QUORATE_ELECTION_TIMEOUT", "1s");
    let mut cluster = Cluster::new(quorate_harness::Setup { secured: true, ..setup }).await;
    cluster.server_mut("S1").redis = Some(Port::reserve());
    cluster.launch().await;
    cluster.set("checkpoint-interval", "1s").await;
    let load = Load::start(2, &["a", "b"], &cluster.client());
    use_all_services(&cluster, "S1").await;

    step!("Let the server for Arm join");
    cluster.until_purged(&cluster.primary().await, 1).await;
    cluster.add(ARM);
    let server = cluster.server_mut(ARM);
    server.program = program;
    server.wrapper = words("qemu-aarch64 -L /usr/aarch64-linux-gnu");
    server.redis = Some(Port::reserve());
    cluster.restart(ARM).await;
    cluster.until_snapshot(ARM, 0).await;
    cluster.soon(&format!("cluster promote {ARM}")).await;
    ok!("it has installed a snapshot, and votes");

    step!("Let it lead, and send a snapshot back");
    cluster.soon(&format!("cluster transfer {ARM}")).await;
    use_all_services(&cluster, ARM).await;
    cluster.wipe("S2");
    let before = cluster.snapshots("S2");
    cluster.restart("S2").await;
    cluster.until_snapshot("S2", before).await;
    cluster.soon("cluster promote S2").await;
    assert_eq!(cluster.primary().await, ARM);

    step!("Kill it, so that it replays its log");
    cluster.kill9(ARM);
    cluster.restart(ARM).await;
    cluster.soon("jobs schedule remove tick").await;
    verify(load, &cluster).await;
    compare_replicas(&cluster).await;
    let logs = String::from_iter(cluster.names().iter().map(|name| cluster.server(name).log()));
    assert_eq!(logs.lines().find(|line| line.contains("state hash") && line.contains(" differ")), None);
    ok!("all servers had the same state at every checkpoint");
}

async fn use_all_services(cluster: &Cluster, redis_server: &str) {
    for line in COMMANDS {
        cluster.cli(line).await.expect(0);
    }
    let port = cluster.server(redis_server).redis.as_ref().expect("a Redis port").number.to_string();
    for command in [&["incrbyfloat", "float", "0.1"][..], &["eval", SCRIPT, "1", "script"]] {
        let mut redis = cluster.tool("redis-cli");
        redis
            .args([
                "-e",
                "--tls",
                "--insecure",
                "-p",
                &port,
                "-a",
                &cluster.keys.as_ref().expect("keys").token,
            ])
            .args(command);
        let run = quorate_harness::cli::run(redis).await;
        ensure(run.code == 0, run).expect("a reply");
    }
}
