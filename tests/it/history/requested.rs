//! Requested backups of copies, and of clusters that went back in time.

use quorate_harness::cli::Run;
use quorate_harness::{Cluster, Setup, Signal};

use super::archive::restore;
use super::{begin_archive, sh, write};

/// Runs a script, and then returns the server to a copy of its disk from before.
async fn roll_back(cluster: &Cluster, script: &str) {
    let server = cluster.server("S1");
    let data = server.data.display();
    server.stop(Signal::TERM).await.expect(0);
    sh(cluster, &format!("cp -a '{data}' copy")).await.expect(0);
    cluster.restart("S1").await;
    sh(cluster, script).await.expect(0);
    server.stop(Signal::TERM).await.expect(0);
    sh(cluster, &format!("rm -r '{data}'; mv copy '{data}'")).await.expect(0);
    cluster.restart("S1").await;
}

fn adds(count: u32) -> String {
    format!("for _ in $(seq {count}); do quorate client add 1; done")
}

#[tokio::test]
async fn old_disks_write_a_requested_backup_only_to_another_location() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    roll_back(&cluster, &adds(5)).await;
    cluster.until_logged("S1", "have not written").await;
    sh(&cluster, &adds(10)).await.expect(0);
    sh(&cluster, "quorate backup create other; quorate backup create other").await.expect(0);
    sh(&cluster, "quorate backup create backups").await.fails(1, "have not written");
    sh(&cluster, "quorate export --from backups").await.expect(0).says(r#""value":5"#);

    sh(&cluster, "quorate backup schedule --every 1h --to other").await.expect(0);
    let is_scheduled = async || sh(&cluster, "ls other/*Z-*-*/manifest.json").await.ok();
    cluster.until("the schedule writes beside the cluster's own backups", is_scheduled).await;
}

#[tokio::test]
async fn old_disks_without_a_schedule_remember_that_they_were_behind() {
    let cluster = Cluster::start(1).await;
    roll_back(&cluster, &format!("{}; quorate backup create backups", adds(5))).await;
    sh(&cluster, "quorate backup create backups").await.fails(1, "have not written");
    sh(&cluster, &adds(10)).await.expect(0);
    sh(&cluster, "quorate backup create backups").await.fails(1, "have not written");
    sh(&cluster, "mv backups old; quorate backup create backups").await.expect(0);
}

#[tokio::test]
async fn old_disks_that_have_overtaken_a_scheduled_backup_unseen_write_none_beside_it() {
    let cluster = Cluster::start(1).await;
    let script = "quorate backup schedule --every 1h --to backups; until ls backups/*/manifest.json; do sleep 0.1; done";
    roll_back(&cluster, script).await;
    sh(&cluster, &adds(10)).await.expect(0);
    sh(&cluster, "quorate backup create backups").await.fails(1, "have not written");
}

#[tokio::test]
async fn old_disks_remember_that_they_were_behind_while_the_destination_is_unmounted() {
    let cluster = Cluster::start(1).await;
    begin_behind_and_unmount(&cluster, "--every 1s --keep 100").await;
    let has_written = async || sh(&cluster, "ls mount/*/manifest.json").await.ok();
    cluster.until("the mount point has a backup", has_written).await;
    sh(&cluster, "quorate backup create store").await.fails(1, "have not written");
}

#[tokio::test]
async fn a_new_primary_knows_a_conflict_from_before_an_unmount() {
    let mut cluster = Cluster::start(1).await;
    begin_behind_and_unmount(&cluster, "--every 1s --keep 100").await;
    let has_written = async || sh(&cluster, "ls mount/*/manifest.json").await.ok();
    cluster.until("the mount point has a backup", has_written).await;
    cluster.add("S2");
    cluster.restart("S2").await;
    for line in ["cluster promote S2", "cluster transfer S2"] {
        cluster.soon(line).await;
    }
    cluster.until_logged("S2", "backup written").await;
    sh(&cluster, "ln -sfn store backups").await.expect(0);
    cluster.until_logged("S2", "have not written").await;
}

