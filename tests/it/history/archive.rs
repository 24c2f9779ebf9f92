//! The archive through failovers and outages, and the moments that it can and cannot restore.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_harness::{Cluster, Load, Setup, cli, ensure, example};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

use super::{begin_archive, sh, unpack, until_archived, write};

/// Makes the destination a file, or the directory again.
async fn link_destination(cluster: &Cluster, to: &str) {
    sh(cluster, &format!("touch file; ln -s {to} next; mv -T next backups")).await.expect(0);
}

/// The value of the counter `hits` in an export with these flags.
async fn hits(cluster: &Cluster, flags: &str) -> i64 {
    let export = sh(cluster, &format!("quorate export --prefix hits {flags}")).await.expect(0).stdout;
    let lines = export.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON"));
    lines.filter_map(|line| line["value"].as_i64()).sum()
}

pub(super) async fn restore(cluster: &Cluster, words: &[&str]) -> (Cluster, cli::Run) {
    let (restored, run) = restore_old(cluster, words).await;
    restored.wait_ready("S1").await;
    (restored, run)
}

/// Like [`restore`], for data whose server may not be ready before `finalize`.
pub(super) async fn restore_old(cluster: &Cluster, words: &[&str]) -> (Cluster, cli::Run) {
    let setup =
        Setup { secured: cluster.setup.secured, program: cluster.setup.program.clone(), ..Setup::bare(1) };
    let mut restored = Cluster::new(setup).await;
    let mut command = restored.server("S1").command(&["cluster", "restore"]);
    command.arg(cluster.dir().join("backups")).args(words).args(restored.server("S1").identity());
    let run = cli::run(command).await.expect(0);
    if restored.setup.secured {
        restored.use_keys_of("S1");
    }
    restored.start_server("S1");
    restored.wait_in_sync("S1").await;
    (restored, run)
}

#[tokio::test]
async fn any_moment_has_the_acknowledged_writes_despite_failovers_and_an_outage() {
    let cluster = Cluster::with(Setup::default().flags(&["--log-keep", "10"])).await;
    cluster.flush_often().await;
    begin_archive(&cluster).await;
    let load = Load::start(8, &["hits"], &cluster.client());
    for destination in ["store", "file", "file"] {
        link_destination(&cluster, destination).await;
        let primary = cluster.primary().await;
        if destination == "file" {
            cluster.until_logged(&primary, "archive not written").await;
        }
        load.progress(&cluster, 50).await;
        cluster.kill9(&primary);
        load.progress(&cluster, 50).await;
        cluster.restart(&primary).await;
    }
    link_destination(&cluster, "store").await;
    let acknowledged = load.verify(&cluster).await;
    let values =
        BTreeMap::from_iter(acknowledged["hits"].iter().map(|add| (add.reply.revision, add.reply.value)));
    let ((&first, _), (&last, &sum)) = values.first_key_value().zip(values.last_key_value()).expect("adds");
    let list = until_archived(&cluster, last).await;
    assert_eq!(list.stderr.lines().count(), 1, "the archive has a gap: {list:?}");
    // The log kept these entries only for the archive.
    cluster.until_purged(&cluster.primary().await, first).await;
    cluster.kill9_all();

    let (mut random, at) =
        (StdRng::seed_from_u64(1), |revision| *values.range(..=revision).next_back().expect("an add").1);
    for revision in [(); 20].map(|()| random.random_range(first..=last)) {
        assert_eq!(
            hits(&cluster, &format!("--from backups --at {revision}")).await,
            at(revision),
            "at {revision}"
        );
    }
    assert_eq!(hits(&cluster, "--from backups").await, sum);
    assert_eq!(hits(&cluster, "--from backups/2*").await, 0, "a named backup replays nothing");
    assert_eq!(hits(&cluster, "--from backups/2* --at end").await, sum);
    sh(&cluster, "quorate backup verify backups").await.expect(0).says("verified the archive");
    let middle = first.midpoint(last);
    let (restored, run) = restore(&cluster, &["--at", &middle.to_string()]).await;
    run.says(&format!("revision {middle} "));
    assert_eq!(hits(&restored, "").await, at(middle));
    assert!(!restored.soon("export").await.stderr.contains("left out"), "it has no other data");
}

