//! Backups to a directory, and what a restore means for clients and tokens.

use std::fs;
use std::time::Duration;

use quorate_api::backup::Created;
use quorate_harness::http::Numbered;
use quorate_harness::{Cluster, Load, Setup, ensure, ok, step};

use crate::common::{bare, preload, verify};
use crate::operator::{as_server, refused, sh};

pub(crate) async fn run(rounds: u16) {
    step!("Back up under load, from each server in turn");
    let cluster = Cluster::with(bare(3)).await;
    let load = Load::start(1, &["load"], &cluster.client());
    for name in cluster.names().iter().cycle().take(rounds.into()) {
        load.progress(&cluster, 3).await;
        back_up_during_failover(&cluster, name).await;
    }
    verify(load, &cluster).await;

    step!("A backup has the state of the servers");
    let same_revision = async || {
        cluster.equal_hashes().await;
        let server = cluster.own_status("S1").await?.server;
        let Created { backup, .. } = cluster.soon("backup create backups --json").await.parse();
        ensure(server.revision == Some(backup.manifest.revision), &backup).map(|()| (server, backup))
    };
    let (server, backup) = cluster.until("a backup has the servers' revision", same_revision).await;
    assert_eq!(server.state_hash, Some(backup.manifest.state_hash));
    ok!("revision and hash are equal");

    old_clients(&cluster).await;
    mistakes(&cluster, &backup.location).await;
    cluster.kill9_all();
    secured(&cluster.dir().join("backups").to_string_lossy()).await;
}

/// Restores a backup as the server S9 of a new cluster, and starts it.
pub(crate) async fn restore(setup: &Setup, arguments: &[&str]) -> Cluster {
    let mut cluster = Cluster::new(Setup { servers: 0, flags: Vec::new(), ..setup.clone() }).await;
    cluster.add("S9");
    as_server(cluster.server("S9"), &[&["cluster", "restore"], arguments].concat()).await.expect(0);
    cluster.start_server("S9");
    cluster
}

/// The value of the load's counter.
pub(crate) async fn sum(cluster: &Cluster) -> i64 {
    cluster.cli("client get --counter load").await.expect(0).parse()
}

async fn back_up_during_failover(cluster: &Cluster, name: &str) {
    let (before, victim) = (sum(cluster).await, cluster.primary().await);
    let create = format!("backup create backups --json --servers {}", cluster.url(name));
    let back_up = cluster.until("a backup is current", async || {
        let created: Created = cluster.cli(&create).await.ok()?.parse();
        assert!(created.current, "{created:?}");
        Ok(created.backup)
    });
    let (backup, ()) = tokio::join!(back_up, async {
        tokio::time::sleep(Duration::from_millis(rand::random_range(0..60))).await;
        cluster.kill9(&victim);
        cluster.restart(&victim).await;
    });
    let hash = backup.manifest.state_hash;
    cluster.run(&["backup", "verify", &backup.location]).await.expect(0).says(&hash);
    let restored = restore(&cluster.setup, &[&backup.location]).await;
    restored.run(&["recover", "verify", "--state-hash", &hash]).await.expect(0);
    let value = sum(&restored).await;
    assert!(value >= before, "the backup has the sum {value}, but {before} was acknowledged before it");
    ok!("killed {victim}; restored the sum {value} with the hash {hash}");
}

async fn old_clients(cluster: &Cluster) {
    step!("Clients of the old cluster, after a restore from a snapshot file");
    let session = cluster.session("S1", 3_600_000).await;
    // After this read, S1 has applied the session.
    cluster.run(&["client", "get", "--servers", &cluster.url("S1")]).await.expect(0);
    let snapshot = cluster.run(&["cluster", "snapshot", "--servers", &cluster.url("S1")]).await.expect(0);
    let restored = restore(&cluster.setup, &[snapshot.stdout.trim()]).await;
    assert_eq!(restored.send("S9", &Numbered::add(session, 1, "load", 1)).await.code(), "session_expired");
    let later = cluster.cli("client add 1 --json").await.expect(0).json();
    let watch = format!("{}/v1/watch?service=counter&from={}", restored.url("S9"), later["revision"]);
    restored.wait_ready("S9").await;
    assert_eq!(restored.http.get(&watch).await.expect("a reply").code(), "compacted");
    ok!("their sessions have expired, and their watches get 410");
    let old = cluster.own_status("S1").await.expect("a status").cluster_id;
    refused("after a restore or a recovery", restored.run(&["client", "get", "--cluster", &old]).await);
}

async fn mistakes(cluster: &Cluster, backup: &str) {
    step!("Mistakes");
    refused("is not empty", as_server(cluster.server("S1"), &["cluster", "restore", backup]).await);
    fs::File::create(cluster.dir().join("huge")).and_then(|file| file.set_len(8 << 30)).expect("a file");
    for (cause, line) in [
        ("no complete backup", "backup verify nothing"),
        ("no complete backup", "backup list nothing"),
        ("cannot use", "backup schedule --every 1h --to huge/backups"),
        ("not a snapshot", "backup verify huge"),
    ] {
        refused(cause, cluster.cli(line).await);
    }
    cluster.cli("backup schedule").await.says("never");
    sh(&format!("printf x >>'{backup}/000000.zst'")).await.expect(0);
    refused("fails its checksum", cluster.run(&["backup", "verify", "--quick", backup]).await);
    sh(&format!("printf x >>'{backup}/manifest.json'")).await.expect(0);
    refused("fails its checksum", cluster.cli("backup list backups").await);
}

/// `backups` already has those of another cluster.
async fn secured(backups: &str) {
    step!("A secured cluster, on a file system without hard links");
    let mut cluster = Cluster::new(Setup { secured: true, ..bare(1) }).await;
    cluster.server_mut("S1").wrapper = preload("NO_LINKS=1");
    cluster.launch().await;
    let old = cluster.keys.clone().expect("keys");
    let backup = cluster.run(&["backup", "create", backups]).await.expect(0).stdout;
    refused("secret of a token", cluster.cli(&format!("backup create backups/{}", old.token)).await);
    cluster.add("S8");
    refused("several clusters", as_server(cluster.server("S8"), &["cluster", "restore", backups]).await);

    let mut restored = restore(&cluster.setup, &[backup.trim()]).await;
    restored.use_keys(old.clone());
    restored.soon("client get --ca S9/ca.pem --token-file S9/admin.token").await;
    refused("authority", restored.cli("client get").await);
    refused("needs a token", restored.cli("client get --ca S9/ca.pem").await);
    restored = restore(&cluster.setup, &[backup.trim(), "--keep-security"]).await;
    restored.use_keys(old);
    restored.soon("client get --ca S9/ca.pem").await;
    ok!("--keep-security keeps the old token");
}
