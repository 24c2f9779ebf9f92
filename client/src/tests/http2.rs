//! Tests of clients that have many requests in flight, and may use HTTP/2 for them.

use futures_util::future::join_all;

use super::*;

/// Enough requests in flight for HTTP/2.
const MANY: usize = 32;

/// Reads a counter many times at once.
async fn read(client: &Client) {
    let counter = client.counter("hits");
    for answer in join_all((0..MANY).map(|_| counter.get(ReadLevel::Linearizable))).await {
        assert_eq!(answer.unwrap().value, 5);
    }
}

/// Reads until the server has seen a request to `path` over HTTP/2.
async fn read_until_http2(client: &Client, server: &Stub, path: &str) {
    for _ in 0..10_000 {
        if server.seen(path).iter().any(|seen| seen.is_http2) {
            return;
        }
        read(client).await;
    }
    panic!("the client never used HTTP/2");
}

#[tokio::test]
async fn many_requests_in_flight_use_http2_if_the_server_speaks_it() {
    let server = Stub::start(usual).await;
    let client = client(&[server.url()]).build().unwrap();
    for _ in 0..MANY {
        client.counter("hits").get(ReadLevel::Linearizable).await.unwrap();
    }
    assert!(!server.seen("").iter().any(|seen| seen.is_http2), "there was one request at a time");
    read_until_http2(&client, &server, "/counter/get").await;
    server.forget();
    read(&client).await;
    client.counter("hits").add(5).await.unwrap();
    assert!(server.seen("/v1/counter").iter().all(|seen| seen.is_http2));
}

#[tokio::test]
async fn a_server_without_http2_gets_http1_and_is_not_asked_again() {
    let server = Stub::start(|seen| if seen.is_http2 { Act::Lose } else { usual(seen) }).await;
    let client = client(&[server.url()]).build().unwrap();
    read_until_http2(&client, &server, "/healthz").await;
    for _ in 0..3 {
        read(&client).await;
    }
    let over_http2: Vec<Seen> = server.seen("").into_iter().filter(|seen| seen.is_http2).collect();
    assert!(over_http2.len() == 1 && over_http2[0].path == "/healthz", "{over_http2:?}");
}

/// The retry uses a new HTTP/1.1 connection, because only that can show that the server is gone.
#[tokio::test]
async fn after_a_reply_was_lost_over_http2_the_retry_uses_http1() {
    let server = Stub::start(|seen| match seen.path.as_str() {
        "/v1/counter/add" if seen.is_http2 => Act::Lose,
        _ => usual(seen),
    })
    .await;
    let client = client(&[server.url()]).build().unwrap();
    read_until_http2(&client, &server, "/counter/get").await;
    assert_eq!(client.counter("hits").add(5).await.unwrap().attempts, 2);
    let adds = server.seen("/counter/add");
    assert_eq!([adds[0].is_http2, adds[1].is_http2], [true, false]);
    assert_eq!((adds[0].sequence, &adds[0].body), (adds[1].sequence, &adds[1].body));
}

#[tokio::test]
async fn a_lost_reply_over_http2_leaves_the_outcome_unknown_without_a_session() {
    let server = on("/v1/counter/add", || Act::Lose).await;
    let client = client(&[server.url()]).session(SessionMode::Off).build().unwrap();
    read_until_http2(&client, &server, "/counter/get").await;
    assert!(client.counter("hits").add(5).await.unwrap_err().is_unknown());
    let adds = server.seen("/counter/add");
    assert!(adds.len() == 1 && adds[0].is_http2, "{adds:?}");
}
