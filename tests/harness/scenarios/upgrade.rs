//! A rolling upgrade under load, with faults while both programs run.

mod locations;
#[path = "../soak/history/site.rs"]
mod site;
mod unfinalized;

use std::path::{Path, PathBuf};

use quorate_api::cluster::ClusterStatus;
use quorate_api::status::Role;
use quorate_harness::{Cluster, Load, Process, Setup, cli, ensure, ok, program, step, story};
use serde_json::json;

use crate::common::{bare, compare_replicas, next_version, until_prints, verify, words};
use crate::operator::{as_server, refused};

const KEEP_ADDING: &str = r#"until [ -e stop ]; do "$0" client add 1; sleep 0.05; done"#;

pub(crate) async fn run(old: PathBuf) {
    let to_test_build = cluster_version(&old) >= cluster_version(&program());
    let new = if to_test_build { next_version() } else { program() };
    if !to_test_build {
        unfinalized::run(&old).await;
        locations::run(&old).await;
    }

    step!("Start {}: three servers and the witness S4", old.display());
    let mut rollout = Rollout::start(&old, to_test_build).await;
    let version = rollout.cluster.soon("cluster version").await.stdout;

    step!("Upgrade S1 to {}, and let both programs lead and crash", new.display());
    rollout.switch("S1", &new).await;
    rollout.crash("S1").await;
    rollout.crash("S2").await;
    if to_test_build {
        rollout.holds_back_novelty().await;
    }

    step!("Send snapshots both ways");
    rollout.replace("S3", &old, "S1").await;
    rollout.cluster.soon("cluster promote S3").await;
    ok!("the old program has installed a snapshot of the new one, and votes");
    rollout.replace("S4", &new, "S2").await;
    rollout.cluster.until("one witness is left", async || remove_old_witness(&rollout.cluster).await).await;
    ok!("the new program has installed a snapshot of the old one, as the new witness");

    step!("Downgrade S1, and then upgrade all servers");
    for (name, program) in [("S1", &old), ("S1", &new), ("S2", &new), ("S3", &new)] {
        rollout.switch(name, program).await;
    }
    assert_eq!(rollout.cluster.soon("cluster version").await.stdout, version, "it has changed by itself");

    step!("Finalize");
    // The test build supports one version more than it prints.
    let mut cluster = rollout.finalize(cluster_version(&new) + u32::from(to_test_build)).await;
    cluster.terminate("S3").await;
    // A program that does not know the disk format stops before it reads the cluster version.
    let same_format = version_of(&old, "disk format") == version_of(&new, "disk format");
    let cause = if same_format { "too old" } else { "this build reads versions" };
    cluster.server_mut("S3").program = old;
    refused(cause, as_server(cluster.server("S3"), &["server"]).await);
}

/// What follows `label` on its line of `--version`.
fn version_of(program: &Path, label: &str) -> String {
    let text = cli::blocking(cli::command(program).arg("--version")).expect(0).stdout;
    text.lines().find_map(|line| line.split_once(label)).expect(label).1.trim().to_owned()
}

fn cluster_version(program: &Path) -> u32 {
    version_of(program, "cluster version").parse().expect("a number")
}

struct Rollout {
    cluster: Cluster,
    load: Load,
    /// Adds all the time with the old program, and prints each reply.
    old_client: Process,
    to_test_build: bool,
}

impl Rollout {
    async fn start(old: &Path, to_test_build: bool) -> Self {
        // Servers purge their logs at each checkpoint, so a new replica needs a snapshot.
        let setup = Setup { program: Some(old.into()), ..bare(3).env("QUORATE_LOG_KEEP", "0") };
        let mut cluster = Cluster::with(setup).await;
        let load = Load::start(1, &["load"], &cluster.client());
        let mut adds = cluster.tool("sh");
        adds.args(["-ec", KEEP_ADDING]).arg(old);
        cluster.add("S4");
        cluster.server_mut("S4").flags = words("--role witness");
        cluster.restart("S4").await;
        // The operator's commands come from this build.
        cluster.setup.program = None;
        cluster.set("checkpoint-interval", "1s").await;
        cluster.soon("backup schedule --every 5s --to backups").await;
        Self { cluster, load, old_client: Process::spawn("the old client", adds), to_test_build }
    }

    async fn clients_continue(&self) {
        let replies = || self.old_client.stdout().lines().count();
        // The first of these adds may have begun before the fault.
        let goal = replies() + 2;
        self.cluster.until("the old client adds", async || ensure(replies() >= goal, goal)).await;
        self.load.progress(&self.cluster, 3).await;
    }

