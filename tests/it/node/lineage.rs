//! Successors, rehearsals and clones, and the backups that they share with their original.

mod consent;
mod defaults;
mod epochs;
mod old_disks;
mod replicas;

use std::fs;
use std::path::{Path, PathBuf};

use quorate_harness::cli::{self, Run};
use quorate_harness::{Cluster, Server, Setup, Signal, ensure, until};
use serde_json::Value;

use super::peers::{
    addresses, as_user, confirmation, entries, findings, log_in, machines, new_secret, start, until_waits,
};
use crate::history::pairs::{ALLOW, App, ONLY_DATA};

/// A cluster of one node, with its own secret and its own backup location.
struct Site {
    cluster: Cluster,
    backups: String,
}

impl Site {
    async fn new() -> Self {
        let cluster = machines().await;
        let backups = cluster.dir().join("backups").display().to_string();
        fs::create_dir(&backups).expect("a directory");
        Self { cluster, backups }
    }

    /// It has an archive, and the token `app`.
    async fn production() -> Self {
        let site = Self::new().await;
        site.boot(&["--restore-from", &site.backups, "--cluster-name", "production"]).await;
        site.run("token create app --allow *=read").await.expect(0);
        site.schedule(&site.backups).await.expect(0);
        site.until_backed_up(&site.backups).await;
        site
    }

    fn node(&self) -> &Server {
        self.cluster.server("S1")
    }

    fn start(&self, flags: &[&str]) {
        start(&self.cluster, &["S1"], &[&["--peers", &addresses(&self.cluster, &["S1"])], flags].concat());
    }

    async fn boot(&self, flags: &[&str]) {
        self.start(flags);
        self.until_ready().await;
    }

    async fn until_ready(&self) {
        self.node().soon("health --ready").await;
        log_in(&self.cluster).await;
    }

    /// The orderly stop completes the archive.
    async fn lose_disk(&self) {
        self.node().stop(Signal::TERM).await.expect(0);
        self.cluster.wipe("S1");
    }

    async fn run(&self, line: &str) -> Run {
        as_user(&self.cluster, line).await
    }

    async fn app(&self) -> App {
        App::with(&self.cluster, &self.run(&format!("token create shop {ALLOW}")).await.expect(0).stdout)
    }

    async fn schedule(&self, to: &str) -> Run {
        self.run(&format!("backup schedule --every 1h --to {to}")).await
    }

    /// Returns the revision.
    async fn set(&self, value: i64) -> u64 {
        self.run(&format!("client set balance {value} --json")).await.expect(0).json()["revision"]
            .as_u64()
            .expect("a revision")
    }

    async fn balance(&self) -> i64 {
        self.run("client get balance").await.expect(0).parse()
    }

    /// Takes a lock for ten minutes, and returns its fencing token.
    async fn lock(&self, name: &str) -> u64 {
        let reply =
            self.run(&format!("call locks acquire name={name} ttl_ms=600000 --json")).await.expect(0).json();
        reply["token"].as_u64().expect("a token")
    }

