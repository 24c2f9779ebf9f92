//! Tests of a server's start and shutdown.

use std::time::Duration;

use quorate_services::counter::Counter;
use quorate_services::redis::Redis;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

use super::{Server, ServerError};
use crate::tests::await_ready;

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
async fn redis_commands_are_refused_until_all_members_have_their_service() {
    let dir = tempfile::tempdir().unwrap();
    let builder = |name: &str| Server::builder(name, dir.path().join(name)).service(Counter);
    let first = builder("S1").bind().await.unwrap();
    first.init_cluster().await.unwrap();
    let first = first.start().await.unwrap();
    let lacks = builder("S2").redis_listen("127.0.0.1:0").bind().await;
    assert!(matches!(lacks, Err(ServerError::NoRedisService)));
    let second = builder("S2").service(Redis).redis_listen("127.0.0.1:0").join([first.peer().to_owned()]);
    let second = second.bind().await.unwrap();
    let address = second.redis_listeners.ports().redis.unwrap();
    let second = second.start().await.unwrap();
    await_ready(&second).await;
    let mut client = BufReader::new(TcpStream::connect(address).await.unwrap());
    client.write_all(b"INCR n\r\nEXISTS n\r\n").await.unwrap();
    let (mut refused, mut exists) = (String::new(), String::new());
    client.read_line(&mut refused).await.unwrap();
    client.read_line(&mut exists).await.unwrap();
    assert!(refused.starts_with("-LOADING the service \"redis\" cannot be used yet"), "{refused}");
    assert!(refused.contains("S1 runs a program that lacks this service"), "{refused}");
    assert_eq!(exists, ":0\r\n");
    second.shutdown(Duration::from_secs(20)).await.unwrap();
    first.shutdown(Duration::from_secs(20)).await.unwrap();
}
