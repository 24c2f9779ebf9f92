//! `quorate kv`, and the hints of the older commands.

use std::fs::{self, File};

use quorate_harness::cli::run_with_stdin;
use quorate_harness::{Cluster, Process, Signal, ensure};
use serde_json::{Value, json};

use super::{prints, run};
use crate::support::until_applied;

/// Creates the keys `PREFIX00000` and so on. Counters and registers take turns in runs of different lengths.
async fn create(cluster: &Cluster, prefix: &str, count: usize) {
    let set = |n: usize| {
        let name = format!("{prefix}{n:05}");
        match n % 7 {
            0..3 => json!({"counter": {"set": {"name": name, "value": 0}}}),
            _ => json!({"register": {"set": {"name": name, "text": ""}}}),
        }
    };
    for first in (0..count).step_by(1_000) {
        until_applied(cluster, "S1", "batch", Value::from_iter((first..count.min(first + 1_000)).map(set)))
            .await;
    }
}

#[tokio::test]
async fn a_value_comes_back_byte_for_byte() {
    let cluster = Cluster::start(1).await;
    let largest = Vec::from_iter((0..=u8::MAX).cycle().take(256 << 10));
    let values: [&[u8]; 9] =
        [b"", b"7", b"007", b"7\n", b"-5", b"\xef\xbb\xbfa\r\n", b"\xff\xfea\0", b"-", &largest];
    for value in values {
        run(&cluster, "kv set key -", value).await.expect(0);
        let file = cluster.dir().join("value");
        let mut get = cluster.command(&["kv", "get", "key"]);
        assert!(get.stdout(File::create(&file).expect("a file")).status().expect("it runs").success());
        assert_eq!(fs::read(file).expect("a file"), value);
        assert_eq!(prints(&cluster, "kv list").await, "key\n");
    }
    run(&cluster, "kv set key -", &[&largest[..], b"x"].concat()).await.fails(2, "256 KiB");
    let mut set = cluster.command(&["kv", "set", "key", "-"]);
    set.stdin(File::open(cluster.dir()).expect("a directory"));
    run_with_stdin(set).await.fails(2, "stdin");
    assert!(cluster.cli("kv get key --json").await.expect(0).json()["value"]["base64"].is_string());
}

#[tokio::test]
async fn conditions_hold_for_both_kinds() {
    let cluster = Cluster::start(1).await;
    for (line, code) in [
        ("kv get key", 1),
        ("kv set key 1 --if-value 0", 1),
        ("kv set key 0 --if-absent", 0),
        ("kv set key a --if-absent", 1),
        ("kv set key a --if-value 00", 1),
        ("kv set key a --if-value 0", 0),
        ("kv set key 1 --if-absent", 1),
        ("client register set 5 --name key", 0),
        ("kv set key -6 --if-value 5", 0),
        ("client register set hidden --name key", 1),
        ("kv set key b --if-value hidden", 1),
        ("kv set key b --if-absent --if-value 1", 2),
        ("kv set key --if-absnt", 2),
        ("kv get key --copies all", 2),
    ] {
        assert_eq!(cluster.cli(line).await.code, code, "{line}");
    }
    assert_eq!(prints(&cluster, "kv list --values").await, "key\t-6\n");
    assert_eq!(prints(&cluster, "client add key 1").await, "-5\n");
    assert_eq!(prints(&cluster, "kv del key absent key").await, "1\n");
    assert_eq!(prints(&cluster, "kv list").await, "");
}

#[tokio::test]
async fn a_default_stands_only_for_an_absent_key() {
    let cluster = Cluster::start(2).await;
    assert_eq!(prints(&cluster, "kv get key --default -1").await, "-1");
    run(&cluster, "kv set key --literal -", b"not read").await.expect(0);
    assert_eq!(prints(&cluster, "kv get key --default -1").await, "-");
    cluster.cli("kv set key 5").await.expect(0);
    let primary = cluster.primary().await;
    cluster.kill9(if primary == "S1" { "S2" } else { "S1" });
    assert_eq!(cluster.cli("kv get other --default x --timeout 300ms").await.expect(1).stdout, "");
    assert_eq!(cluster.soon("kv get key --read stale").await.stdout, "5");
    assert_eq!(cluster.soon("kv list --read stale").await.stdout, "key\n");
}

#[tokio::test]
async fn a_stale_fence_stops_writes_and_deletes() {
    let cluster = Cluster::start(1).await;
    cluster.cli("kv set key a").await.expect(0);
    for words in [&["kv", "set", "key", "b"][..], &["kv", "del", "key"], &["kv", "del", "--prefix", "k"]] {
        let mut command = cluster.command(words);
        command.env("QUORATE_FENCE", "12345");
        quorate_harness::cli::run(command).await.fails(1, "fenc");
    }
    assert_eq!(prints(&cluster, "kv get key").await, "a");
}

#[tokio::test]
async fn a_prefix_is_listed_and_deleted_across_pages() {
    let cluster = Cluster::start(1).await;
    create(&cluster, "old/", 2_500).await;
    cluster.cli("kv set older x").await.expect(0);
    let names = String::from_iter((0..2_500).map(|n| format!("old/{n:05}\n")));
    cluster.run(&["kv", "del", "--prefix", ""]).await.fails(2, "empty prefix");
    cluster.run(&["kv", "del", "older", ""]).await.expect(2);
    for line in ["kv del", "kv del older --dry-run", "kv del older --prefix old/", "kv del --dry-run"] {
        cluster.cli(line).await.expect(2);
    }
    assert_eq!(prints(&cluster, "kv del --prefix old/ --dry-run").await, names);
    assert_eq!(prints(&cluster, "kv del --prefix old/").await, "2500\n");
    assert_eq!(prints(&cluster, "kv list").await, "older\n");
}

