//! Which cluster is the real one, with `--restore-mode auto` and with `ask`.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use quorate_api::cluster::DetailedStatus;
use quorate_harness::cli::{self, Run};
use quorate_harness::{Cluster, Signal, ensure, until};

use super::Site;
use crate::node::ALL;
use crate::node::peers::{addresses, command, entries, start, until_waits, value_in};

/// Runs each story as two tests.
macro_rules! in_both_modes {
    ($($story:ident,)*) => {$(
        mod $story {
            #[tokio::test]
            async fn auto() {
                super::$story("auto").await;
            }

            #[tokio::test]
            async fn ask() {
                super::$story("ask").await;
            }
        }
    )*};
}

in_both_modes! {
    a_cut_off_site_stops_when_its_uplink_returns,
    a_second_site_waits_beside_idle_production_and_while_that_is_off,
    a_boot_without_the_volumes_leaves_no_stale_successor,
    a_restore_from_a_mirror_stops_the_old_region_after_a_confirmation,
    of_two_empty_sites_one_restores,
    backups_of_other_clusters_do_not_keep_production_from_starting,
}

impl Site {
    /// A stopped cluster with the balance 100 in its archive. Its schedule writes through [`Self::uplink`].
    pub(super) async fn archived(mode: &str) -> Self {
        let site = Self::new().await;
        site.connect();
        site.boot(&["--restore-from", &site.uplink(), "--restore-mode", mode]).await;
        site.schedule(&site.uplink()).await.expect(0);
        site.until_backed_up(&site.backups).await;
        site.set(100).await;
        site.stop().await;
        site
    }

    /// A link to the backup location.
    pub(super) fn uplink(&self) -> String {
        format!("{}-uplink", self.backups)
    }

    pub(super) fn connect(&self) {
        self.point_uplink_at(&self.backups);
    }

    pub(super) fn cut_uplink(&self) {
        self.point_uplink_at("/dev/null");
    }

    fn point_uplink_at(&self, target: &str) {
        let link = self.cluster.dir().join("link");
        symlink(target, &link).and_then(|()| fs::rename(&link, self.uplink())).expect("a link");
    }

    pub(super) async fn stop(&self) {
        self.node().stop(Signal::TERM).await.expect(0);
    }

    /// Starts the cluster at another address, which its backups do not know. To this site, which is empty
    /// afterwards, it is then like a cluster with the same addresses on another network.
    pub(super) async fn hide_cluster(&self) -> Self {
        let hidden = Self::new().await;
        hidden.take_secret_of(self);
        fs::rename(&self.node().data, &hidden.node().data).expect("a directory");
        hidden.boot(&["--confirm-move", &hidden.node().peer.address()]).await;
        hidden
    }

    /// Restores with `auto`, and with a confirmation if the original has asked for that.
    pub(super) async fn restore(&self, from: &str, mode: &str) {
        self.start(&["--restore-from", from]);
        if mode == "ask" {
            let confirmation = self.confirmation().await;
            self.stop().await;
            self.start(&["--restore-from", from, "--replaces", &confirmation]);
        }
        self.until_ready().await;
    }

    pub(super) async fn refuses_to_start(&self, flags: &[&str]) -> Run {
        let peers = addresses(&self.cluster, &["S1"]);
        cli::run(command(&self.cluster, "S1", &[&["--peers", &peers], flags].concat())).await.expect(1)
    }

    /// The value that the replaced node prints for a return to its disk.
    pub(super) async fn way_back(&self, flags: &[&str]) -> String {
        let refusal = self.refuses_to_start(flags).await.text();
        value_in(&refusal, "QUORATE_RECOVER").expect(&refusal)
    }

    /// Puts the data directory aside as `old`, and the one that was put aside as `new` in its place.
    pub(super) fn swap_disk(&self, old: &str, new: &str) {
        let [old, new] = [old, new].map(|name| self.cluster.dir().join(name));
        fs::rename(&self.node().data, old).expect("a directory");
        if new.exists() {
            fs::rename(new, &self.node().data).expect("a directory");
        }
    }

