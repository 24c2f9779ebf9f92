//! HTTP/2 connections with very many requests, and clients that misuse them.

use std::time::Duration;

use axum::http::header::CONTENT_LENGTH;
use axum::http::{Method, Request};
use bytes::Bytes;
use futures_util::future::join_all;
use h2::client::{Builder, ResponseFuture, SendRequest};
use h2::{RecvStream, client};
use quorate_harness::wire::Connection;
use quorate_harness::{Cluster, PATIENCE};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;

/// The number of requests at the same time. A server accepts up to 1,024 on one connection.
const MANY: usize = 1_000;
const ADD: &[u8] = br#"{"name":"many","amount":1}"#;

/// Connects with these settings. The returned task ends when the connection is closed.
async fn connect(address: &str, settings: &Builder) -> (SendRequest<Bytes>, JoinHandle<bool>) {
    let stream = TcpStream::connect(address).await.expect("a connection");
    let (sender, connection) = settings.handshake(stream).await.expect("an HTTP/2 connection");
    (sender, tokio::spawn(async move { connection.await.is_ok() }))
}

/// Sends a request. Its response may be read later.
async fn send(
    sender: &SendRequest<Bytes>,
    method: Method,
    url: &str,
    body: &'static [u8],
) -> Result<ResponseFuture, h2::Error> {
    let request = Request::builder().method(method).uri(url).header(CONTENT_LENGTH, body.len());
    let mut sender = sender.clone().ready().await?;
    let (response, mut stream) = sender.send_request(request.body(()).expect("a request"), false)?;
    stream.send_data(Bytes::from_static(body), true)?;
    Ok(response)
}

async fn chunk(body: &mut RecvStream) -> Result<Option<Bytes>, h2::Error> {
    let Some(chunk) = body.data().await.transpose()? else { return Ok(None) };
    body.flow_control().release_capacity(chunk.len())?;
    Ok(Some(chunk))
}

/// Adds 1 to a counter. Returns the status and the body of the answer.
async fn add(sender: &SendRequest<Bytes>, url: &str) -> Result<(u16, Value), h2::Error> {
    let answer = send(sender, Method::POST, &format!("{url}/v1/counter/add"), ADD).await?.await?;
    let status = answer.status().as_u16();
    let (mut body, mut bytes) = (answer.into_body(), Vec::new());
    while let Some(chunk) = chunk(&mut body).await? {
        bytes.extend_from_slice(&chunk);
    }
    Ok((status, serde_json::from_slice(&bytes).expect("JSON")))
}

async fn sum(cluster: &Cluster) -> Value {
    let url = format!("{}/v1/counter/get?name=many", cluster.url("S1"));
    cluster.http.json(&url).await.expect("the counter")["value"].clone()
}

#[tokio::test]
async fn one_connection_carries_many_requests_and_a_watch() {
    let cluster = Cluster::start(1).await;
    let (address, url) = (cluster.server("S1").listen.address(), cluster.url("S1"));
    let (sender, _driver) = connect(&address, &client::Builder::new()).await;
    let watch = format!("{url}/v1/watch?service=counter&topic=many");
    let watch = send(&sender, Method::GET, &watch, b"").await.expect("sent").await.expect("a watch");
    for answer in join_all((0..MANY).map(|_| add(&sender, &url))).await {
        let (status, reply) = answer.expect("an answer");
        assert_eq!(status, 200, "{reply}");
    }
    assert_eq!(sum(&cluster).await, MANY);
    let event = chunk(&mut watch.into_body()).await.expect("events");
    assert!(event.is_some_and(|event| !event.is_empty()));

    let large = Request::builder().uri(format!("{url}/healthz")).header("large", "v".repeat(70_000));
    let mut ready = sender.clone().ready().await.expect("the connection is open");
    let (answer, _) = ready.send_request(large.body(()).expect("a request"), true).expect("sent");
    assert_eq!(answer.await.expect("an answer").status(), 431);
    cluster.check_serves().await;
}

/// Without a session, a client cannot safely repeat a request. So a shutdown must not leave it with
/// unknown outcomes.
#[tokio::test]
async fn a_stopping_server_answers_all_accepted_http2_requests() {
    // On a busy machine, the clients may pause for so long that the server closes their idle connection.
    for _ in 0..3 {
        if stop_under_load().await {
            return;
        }
    }
    panic!("the server closed the connection without GOAWAY");
}

