//! Locations with damaged, missing or foreign objects, and the end of an archive.

use std::fs::File;
use std::os::unix::fs::FileExt as _;

use quorate_harness::{Cluster, Setup, Signal, ensure};
use serde_json::json;

use super::{begin_archive, sh, until_archived, write};

async fn gauge(cluster: &Cluster, name: &str) -> u64 {
    let text = cluster.http.ok(&format!("{}/metrics", cluster.url("S1"))).await.expect("metrics");
    text.lines()
        .find_map(|line| line.strip_prefix(&format!("quorate_{name} ")))
        .expect(name)
        .parse()
        .expect("a number")
}

async fn finds_no_restore(cluster: &Cluster) -> bool {
    cluster.cli("doctor --json").await.stdout.contains(r#""no_restore""#)
}

#[tokio::test]
async fn an_orderly_stop_of_all_servers_archives_the_last_write() {
    let cluster = Cluster::start(3).await;
    begin_archive(&cluster).await;
    write(&cluster, "set hits 7").await;
    let [a, b, c] = ["S1", "S2", "S3"].map(|name| cluster.server(name).stop(Signal::TERM));
    tokio::join!(a, b, c);
    sh(&cluster, "quorate export --from backups").await.expect(0).says(r#""value":7"#);
}

#[tokio::test]
async fn an_older_backup_and_the_archive_stand_in_for_a_damaged_one() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    write(&cluster, "set hits 1").await;
    let newest = sh(&cluster, "quorate backup create backups").await.expect(0).stdout;
    write(&cluster, "set hits 2").await;
    cluster.server("S1").stop(Signal::TERM).await.expect(0);
    for file in ["000000.zst", "manifest.json"] {
        sh(&cluster, &format!("echo >>{}/{file}", newest.trim())).await.expect(0);
        sh(&cluster, "quorate export --from backups")
            .await
            .expect(0)
            .says(r#""value":2"#)
            .complains(&["skipped"]);
        sh(&cluster, "quorate backup verify backups").await.fails(1, "is damaged");
    }
}

#[tokio::test]
async fn a_hole_in_the_archive_is_a_finding_until_the_next_backup() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    until_archived(&cluster, write(&cluster, "set hits 1").await).await;
    assert!(!finds_no_restore(&cluster).await);
    sh(&cluster, "rm backups/archive-*/*/*").await.expect(0);
    assert!(finds_no_restore(&cluster).await);
    let is_older = async || {
        write(&cluster, "add hits 1").await;
        let ages =
            [gauge(&cluster, "archive_age_seconds").await, gauge(&cluster, "restore_age_seconds").await];
        ensure(ages[0] + 2 < ages[1], ages)
    };
    cluster.until("a restore would be older than the archive", is_older).await;
    sh(&cluster, "quorate backup create backups").await.expect(0);
    assert!(!finds_no_restore(&cluster).await);
}

#[tokio::test]
async fn a_part_that_has_vanished_causes_a_backup() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    until_archived(&cluster, write(&cluster, "set hits 1").await).await;
    let parts = sh(&cluster, "echo backups/archive-*/*/*").await.expect(0).stdout;
    let revision = write(&cluster, "set hits 2").await;
    until_archived(&cluster, revision).await;
    sh(&cluster, &format!("rm {parts}")).await.expect(0);
    // Without a changed setting, the next check comes after a minute.
    cluster.soon("cluster set cluster-name shop").await;
    until_archived(&cluster, revision).await;
}

/// The copy runs on the same machine, after the original.
#[tokio::test]
async fn an_exact_copy_deletes_no_backup_and_raises_the_alarm() {
    let cluster = Cluster::start(1).await;
    let server = cluster.server("S1");
    let data = server.data.display();
    server.stop(Signal::TERM).await.expect(0);
    sh(&cluster, &format!("cp -a '{data}' copy")).await.expect(0);
    cluster.restart("S1").await;
    begin_archive(&cluster).await;
    server.stop(Signal::TERM).await.expect(0);
    // Before cluster version 6, no epoch names the writer.
    sh(&cluster, "rm -r backups/epochs-*").await.expect(0);
    let backup =
        sh(&cluster, &format!("rm -r '{data}'; mv copy '{data}'; ls -d backups/2*")).await.expect(0).stdout;
    cluster.restart("S1").await;
    // A copy that is behind the backups would recognise itself.
    sh(&cluster, "for _ in $(seq 20); do quorate client add 1; done").await.expect(0);
    sh(&cluster, "quorate backup schedule --every 1s --keep 1 --to backups").await.expect(0);
    let has_refused =
        async || ensure(server.log().matches("old backups not deleted").count() > 1, "not twice");
    cluster.until("the copy does not prune", has_refused).await;
    assert!(finds_no_restore(&cluster).await);
    assert_eq!(gauge(&cluster, "restore_conflict").await, 1);
    sh(&cluster, "quorate export --from backups").await.fails(1, "two histories");
    sh(&cluster, &format!("quorate backup verify {backup}")).await.expect(0);
}