    pub(super) async fn is_restorable_with(&self, balance: i64) {
        self.run("backup verify backups --restorable").await.expect(0);
        self.run("export --from backups").await.expect(0).says(&format!(r#""value":{balance}}}"#));
    }

    /// A node that has run for a while relaunches its server in vain, and does not exit.
    pub(super) async fn until_replaced(&self) {
        self.cluster.until_logged("S1", "restored as cluster").await;
        self.cluster
            .until("its server has ended", async || ensure(self.node().server_pid().is_none(), "it runs"))
            .await;
        self.cluster.kill9_all();
    }

    fn epochs(&self) -> usize {
        entries(&self.folders("epochs-")[0]).len()
    }
}

async fn a_cut_off_site_stops_when_its_uplink_returns(mode: &str) {
    let site = Site::archived(mode).await;
    site.cut_uplink();
    let old = site.hide_cluster().await;
    // The peers cannot read the location under the name in the schedule, so they ask in both modes.
    site.restore_with_confirmation(&["--restore-from", &site.backups]).await;
    old.set(1_000).await;
    site.connect();
    old.until_replaced().await;
    old.refuses_to_start(&[]).await.complains(&[&site.id().await]);
    site.set(101).await;
    // The successor's first backup may have met the cut uplink, and the schedule would repeat it only much later.
    until("the successor has a backup", async || {
        site.run(&format!("backup create {}", site.uplink())).await.ok()
    })
    .await;
    site.stop().await;
    site.is_restorable_with(101).await;
}

async fn a_second_site_waits_beside_idle_production_and_while_that_is_off(mode: &str) {
    let second = Site::archived(mode).await;
    let production = second.hide_cluster().await;
    second.start(&["--restore-from", &second.uplink()]);
    let first = second.confirmation().await;
    second.stop().await;
    second.start(&["--restore-from", &second.uplink(), "--replaces", &first]);
    assert_ne!(second.confirmation().await, first, "an answer voids a confirmation");

    production.stop().await;
    let epochs = second.epochs();
    second.stop().await;
    second.start(&["--restore-from", &second.uplink(), "--replaces", &first]);
    second.confirmation().await;
    assert_eq!(second.epochs(), epochs, "it has challenged again");
    production.boot(&[]).await;
    assert_eq!(production.balance().await, 100);
}

async fn a_boot_without_the_volumes_leaves_no_stale_successor(mode: &str) {
    let site = Site::archived(mode).await;
    site.swap_disk("volume", "mount point");
    site.start(&["--restore-from", &site.uplink(), "--restore-mode", mode]);
    if mode == "ask" {
        site.confirmation().await;
        site.stop().await;
    } else {
        site.until_ready().await;
        site.stop().await;
    }
    site.swap_disk("mount point", "volume");
    match mode {
        "ask" => site.boot(&[]).await,
        _ => site.boot(&["--recover", &site.way_back(&[]).await]).await,
    }
    site.until_backed_up(&site.backups).await;
    let original = site.id().await;
    site.set(1_111).await;
    site.stop().await;

    site.swap_disk("volume", "mount point");
    if mode == "ask" {
        site.start(&["--restore-from", &site.uplink()]);
        until_waits(site.node(), &original).await;
    } else {
        site.refuses_to_start(&[]).await.complains(&[&original]);
    }
    site.is_restorable_with(1_111).await;
}

async fn a_restore_from_a_mirror_stops_the_old_region_after_a_confirmation(mode: &str) {
    let site = Site::archived(mode).await;
    let mirror = site.replicate();
    site.cut_uplink();
    let old = site.hide_cluster().await;
    let original = old.id().await;
    site.restore_with_confirmation(&["--restore-from", &mirror]).await;
    site.schedule(&mirror).await.expect(0);
    site.until_backed_up(&mirror).await;
    site.run(&format!("cluster set replaces {original}")).await.expect(0);
    assert!(site.finds("unconfirmed_restore").await);
    site.connect();
    old.until_replaced().await;
    let is_fenced =
        |status: &DetailedStatus| status.settings.get("fence-original").is_some_and(|it| it == "done");
    site.node().until_status("it has fenced its original", is_fenced).await;
    assert!(!site.finds("unconfirmed_restore").await);
}

async fn of_two_empty_sites_one_restores(mode: &str) {
    let near = Site::archived(mode).await;
    near.cluster.wipe("S1");
    let far = Site::new().await;
    far.take_secret_of(&near);
    far.start(&["--restore-from", &near.uplink()]);
    if mode == "ask" {
        let confirmation = far.confirmation().await;
        far.stop().await;
        far.start(&["--restore-from", &near.uplink(), "--replaces", &confirmation]);
    }
    far.cluster.until_logged("S1", "cluster challenged").await;
    near.restore(&near.uplink(), mode).await;
    assert!(far.confirmation().await.starts_with(&near.id().await));
}

async fn backups_of_other_clusters_do_not_keep_production_from_starting(mode: &str) {
    let site = Site::archived(mode).await;
    // Release 0.6.0 wrote a rehearsal's backup beside those of its original.
    let elsewhere = site.cluster.dir().join("elsewhere");
    site.restore_by_hand().await.soon(&format!("backup create {}", elsewhere.display())).await;
    let backup = entries(&elsewhere).remove(0);
    fs::rename(&backup, Path::new(&site.backups).join(backup.file_name().expect("a name")))
        .expect("a backup");
    site.boot(&[]).await;
    site.set(200).await;
    site.stop().await;
    site.is_restorable_with(200).await;
    site.run("backup verify backups").await.expect(0).complains(&["ignores the backups"]);

    let unrelated = Cluster::start(1).await;
    unrelated.soon(&format!("backup schedule --every 1h --to {}", site.backups)).await;
    unrelated.until_logged("S1", "backup written").await;
    site.boot(&[]).await;
    site.run("backup verify backups --restorable=false").await.expect(0);
    site.run("backup verify backups").await.expect(1);
}

#[tokio::test]
async fn a_return_to_old_disks_is_a_recovery_that_needs_a_stopped_successor_and_deletes_nothing() {
    let site = Site::archived("auto").await;
    site.boot(&[]).await;
    site.run("token create app --allow *=read").await.expect(0);
    let original = site.id().await;
    site.stop().await;
    site.swap_disk("old", "new");
    site.restore(&site.uplink(), "auto").await;
    site.until_backed_up(&site.backups).await;
    site.set(101).await;
    site.run("token revoke app").await.expect(0);
    let token = site.lock("x").await;
    site.stop().await;
    let successor = site.hide_cluster().await;
    let id = successor.id().await;
    fs::rename(site.cluster.dir().join("old"), &site.node().data).unwrap();
    let first = site.way_back(&[]).await;
    let second = site.way_back(&["--recover", &first]).await;

    successor.stop().await;
    let written = site.folders(&id[..12]);
    site.refuses_to_start(&["--recover", &first]).await;
    site.boot(&["--recover", &second]).await;
    assert!(![&original, &id].contains(&&site.id().await));
    assert!(site.lock("x").await > token && !site.has_token().await);
    site.until_backed_up(&site.backups).await;
    site.is_restorable_with(100).await;
    assert_eq!(site.folders(&id[..12]), written);
    successor.refuses_to_start(&[]).await;
}

#[tokio::test]
async fn a_damaged_epoch_fails_the_checks_of_a_restore_because_the_peers_would_wait() {
    let site = Site::new().await;
    site.boot(&["--restore-from", &site.backups]).await;
    site.run("backup create backups").await.expect(0);
    site.cluster.until_logged("S1", "epoch created").await;
    let epoch = site.folders("epochs-")[0].join("9");
    fs::write(&epoch, "damaged").unwrap();
    assert!(site.finds("no_restore").await);
    site.lose_disk().await;
    site.run("backup verify backups --restorable=false").await.expect(0);
    site.run("backup verify backups").await.fails(1, "is damaged");
    site.start(&["--restore-from", &site.backups]);
    until_waits(site.node(), "is damaged").await;
    fs::remove_dir_all(epoch.parent().unwrap()).unwrap();
    site.until_ready().await;
}

#[tokio::test]
async fn a_cluster_keeps_its_location_without_a_schedule_and_does_not_return_to_one_that_has_replaced_it() {
    let twin = Site::new().await;
    twin.boot(&[]).await;
    twin.schedule(&twin.backups).await.expect(0);
    twin.until_backed_up(&twin.backups).await;
    twin.run("backup schedule --off").await.expect(0);
    twin.stop().await;
    let production = twin.hide_cluster().await;
    twin.start(&["--restore-from", &twin.backups]);
    until_waits(twin.node(), "has answered").await;

    production.schedule(&production.backups).await.expect(0);
    production.until_backed_up(&production.backups).await;
    until_waits(twin.node(), "has later writes").await;
    // The peers cannot reach the new location, and the cluster no longer answers in the old one.
    production.stop().await;
    let hidden = production.cluster.dir().join("hidden");
    fs::rename(&production.backups, &hidden).unwrap();
    twin.restore_with_confirmation(&["--restore-from", &twin.backups]).await;
    twin.stop().await;
    fs::rename(hidden, &production.backups).unwrap();
    production.boot(&[]).await;
    production.schedule(&twin.backups).await.fails(1, "has replaced this one");
    production.set(1).await;
}

#[tokio::test]
async fn a_successor_returns_to_a_destination_that_its_original_has_left() {
    let site = Site::archived("auto").await;
    let second = format!("{}-second", site.backups);
    site.boot(&[]).await;
    site.schedule(&second).await.expect(0);
    site.until_backed_up(&second).await;
    site.lose_disk().await;
    site.restore(&second, "auto").await;
    site.until_backed_up(&second).await;
    site.schedule(&site.backups).await.expect(0);
    site.until_backed_up(&site.backups).await;
    site.set(101).await;
    site.stop().await;
    site.is_restorable_with(101).await;
}

#[tokio::test]
async fn all_peers_print_the_confirmation_and_it_works_only_once() {
    let site = Site::new().await;
    let flags = ["--restore-from", &site.backups, "--restore-mode", "ask"];
    let start_empty = |more: &[&str]| {
        site.cluster.kill9_all();
        ALL.iter().for_each(|name| site.cluster.wipe(name));
        start(&site.cluster, &ALL, &[&flags, more].concat());
    };
    start(&site.cluster, &ALL, &flags);
    site.until_ready().await;
    site.run("backup create backups").await.expect(0);
    start_empty(&[]);
    let confirmation = site.confirmation().await;
    for name in ALL {
        until_waits(site.cluster.server(name), &confirmation).await;
    }
    site.node().admin("doctor").await.fails(1, &confirmation);
    start_empty(&["--replaces", &confirmation]);
    site.until_ready().await;
    let successor = site.id().await;
    start_empty(&["--replaces", &confirmation]);
    assert!(site.confirmation().await.starts_with(&successor));
    for wrong in [["--replaces", &successor], ["--restore-mode", "yes"]] {
        cli::run(command(&site.cluster, "S1", &wrong)).await.expect(2);
    }
}

#[tokio::test]
async fn a_cut_off_site_that_has_changed_its_destination_stops_when_it_reaches_the_old_one() {
    let twin = Site::archived("auto").await;
    twin.cut_uplink();
    let production = twin.hide_cluster().await;
    production.schedule(&production.backups).await.expect(0);
    production.until_backed_up(&production.backups).await;
    twin.restore_with_confirmation(&["--restore-from", &twin.backups]).await;

    // A server that joins does not take its --restore-from for its location.
    let peers = addresses(&production.cluster, &["S1", "S2"]);
    start(&production.cluster, &["S2"], &["--peers", &peers, "--restore-from", &twin.backups]);
    production.cluster.server("S2").soon("health --ready").await;

    twin.connect();
    // A start saves the wait for the next attempt.
    production.cluster.kill9("S1");
    production.start(&[]);
    production.cluster.until_logged("S1", "restored as cluster").await;
}

#[tokio::test]
async fn disks_that_never_created_an_epoch_stay_replaced_after_a_second_restore() {
    let site = Site::archived("auto").await;
    fs::remove_dir_all(&site.folders("epochs-")[0]).unwrap();
    fs::remove_file(site.node().data.join("node/epoch")).unwrap();
    for lost in ["original", "first successor"] {
        site.swap_disk(lost, "empty");
        site.restore(&site.uplink(), "auto").await;
        site.until_backed_up(&site.backups).await;
        site.stop().await;
    }
    site.swap_disk("second successor", "original");
    site.start(&[]);
    site.until_replaced().await;
}
