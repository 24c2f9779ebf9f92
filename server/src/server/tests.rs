//! Tests of a server's start and shutdown.

use std::time::Duration;

use quorate_services::redis::Redis;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::{Server, ServerError};

#[tokio::test]
async fn a_handle_reports_the_status_and_what_delays_a_shutdown() {
    let dir = tempfile::tempdir().unwrap();
    let bound = Server::builder("S1", dir.path().join("S1")).bind().await.unwrap();
    bound.init_cluster().await.unwrap();
    let server = bound.start().await.unwrap();
    let status = server.status().unwrap().server;
    assert_eq!((&*status.name, status.url.as_deref()), ("S1", Some(server.url())));
    let address = server.url().trim_start_matches("http://");
    let mut client = TcpStream::connect(address).await.unwrap();
    let head = format!(
        "POST /v1/batch HTTP/1.1\r\nHost: {address}\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
    );
    client.write_all(head.as_bytes()).await.unwrap();
    // The server asks for the body, which the client never sends.
    client.read_exact(&mut [0; 12]).await.unwrap();
    let error = server.shutdown(Duration::from_millis(100)).await.unwrap_err();
    assert!(error.to_string().contains("waiting for the requests in progress"), "{error}");
}

#[tokio::test]
async fn the_redis_port_needs_all_its_services() {
    let dir = tempfile::tempdir().unwrap();
    let lacks = Server::builder("S1", dir.path()).service(Redis).redis_listen("127.0.0.1:0").bind().await;
    assert!(matches!(lacks, Err(ServerError::NoRedisService)));
}