#[tokio::test]
async fn old_disks_write_nothing_beside_later_backups_even_when_they_have_overtaken_them() {
    check_old_disks(Cluster::start(1).await).await;
}

#[tokio::test]
async fn old_disks_that_overtake_their_backups_unseen_write_nothing_beside_them() {
    let cluster = Cluster::start(1).await;
    let server = cluster.server("S1");
    let data = server.data.display();
    let add = |times: u32| format!("for _ in $(seq {times}); do quorate client add later 1; done");
    begin_archive(&cluster).await;
    server.stop(Signal::TERM).await.expect(0);
    sh(&cluster, &format!("cp -a '{data}' copy")).await.expect(0);
    cluster.restart("S1").await;
    sh(&cluster, &add(3)).await.expect(0);
    server.stop(Signal::TERM).await.expect(0);

    sh(&cluster, &format!("rm -r '{data}'; mv copy '{data}'; mv backups volume; ln -s /dev/null backups"))
        .await
        .expect(0);
    cluster.restart("S1").await;
    sh(&cluster, &format!("{}; ln -s volume link; mv -T link backups", add(9))).await.expect(0);
    sh(&cluster, "quorate backup create backups").await.fails(1, "have not written");
    server.stop(Signal::TERM).await.expect(0);
    sh(&cluster, "quorate export --from backups").await.expect(0).says(r#""later","value":3}"#);
}

async fn check_old_disks(cluster: Cluster) {
    let server = cluster.server("S1");
    let data = server.data.display();
    begin_archive(&cluster).await;
    server.stop(Signal::TERM).await.expect(0);
    sh(&cluster, &format!("cp -a '{data}' copy")).await.expect(0);
    cluster.restart("S1").await;
    let add = |times: u32| format!("for _ in $(seq {times}); do quorate client add later 1; done");
    sh(&cluster, &add(10)).await.expect(0);
    server.stop(Signal::TERM).await.expect(0);
    // With this record, a listing of the whole location fails.
    let damaged = "backups/lineage-0123456789ab";
    sh(&cluster, &format!("mkdir {damaged}; touch {damaged}/takeover.json")).await.expect(0);
    let objects = async || sh(&cluster, "find backups/ -type f | sort").await.expect(0).stdout;
    let before = objects().await;

    sh(&cluster, &format!("rm -r '{data}'; mv copy '{data}'")).await.expect(0);
    cluster.restart("S1").await;
    let has_refused = async || ensure(server.log().contains("have not written"), "no refusal");
    cluster.until("the copy finds itself behind", has_refused).await;
    sh(&cluster, &add(20)).await.expect(0);
    server.stop(Signal::TERM).await.expect(0);
    assert_eq!(objects().await, before);
    sh(&cluster, &format!("rm -r {damaged}; quorate export --from backups"))
        .await
        .expect(0)
        .says(r#""later","value":10"#);

    sh(&cluster, "mkdir old; mv backups/* old").await.expect(0);
    cluster.restart("S1").await;
    until_archived(&cluster, write(&cluster, "add 1").await).await;
}

#[tokio::test]
async fn a_later_backup_shows_a_revocation_without_an_archive() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let script = "quorate token create bob --allow '*=read'
        first=$(quorate backup create backups)
        quorate token revoke bob
        quorate backup create backups
        quorate cluster restore \"$first\" --keep-security --name R --data R --listen 127.0.0.1:1 --peer-listen 127.0.0.1:2";
    sh(&cluster, script).await.expect(0).says("the token bob is left out");
}

#[tokio::test]
async fn a_linked_backup_finds_a_revocation_and_a_downloaded_one_warns() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let script = "quorate token create bob --allow '*=read'
        ln -s \"$(quorate backup create backups)\" linked
        cp -rL linked downloaded
        quorate token revoke bob
        quorate backup create backups";
    sh(&cluster, script).await.expect(0);
    for (backup, note) in [("linked", "the token bob is left out"), ("downloaded", "are valid again")] {
        let identity = format!("--name R --data R-{backup} --listen 127.0.0.1:1 --peer-listen 127.0.0.1:2");
        let restore = format!("quorate cluster restore {backup} --keep-security {identity}");
        sh(&cluster, &restore).await.expect(0).says(note);
    }
}