#[tokio::test]
async fn the_archive_is_on_before_the_first_backup_is_due() {
    let cluster = Cluster::start(1).await;
    let refused = "touch file; quorate backup schedule --every 1h --to file/backups --continuous";
    sh(&cluster, refused).await.fails(1, "Not a directory");
    let status = cluster.cluster_status().await.unwrap();
    assert_eq!(status.settings.get("backup-continuous").map_or("off", String::as_str), "off");

    begin_archive(&cluster).await;
    let events = cluster.soon("cluster events").await.stdout;
    let [archive, schedule] =
        ["backup-continuous", "backup-schedule"].map(|name| events.rfind(name).expect(name));
    assert!(archive < schedule, "{events}");
}

#[tokio::test]
async fn an_impossible_moment_names_the_nearest_ones() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    // The revision of each add, and the parts of the archive when it had the end of the add's session.
    let (mut revisions, mut parts) = (Vec::new(), Vec::new());
    for _ in 0..3 {
        let revision = write(&cluster, "add hits 1").await;
        until_archived(&cluster, revision + 1).await;
        revisions.push(revision);
        parts.push(sh(&cluster, "ls backups/archive-*/*/*").await.expect(0).stdout);
    }
    cluster.kill9_all();
    let second = revisions[1];
    let line = sh(&cluster, &format!("quorate backup log backups --since {second} --until {second}"))
        .await
        .expect(0)
        .stdout;
    let time = line.split('\t').nth(1).expect("a time");
    assert_eq!(hits(&cluster, &format!("--from backups --at {time}")).await, 2);

    let export = async |flags: &str| sh(&cluster, &format!("quorate export --from backups {flags}")).await;
    export("--at 1h").await.fails(1, "before the oldest backup");
    export("--at 1000").await.fails(1, &format!("moments: revision {} ", revisions[2] + 1));
    export("--at 14:05").await.fails(2, "zone");
    let part = parts[1].lines().find(|part| !parts[0].contains(part)).expect("a new part");
    for (change, cause) in [("echo >>", "is damaged"), ("rm", "has a gap")] {
        sh(&cluster, &format!("{change} {part}")).await.expect(0);
        export("").await.fails(1, cause).complains(&[&format!("moments: revision {} ", revisions[0] + 1)]);
        sh(&cluster, "quorate backup verify backups --quick").await.fails(1, cause);
        assert_eq!(hits(&cluster, &format!("--from backups --at {}", revisions[0])).await, 1);
    }
}

#[tokio::test]
async fn a_gap_is_recorded_and_a_full_backup_follows() {
    let mut cluster = Cluster::with(Setup::bare(1).flags(&["--log-keep", "1"])).await;
    cluster.flush_often().await;
    cluster.until_purged("S1", write(&cluster, "add hits 1").await).await;
    begin_archive(&cluster).await;
    // Without a part before the gap, the archive would only begin after it.
    cluster.until("a backup exists", async || sh(&cluster, "quorate backup verify backups").await.ok()).await;
    until_archived(&cluster, write(&cluster, "add hits 0").await).await;
    // A listing through a dangling link is empty, and a write fails.
    link_destination(&cluster, "nowhere").await;
    let lost = write(&cluster, "add hits 1").await;
    let is_flushed = |status: &Value| status["checkpoint"]["revision"].as_u64() > Some(lost);
    cluster.until_own("S1", "a checkpoint follows the add", is_flushed).await;
    sh(&cluster, "quorate cluster snapshot").await.expect(0);
    write(&cluster, "add hits 1").await;
    // It gets a snapshot, so its log begins after the archive's end.
    cluster.add("S2");
    cluster.restart("S2").await;
    for line in ["cluster promote S2", "cluster transfer S2"] {
        cluster.soon(line).await;
    }
    cluster.until_logged("S2", "handing the lead over").await;
    let has_gap = async || {
        cluster.cli("cluster transfer S2").await;
        ensure(cluster.server("S2").log().contains("archive has a gap"), "no gap")
    };
    cluster.until("S2 gets the lead back, and gives the entries up", has_gap).await;
    cluster.soon("cluster events").await.says("the archive lacks revisions");
    link_destination(&cluster, "store").await;
    // Otherwise the failed backup would be repeated only after a minute.
    cluster.soon("cluster transfer S1").await;
    until_archived(&cluster, write(&cluster, "add hits 0").await).await;
    let last = write(&cluster, "add hits 1").await;
    let list = until_archived(&cluster, last).await;
    assert_eq!(list.stderr.matches("can be restored").count(), 2, "{list:?}");
    sh(&cluster, &format!("quorate export --from backups --at {lost}")).await.fails(1, "has a gap");
    sh(&cluster, "quorate backup log backups").await.fails(1, "cannot show revisions");
    sh(&cluster, &format!("quorate backup log backups --since {last} --until {last}"))
        .await
        .expect(0)
        .says("hits");
    assert_eq!(hits(&cluster, "--from backups").await, 4);
}