#[tokio::test]
async fn an_interrupted_delete_says_how_far_it_got() {
    let mut cluster = Cluster::new(quorate_harness::Setup::bare(1)).await;
    cluster.use_preloaded_faults();
    cluster.launch().await;
    create(&cluster, "old/", 8_000).await;
    // Twenty batches now take twenty seconds.
    cluster.delay_syncs("S1", std::time::Duration::from_secs(1));
    let delete = cluster.spawn("del", &["kv", "del", "--prefix", "old/"]);
    let has_begun =
        async || ensure(cluster.cli("kv get old/00000").await.stderr.contains("does not exist"), "no");
    cluster.until("the first key is deleted", has_begun).await;
    let stopped = delete.stop(Signal::INT).await.expect(1);
    cluster.delay_syncs("S1", std::time::Duration::ZERO);
    let left = prints(&cluster, "kv list").await.lines().count();
    stopped.complains(&[&format!("after {} keys", 8_000 - left)]);
}

async fn until_printed(cluster: &Cluster, watch: &Process, lines: &str) {
    cluster
        .until("the watch has printed all changes", async || ensure(watch.stdout() == lines, watch.stdout()))
        .await;
}

#[tokio::test]
async fn a_watch_shows_long_values_and_changes_of_kind_and_outlasts_an_outage() {
    let cluster = Cluster::start(1).await;
    cluster.cli("kv set app/a 1").await.expect(0);
    let watch = cluster.spawn("watch", &["kv", "watch", "app/", "--timeout", "2s"]);
    let mut lines = "set\tapp/a\t1\n".to_owned();
    until_printed(&cluster, &watch, &lines).await;
    let long = "x".repeat(2_000);
    let delete_first = r#"{"then":[{"delete":{"register":"app/a"}},{"set":{"counter":"app/a","value":3}}]}"#;
    for (line, input, printed) in [
        ("kv set other x", "", String::new()),
        ("limit take app/a --rate 1/h", "", String::new()),
        ("kv set app/a -", &long, format!("set\tapp/a\t{long}\n")),
        ("client transaction -", delete_first, "set\tapp/a\t3\n".to_owned()),
        ("kv set app/a text", "", "set\tapp/a\ttext\n".to_owned()),
        ("kv del app/a", "", "del\tapp/a\n".to_owned()),
        ("kv set app/b x --ttl 1ms", "", "set\tapp/b\tx\ndel\tapp/b\n".to_owned()),
    ] {
        run(&cluster, line, input.as_bytes()).await.expect(0);
        lines += &printed;
        until_printed(&cluster, &watch, &lines).await;
    }
    cluster.kill9("S1");
    watch.until_says("retrying").await;
    cluster.restart("S1").await;
    cluster.cli("kv set app/c back").await.expect(0);
    until_printed(&cluster, &watch, &(lines + "set\tapp/c\tback\n")).await;
    watch.stop(Signal::INT).await.expect(0);
}

#[tokio::test]
async fn the_older_commands_hint_at_a_key_of_the_other_kind() {
    let cluster = Cluster::start(1).await;
    for (value, lines) in [
        ("hello", ["get key", "delete key", "list"]),
        ("5", ["register get --name key", "register delete --name key", "register list"]),
    ] {
        for has_key in [true, false] {
            cluster
                .cli(&if has_key { format!("kv set key {value}") } else { "kv del key".to_owned() })
                .await
                .expect(0);
            for line in lines {
                let is_refused = has_key && line.contains("get");
                let run = cluster.cli(&format!("client {line}")).await.expect(is_refused.into());
                let hint = if is_refused { "wrong_kind" } else { "quorate kv" };
                assert_eq!(run.stderr.contains(hint), has_key, "{line}: {run:?}");
                assert!(!run.stdout.contains("quorate kv"), "{line}: {run:?}");
            }
        }
    }
}

#[tokio::test]
async fn a_write_with_a_revision_applies_only_to_the_key_that_was_read() {
    let cluster = Cluster::start(1).await;
    let written = cluster.cli("kv set k a --if-revision 0 --ttl 1h --json").await.expect(0).json();
    let first = &written["mod_revision"];
    assert_eq!(&cluster.cli("kv get k --json").await.json()["mod_revision"], first);
    cluster.cli(&format!("kv set k a --if-revision {first} --keep-ttl")).await.expect(0);
    assert!(cluster.cli("client register ttl --name k --json").await.json()["ttl_ms"].is_u64());
    let refused = cluster.cli(&format!("kv del k --if-revision {first} --json")).await.expect(1).json();
    let current = &refused["current"];
    assert_eq!(current["value"], "a");
    assert_eq!(cluster.cli("kv list --json").await.json()["mod_revision"], current["mod_revision"]);
    cluster.cli("kv del k --if-value b").await.expect(1);
    cluster.cli("kv del k other --if-value a").await.expect(2);
    assert_eq!(prints(&cluster, &format!("kv del k --if-revision {}", current["mod_revision"])).await, "1\n");
}

#[tokio::test]
async fn a_key_expires_while_the_cluster_is_down_unless_it_has_a_lease() {
    let cluster = Cluster::start(1).await;
    let lease: u64 = cluster.cli("lease create --ttl 1h").await.parse();
    cluster.cli(&format!("client set leased 1 --lease {lease}")).await.expect(0);
    cluster.cli("kv set code 748213 --ttl 2s").await.expect(0);
    cluster.kill9("S1");
    tokio::time::sleep(std::time::Duration::from_millis(3_500)).await;
    cluster.restart("S1").await;
    assert_eq!(cluster.soon("kv list").await.stdout, "leased\n");
}
