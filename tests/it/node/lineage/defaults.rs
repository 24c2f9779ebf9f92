//! What a user gets who passes no flag.

use std::fs;
use std::os::unix::fs::symlink;

use quorate_harness::{ensure, until};

use super::Site;
use crate::node::peers::{addresses, command, start, until_waits};
use crate::node::{ALL, until_settled};

impl Site {
    /// Starts the node without a restore mode.
    fn start_with_defaults(&self, more: &[&str]) {
        let flags = ["--peers", &addresses(&self.cluster, &["S1"]), "--restore-from", &self.backups];
        let mut command = command(&self.cluster, "S1", &[&flags, more].concat());
        command.env_remove("QUORATE_RESTORE_MODE");
        self.node().start(command);
    }
}

#[tokio::test]
async fn a_restore_waits_for_a_person_and_revives_no_token_that_was_just_revoked() {
    let site = Site::new().await;
    site.start_with_defaults(&[]);
    site.until_ready().await;
    site.schedule(&site.backups).await.expect(0).complains(&["Deleted values stay"]);
    site.until_backed_up(&site.backups).await;
    site.set(100).await;
    // On a busy machine, the wait for the archive can end first.
    until("a revocation says that it is backed up", async || {
        site.run("token create app --allow *=admin").await.expect(0);
        let reply = site.run("token revoke app --json").await.expect(0).json();
        ensure(reply.get("not_backed_up").is_none(), reply)
    })
    .await;
    site.cluster.kill9_all();
    site.cluster.wipe("S1");
    site.start_with_defaults(&[]);
    let confirmation = site.confirmation().await;
    site.cluster.kill9_all();
    site.start_with_defaults(&["--replaces", &confirmation]);
    site.until_ready().await;
    assert_eq!((site.balance().await, site.has_token().await), (100, false));
}

#[tokio::test]
async fn a_change_of_a_token_says_if_the_backups_lack_it() {
    let site = Site::archived("ask").await;
    site.boot(&[]).await;
    site.run("token create app --allow *=read").await.expect(0);
    site.cut_uplink();
    site.run("token rotate app").await.expect(0).complains(&["a restore could undo it"]);
    site.connect();
    site.run("backup schedule --continuous=false").await.expect(0);
    assert_eq!(site.run("token revoke app --json").await.expect(0).json()["not_backed_up"], true);
}

#[tokio::test]
async fn a_change_of_the_schedule_keeps_what_it_does_not_name() {
    let site = Site::production().await;
    let shown = async |line: &str| {
        site.run(&format!("backup schedule {line}")).await.expect(0);
        let settings = site.node().status().await.expect("a status").settings.clone();
        format!("{}, {}", settings["backup-schedule"], settings["backup-continuous"])
            .replace(&site.backups, "B")
    };
    assert_eq!(shown("--keep 3").await, "every 1h keep 3 to B, on");
    assert_eq!(shown("--continuous=false").await, "every 1h keep 3 to B, off");
    assert_eq!(shown("--every 2h").await, "every 2h keep 3 to B, off");
    shown("--off").await;
    site.run("backup schedule --every 2h").await.fails(2, "--to");
    assert_eq!(shown(&format!("--every 2h --to {}", site.backups)).await, "every 2h keep 3 to B, on");
}

#[tokio::test]
async fn a_directory_on_each_machine_is_refused() {
    let site = Site::new().await;
    // This path names the working directory of each process.
    let own = "/proc/self/cwd/backups";
    start(&site.cluster, &["S1", "S2"], &[]);
    let machine = site.cluster.dir().join("machine");
    fs::create_dir_all(machine.join("backups")).unwrap();
    symlink(site.cluster.dir().join("secret"), machine.join("secret")).unwrap();
    let mut third = command(&site.cluster, ALL[2], &[]);
    third.current_dir(machine);
    site.cluster.server(ALL[2]).start(third);
    site.until_ready().await;
    until_settled(site.node()).await;
    site.schedule(own).await.fails(1, "does not see what");
    site.cluster.kill9(ALL[2]);
    site.node().soon(&format!("backup schedule --every 1h --to {own}")).await;
}

#[tokio::test]
async fn a_boot_without_the_volume_before_the_first_backup_waits_and_a_confirmation_starts_empty() {
    let site = Site::new().await;
    site.start_with_defaults(&[]);
    site.until_ready().await;
    site.set(100).await;
    site.cluster.until_logged("S1", "epoch created").await;
    site.stop().await;
    site.swap_disk("volume", "mount point");
    site.start_with_defaults(&[]);
    until_waits(site.node(), "start an empty cluster").await;
    site.restore_with_confirmation(&["--restore-from", &site.backups]).await;
    assert_eq!(site.balance().await, 0);
    let successor = site.id().await;
    site.stop().await;
    site.swap_disk("mount point", "volume");
    site.refuses_to_start(&[]).await.complains(&[&successor]);
}

#[tokio::test]
async fn empty_peers_learn_of_a_schedule_that_has_never_written_to_their_location() {
    let twin = Site::new().await;
    twin.start_with_defaults(&[]);
    twin.until_ready().await;
    twin.cluster.until_logged("S1", "epoch created").await;
    twin.schedule(&format!("{}-elsewhere", twin.backups)).await.expect(0);
    twin.cluster.until_logged("S1", "kind=Left").await;
    twin.until_backed_up(&format!("{}-elsewhere", twin.backups)).await;
    twin.stop().await;
    let _production = twin.hide_cluster().await;
    twin.start_with_defaults(&[]);
    until_waits(twin.node(), "has later writes").await;
}

#[tokio::test]
async fn a_clone_is_not_made_anew_by_a_boot_without_its_volume() {
    let production = Site::production().await;
    let clone = Site::new().await;
    let flags = ["--clone-from", &production.backups];
    clone.start_with_defaults(&flags);
    clone.cluster.until_logged("S1", "epoch created").await;
    clone.lose_disk().await;
    clone.start_with_defaults(&flags);
    until_waits(clone.node(), "only unmounted").await;
}
