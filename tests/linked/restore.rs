//! An embedded server restores its own backups.

use std::time::Duration;

use quorate_client::Client;
use quorate_harness::Port;
use quorate_harness::cli::quorate;
use quorate_server::{Handle, Server};
use quorate_services::counter::Counter;

const PATIENCE: Duration = Duration::from_secs(60);

async fn add_one(server: &Handle) -> i64 {
    let client = Client::builder().servers([server.url()]).build().expect("a client");
    client.with_timeout(PATIENCE).counter("hits").add(1).await.expect("a reply").value
}

#[tokio::test]
async fn an_embedded_server_restores_one_backup_or_the_newest() {
    let dir = tempfile::tempdir().unwrap();
    let builder = |data: &str| Server::builder("S1", dir.path().join(data)).service(Counter).disk_reserve(0);
    let bound = builder("original").bind().await.unwrap();
    bound.init_cluster().await.unwrap();
    let server = bound.start().await.unwrap();
    let location = dir.path().join("backups").display().to_string();
    let servers = format!("--servers={}", server.url());
    let mut backups = Vec::new();
    for _ in 0..2 {
        add_one(&server).await;
        let created = quorate(["backup", "create", &location, &servers]).await.expect(0);
        backups.push(created.stdout.trim().to_owned());
    }
    server.shutdown(PATIENCE).await.unwrap();

    for (data, source, keep_tokens, value) in [("one", &backups[0], true, 1), ("newest", &location, false, 2)]
    {
        let [listen, peer] = [Port::reserve(), Port::reserve()];
        let builder = builder(data).listen(listen.address()).peer_listen(peer.address());
        builder.restore_backup(&format!("{source}-missing"), keep_tokens).await.unwrap_err();
        builder.restore_backup(source, keep_tokens).await.unwrap();
        builder.restore_backup(source, keep_tokens).await.expect_err("the directory has data");
        let server = builder.bind().await.unwrap().start().await.unwrap();
        assert_eq!(add_one(&server).await, value + 1);
        server.shutdown(PATIENCE).await.unwrap();
    }
}
