//! One consent creates a successor, and says whom it replaces.

use std::fs;

use quorate_harness::{cli, ensure, until};

use super::Site;
use crate::node::peers::{start, start_ahead, until_archived, until_waits};
use crate::node::{ALL, until_settled};

#[tokio::test]
async fn production_goes_on_when_its_schedule_moves_to_the_location_of_a_deleted_rehearsal() {
    let site = Site::production().await;
    let bucket = format!("{}-rehearsal", site.backups);
    let rehearsal = site.restore_by_hand().await;
    rehearsal.soon(&format!("backup schedule --every 1h --to {bucket}")).await;
    rehearsal.until_logged("S1", "backup written").await;
    rehearsal.kill9_all();
    site.schedule(&bucket).await.fails(1, "Choose another location");
    site.stop().await;
    site.boot(&["--restore-from", &bucket]).await;
    site.set(1).await;
}

#[tokio::test]
async fn a_manual_restore_blocks_held_locks_and_ends_at_most_once_jobs() {
    let site = Site::production().await;
    site.lock("x").await;
    let once = site.run("jobs submit once --at-most-once").await.expect(0).parse::<u64>();
    let later = site.run("jobs submit later --at-most-once --delay 1h").await.expect(0).parse::<u64>();
    let plain = site.run("jobs submit plain").await.expect(0).parse::<u64>();
    site.lose_disk().await;
    let restored = site.restore_by_hand().await;
    for (id, state) in [(once, "dead"), (later, "delayed"), (plain, "ready")] {
        assert_eq!(restored.soon(&format!("jobs status {id} --json")).await.json()["state"], state);
    }
    restored.cli("call locks acquire name=x --json").await.fails(1, "locked");
}

#[tokio::test]
async fn the_question_describes_the_state_that_a_leftover_at_would_return() {
    let site = Site::archived("ask").await;
    site.boot(&[]).await;
    let at = site.set(101).await;
    site.set(1_101).await;
    site.lose_disk().await;
    site.start(&["--restore-from", &site.uplink(), "--at", &at.to_string()]);
    until_waits(site.node(), &format!("discard all writes from revision {}", at + 1)).await;
}

#[tokio::test]
async fn a_manual_recovery_returns_to_replaced_disks_and_continues_the_backups() {
    let site = Site::archived("ask").await;
    site.swap_disk("old", "new");
    site.restore(&site.uplink(), "ask").await;
    site.stop().await;
    site.swap_disk("new", "old");
    site.refuses_to_start(&[]).await;
    let data = site.node().data.display();
    site.run(&format!("recover apply --data {data} --accept-loss")).await.fails(1, "--replaces");
    let plan = site.run(&format!("recover plan {data}")).await.expect(0).stdout;
    let (_, command) = plan.trim().rsplit_once("quorate ").unwrap();
    site.run(command).await.expect(0);
    site.start(&[]);
    site.node().soon("export").await.says(":100");
    site.cluster.until_logged("S1", "lineage recorded").await;
}

#[tokio::test]
async fn peers_that_cannot_write_to_their_source_wait_despite_a_confirmation() {
    let site = Site::archived("ask").await;
    let drill = Site::new().await;
    drill.take_secret_of(&site);
    drill.start(&["--restore-from", &site.backups]);
    let confirmation = drill.confirmation().await;
    drill.cluster.kill9_all();
    // Even root cannot create an object in the place of a directory.
    let epochs = site.folders("epochs-").remove(0);
    let next = epochs.join((fs::read_dir(&epochs).unwrap().count() + 1).to_string());
    fs::create_dir(&next).unwrap();
    drill.start(&["--restore-from", &site.backups, "--replaces", &confirmation]);
    until_waits(drill.node(), "which only read").await;
    drill.cluster.kill9_all();
    fs::remove_dir(next).unwrap();
    site.boot(&[]).await;
}