    async fn switch(&mut self, name: &str, program: &Path) {
        self.cluster.soon(&format!("cluster safe-to-stop {name}")).await;
        self.cluster.terminate(name).await;
        self.cluster.server_mut(name).program = program.into();
        self.cluster.restart(name).await;
        self.clients_continue().await;
    }

    /// Kills a server while it is the primary.
    async fn crash(&self, name: &str) {
        self.cluster.soon(&format!("cluster transfer {name}")).await;
        self.cluster.kill9(name);
        self.clients_continue().await;
        self.cannot_finalize().await;
        self.cluster.restart(name).await;
    }

    async fn cannot_finalize(&self) {
        until_prints(&self.cluster, "cluster upgrade finalize", 1, &["cannot be finalized yet"]).await;
    }

    /// Sends S1 a command of the service that only the test build has.
    async fn novelty(&self) -> Result<(), String> {
        let url = format!("{}/v1/novelty/touch", self.cluster.url("S1"));
        let reply = self.cluster.http.post(&url, &json!({})).await?;
        ensure(reply.status == 200, reply)
    }

    async fn holds_back_novelty(&self) {
        self.cannot_finalize().await;
        let probe = async || {
            self.cluster.cli("cluster transfer S1").await.ok()?;
            let run = self.cluster.cli("client cas 7 8 --counter other --session remembers").await;
            ensure(run.text().contains("a reworded text"), run)?;
            let refusal = self.novelty().await.expect_err("the new command must wait");
            ensure(refusal.contains("upgrade finalize"), refusal)
        };
        self.cluster.until("S1 leads, and refuses the new command", probe).await;
        ok!("the new command waits for the end of the upgrade");
    }

    /// Gives a server an empty disk, and a snapshot from `sender`.
    async fn replace(&mut self, name: &str, program: &Path, sender: &str) {
        let cluster = &mut self.cluster;
        cluster.soon(&format!("cluster transfer {sender}")).await;
        cluster.until_purged(sender, 1).await;
        cluster.wipe(name);
        let before = cluster.snapshots(name);
        cluster.server_mut(name).program = program.into();
        cluster.restart(name).await;
        cluster.until_snapshot(name, before).await;
    }

    async fn finalize(self, version: u32) -> Cluster {
        self.cluster.soon("cluster upgrade finalize").await;
        let finalized = format!("the cluster version is {version}");
        until_prints(&self.cluster, "cluster upgrade status", 0, &[&finalized]).await;
        if self.to_test_build {
            self.cluster.until("the new command works", async || self.novelty().await).await;
        }
        self.clients_continue().await;
        let Self { cluster, load, old_client, .. } = self;
        std::fs::write(cluster.dir().join("stop"), "").expect("a file");
        let replies = old_client.finish().await.expect(0).stdout;
        let total: u64 = cluster.soon("client get").await.parse();
        assert!(replies.lines().eq((1..=total).map(|n| n.to_string())), "not 1 to {total}:\n{replies}");
        // Tests share the machine, so their times mean nothing.
        assert!(story::quick() || load.longest_pause().as_secs() < 3, "a pause outlasted two elections");
        verify(load, &cluster).await;
        let revision = cluster.own_status("S1").await.expect("a status").server.revision;
        let is_backed_up = async || {
            // Only the program of the servers has all their services.
            let mut verify = cluster.server("S1").command(&["backup", "verify", "--json"]);
            verify.arg(cluster.dir().join("backups"));
            let backup = cli::run(verify).await.ok()?.json();
            ensure(backup["manifest"]["revision"].as_u64() >= revision, backup)
        };
        cluster.until("the schedule continues in the same location", is_backed_up).await;
        cluster.set("backup-schedule", "never").await;
        compare_replicas(&cluster).await;
        let logs = String::from_iter(cluster.names().iter().map(|name| cluster.server(name).log()));
        assert_eq!(logs.lines().find(|line| line.contains("state hash") && line.contains(" differ")), None);
        ok!("all servers had the same state at every checkpoint");
        cluster
    }
}

/// Does what a manager would. The condition keeps a second attempt from removing the new witness.
async fn remove_old_witness(cluster: &Cluster) -> Result<(), String> {
    let url = format!("{}/v1/cluster", cluster.url(&cluster.primary().await));
    let status: ClusterStatus = cluster.http.typed(&url).await?;
    if status.servers.iter().filter(|server| server.role == Some(Role::Witness)).count() > 1 {
        let membership = status.membership.log_id.ok_or("no membership")?;
        cluster.run(&["cluster", "remove", "S4", "--if-membership", &membership]).await.ok()?;
    }
    Ok(())
}
