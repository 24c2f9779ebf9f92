//! Tests of watches.

use super::*;

#[tokio::test]
async fn a_watch_continues_on_another_server_without_missing_or_repeated_events() {
    let first = on("/v1/watch", || {
        Act::Events(vec![
            ": hello\n\n",
            "id: 41.0\nevent: hits\ndata: {\"value\":1}\n\n",
            "id: 42.0\nevent: hits\nda",
            "ta: {\"value\":2}\n\n",
            "id: 43.0\nevent: hits\ndata: {\"val",
        ])
    })
    .await;
    let second = Stub::start(|seen| match (seen.path.as_str(), seen.last_event_id.as_deref()) {
        ("/v1/watch", Some("42.0")) => Act::Events(vec![
            "id: 42.0\nevent: hits\ndata: {\"value\":2}\n\n",
            "id: 43.0\nevent: hits\ndata: {\"value\":3}\n\nid: 43.1\nevent: hits\ndata: {\"value\":4}\n\n",
        ]),
        ("/v1/watch", _) => Act::Reply(410, json!({"code": "compacted", "detail": "gone", "oldest": "90.2"})),
        _ => usual(seen),
    })
    .await;
    let client = client(&[first.url(), nobody(), second.url()]).build().unwrap();
    let mut watch = client.watch("counter", &["hits"], Some(Position::after(40)));
    let mut seen = Vec::new();
    for _ in 0..4 {
        let event = watch.next().await.unwrap();
        assert_eq!(event.topic, "hits");
        seen.push((event.position.to_string(), event.data["value"].as_i64().unwrap()));
    }
    let expected = [("41.0", 1), ("42.0", 2), ("43.0", 3), ("43.1", 4)];
    assert_eq!(seen, expected.map(|(position, value)| (position.to_owned(), value)));
    assert_eq!(first.seen("/v1/watch")[0].query, "service=counter&topic=hits&from=40");
    assert_eq!(first.seen("/v1/watch")[0].last_event_id, None);

    // Later, no server keeps the events any more.
    let error = loop {
        match watch.next().await {
            Ok(event) => assert!(event.position > Position { revision: 43, event: Some(1) }, "{event:?}"),
            Err(error) => break error,
        }
    };
    assert_eq!(
        (error.code(), error.refused().unwrap().oldest),
        (Some("compacted"), Some("90.2".parse().unwrap()))
    );
}

#[tokio::test]
async fn a_watch_from_now_reads_the_revision_before_it_connects() {
    let server = on("/v1/watch", || Act::Events(vec!["id: 41.0\nevent: a\ndata: 1\n\n"])).await;
    let client = client(&[server.url()]).build().unwrap();
    let mut watch = client.watch("counter", &[], None);
    assert_eq!(watch.next().await.unwrap().position.to_string(), "41.0");
    assert_eq!(server.seen("/v1/watch")[0].query, "service=counter&from=40");
}

#[tokio::test]
async fn a_watch_from_now_needs_no_permission_for_counters() {
    let server = Stub::start(|seen| match seen.path.as_str() {
        "/v1/counter/get" => problem(403, "forbidden", "not_applied"),
        "/v1/cluster" => {
            let servers = [("S1", json!(48)), ("S2", json!(50)), ("S3", json!(null))];
            let servers = servers.map(|(name, revision)| json!({"name": name, "revision": revision}));
            Act::Reply(200, json!({ "servers": servers }))
        }
        "/v1/watch" => Act::Events(vec!["id: 51.0\nevent: all\ndata: 1\n\n"]),
        _ => usual(seen),
    })
    .await;
    let client = client(&[server.url()]).build().unwrap();
    client.watch("chat", &[], None).next().await.unwrap();
    assert_eq!(server.seen("/v1/watch")[0].query, "service=chat&from=50");
}

/// While there are only events of other topics, servers send the position without an event. A watch
/// that continues from an old position might be too late.
#[tokio::test]
async fn a_quiet_watch_continues_from_the_last_position_that_it_received() {
    let first =
        on("/v1/watch", || Act::Events(vec!["id: 41.0\nevent: hits\ndata: 1\n\n", "id: 60\n\n"])).await;
    let second = on("/v1/watch", || Act::Events(vec!["id: 61.0\nevent: hits\ndata: 2\n\n"])).await;
    let client = client(&[first.url(), second.url()]).build().unwrap();
    let mut watch = client.watch("counter", &["hits"], Some(Position::after(40)));
    assert_eq!(watch.next().await.unwrap().position.to_string(), "41.0");
    assert_eq!(watch.next().await.unwrap().position.to_string(), "61.0");
    assert_eq!(second.seen("/v1/watch")[0].last_event_id.as_deref(), Some("60"));
}

#[tokio::test]
async fn a_prefix_watch_fails_on_a_server_that_does_not_know_prefixes() {
    let old = Stub::start(|_| problem(400, "bad_request", "not_applied")).await;
    let client = client(&[old.url()]).build().unwrap();
    let error = client.watch_prefix("counter", "a/", Some(Position::after(40))).next().await.unwrap_err();
    assert_eq!(error.code(), Some("bad_request"));
    let queries: Vec<_> = old.seen("/v1/watch").into_iter().map(|seen| seen.query).collect();
    assert_eq!(queries, ["service=counter&prefix=a%2F&from=40"]);
}