#[tokio::test]
async fn a_confirmation_that_is_left_in_the_settings_of_old_disks_does_not_act_later() {
    let site = Site::archived("ask").await;
    site.swap_disk("volume", "mount point");
    site.start(&["--restore-from", &site.uplink()]);
    let confirmation = site.confirmation().await;
    site.stop().await;
    site.swap_disk("mount point", "volume");
    site.boot(&["--replaces", &confirmation]).await;
    site.run("token create app --allow *=read").await.expect(0);
    site.run("token revoke app").await.expect(0);
    site.lose_disk().await;
    site.start(&["--restore-from", &site.uplink(), "--replaces", &confirmation]);
    assert_ne!(site.confirmation().await, confirmation);
}

#[tokio::test]
async fn backups_go_on_when_the_old_location_is_copied_into_the_new_one() {
    let site = Site::archived("ask").await;
    let new = format!("{}-new", site.backups);
    site.boot(&[]).await;
    site.schedule(&new).await.expect(0);
    site.until_backed_up(&new).await;
    site.cluster.until_logged("S1", "kind=Left").await;
    site.stop().await;
    cli::blocking(cli::command("cp").args(["-aT", &site.backups, &new])).expect(0);
    site.boot(&[]).await;
    site.set(101).await;
    until("the archive has the write", async || {
        let export = site.run(&format!("export --from {new}")).await;
        ensure(export.stdout.contains(":101"), export)
    })
    .await;
}

#[tokio::test]
async fn a_successor_without_a_backup_writes_no_archive_that_would_block_the_next_restore() {
    let site = Site::archived("auto").await;
    site.cluster.wipe("S1");
    site.cut_uplink();
    site.restore_with_confirmation(&["--restore-from", &site.backups]).await;
    // No backup succeeds with a file in this place.
    let snapshots = site.node().data.join("snapshots");
    fs::write(snapshots, "").unwrap();
    site.connect();
    site.set(101).await;
    site.run("token create app --allow *=read").await.expect(0);
    assert_eq!(site.run("token revoke app --json").await.expect(0).json()["not_backed_up"], true);
    site.cluster.kill9_all();
    site.cluster.wipe("S1");
    site.restore_with_confirmation(&["--restore-from", &site.uplink(), "--restore-mode", "ask"]).await;
    assert_eq!(site.balance().await, 100);
}

#[tokio::test]
async fn a_return_follows_a_successor_that_has_moved_and_revives_none_of_its_revoked_tokens() {
    let site = Site::production().await;
    let moved = format!("{}-moved", site.backups);
    site.stop().await;
    site.swap_disk("old", "new");
    site.restore(&site.backups, "auto").await;
    site.schedule(&moved).await.expect(0);
    site.until_backed_up(&moved).await;
    site.cluster.until_logged("S1", "kind=Left").await;
    site.run("token revoke app").await.expect(0);
    site.stop().await;
    site.swap_disk("new", "old");
    site.boot(&["--recover", &site.way_back(&[]).await]).await;
    assert!(!site.has_token().await);
}

#[tokio::test]
async fn a_return_that_may_ignore_the_backups_still_reads_them_for_revoked_tokens() {
    let site = Site::production().await;
    site.stop().await;
    site.swap_disk("old", "new");
    site.restore(&site.backups, "auto").await;
    site.until_backed_up(&site.backups).await;
    site.run("token revoke app").await.expect(0);
    site.stop().await;
    site.swap_disk("new", "old");
    site.boot(&["--recover", &format!("{}:ignore-backups", site.way_back(&[]).await)]).await;
    assert!(!site.has_token().await);
}

#[tokio::test]
async fn no_restore_takes_a_location_that_its_cluster_has_left_for_the_newest() {
    let site = Site::production().await;
    let moved = format!("{}-moved", site.backups);
    site.schedule(&moved).await.expect(0);
    site.until_backed_up(&moved).await;
    site.cluster.until_logged("S1", "kind=Left").await;
    site.run("token revoke app").await.expect(0);
    site.lose_disk().await;
    for reader in ["backup verify backups", "export --from backups"] {
        site.run(reader).await.fails(1, &moved);
    }
    site.restore_with_confirmation(&["--restore-from", &site.backups]).await;
    assert!(!site.has_token().await);
}

