//! A release and this build share a backup location, in turns and in one cluster.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use quorate_harness::cli::{self, Run};
use quorate_harness::{Cluster, Load, Setup, ok, program, step};
use serde_json::Value;

use super::site::{
    self, balance, lose_disks, second_site, set_balance, start, until_answered, until_listed,
    until_restorable, until_serves,
};
use crate::backup::restore;
use crate::common::{bare, verify};

async fn run_with(program: &Path, words: &[&str]) -> Run {
    let mut command = cli::command(program);
    command.args(words);
    cli::run(command).await
}

pub(super) async fn run(old: &Path) {
    restore_in_turns(old).await;
    upgrade_beside_backups(old).await;
}

/// Launches nodes of the release, with a schedule and an archive in the new directory `location`.
async fn launch(old: &Path, location: &str, every: &str) -> Cluster {
    fs::create_dir(location).expect("a new directory");
    let mut cluster =
        Cluster::with(Setup { program: Some(old.into()), ..site::setup(location, "auto") }).await;
    // The operator's commands come from this build.
    cluster.setup.program = None;
    cluster.soon(&format!("backup schedule --every {every} --continuous --to {location}")).await;
    until_restorable(&cluster, location, 0).await;
    cluster
}

fn absolute(name: &str) -> String {
    std::path::absolute(name).expect("the current directory").display().to_string()
}

/// Archives the balance `value`, loses all disks, and lets nodes of `program` restore it.
async fn lose_and_restore(cluster: &mut Cluster, location: &str, value: i64, program: &Path) {
    let lost = until_serves(cluster).await;
    // The write must be only in the archive, so the backup comes first.
    until_restorable(cluster, location, 0).await;
    until_restorable(cluster, location, set_balance(cluster, value).await).await;
    lose_disks(cluster, &lost);
    for name in cluster.names() {
        cluster.server_mut(&name).program = program.into();
    }
    start(cluster).await;
    assert_ne!(until_serves(cluster).await, lost);
    assert_eq!(balance(cluster).await, value);
}

async fn restore_in_turns(old: &Path) {
    step!("Restore a location of {} with this build", old.display());
    let location = absolute("in-turns");
    let mut cluster = launch(old, &location, "1h").await;
    lose_and_restore(&mut cluster, &location, 100, old).await;
    until_restorable(&cluster, &location, 0).await;
    lose_and_restore(&mut cluster, &location, 101, &program()).await;
    ok!("the peers have restored the archive of the release's own successor");

    step!("Read the location with the release, now that it has a successor of this build");
    let successor = until_serves(&cluster).await;
    until_restorable(&cluster, &location, 0).await;
    until_restorable(&cluster, &location, set_balance(&cluster, 102).await).await;
    let backups: Vec<Value> = run_with(old, &["backup", "list", &location, "--json"]).await.expect(0).parse();
    assert!(backups.iter().any(|backup| backup["manifest"]["cluster_id"] == successor));
    run_with(old, &["backup", "verify", &location]).await.expect(0);
    run_with(old, &["export", "--from", &location]).await.expect(0).says(r#""value":102}"#);
    let mut by_hand =
        restore(&Setup { program: Some(old.into()), secured: true, ..bare(1) }, &[&location]).await;
    by_hand.use_keys_of("S9");
    assert_eq!(balance(&by_hand).await, 102);
    drop(by_hand);
    ok!("it lists, verifies and exports the successor, and `cluster restore` returns its last write");
    lose_and_restore(&mut cluster, &location, 103, old).await;
    ok!("its peers restore the successor too");
}

async fn upgrade_beside_backups(old: &Path) {
    step!("Upgrade one of three nodes that have a schedule and an archive");
    let new = program();
    let mut nodes = Nodes::launch(old).await;
    nodes.switch("S1", &new).await;
    for primary in ["S2", "S1"] {
        nodes.backs_up_under(primary).await;
        nodes.answers_second_site().await;
    }
    nodes.backs_up_under("S3").await;

    step!("Upgrade the other nodes, and roll all back");
    nodes.switch("S2", &new).await;
    nodes.backs_up_under("S3").await;
    nodes.switch("S3", &new).await;
    nodes.backs_up_under("S2").await;
    for name in ["S1", "S2", "S3"] {
        nodes.switch(name, old).await;
    }
    nodes.backs_up_under("S1").await;

    step!("Upgrade all nodes again, finalize, and lose all disks");
    for name in ["S1", "S2", "S3"] {
        nodes.switch(name, &new).await;
    }
    nodes.cluster.soon("cluster upgrade finalize").await;
    for primary in ["S1", "S2"] {
        nodes.backs_up_under(primary).await;
    }
    let Nodes { mut cluster, load, location, .. } = nodes;
    verify(load, &cluster).await;
    let sum: i64 = cluster.soon("client get load").await.parse();
    lose_and_restore(&mut cluster, &location, 100, &new).await;
    assert_eq!(cluster.soon("client get load").await.parse::<i64>(), sum);
    cluster.run(&["backup", "verify", &location]).await.expect(0);
    ok!("the peers have restored every add");
}

/// A cluster under load, whose servers may stop only for [`Nodes::switch`].
struct Nodes {
    cluster: Cluster,
    id: String,
    location: String,
    load: Load,
    /// A node restarts a server that exits, so only a new process id would show that.
    pids: BTreeMap<String, Option<u32>>,
}

impl Nodes {
    async fn launch(old: &Path) -> Self {
        let location = absolute("rolling");
        let cluster = launch(old, &location, "3s").await;
        let id = until_serves(&cluster).await;
        let load = Load::start(1, &["load"], &cluster.client());
        Self { pids: pids(&cluster), cluster, id, location, load }
    }

    async fn still_serve(&self) {
        self.load.progress(&self.cluster, 3).await;
        assert_eq!(until_serves(&self.cluster).await, self.id);
        assert_eq!(pids(&self.cluster), self.pids, "a server has stopped");
    }

    async fn switch(&mut self, name: &str, program: &Path) {
        self.cluster.soon(&format!("cluster safe-to-stop {name}")).await;
        assert!(self.cluster.terminate(name).await.success());
        self.cluster.server_mut(name).program = program.into();
        self.cluster.restart(name).await;
        self.pids.insert(name.to_owned(), self.cluster.server(name).server_pid());
        self.still_serve().await;
    }

    /// Checks that this primary writes a later revision both to a backup and to the archive.
    async fn backs_up_under(&self, primary: &str) {
        let Self { cluster, location, .. } = self;
        cluster.soon(&format!("cluster transfer {primary}")).await;
        let revision = set_balance(cluster, 1).await;
        until_listed(cluster, location, |backup| backup["manifest"]["revision"].as_u64() >= Some(revision))
            .await;
        until_restorable(cluster, location, revision).await;
        assert_eq!(cluster.primary().await, primary);
        self.still_serve().await;
        let age = if cluster.server(primary).program == program() { "new" } else { "old" };
        ok!("backups and the archive continue under the {age} primary {primary}");
    }

    async fn answers_second_site(&self) {
        let second = second_site(&self.cluster, site::setup(&self.location, "auto")).await;
        start(&second).await;
        until_answered(&second, &self.id).await;
        self.still_serve().await;
        ok!("the cluster has answered a second, empty site, which waits");
    }
}

fn pids(cluster: &Cluster) -> BTreeMap<String, Option<u32>> {
    cluster.names().into_iter().map(|name| (name.clone(), cluster.server(&name).server_pid())).collect()
}
