//! The servers of a secured cluster: how they join, return and refuse strangers.

use quorate_harness::cli::quorate;
use quorate_harness::{Cluster, Server, Setup};

#[tokio::test]
async fn three_secured_servers_replace_a_lost_one_and_refuse_strangers() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::default() }).await;
    let client = cluster.client().build().unwrap();
    let hits = client.counter("hits");
    hits.add(5).await.unwrap();

    // A wiped server needs the token again, and gets new keys.
    let lost = cluster.primary().await;
    cluster.wipe(&lost);
    assert_eq!(hits.add(1).await.unwrap().value, 6);
    cluster.start_server(&lost);
    cluster.settle(&lost).await;

    // Without a token, a server gets no further than the TLS handshake.
    let dir = tempfile::tempdir().unwrap();
    let stranger = Server::new("S9", dir.path());
    stranger.serve(&cluster.server("S1").peer.address(), &[]);
    stranger.until_says("needs a token (--token-file)").await;
    cluster.until_logged("S1", "the other side does not use TLS").await;
    drop(stranger);

    cluster.kill9_all();
    cluster.restart_all().await;
    assert_eq!(hits.add(1).await.unwrap().value, 7);
    cluster.equal_hashes().await;

    // All servers have the same authority.
    let show = async |name: &str| {
        let data = cluster.server(name).data.display().to_string();
        quorate(["cluster", "ca", "show", "--data", &data]).await.expect(0).stdout
    };
    assert_eq!(show("S1").await, show(&lost).await);
}

#[tokio::test]
async fn a_server_does_not_serve_other_machines_without_security() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("S1").display().to_string();
    let addresses = ["--listen", "0.0.0.0:0", "--advertise", "http://host:1", "--peer-listen", "127.0.0.1:0"];
    let run =
        quorate([&["server", "--name", "S1", "--data", &data], &addresses[..]].concat()).await.expect(2);
    assert!(run.stderr.contains("--listen") && run.stderr.contains("--insecure"), "{run:?}");
}

/// Flags for a secured cluster do not secure a server that has joined another one.
#[tokio::test]
async fn a_token_does_not_permit_a_plain_server_to_serve_other_machines() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("identity.json"), "{}").unwrap();
    let data = dir.path().display().to_string();
    let server = ["server", "--name", "S1", "--data", &data, "--token-file", "join.token"];
    let ports = ["--peer-listen", "127.0.0.1:0", "--listen", "0.0.0.0:0", "--advertise", "http://host:1"];
    let gfd = ["gfd", "--listen", "0.0.0.0:0", "--identity", &data];
    for words in [[&server[..], &ports].concat(), gfd.to_vec()] {
        quorate(words).await.expect(2).complains(&["not secured", "--insecure"]);
    }
}

/// These ports have no encryption and ask for no token, also in a secured cluster.
#[tokio::test]
async fn ports_without_tls_do_not_serve_other_machines() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("secrets"), "").unwrap();
    let data = dir.path().display().to_string();
    let server = ["server", "--name", "S1", "--data", &data, "--listen", "127.0.0.1:0"];
    let ports = ["--peer-listen", "127.0.0.1:0", "--text-listen", "0.0.0.0:0", "--insecure"];
    quorate([&server[..], &ports].concat()).await.expect(2).complains(&["--text-listen", "loopback"]);
    let run = quorate(["exchange", "front", "--listen", "0.0.0.0:0"]).await.expect(2);
    assert!(run.stderr.contains("--listen") && run.stderr.contains("--insecure"), "{run:?}");
}