#[tokio::test]
async fn a_replay_counts_the_size_of_the_state_as_the_servers_did() {
    let cluster = Cluster::start(1).await;
    cluster.flush_often().await;
    begin_archive(&cluster).await;
    until_archived(&cluster, write(&cluster, "add hits 1").await).await;
    sh(&cluster, "quorate cluster snapshot && quorate cluster set max-state-size 1GiB").await.expect(0);
    let counted = write(&cluster, "add hits 1").await;
    let is_compared = |status: &Value| status["checkpoint"]["revision"].as_u64() > Some(counted);
    cluster.until_own("S1", "a checkpoint follows the add", is_compared).await;
    until_archived(&cluster, write(&cluster, "add hits 1").await).await;
    sh(&cluster, "quorate backup verify backups").await.expect(0);
}

#[tokio::test]
async fn a_destination_that_was_emptied_gets_a_new_backup() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    sh(&cluster, "mkdir empty").await.expect(0);
    link_destination(&cluster, "empty").await;
    let is_restorable = async || {
        write(&cluster, "set hits 7").await;
        sh(&cluster, "quorate backup verify backups").await.ok()
    };
    cluster.until("the destination has a backup", is_restorable).await;
    cluster.soon("cluster events").await.says("the newest backup is missing");
    assert_eq!(hits(&cluster, "--from backups").await, 7);
}

#[tokio::test]
async fn the_archive_reaches_back_to_the_oldest_backup_that_is_kept() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    let old = write(&cluster, "add hits 1").await;
    until_archived(&cluster, old).await;
    let first = sh(&cluster, "ls backups/archive-*/*/* | head -n 1").await.expect(0).stdout;
    sh(&cluster, "quorate backup schedule --every 1s --keep 1 --to backups --continuous").await.expect(0);
    cluster
        .until("the first part is deleted", async || sh(&cluster, &format!("! test -e {first}")).await.ok())
        .await;
    sh(&cluster, "quorate backup schedule --off").await.expect(0).complains(&["the archive has ended"]);
}

#[tokio::test]
async fn a_mistake_is_found_and_undone_and_its_token_stays_revoked() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    begin_archive(&cluster).await;
    let as_bob = "QUORATE_TOKEN_FILE=bob.token quorate";
    let transaction =
        r#"{"then":[{"delete":{"counter":"app/limit"}}],"else":[{"delete":{"counter":"app/safe"}}]}"#;
    let script = format!(
        r#"quorate token create bob --allow '*=write' >bob.token
        quorate token create eve --allow '*=read' >eve.token
        echo '{{"counter":"app/limit","value":5}} {{"counter":"app/safe","value":1}} {{"redis":"app/r","database":1,"value":"x"}}' |
            tr ' ' '\n' | quorate import -
        {as_bob} call keys transaction '{transaction}'
        {as_bob} client register set "$(cat bob.token)" --name note
        quorate token revoke bob"#
    );
    sh(&cluster, &script).await.expect(0);
    until_archived(&cluster, write(&cluster, "add other 1").await).await;

    let log = sh(&cluster, "quorate backup log backups --prefix app/ --json").await.expect(0).stdout;
    let lines = Vec::from_iter(log.lines().map(|line| serde_json::from_str::<Value>(line).expect("JSON")));
    let changes = Vec::from_iter(
        lines.iter().map(|line| json!([line["principal"], line["changed"][0]["name"], line["changed"][1]])),
    );
    let expected = [("admin", "app/limit"), ("admin", "app/safe"), ("admin", "app/r"), ("bob", "app/limit")];
    assert_eq!(changes, expected.map(|(who, name)| json!([who, name, null])));
    sh(&cluster, "quorate backup log backups >log; grep -q revoke_token log; ! grep -Ff bob.token log")
        .await
        .expect(0);
    sh(&cluster, "quorate backup log backups --service nothing").await.fails(2, "no service");
    sh(&cluster, "quorate backup log backups --since 9 --until 8").await.fails(2, "swap");

    let before = (lines[3]["revision"].as_u64().expect("a revision") - 1).to_string();
    let undo =
        format!("quorate export --from backups --at {before} --prefix app/ | quorate import - --overwrite");
    sh(&cluster, &undo).await.expect(0).says("created 1, replaced 0, kept 0; 2 already");
    assert_eq!(cluster.soon("client get app/limit").await.stdout, "5\n");

    let (restored, run) = restore(&cluster, &["--at", &before, "--keep-security"]).await;
    run.says("the token bob is left out");
    for (name, code) in [("bob", 1), ("eve", 0)] {
        let token = cluster.dir().join(format!("{name}.token"));
        restored.cli(&format!("client get app/limit --token-file {}", token.display())).await.expect(code);
    }
}

