//! Backups to a directory that only the server sees, such as the `/tmp` of a unit with `PrivateTmp=yes`.

use std::fs;

use quorate_harness::{Cluster, Setup};

/// Starts a node that sees the directory `source` in the place of `tmp`. Returns the path of `tmp/backups`.
async fn start(source: &str) -> (Cluster, String) {
    let mut cluster = Cluster::new(Setup::nodes(1)).await;
    let [source, tmp] = [source, "tmp"].map(|name| cluster.dir().join(name).display().to_string());
    for dir in [&source, &tmp] {
        fs::create_dir_all(dir).expect("a directory");
    }
    let script = format!(r#"mount --bind '{source}' '{tmp}' && exec "$@""#);
    let wrapper = ["unshare", "--mount", "sh", "-c", &script, "sh"];
    cluster.server_mut("S1").wrapper = wrapper.map(str::to_owned).into();
    cluster.launch().await;
    cluster.server_mut("S1").wrapper.clear();
    (cluster, format!("{tmp}/backups"))
}

#[tokio::test]
#[ignore = "needs root"]
async fn a_location_that_systemd_would_delete_is_refused() {
    let (cluster, backups) = start("systemd-private-1f-quorate-node.service-Xy/tmp").await;
    for line in [format!("backup create {backups}"), format!("backup schedule --every 1h --to {backups}")] {
        cluster.cli(&line).await.fails(1, "systemd deletes");
    }
    cluster.cli("backup create beside").await.expect(0);
}

#[tokio::test]
#[ignore = "needs root"]
async fn on_a_node_a_backup_fails_if_it_is_not_at_its_path() {
    let (cluster, backups) = start("elsewhere").await;
    cluster.server("S1").admin(&format!("backup create {backups}")).await.fails(1, "is not here");
}