#[tokio::test]
async fn a_running_archive_adds_no_part_after_a_remount() {
    let cluster = Cluster::start(1).await;
    begin_behind_and_unmount(&cluster, "--every 1h").await;
    sh(&cluster, "quorate backup schedule --every 1h --to backups --continuous").await.expect(0);
    let has_written = async || sh(&cluster, "ls mount/*/manifest.json mount/archive-*/*/*.zst").await.ok();
    cluster.until("the mount point has an archive", has_written).await;
    sh(&cluster, "ln -sfn store backups; quorate client add 1").await.expect(0);
    cluster.until_logged("S1", "archive not written").await;
    sh(&cluster, "! ls -d store/archive-*").await.expect(0);
}

#[tokio::test]
async fn old_disks_write_nothing_to_a_destination_that_the_cluster_has_left_since() {
    let cluster = Cluster::start(1).await;
    begin_archive(&cluster).await;
    let leave = "quorate backup create backups; quorate backup schedule --every 1h --to other
        until grep -rq '\"left\"' backups/epochs-*; do sleep 0.1; done; mv \"$(realpath backups)\" volume";
    let archived = r#"until quorate export --from backups | grep -q '"value":5'; do sleep 0.2; done"#;
    roll_back(&cluster, &format!("{}; {archived}; {leave}; rm -f backups; ln -s /dev/null backups", adds(5)))
        .await;
    sh(&cluster, &format!("{}; ln -s volume link; mv -T link backups", adds(30))).await.expect(0);
    sh(&cluster, "quorate backup create backups").await.fails(1, "have not written");
}

/// Old disks find a later backup in `store`, and overtake it. Then `backups` leads to the empty `mount`.
async fn begin_behind_and_unmount(cluster: &Cluster, schedule: &str) {
    sh(cluster, "mkdir store mount; ln -s store backups").await.expect(0);
    roll_back(cluster, &format!("{}; quorate backup create backups", adds(15))).await;
    sh(cluster, &format!("quorate backup schedule {schedule} --to backups --continuous=false"))
        .await
        .expect(0);
    cluster.until_logged("S1", "have not written").await;
    sh(cluster, &format!("{}; ln -sfn mount backups", adds(20))).await.expect(0);
}

