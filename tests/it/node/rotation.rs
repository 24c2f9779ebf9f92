//! A node is replaced between the two steps of `cluster ca rotate`.

use std::fs;
use std::time::Duration;

use quorate_harness::{Cluster, Server, Setup};
use quorate_tls::{ClusterKeys, Keyring};

use super::{ALL, until_settled};

fn keys(node: &Server) -> ClusterKeys {
    Keyring::open(&node.data).expect("readable keys").expect("keys").cluster_keys()
}

/// Gives S3 an empty disk, and makes it the primary.
async fn replace_primary(cluster: &Cluster) {
    let node = cluster.server("S3");
    cluster.wipe("S3");
    cluster.join("S3", "S1").await;
    node.soon("health --ready").await;
    until_settled(node).await;
    node.soon("cluster transfer S3").await;
}

#[tokio::test]
async fn a_node_that_has_joined_with_the_new_secret_finishes_the_rotation() {
    let mut cluster = Cluster::new(Setup { has_secret: true, ..Setup::nodes(3) }).await;
    cluster.use_preloaded_faults();
    cluster.launch().await;
    let [first, _, last] = ALL.map(|name| cluster.server(name));
    until_settled(first).await;
    first.soon("cluster ca rotate").await;
    let rotating = keys(first);

    replace_primary(&cluster).await;
    last.admin("cluster ca rotate --finish").await.fails(1, "earlier secret");

    let secret = cluster.run(&["node", "secret", "--data", &first.data.to_string_lossy()]).await.expect(0);
    fs::write(cluster.dir().join("cluster.secret"), secret.stdout).expect("a file");
    first.soon("cluster transfer S1").await;
    replace_primary(&cluster).await;
    last.soon("cluster ca rotate").await;
    assert_eq!(keys(first), rotating, "the first step was repeated with another CA");

    ALL.iter().for_each(|name| cluster.advance_clock(name, Duration::from_secs(120)));
    last.soon("cluster ca rotate --finish").await;
    for name in ALL {
        assert_eq!(keys(cluster.server(name)), rotating.without_earlier(), "{name}");
    }
}