    async fn has_token(&self) -> bool {
        self.run("token list --json").await.expect(0).stdout.contains(r#""app""#)
    }

    async fn id(&self) -> String {
        self.node().status().await.expect("a status").cluster_id.clone().expect("an id")
    }

    async fn finds(&self, code: &str) -> bool {
        findings(self.node()).await.iter().any(|found| found == code)
    }

    async fn until_backed_up(&self, to: &str) {
        let id = self.id().await;
        until("the cluster has a backup", async || {
            let backups: Vec<Value> = self.run(&format!("backup list {to} --json")).await.ok()?.parse();
            ensure(backups.iter().any(|backup| backup["manifest"]["cluster_id"] == id), backups)
        })
        .await;
    }

    /// The folders in this site's location whose names contain `text`.
    fn folders(&self, text: &str) -> Vec<PathBuf> {
        let mut all = entries(Path::new(&self.backups));
        all.retain(|path| path.file_name().expect("a name").to_string_lossy().contains(text));
        all
    }

    /// Unlike peers, `cluster restore` does not check that this site is lost.
    async fn restore_by_hand(&self) -> Cluster {
        Self::restore_by_hand_from(&self.backups).await
    }

    async fn restore_by_hand_from(source: &str) -> Cluster {
        let mut restored = Cluster::new(Setup { secured: true, ..Setup::bare(1) }).await;
        let mut restore = restored.server("S1").command(&["cluster", "restore"]);
        restore.arg(source).args(restored.server("S1").identity());
        cli::run(restore).await.expect(0);
        restored.use_keys_of("S1");
        restored.restart("S1").await;
        restored
    }

    async fn confirmation(&self) -> String {
        confirmation(self.node()).await
    }

    /// Restarts the empty node, and confirms the loss that it asks about.
    async fn restore_with_confirmation(&self, flags: &[&str]) {
        self.cluster.kill9_all();
        self.start(flags);
        let confirmation = self.confirmation().await;
        self.cluster.kill9_all();
        self.boot(&[flags, &["--replaces", &confirmation]].concat()).await;
    }

    fn take_secret_of(&self, other: &Self) {
        fs::copy(other.cluster.dir().join("secret"), self.cluster.dir().join("secret")).expect("a secret");
    }
}

#[tokio::test]
async fn a_restore_under_another_ca_needs_a_confirmation_that_a_live_original_voids() {
    let production = Site::production().await;
    let staging = Site::new().await;
    staging.start(&["--restore-from", &production.backups]);
    until_waits(staging.node(), "another CA").await;
    let first = staging.confirmation().await;
    assert!(first.starts_with(&production.id().await));
    staging.cluster.kill9_all();
    staging.start(&["--restore-from", &production.backups, "--replaces", &first]);
    until_waits(staging.node(), "has answered").await;

    production.set(777).await;
    production.lose_disk().await;
    staging.cluster.kill9_all();
    production.take_secret_of(&staging);
    production.restore_with_confirmation(&["--restore-from", &production.backups]).await;
    assert_eq!((production.balance().await, production.has_token().await), (777, true));
    production.until_backed_up(&production.backups).await;
    assert!(!production.finds("unconfirmed_restore").await);
}

/// After a rollback, a running node launches the old program.
#[tokio::test]
async fn a_node_passes_its_server_only_flags_that_release_0_4_0_knows() {
    const KNOWN: &str = "advertise data gfd incarnation join listen log-format log-level name peer-advertise \
                         peer-listen peers rejoin restore-from role secret-file token-file";
    let site = Site::production().await;
    site.node().stop(Signal::TERM).await.expect(0);
    site.boot(&[]).await;
    let pid = site.node().server_pid().expect("a server");
    let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap();
    for flag in line.split(['\0', '=']).filter_map(|word| word.strip_prefix("--")) {
        assert!(KNOWN.split(' ').any(|known| known == flag), "--{flag}");
    }
}

#[tokio::test]
async fn a_clone_needs_its_own_secret_and_returns_from_its_own_backups() {
    let production = Site::production().await;
    production.run("jobs schedule add billing --every 1s").await.expect(0);
    production.run("jobs submit hello").await.expect(0);
    production.app().await.store().await;
    let at = production.set(100).await.to_string();
    production.set(200).await;
    production.lose_disk().await;
    // Damage after the moment does not matter.
    let day = entries(&production.folders("archive-")[0]).pop().unwrap();
    let last = entries(&day).pop().unwrap().file_name().unwrap().to_string_lossy().into_owned();
    let [_, end, time] = Vec::from_iter(last.split('-'))[..] else { panic!("{last}") };
    let next = end.parse::<u64>().unwrap() + 1;
    fs::write(day.join(format!("{next:020}-{next:020}-{time}")), "damaged").unwrap();
    let before = production.folders("");
    let clone = Site::new().await;
    clone.take_secret_of(&production);
    let flags = [
        "--clone-from",
        &production.backups,
        "--at",
        &at,
        "--restore-from",
        &clone.backups,
        "--cluster-name",
        "staging",
    ];
    clone.start(&flags);
    until_waits(clone.node(), "its own secret").await;
    new_secret(&clone.cluster, "secret").await;
    clone.until_ready().await;
    assert_eq!((clone.balance().await, clone.has_token().await), (100, false));
    clone
        .node()
        .until_status("it has its own name and size", |it| {
            it.settings.get("cluster-name").is_some_and(|it| it == "staging")
                && it.settings.get("target-size") == Some(&it.servers.len().to_string())
        })
        .await;
    clone.run("backup schedule").await.expect(0).says("never");
    assert_eq!(clone.run("jobs resume --json").await.expect(0).json()["changed"], true);
    until("its job schedule is paused", async || {
        let listed = clone.run("jobs schedule list --json").await.ok()?.json();
        ensure(listed["schedules"][0]["paused"] == true, listed)
    })
    .await;

    assert_eq!(clone.app().await.check(&clone.cluster).await, ONLY_DATA);

    clone.schedule(&clone.backups).await.expect(0);
    clone.until_backed_up(&clone.backups).await;
    clone.run("backup list backups").await.expect(0).says("(staging)");
    clone.set(1).await;
    clone.lose_disk().await;
    clone.boot(&flags).await;
    assert_eq!(clone.balance().await, 1);
    clone.schedule(&production.backups).await.fails(1, "is a copy");
    assert_eq!(production.folders(""), before);
}

#[tokio::test]
async fn a_restore_goes_back_in_time_only_once_and_revives_no_token() {
    let site = Site::production().await;
    let at = site.set(100).await.to_string();
    site.run("token revoke app").await.expect(0);
    site.run("token create later --allow *=read").await.expect(0);
    site.run(&format!("backup schedule --every 2h --to {}", site.backups)).await.expect(0);
    let mistake = site.set(0).await;
    let flags = ["--restore-from", &site.backups, "--at", &at];
    site.lose_disk().await;
    site.boot(&flags).await;
    assert_eq!((site.balance().await, site.has_token().await), (100, false));
    site.until_backed_up(&site.backups).await;
    site.run("backup schedule").await.expect(0).says("every 2h");
    assert!(site.set(101).await > mistake + 1_000_000_000);

    site.lose_disk().await;
    site.boot(&flags).await;
    assert_eq!((site.balance().await, site.has_token().await), (101, false));
    assert!(site.node().log().contains("--at ignored"));

    // The successors never had the later token, so they have not revoked it.
    site.until_backed_up(&site.backups).await;
    site.lose_disk().await;
    site.boot(&["--restore-from", &site.backups, "--at", &mistake.to_string()]).await;
    site.run("token list").await.expect(0).says("later");
}

#[tokio::test]
async fn the_commands_follow_the_lineage_through_a_restore() {
    let site = Site::production().await;
    let flags = ["--restore-from", &site.backups];
    let first_backup = site.folders("Z-").remove(0);
    let early = site.set(100).await;
    site.lose_disk().await;
    site.boot(&flags).await;
    site.until_backed_up(&site.backups).await;
    site.set(200).await;
    site.run("token revoke app").await.expect(0);
    let successor = site.id().await;
    site.lose_disk().await;

    assert_eq!(site.run("backup log backups --prefix balance").await.expect(0).stdout.lines().count(), 2);
    site.run(&format!("export --from backups --at {early}")).await.expect(0).says(":100");
    site.run("export --from backups").await.expect(0).says(":200");
    site.run("backup list backups").await.expect(0).says("is a predecessor");
    let identity = "--name R --data restored --listen 127.0.0.1:1 --peer-listen 127.0.0.1:2";
    let restore = format!("cluster restore {} --keep-security {identity}", first_backup.display());
    site.run(&restore).await.expect(0).says("the token app is left out");

    site.folders(&format!("Z-{successor:.12}")).iter().for_each(|backup| fs::remove_dir_all(backup).unwrap());
    site.start(&flags);
    until_waits(site.node(), &successor[..12]).await;
}

#[tokio::test]
async fn the_doctor_reports_a_location_that_the_node_would_lose_with_its_disk() {
    let site = Site::new().await;
    site.boot(&["--restore-from", &site.backups]).await;
    assert!(!site.finds("no_restore").await);
    site.node().stop(Signal::TERM).await.expect(0);
    site.boot(&[]).await;
    assert!(site.finds("no_restore").await);
}

#[tokio::test]
async fn the_doctor_reports_a_witness_that_would_block_a_restore() {
    let site = Site::production().await;
    let peers = addresses(&site.cluster, &["S1", "S2"]);
    start(&site.cluster, &["S2"], &["--peers", &peers, "--witness", "--restore-from", "unmounted"]);
    until("the doctor names the location of the witness", async || {
        let report = site.node().admin("doctor --json").await.stdout;
        ensure(report.contains("no_restore") && report.contains("unmounted"), report)
    })
    .await;
}

#[tokio::test]
async fn a_node_with_only_itself_in_its_peers_does_not_restore_beside_a_live_member() {
    let production = Site::production().await;
    let rebuilt = Site::new().await;
    rebuilt.take_secret_of(&production);
    rebuilt.start(&["--restore-from", &production.backups]);
    until_waits(rebuilt.node(), "has answered").await;

    // A confirmation does not overrule a member that answers, even if that cannot reach its location.
    rebuilt.cluster.kill9_all();
    let volume = format!("{}-volume", production.backups);
    fs::rename(&production.backups, &volume).unwrap();
    fs::write(&production.backups, "no directory").unwrap();
    rebuilt.start(&["--restore-from", &volume]);
    let confirmation = rebuilt.confirmation().await;
    rebuilt.cluster.kill9_all();
    rebuilt.start(&["--restore-from", &volume, "--replaces", &confirmation]);
    until_waits(rebuilt.node(), &production.node().peer.address()).await;
    production.cluster.kill9_all();
    until_waits(rebuilt.node(), "150 s").await;
}

#[tokio::test]
async fn the_old_machine_does_not_restore_beside_a_cluster_that_has_moved_away_from_its_backups() {
    let (old, new) = (Site::new().await, Site::new().await);
    old.boot(&[]).await;
    old.schedule(&old.backups).await.expect(0);
    old.until_backed_up(&old.backups).await;
    old.node().stop(Signal::TERM).await.expect(0);

    assert!(
        cli::command("cp").arg("-aT").args([&old.node().data, &new.node().data]).status().unwrap().success()
    );
    old.cluster.wipe("S1");
    let volume = old.cluster.dir().join("volume");
    fs::rename(&old.backups, &volume)
        .and_then(|()| fs::write(&old.backups, "an outage"))
        .expect("a location");
    new.take_secret_of(&old);
    let address = new.node().peer.address();
    new.boot(&["--confirm-move", &address]).await;
    // After a restart, the membership no longer has the old address.
    new.set(1).await;
    new.schedule(&new.backups).await.expect(0);
    new.until_backed_up(&new.backups).await;
    new.node().stop(Signal::TERM).await.expect(0);
    new.boot(&[]).await;

    fs::remove_file(&old.backups).and_then(|()| fs::rename(volume, &old.backups)).expect("a location");
    // A start saves the wait for the next attempt.
    new.node().stop(Signal::TERM).await.expect(0);
    new.boot(&[]).await;
    old.start(&["--restore-from", &old.backups]);
    until_waits(old.node(), "has later writes").await;
    // The setting has no effect, and stays accepted.
    new.run("cluster set call-former-peers off").await.expect(0);
}

#[tokio::test]
async fn the_schedule_of_a_rehearsal_writes_nothing_beside_a_cluster_that_answers() {
    let site = Site::new().await;
    site.boot(&["--restore-from", &site.backups]).await;
    site.run("backup create backups").await.expect(0);
    site.cluster.until_logged("S1", "epoch created").await;
    let rehearsal = site.restore_by_hand().await;
    rehearsal.soon("client get").await;
    for request in ["schedule --every 1h --to", "create"] {
        rehearsal.cli(&format!("backup {request} {}", site.backups)).await.fails(1, "still runs");
    }
    assert!(site.folders(&rehearsal.own_status("S1").await.unwrap().cluster_id[..12]).is_empty());
    site.set(7).await;
    site.run("backup create backups").await.expect(0);
    site.lose_disk().await;
    site.boot(&["--restore-from", &site.backups]).await;
    assert_eq!(site.balance().await, 7);
}

#[tokio::test]
async fn peers_with_a_stale_mirror_ask_before_they_lose_newer_backups() {
    let site = Site::production().await;
    site.node().stop(Signal::TERM).await.expect(0);
    let mirror = site.replicate();
    site.boot(&["--restore-from", &mirror]).await;
    site.set(777).await;
    until("the doctor sees that the mirror is behind", async || {
        ensure(site.finds("no_restore").await, "it does not")
    })
    .await;
    site.lose_disk().await;
    site.start(&["--restore-from", &mirror]);
    until_waits(site.node(), "has later writes").await;
    site.restore_with_confirmation(&["--restore-from", &mirror]).await;
    assert_eq!(site.balance().await, 0);
    site.until_backed_up(&site.backups).await;
}
