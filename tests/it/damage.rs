//! Damage to the files of real servers. The tests run the commands that the program advises.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;

use quorate_harness::disk::flip_bit;
use quorate_harness::{Cluster, Setup, cli, ensure};
use serde_json::json;

use crate::history::sh;

const NAMES: [&str; 3] = ["S1", "S2", "S3"];

fn value(key: &str) -> String {
    format!("<the value of {key}>")
}

/// Writes the keys, each in an entry of its own, and waits until all servers have them.
async fn write(cluster: &Cluster, keys: &[&str]) {
    let client = cluster.client().build().expect("a client");
    for key in keys {
        client.register(*key).set(&value(key)).await.expect("a write");
    }
    cluster.equal_hashes().await;
}

async fn check(cluster: &Cluster, keys: &[&str]) {
    for key in keys {
        cluster.soon(&format!("kv get {key}")).await.says(&value(key));
    }
}

async fn flush(cluster: &Cluster) {
    for name in cluster.names() {
        let reply =
            cluster.http.post(&format!("{}/v1/cluster/snapshot", cluster.url(&name)), &json!({})).await;
        assert_eq!(reply.expect("an answer").status, 200);
    }
}

/// Flips a bit of the entry that has written `key`.
fn flip(cluster: &Cluster, name: &str, key: &str) {
    flip_first_bit(cluster, name, &value(key));
}

fn flip_back(cluster: &Cluster, name: &str, key: &str) {
    flip_first_bit(cluster, name, &value(key).replace('<', "="));
}

fn flip_first_bit(cluster: &Cluster, name: &str, value: &str) {
    let (path, offset) = find_in_log(cluster, name, value);
    flip_bit(&path, offset, 0);
}

fn find_in_log(cluster: &Cluster, name: &str, value: &str) -> (PathBuf, u64) {
    for file in fs::read_dir(cluster.server(name).data.join("log")).expect("the log") {
        let path = file.expect("a file").path();
        let bytes = fs::read(&path).expect("its bytes");
        if let Some(at) = bytes.windows(value.len()).position(|window| window == value.as_bytes()) {
            return (path, at as u64);
        }
    }
    panic!("the log of {name} lacks {value}");
}

/// Writes three keys that no server's tables get, kills all servers, and returns the keys.
async fn kill_before_a_flush(cluster: &Cluster) -> [String; 3] {
    write(cluster, &["old"]).await;
    // A server also flushes by itself, every few seconds. Only its files show whether that has happened.
    for round in 0..10 {
        let keys = ["a", "b", "c"].map(|key| format!("{key}{round}"));
        flush(cluster).await;
        write(cluster, &[&keys[0], &keys[1], &keys[2]]).await;
        cluster.kill9_all();
        let mut has_flushed = false;
        for name in cluster.names() {
            flip(cluster, &name, &keys[0]);
            has_flushed |=
                cluster.cli(&format!("doctor --offline {name}")).await.stdout.contains("without a loss");
            flip_back(cluster, &name, &keys[0]);
        }
        if !has_flushed {
            return keys;
        }
        cluster.restart_all().await;
    }
    panic!("a server has flushed in each round");
}

/// The command that the plan for `dirs` advises.
async fn advice(cluster: &Cluster, dirs: &str) -> String {
    let plan = cluster.cli(&format!("recover plan {dirs}")).await.expect(0).stdout;
    let command = plan.lines().find_map(|line| line.strip_prefix("  quorate "));
    command.unwrap_or_else(|| panic!("no command in {plan}")).to_owned()
}

#[tokio::test]
async fn all_servers_start_after_damage_to_the_same_old_entry() {
    for servers in [1, 3] {
        let cluster = Cluster::start(servers).await;
        write(&cluster, &["old"]).await;
        flush(&cluster).await;
        write(&cluster, &["new"]).await;
        cluster.kill9_all();
        cluster.names().iter().for_each(|name| flip(&cluster, name, "old"));
        cluster.restart_all().await;
        check(&cluster, &["old", "new"]).await;
    }
}

#[tokio::test]
async fn servers_that_all_wait_to_rejoin_name_the_way_out_and_keep_their_cluster() {
    let cluster = Cluster::with(Setup::bare(3).flags(&["--rejoin"])).await;
    let id = cluster.cluster_status().await.unwrap().cluster_id.clone();
    let [a, b, c] = kill_before_a_flush(&cluster).await;
    for (name, key) in NAMES.into_iter().zip([&a, &b, &c]) {
        flip(&cluster, name, key);
        cluster.start_server(name);
    }
    let names_the_plan = async || {
        let run = cluster.cli(&format!("doctor --timeout 1s --servers {}", cluster.urls().join(","))).await;
        ensure(format!("{}{}", run.stdout, run.stderr).contains("quorate recover plan"), run)
    };
    cluster.until("the doctor names the plan", names_the_plan).await;
    cluster.kill9_all();

    cluster.cli(&advice(&cluster, "S1 S2 S3").await).await.expect(0);
    cluster.cli("doctor --offline S1 S2 S3").await.expect(0);
    cluster.restart_all().await;
    check(&cluster, &["old", &a, &b, &c]).await;
    assert_eq!(cluster.cluster_status().await.unwrap().cluster_id, id);
}

