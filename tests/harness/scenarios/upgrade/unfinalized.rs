//! A rolling upgrade of a cluster that the release still runs at an earlier cluster version.

use std::path::Path;

use quorate_harness::{Cluster, Load, Setup, cli, ensure, ok, program, root, step};

use crate::common::{bare, until_prints, verify};
use crate::operator::as_server;

const ROLL_BACK: &str = "roll the upgraded servers back";

pub(super) async fn run(old: &Path) {
    step!("Upgrade one of three servers of {}, whose cluster version is 6", old.display());
    let mut cluster = at_version_6(old).await;
    let load = Load::start(1, &["load"], &cluster.client());
    switch(&mut cluster, "S1", &program()).await;
    cluster.until_logged("S1", ROLL_BACK).await;
    let readiness = cluster.http.get(&format!("{}/readyz", cluster.url("S1"))).await.expect("an answer");
    assert_eq!(readiness.status, 503);
    let has_caught_up = async || {
        let status = cluster.cluster_status().await?;
        let member = status.servers.iter().find(|member| member.name == "S1").ok_or("S1 is no member")?;
        ensure(member.heard == Some(true) && member.lag.is_some_and(|lag| lag < 10), member)
    };
    cluster.until("S1 has caught up", has_caught_up).await;
    for server in cluster.urls() {
        let line = format!("cluster safe-to-stop S2 --no-discover --servers {server}");
        cluster.cli(&line).await.expect(1).says("no: ");
    }
    until_prints(&cluster, "cluster status", 0, &[ROLL_BACK]).await;
    ok!("S1 is not ready, and the release's `safe-to-stop` ends the rollout");

    cluster.soon("cluster transfer S1").await;
    assert_ne!(cluster.primary().await, "S1");
    load.progress(&cluster, 3).await;
    ok!("S1 returns the leadership, and the others serve the clients");

    step!("Roll it back, finalize, and upgrade again");
    switch(&mut cluster, "S1", old).await;
    cluster.soon("cluster upgrade finalize").await;
    switch(&mut cluster, "S1", &program()).await;
    cluster.wait_ready("S1").await;
    cluster.soon("cluster safe-to-stop S2").await;
    verify(load, &cluster).await;
}

/// Lets the release restore a backup of 0.6.0. The operator's commands come from the release too.
async fn at_version_6(old: &Path) -> Cluster {
    let mut cluster = Cluster::new(Setup { program: Some(old.into()), secured: true, ..bare(3) }).await;
    let recording = root().join("tests/it/pins/releases/v0.6.0.tar.gz");
    cli::blocking(cluster.tool("tar").args(["--no-same-owner", "-xzf"]).arg(recording)).expect(0);
    let backups = cluster.dir().join("backups").display().to_string();
    as_server(cluster.server("S1"), &["cluster", "restore", &backups]).await.expect(0);
    cluster.use_keys_of("S1");
    cluster.restart("S1").await;
    cluster.make_join_token().await;
    for name in ["S2", "S3"] {
        cluster.start_server(name);
        cluster.settle(name).await;
    }
    cluster
}

async fn switch(cluster: &mut Cluster, name: &str, program: &Path) {
    cluster.soon(&format!("cluster safe-to-stop {name}")).await;
    cluster.terminate(name).await;
    cluster.server_mut(name).program = program.into();
    cluster.start_server(name);
}
