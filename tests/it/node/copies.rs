//! Copies of data directories, and second clusters among the peers. The simulator adds the restarts.

use quorate_harness::cli;

use super::peers::{addresses, as_user, command, log_in, machines, start, until_waits};
use super::{ALL, until_settled};

#[tokio::test]
async fn copied_directories_start_only_when_a_person_confirms_their_peers() {
    let original = machines().await;
    start(&original, &ALL, &[]);
    let id = until_settled(original.server("S1")).await.cluster_id.clone();
    original.kill9_all();
    let copy = machines().await;
    for name in ALL {
        let copied = cli::command("cp")
            .arg("-aT")
            .args([&original.server(name).data, &copy.server(name).data])
            .status();
        assert!(copied.unwrap().success());
    }
    let peers = addresses(&copy, &ALL);
    // A refusal must not store the new addresses.
    for flags in [&[][..], &[], &["--confirm-move", &addresses(&original, &ALL)]] {
        cli::run(command(&copy, "S1", flags)).await.fails(2, "--confirm-move");
    }
    // Without an entry for this machine in the list, the node keeps its stored address.
    let mut unchanged = original.server("S1").node(&["--peers", &peers]);
    unchanged.current_dir(copy.dir()).env("QUORATE_SECRET_FILE", "secret");
    cli::run(unchanged).await.fails(2, "--confirm-move");
    start(&copy, &ALL, &["--confirm-move", &peers]);
    assert_eq!(until_settled(copy.server("S1")).await.cluster_id, id);
}

#[tokio::test]
async fn an_empty_node_that_hears_of_two_clusters_joins_neither() {
    let cluster = machines().await;
    for name in ["S1", "S2"] {
        start(&cluster, &[name], &["--peers", &addresses(&cluster, &[name])]);
        cluster.server(name).soon("health --ready").await;
    }
    start(&cluster, &["S3"], &[]);
    until_waits(cluster.server("S3"), "the wrong cluster").await;
    cluster.kill9("S2");
    cluster.server("S3").soon("health --ready").await;
    log_in(&cluster).await;
    as_user(&cluster, "cluster members").await.expect(0).says("S3");
}
