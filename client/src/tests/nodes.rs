//! Tests of requests for one named server, and of local calls.

use super::*;
use crate::{Group, LocalRequest};

/// Starts S1, which lists itself and the `others` as S2, S3 and so on. Returns a client of S1.
async fn cluster(others: &[String]) -> (Stub, Client) {
    let status = Document::default();
    let first = status
        .serve("/v1/cluster", |seen| match seen.path.as_str() {
            "/local/load" => Act::Reply(200, json!(1)),
            _ => usual(seen),
        })
        .await;
    let urls = [first.url()].into_iter().chain(others.iter().cloned());
    let servers: Vec<Value> =
        urls.zip(1..).map(|(url, n)| json!({"name": format!("S{n}"), "url": url})).collect();
    status.set(json!({"primary": "S1", "servers": servers}));
    let client = client(&[first.url()]).build().unwrap();
    (first, client)
}

#[tokio::test]
async fn requests_and_retries_go_only_to_the_named_server() {
    let lost = AtomicUsize::new(0);
    let second = Stub::start(move |seen| match seen.path.as_str() {
        "/v1/counter/add" if lost.fetch_add(1, Ordering::SeqCst) == 0 => Act::Lose,
        "/v1/watch" if seen.last_event_id.is_none() => Act::Events(vec!["id: 41.0\ndata: 1\n\n"]),
        "/v1/watch" => Act::Events(vec!["id: 42.0\ndata: 2\n\n"]),
        _ => usual(seen),
    })
    .await;
    let (first, client) = cluster(&[second.url()]).await;
    let node = client.group(Group::All).node("S2");
    let reply = node.counter("hits").add(5).await.unwrap();
    assert_eq!((reply.server, reply.attempts), (second.url(), 2));
    assert_eq!(node.counter("hits").get(ReadLevel::Linearizable).await.unwrap().server, second.url());
    let mut watch = node.watch("counter", &[], None);
    assert_eq!([watch.next().await.unwrap().data, watch.next().await.unwrap().data], [1, 2]);
    assert!(first.seen("/counter").is_empty() && first.seen("/watch").is_empty());
    assert_eq!(
        client.counter("hits").add(5).await.unwrap().server,
        first.url(),
        "other handles are unaffected"
    );
}

#[tokio::test]
async fn no_other_server_stands_in_for_the_named_one() {
    let primary = Stub::start(usual).await;
    let refusal = json!({"code": "not_primary", "outcome": "not_applied", "primary": primary.url()});
    let follower = always(move || Act::Reply(421, refusal.clone())).await;
    let (first, client) = cluster(&[follower.url(), nobody(), primary.url(), primary.url()]).await;
    for (name, cause) in [
        ("S2", "refused (not_primary)"),
        ("S3", "not applied: S3 cannot be reached"),
        ("S4", "S5 also advertises"),
        ("S9", "no server \"S9\"; its servers are: S1, S2, S3, S4, S5"),
    ] {
        let error = client.node(name).with_timeout(SHORT_TIMEOUT).counter("hits").add(5).await.unwrap_err();
        assert!(error.to_string().contains(cause) && !error.finds_no_server(), "{name}: {error}");
    }
    assert!(first.seen("/counter").is_empty() && primary.seen("/counter").is_empty());
}

#[tokio::test]
async fn a_local_call_to_all_servers_returns_each_result_and_is_not_retried() {
    let slow =
        Stub::start(|_| Act::After(Duration::from_millis(50), Box::new(Act::Reply(503, json!(2))))).await;
    let losing = Stub::start(|_| Act::Lose).await;
    let plain =
        Stub::start(|seen| Act::With("content-type", "application/problem+json", Box::new(usual(seen))))
            .await;
    let (first, client) = cluster(&[slow.url(), losing.url(), plain.url(), nobody()]).await;
    let request = LocalRequest::new("post", "/load?unit=ms").json(&json!({"deep": true})).unwrap();
    let results = client.call_local_all(&request).await.unwrap();
    assert_eq!(Vec::from_iter(results.keys()), ["S1", "S2", "S3", "S4", "S5"]);
    let reply = |name: &str| results[name].as_ref().map(|reply| (reply.status, reply.json::<u8>().unwrap()));
    assert_eq!((reply("S1").unwrap(), reply("S2").unwrap()), ((200, 1), (503, 2)));
    assert!(reply("S3").unwrap_err().is_unknown() && losing.seen("/local").len() == 1);
    assert_eq!(reply("S4").unwrap_err().code(), Some("not_found"));
    assert!(matches!(reply("S5"), Err(Error::NotApplied(_))));
    let seen = &first.seen("/local/load")[0];
    assert_eq!((&*seen.method, &*seen.query, seen.session), ("POST", "unit=ms", None));
    assert_eq!(seen.body, json!({"deep": true}));

    assert_eq!(client.node("S2").call_local(&request).await.unwrap().text(), "2");
    assert_eq!(client.call_local(&request).await.unwrap().text(), "1");
    for (method, route) in
        [("GET", "load"), ("GET", "/../v1/cluster"), ("GET", "/%2e%2e/x"), ("G T", "/load")]
    {
        let error = client.call_local(&LocalRequest::new(method, route)).await.unwrap_err();
        assert_eq!(error.code(), Some("bad_request"), "{method} {route}");
    }
}