#[tokio::test]
async fn an_entry_without_an_intact_copy_is_given_up_only_with_consent() {
    let cluster = Cluster::start(1).await;
    let [a, b, c] = kill_before_a_flush(&cluster).await;
    flip(&cluster, "S1", &b);
    cluster.cli("recover mend S1").await.expect(1);
    let command = advice(&cluster, "S1").await;
    cluster.cli(&command.replace(" --accept-loss", "")).await.expect(2);
    cluster.cli(&command).await.expect(0);
    cluster.restart("S1").await;
    check(&cluster, &["old", &a]).await;
    assert!(!cluster.cli(&format!("kv get {c}")).await.stdout.contains(&value(&c)));
}

#[tokio::test]
async fn a_running_server_finds_damage_in_its_log_and_purges_it() {
    let cluster = Cluster::start(1).await;
    write(&cluster, &["old"]).await;
    let revision = cluster.equal_hashes().await;
    flush(&cluster).await;
    flip(&cluster, "S1", "old");
    cluster.until_logged("S1", "log damaged").await;
    cluster.until_purged("S1", revision - 1).await;
    write(&cluster, &["new"]).await;
    cluster.kill9("S1");
    cluster.restart("S1").await;
    check(&cluster, &["old", "new"]).await;
}

/// S3 lacks the key `late`, and is the only server with usable tables. In one case, it is no longer a member.
#[tokio::test]
async fn a_recovery_takes_the_entries_of_a_log_whose_tables_are_lost() {
    let (only_the_log, damaged_tables) = ("rm S1/state", "truncate --size 0 S1/state/slabs/*");
    for harm in [only_the_log, damaged_tables] {
        let cluster = Cluster::with(Setup { secured: false, ..Setup::bare(3) }).await;
        write(&cluster, &["early"]).await;
        flush(&cluster).await;
        cluster.kill9("S3");
        if harm == damaged_tables {
            cluster.cli("cluster remove S3").await.expect(0);
        }
        cluster.run(&["kv", "set", "late", &value("late")]).await.expect(0);
        cluster.kill9_all();
        sh(&cluster, harm).await.expect(0);

        let command = advice(&cluster, "S1 S3").await;
        cluster.cli(&command.replace("--copy S1", "--copy S9")).await.expect(1);
        cluster.cli(&command).await.expect(0);
        cluster.restart("S3").await;
        check(&cluster, &["early", "late"]).await;
    }
}

#[tokio::test]
async fn the_advised_recovery_fills_a_gap_from_a_server_that_lagged() {
    // A server also flushes by itself, every few seconds. Then the damage does no harm.
    for _ in 0..10 {
        let cluster = Cluster::with(Setup { secured: false, ..Setup::bare(3) }).await;
        write(&cluster, &["gap"]).await;
        cluster.kill9("S3");
        for key in ["kept", "lost"] {
            cluster.run(&["kv", "set", key, &value(key)]).await.expect(0);
        }
        cluster.kill9_all();
        flip(&cluster, "S1", "gap");
        if cluster.cli("doctor --offline S1").await.stdout.contains("without a loss") {
            continue;
        }
        flip(&cluster, "S1", "lost");
        cluster.cli(&advice(&cluster, "S1 S3").await).await.expect(0);
        cluster.restart("S3").await;
        return check(&cluster, &["gap", "kept"]).await;
    }
    panic!("S1 has flushed in each round");
}

#[tokio::test]
async fn a_lone_server_with_intact_tables_is_never_a_dead_end() {
    for harm in [
        "rm -r S1/log",
        "rm S1/log/*.wal",
        "truncate --size 0 S1/log-mark",
        "sed -i s/S1/S0/ S1/identity.json",
    ] {
        let cluster = Cluster::with(Setup { secured: false, ..Setup::bare(1) }).await;
        write(&cluster, &["old"]).await;
        cluster.terminate("S1").await;
        sh(&cluster, harm).await.expect(0);
        cluster.cli(&advice(&cluster, "S1").await).await.expect(0);
        cluster.restart("S1").await;
        check(&cluster, &["old"]).await;
    }
}

#[tokio::test]
async fn a_bad_sector_in_a_flushed_entry_is_damage_like_any_other() {
    let mut cluster = Cluster::new(Setup::bare(1)).await;
    let (library, setting) =
        (cluster.compile_preload("tests/it/bad_block.c"), cluster.dir().join("bad-block"));
    let variables = [("LD_PRELOAD", library), ("BAD_BLOCK", setting.display().to_string())];
    cluster.server_mut("S1").env.extend(variables.map(|(name, value)| (name.to_owned(), value)));
    cluster.launch().await;
    write(&cluster, &["old"]).await;
    flush(&cluster).await;
    let (path, offset) = find_in_log(&cluster, "S1", &value("old"));
    fs::write(setting, format!("{} {}", path.metadata().unwrap().ino(), offset / 4096 * 4096)).unwrap();
    write(&cluster, &["new"]).await;
    cluster.until_logged("S1", "log damaged, purging").await;
    cluster.kill9("S1");

    let server = cluster.server("S1");
    let plan = server.command(&["recover", "plan", &server.data.to_string_lossy()]);
    cli::run(plan).await.expect(0).says("No recovery is needed");
    cluster.restart("S1").await;
    check(&cluster, &["old", "new"]).await;
}