/// Checks that a stopping server answers each add that it applies. Returns whether it also told all
/// clients that it had not processed their last request.
async fn stop_under_load() -> bool {
    let cluster = Cluster::start(1).await;
    let (address, url) = (cluster.server("S1").listen.address(), cluster.url("S1"));
    let (sender, _driver) = connect(&address, &client::Builder::new()).await;
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..16 {
        let (sender, url) = (sender.clone(), url.clone());
        clients.spawn(async move {
            let mut added = 0;
            loop {
                match add(&sender, &url).await {
                    Ok((200, _)) => added += 1,
                    Ok((_, problem)) => {
                        assert_eq!(problem["outcome"], "not_applied", "{problem}");
                    }
                    Err(error) => return (added, error),
                }
            }
        });
    }
    cluster
        .until("the load has begun", async || {
            let value = sum(&cluster).await;
            if value.as_i64() > Some(300) { Ok(()) } else { Err(format!("{value} adds")) }
        })
        .await;
    assert_eq!(cluster.terminate("S1").await.code(), Some(0));
    let ends = clients.join_all().await;
    let added: usize = ends.iter().map(|(added, _)| added).sum();
    cluster.restart("S1").await;
    assert_eq!(sum(&cluster).await, added, "the counter must equal the acknowledged adds");
    ends.iter().all(|(_, error)| error.is_go_away())
}

/// The client reads the connection, but never allows the server to send more of a response. The
/// server must close the connection after a while, to free the memory of the responses.
#[tokio::test]
async fn an_http2_client_that_accepts_no_responses_is_disconnected() {
    let cluster = Cluster::start(1).await;
    let (address, url) = (cluster.server("S1").listen.address(), cluster.url("S1"));
    let text = json!({"text": "x".repeat(250_000)});
    let stored = cluster.http.post(&format!("{url}/v1/register/set"), &text).await.expect("a reply");
    assert_eq!(stored.status, 200);
    let mut open = Vec::new();
    for window in [0, 1] {
        let (sender, driver) = connect(&address, client::Builder::new().initial_window_size(window)).await;
        let mut answers = Vec::new();
        for _ in 0..64 {
            let get = send(&sender, Method::GET, &format!("{url}/v1/register/get"), b"").await;
            answers.push(get.expect("sent").await.expect("the head of an answer"));
        }
        open.push((window, sender, driver, answers));
    }
    for (window, _sender, driver, _answers) in open {
        // The server waits longer for a client that has accepted a part of a response.
        let closed = tokio::time::timeout(PATIENCE * 2, driver).await;
        assert!(closed.is_ok(), "the connection with the window {window} is still open");
    }
    cluster.check_serves().await;
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, content: &[u8]) -> Vec<u8> {
    let length = u32::try_from(content.len()).expect("a short frame").to_be_bytes();
    [&length[1..], &[kind, flags], &stream.to_be_bytes(), content].concat()
}

/// A client sends requests and cancels each at once ("rapid reset"). So it never reaches the
/// maximum number of requests, but the server has to begin each of them.
#[tokio::test]
async fn an_http2_client_that_cancels_all_requests_is_disconnected() {
    let cluster = Cluster::start(1).await;
    let mut client = Connection::open(&cluster.server("S1").listen.address()).await.expect("a connection");
    let settings = frame(4, 0, 0, &[]);
    client.send(&[b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &settings[..]].concat()).await.expect("sent");
    // `GET http://localhost/`, by numbers from the static table and one text.
    let head = [&[0x82, 0x86, 0x84, 0x01, 9][..], b"localhost"].concat();
    let mut next = 1;
    cluster
        .until("the server closes the connection", async || {
            let mut frames = Vec::new();
            // More than a client can have in progress.
            for _ in 0..2 * MANY {
                frames.extend(frame(1, 5, next, &head));
                frames.extend(frame(3, 0, next, &8_u32.to_be_bytes()));
                next += 2;
            }
            match client.send(&frames).await {
                Ok(()) => Err("the connection is still open".to_owned()),
                Err(_) => Ok(()),
            }
        })
        .await;
    cluster.check_serves().await;
}

#[tokio::test]
async fn requests_that_are_cancelled_during_a_stall_leave_the_connection_open() {
    let cluster = Cluster::start(1).await;
    let (address, url) = (cluster.server("S1").listen.address(), cluster.url("S1"));
    let (sender, _driver) = connect(&address, &client::Builder::new()).await;
    add(&sender, &url).await.expect("an answer");
    cluster.pause("S1");
    let mut waiting = Vec::new();
    for _ in 0..200 {
        waiting.push(send(&sender, Method::GET, &format!("{url}/healthz"), b"").await.expect("sent"));
    }
    // Each pause lets the connection's task write its frames.
    tokio::time::sleep(Duration::from_millis(100)).await;
    drop(waiting);
    tokio::time::sleep(Duration::from_millis(100)).await;
    cluster.resume("S1");
    assert_eq!(add(&sender, &url).await.expect("the connection is open").0, 200);
}