#[tokio::test]
async fn the_log_is_complete_although_backups_precede_and_follow_the_archive() {
    let cluster = Cluster::start(1).await;
    sh(&cluster, "quorate backup create store; quorate client add 1; ln -s store backups").await.expect(0);
    sh(&cluster, "quorate backup schedule --every 1h --to backups --continuous").await.expect(0);
    // The first scheduled backup deletes the parts before it.
    cluster.until_logged("S1", r#"-1" revision="#).await;
    until_archived(&cluster, write(&cluster, "add hits 1").await).await;
    let script = "quorate backup schedule --off; quorate client add 1; quorate backup create backups";
    sh(&cluster, script).await.expect(0);
    sh(&cluster, "quorate backup log backups").await.expect(0).says("hits");
}

/// A recording has a backup and its archive, whose checkpoints have the hashes of the release.
pub(super) async fn replays_to_the_same_hashes(recording: &str, program: Option<PathBuf>) -> Cluster {
    let cluster = Cluster::new(Setup { secured: true, program, ..Setup::bare(1) }).await;
    unpack(&cluster, recording).await;
    sh(&cluster, "quorate backup verify backups").await.expect(0).says("verified the archive");
    // Releases before 0.7.0 did not record the time of a TTL.
    let compare = r#"grep -q as_of_ms keys.jsonl || edit='s/,"as_of_ms":[0-9]*//'
        quorate export --from backups | sed "${edit:-}" | cmp - keys.jsonl"#;
    sh(&cluster, compare).await.expect(0);
    let (restored, run) = restore_old(&cluster, &[]).await;
    run.says(std::fs::read_to_string(cluster.dir().join("state")).expect("a recorded state").trim());
    restored.soon("cluster upgrade finalize").await;
    restored
}

#[tokio::test]
async fn the_archive_of_version_4_replays_to_the_same_hashes() {
    replays_to_the_same_hashes("archives/v0.4.0.tar.gz", None).await;
}

#[tokio::test]
async fn the_archive_of_version_6_replays_to_the_same_hashes() {
    let restored = replays_to_the_same_hashes("archives/v0.6.0.tar.gz", Some(example("turnstile"))).await;
    let attempts = restored.soon("query turnstile attempts name=ada --json").await.json();
    assert_eq!(attempts["value"], 2, "version 6 keeps what a refused command has written");
}

/// `record-archive.sh` says what it has.
#[tokio::test]
async fn the_archive_of_version_7_replays_to_the_same_hashes() {
    let restored = replays_to_the_same_hashes("archives/v0.7.0.tar.gz", Some(example("turnstile"))).await;
    let attempts = restored.soon("query turnstile attempts name=ada --json").await.json();
    assert_eq!(attempts["value"], 1, "version 7 discards what a refused command has written");
}

#[tokio::test]
async fn a_schedule_without_keep_has_the_retention_of_the_previous_one() {
    let cluster = Cluster::start(1).await;
    sh(&cluster, "quorate backup schedule --every 1h --to backups --continuous").await.expect(0);
    sh(&cluster, "quorate backup schedule --every 1h --to backups --keep 52w").await.expect(0);
    cluster.cli("backup schedule").await.expect(0).complains(&["with an archive"]);
    sh(&cluster, "quorate backup schedule --every 2h --to backups --continuous")
        .await
        .expect(0)
        .says("keep 52w ");
    for off in ["backup schedule --off", "cluster set backup-schedule never"] {
        let resume = format!("quorate {off}; quorate backup schedule --every 1h --to backups");
        sh(&cluster, &resume).await.expect(0).says("keep 52w ");
    }
}

#[tokio::test]
async fn finalize_adds_no_archive_that_was_turned_off() {
    let cluster = super::restore_recording("releases/v0.7.0.tar.gz").await;
    sh(&cluster, "quorate backup schedule --every 1h --to backups --continuous=false").await.expect(0);
    assert!(!sh(&cluster, "quorate cluster upgrade finalize").await.expect(0).stderr.contains("archived"));
    assert_eq!(cluster.cluster_status().await.unwrap().settings["backup-continuous"], "off");
}