#[tokio::test]
async fn a_restore_by_hand_leaves_out_the_name_of_the_original() {
    let mut cluster = Cluster::start(1).await;
    sh(&cluster, "quorate cluster set cluster-name production; quorate backup create backups")
        .await
        .expect(0);
    cluster.add("R");
    let identity = cluster.server("R").identity().join(" ");
    sh(&cluster, &format!("quorate cluster restore backups {identity}")).await.expect(0);
    cluster.server("R").serve("", &[]);
    cluster.wait_ready("R").await;
    let status = sh(&cluster, &format!("quorate cluster status --json --servers {}", cluster.url("R"))).await;
    assert_eq!(status.expect(0).json()["settings"].get("cluster-name"), None);
}

#[tokio::test]
async fn the_plan_of_a_recovery_names_the_cluster_and_an_archive_that_is_further() {
    let cluster = Cluster::start(3).await;
    cluster.soon("cluster set cluster-name shop").await;
    begin_archive(&cluster).await;
    cluster.equal_hashes().await;
    let survivor = cluster.backup().await;
    cluster.kill9(&survivor);
    until_archived(&cluster, write(&cluster, "set hits 1").await).await;
    cluster.kill9_all();
    let plan = cluster.run(&["recover", "plan", &cluster.server(&survivor).data.to_string_lossy()]).await;
    plan.expect(0).says("cluster shop").says("a restore loses less than a recovery");
}

/// Otherwise the first machine, rebuilt with its first flags, would take the cluster for lost.
#[tokio::test]
async fn a_conflict_from_before_the_newest_backup_is_a_finding_because_it_blocks_a_restore() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    until_archived(&cluster, write(&cluster, "set hits 1").await).await;
    sh(&cluster, "quorate backup create backups").await.expect(0);
    cluster.kill9("S1");
    // On the first day of 1970, revision 2 was written before revision 1.
    let [first, second] = [(1, 9_000), (2, 1_000)].map(|(at, time)| format!("{at:020}-{at:020}-{time}.zst"));
    let script = format!("cd backups/archive-*; mkdir 19700101; touch 19700101/{{{first},{second}}}");
    sh(&cluster, &script).await.expect(0);
    sh(&cluster, "quorate export --from backups").await.fails(1, "two histories");
    cluster.restart("S1").await;
    for _ in 0..2 {
        assert!(finds_no_restore(&cluster).await);
    }
    sh(&cluster, "rm -r backups/archive-*/19700101").await.expect(0);
    assert!(!finds_no_restore(&cluster).await);
}

#[tokio::test]
async fn a_time_at_which_the_logged_time_was_ahead_is_refused() {
    let mut cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    let before = sh(&cluster, "date -u +%FT%T.%3NZ").await.expect(0).text();
    write(&cluster, "set hits 1").await;
    let faults = cluster.compile_preload("tests/harness/scenarios/faults.c");
    cluster.server_mut("S1").env.push(("LD_PRELOAD".to_owned(), faults));
    // The right time is 10 s ahead from now on, so that `before` is far from the span.
    for ahead in [10, 600, 10] {
        cluster.kill9("S1");
        cluster.server_mut("S1").env.push(("AHEAD_SECS".to_owned(), ahead.to_string()));
        cluster.restart("S1").await;
        write(&cluster, "add hits 1").await;
    }
    cluster.until_logged("S1", "slowing it down").await;
    let within = sh(&cluster, "date -u +%FT%TZ -d '1 minute'").await.expect(0).text();
    until_archived(&cluster, write(&cluster, "add hits 1").await).await;
    let export = async |at| sh(&cluster, &format!("quorate export --from backups --at {at}")).await;
    export(within).await.fails(1, "ahead of the clocks");
    export(before).await.expect(0);
}

#[tokio::test]
async fn a_server_whose_backup_meets_a_flipped_bit_runs_on_and_gets_a_new_copy() {
    let cluster = Cluster::start(3).await;
    let damaged = cluster.primary().await;
    let backup = format!("quorate backup create backups --servers {}", cluster.url(&damaged));
    write(&cluster, &format!("register set {}", "x".repeat(10_000))).await;
    sh(&cluster, &backup).await.expect(0);
    write(&cluster, "set hits 1").await;
    let values = File::options().write(true).open(cluster.server(&damaged).data.join("state/values"));
    values.unwrap().write_all_at(b"y", 5_000).unwrap();
    sh(&cluster, &backup).await;
    cluster.until_logged(&damaged, "tables damaged").await;
    let snapshot = format!("{}/v1/cluster/snapshot", cluster.url(&damaged));
    let has_new_copy = async || {
        let reply = cluster.http.post(&snapshot, &json!({})).await?;
        ensure(reply.status == 200, reply.status)
    };
    cluster.until("it has a new copy", has_new_copy).await;
}