#[tokio::test]
async fn an_unreadable_manifest_blocks_a_backup_unless_the_cluster_has_recorded_it() {
    let cluster = Cluster::start(1).await;
    // A link to itself fails even for root.
    let hidden =
        |to: &str| format!(r#"it=$(quorate backup create {to})/manifest.json; rm "$it"; ln -s "$it" "$it""#);
    roll_back(&cluster, &hidden("backups")).await;
    sh(&cluster, "quorate backup create backups").await.fails(1, "cannot be read");
    sh(&cluster, &format!("{}; quorate backup create own", hidden("own"))).await.expect(0);
}

/// Restores the first of two backups as the server R. The token `early` is in both, and `late` in the second.
async fn rewound() -> Cluster {
    let mut cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let script = "quorate token create early --allow '*=read'; quorate backup create backups >first
        quorate token create late --allow '*=read'; quorate backup create backups >second";
    sh(&cluster, script).await.expect(0);
    cluster.kill9("S1");
    cluster.add("R");
    let identity = cluster.server("R").identity().join(" ");
    sh(&cluster, &format!(r#"quorate cluster restore "$(<first)" --keep-security {identity}"#))
        .await
        .expect(0);
    cluster.server("R").serve("", &[]);
    cluster.until("R serves", async || on_successor(&cluster, "client get").await.ok()).await;
    cluster
}

async fn on_successor(cluster: &Cluster, words: &str) -> Run {
    let data = cluster.server("R").data.display();
    let login =
        format!("--servers {} --ca '{data}/ca.pem' --token-file '{data}/admin.token'", cluster.url("R"));
    sh(cluster, &format!("quorate {words} {login}")).await
}

#[tokio::test]
async fn a_token_that_was_revoked_between_two_restores_stays_revoked() {
    let cluster = rewound().await;
    on_successor(&cluster, "token revoke early").await.expect(0);
    on_successor(&cluster, "backup create backups").await.expect(0);
    let identity = "--name T --data T --listen 127.0.0.1:1 --peer-listen 127.0.0.1:2";
    let restore = format!(r#"quorate cluster restore "$(<second)" --keep-security {identity}"#);
    let notes = sh(&cluster, &restore).await.expect(0).stderr;
    assert!(notes.contains("token early") && !notes.contains("token late"), "{notes}");
}

#[tokio::test]
async fn a_token_stays_revoked_after_the_backup_of_the_fork_has_expired() {
    let cluster = rewound().await;
    on_successor(&cluster, "token revoke early").await.expect(0);
    on_successor(&cluster, "backup create backups").await.expect(0);
    let identity = "--name T --data T --listen 127.0.0.1:1 --peer-listen 127.0.0.1:2";
    let script =
        format!(r#"rm -r "$(<first)"; quorate cluster restore "$(<second)" --keep-security {identity}"#);
    sh(&cluster, &script).await.expect(0).says("the token early is left out");
}

#[tokio::test]
async fn a_successor_that_has_revoked_all_its_inherited_tokens_keeps_them_revoked() {
    let cluster = rewound().await;
    let script = "quorate cluster restore \"$(<first)\" --keep-security --name T --data T --listen 127.0.0.1:1 \
                  --peer-listen 127.0.0.1:2";
    for name in ["early", "admin"] {
        on_successor(&cluster, &format!("token revoke {name}")).await.expect(0);
    }
    on_successor(&cluster, "backup create backups").await.expect(0);
    sh(&cluster, script).await.expect(0).says("the token early is left out");
}

#[tokio::test]
async fn an_unreadable_backup_is_not_taken_for_a_missing_one() {
    let cluster = rewound().await;
    sh(&cluster, r#"it=$(<second)/manifest.json; mv "$it" hidden; mkdir "$it""#).await.expect(0);
    let identity = "--name T --data T --listen 127.0.0.1:1 --peer-listen 127.0.0.1:2";
    let restore = format!(r#"quorate cluster restore "$(<first)" --keep-security {identity}"#);
    sh(&cluster, &restore).await.fails(1, "cannot be read");
    let schedule = "backup schedule --every 1h --to backups";
    on_successor(&cluster, schedule).await.fails(1, "cannot be read");

    sh(&cluster, r#"it=$(<second)/manifest.json; rmdir "$it"; mv hidden "$it""#).await.expect(0);
    on_successor(&cluster, schedule).await.expect(0);
}

#[tokio::test]
async fn a_successor_that_went_back_in_time_continues_the_backups_from_its_schedule_on() {
    let cluster = rewound().await;
    on_successor(&cluster, "backup create backups").await.expect(0);
    sh(&cluster, "quorate export --from backups").await.fails(1, "several clusters");
    on_successor(&cluster, "backup schedule --every 1h --to backups").await.expect(0);
    let is_restorable = async || sh(&cluster, "quorate backup verify backups").await.ok();
    cluster.until("the location has one lineage", is_restorable).await;
}

#[tokio::test]
async fn a_cluster_continues_the_backups_of_its_grandparent_unless_they_have_grown() {
    let first = Cluster::start(1).await;
    let script = "quorate backup create backups; for to in scheduled grown; do cp -r backups $to; done
        quorate client add 1; quorate backup create grown";
    sh(&first, script).await.expect(0);
    let second = restore(&first, &[]).await.0;
    sh(&second, "quorate backup create backups").await.expect(0);
    let third = restore(&second, &[]).await.0;
    write(&third, "set hits 3").await;
    let script = format!(
        "cd '{}'; quorate backup create backups; quorate backup create grown
        quorate backup schedule --every 1h --to scheduled",
        first.dir().display()
    );
    sh(&third, &script).await.expect(0);
    for from in ["backups", "scheduled"] {
        let script = format!("quorate export --from {from} | grep hits");
        first.until(&script, async || sh(&first, &script).await.ok()).await;
    }
    sh(&first, "quorate export --from grown").await.fails(1, "several clusters");
}

#[tokio::test]
async fn a_server_without_a_majority_writes_a_backup_only_if_it_may_be_stale() {
    let cluster = Cluster::start(3).await;
    sh(&cluster, "quorate client add 5 --copies all; quorate client add 0 --copies all").await.expect(0);
    cluster.kill9("S2");
    cluster.kill9("S3");
    let create = format!("quorate backup create backups --servers {}", cluster.url("S1"));
    sh(&cluster, &create).await.fails(1, "--stale");
    assert!(!cluster.dir().join("backups").exists());
    let created = sh(&cluster, &format!("{create} --stale --json")).await.expect(0).json();
    assert_eq!(created["current"], false);
    sh(&cluster, "quorate export --from backups").await.expect(0).says(r#""value":5"#);
}