#[tokio::test]
async fn a_restore_to_an_earlier_moment_still_fences_the_lost_region() {
    let site = Site::archived("ask").await;
    let replica = site.replicate();
    let log = site.run("backup log backups --prefix balance").await.expect(0).stdout;
    let at = log.split('\t').next().unwrap();
    site.cut_uplink();
    let old = site.hide_cluster().await;
    site.restore_with_confirmation(&["--restore-from", &replica]).await;
    site.schedule(&replica).await.expect(0);
    site.until_backed_up(&replica).await;
    site.lose_disk().await;
    site.restore_with_confirmation(&["--restore-from", &replica, "--at", at]).await;
    assert!(site.finds("unconfirmed_restore").await);
    site.connect();
    old.until_replaced().await;
}

#[tokio::test]
async fn a_return_fails_on_disks_that_lag_and_without_the_successors_epoch() {
    let site = Site::archived("auto").await;
    let lagging = site.cluster.dir().join("lagging");
    cli::blocking(cli::command("cp").arg("-a").args([&site.node().data, &lagging])).expect(0);
    site.boot(&[]).await;
    site.set(1_100).await;
    site.stop().await;
    site.swap_disk("old", "new");
    site.restore(&site.uplink(), "auto").await;
    site.stop().await;

    site.swap_disk("new", "lagging");
    site.refuses_to_start(&["--recover", &site.way_back(&[]).await]).await.complains(&["has backed up"]);
    site.swap_disk("lagging", "old");
    let request = site.way_back(&[]).await;
    let volume = site.cluster.dir().join("volume");
    fs::rename(&site.backups, volume).and_then(|()| fs::create_dir(&site.backups)).unwrap();
    site.refuses_to_start(&["--recover", &request]).await.complains(&["Is it mounted?"]);
}

#[tokio::test]
async fn a_recovery_needs_the_backup_location_and_revives_no_token_that_was_revoked_there() {
    let site = Site::new().await;
    site.connect();
    start(&site.cluster, &ALL, &[]);
    site.until_ready().await;
    until_settled(site.node()).await;
    site.run("token create app --allow *=read").await.expect(0);
    site.schedule(&site.uplink()).await.expect(0);
    site.until_backed_up(&site.backups).await;
    site.run("client add 1 --copies all").await.expect(0);
    site.stop().await;
    site.cluster.server("S2").soon("token revoke app").await;
    let added =
        site.run(&format!("client add 1 --json --servers {}", site.cluster.url("S2"))).await.expect(0).json();
    until_archived(&site.cluster, added["revision"].as_u64().unwrap()).await;
    site.cluster.kill9_all();

    let apply =
        format!("recover apply --data {} --accept-loss --destroyed S2,S3", site.node().data.display());
    site.cut_uplink();
    site.run(&apply).await.fails(1, "cannot rule out another cluster");
    site.connect();
    site.run(&apply).await.expect(0).complains(&["the token app is left out"]);
}

#[tokio::test]
async fn peers_restore_at_the_time_of_their_majority() {
    let site = Site::new().await;
    let flags = ["--restore-from", &site.backups, "--restore-mode", "ask"];
    start(&site.cluster, &ALL, &flags);
    site.until_ready().await;
    site.run("backup create backups").await.expect(0);
    site.cluster.kill9_all();
    ALL.iter().for_each(|name| site.cluster.wipe(name));
    start(&site.cluster, &ALL, &flags);
    let confirmation = site.confirmation().await;
    let has_read = |name: &&str| site.cluster.server(name).log().contains("reading the backups");
    let founder = ALL.into_iter().find(has_read).unwrap();
    site.cluster.kill9_all();
    let flags = [&flags[..], &["--replaces", &confirmation]].concat();
    start_ahead(&site.cluster, founder, &flags);
    start(&site.cluster, &Vec::from_iter(ALL.into_iter().filter(|name| *name != founder)), &flags);
    // A node whose clock is ahead refuses the short-lived certificate of a login.
    let has_joined = |name: &&str| site.cluster.server(name).data.join("identity.json").exists();
    until("all peers have a replica", async || ensure(ALL.iter().all(has_joined), "not yet")).await;
    site.cluster.kill9(founder);
    start(&site.cluster, &[founder], &flags);
    site.until_ready().await;
    // A restore skips a revision for each microsecond of the backup's age.
    assert!(site.set(1).await < 1_000_000_000 + 3_600_000_000);
}
