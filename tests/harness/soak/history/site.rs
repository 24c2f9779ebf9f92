//! Sites of three nodes with one secret and `--restore-from`. The scenario `upgrade` also uses this file.

use std::fs;

use quorate_harness::{Cluster, Setup, cli, ensure};
use serde_json::Value;

pub(super) fn setup(location: &str, mode: &str) -> Setup {
    Setup { has_secret: true, ..Setup::nodes(3).flags(&["--restore-from", location, "--restore-mode", mode]) }
}

/// The value of `--peers`.
pub(super) fn peers(site: &Cluster) -> String {
    Vec::from_iter(site.names().iter().map(|name| site.server(name).peer.address())).join(",")
}

/// Empty machines at other addresses, with the secret of `original`. They do not run yet.
pub(super) async fn second_site(original: &Cluster, setup: Setup) -> Cluster {
    let mut site = Cluster::new(setup).await;
    let secret = original.dir().join("cluster.secret");
    let peers = peers(&site);
    for name in site.names() {
        site.server_mut(&name).flags =
            vec![format!("--secret-file={}", secret.display()), format!("--peers={peers}")];
    }
    site.use_keys(original.keys.clone().expect("a secured cluster"));
    site
}

/// Starts all nodes, with or without data.
pub(super) async fn start(site: &Cluster) {
    for name in site.names() {
        site.join(&name, &name).await;
    }
}

/// Kills all nodes, and moves their data directories into the folder `aside`.
pub(super) fn lose_disks(site: &Cluster, aside: &str) {
    site.kill9_all();
    let aside = site.dir().join(aside);
    fs::create_dir(&aside).expect("a new directory");
    for name in site.names() {
        fs::rename(&site.server(&name).data, aside.join(name)).expect("a data directory");
    }
}

/// Waits until all nodes are ready voters, and returns the id of their cluster.
pub(super) async fn until_serves(site: &Cluster) -> String {
    for name in site.names() {
        site.settle(&name).await;
    }
    site.own_status("S1").await.expect("a status").cluster_id
}

/// Waits until all nodes ask for the same `QUORATE_REPLACES`, and returns it. None may have a replica.
pub(super) async fn until_asks(site: &Cluster) -> String {
    let probe = async || {
        let mut words = Vec::new();
        for name in site.names() {
            assert!(!site.server(&name).data.join("identity.json").exists(), "{name} has bootstrapped");
            let answer = site.admin(&name, "health --ready").await.stderr;
            let (_, rest) = answer.rsplit_once("QUORATE_REPLACES=").ok_or(&answer)?;
            words.push(String::from_iter(rest.chars().take_while(|it| it.is_ascii_hexdigit() || *it == ':')));
        }
        words.dedup();
        ensure(words.len() == 1, &words).map(|()| words.remove(0))
    };
    site.until("all peers ask for a confirmation", probe).await
}

/// Checks that the empty peers have challenged the cluster `id`, and wait because it has answered.
pub(super) async fn until_answered(site: &Cluster, id: &str) {
    let has_challenged = async || {
        let logs = String::from_iter(site.names().iter().map(|name| site.server(name).log()));
        ensure(logs.contains("cluster challenged"), site.server("S1").tail())
    };
    site.until("the peers challenge the cluster", has_challenged).await;
    let word = until_asks(site).await;
    assert!(word.starts_with(id), "{word} is not for cluster {id}");
}

/// Sets the counter `balance`, and returns the revision.
pub(super) async fn set_balance(site: &Cluster, value: i64) -> u64 {
    let reply = site.soon(&format!("client set balance {value} --json")).await.json();
    reply["revision"].as_u64().expect("a revision")
}

pub(super) async fn balance(site: &Cluster) -> i64 {
    site.soon("client get balance").await.parse()
}

/// Waits until the location has a backup of this cluster, and an archive that reaches `revision`.
pub(super) async fn until_restorable(site: &Cluster, location: &str, revision: u64) {
    until_listed(site, location, |backup| backup["archive_until"]["revision"].as_u64() >= Some(revision))
        .await;
}

/// Waits until `backup list` shows a backup of this cluster that is as wanted.
pub(super) async fn until_listed(site: &Cluster, location: &str, wanted: impl Fn(&Value) -> bool) {
    let id = site.own_status("S1").await.expect("a status").cluster_id;
    let probe = async || {
        let mut list = site.command(&["backup", "list", location, "--json"]);
        list.envs(site.setup.env.clone());
        let backups: Vec<Value> = cli::run(list).await.ok()?.parse();
        ensure(backups.iter().any(|it| it["manifest"]["cluster_id"] == id && wanted(it)), backups)
    };
    site.until("the location has the cluster's writes", probe).await;
}
