//! Watches that continue on another server after a failure. Each event must arrive exactly once, in
//! order.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::time::Duration;

use eventsource_stream::Eventsource as _;
use futures_util::{Stream, StreamExt as _};
use quorate_client::{Position, Watch};
use quorate_harness::load::Acknowledged;
use quorate_harness::relay::{Mode, Relay};
use quorate_harness::{Cluster, Load, PATIENCE};
use serde_json::json;
use tokio::time::timeout;

use crate::support::until_applied;

const CLIENTS: usize = 6;
const COUNTERS: [&str; 2] = ["hits", "stock"];
const SWING: u64 = 100;

/// An event of a counter: revision, name, value.
type Seen = (u64, String, i64);

/// The events that the acknowledged adds have caused, ordered by revision.
fn expected(acknowledged: &Acknowledged) -> Vec<Seen> {
    let adds = acknowledged.iter().flat_map(|(name, added)| added.iter().map(move |add| (name, add.reply)));
    let by_revision: BTreeMap<u64, Seen> =
        adds.map(|(name, reply)| (reply.revision, (reply.revision, name.clone(), reply.value))).collect();
    by_revision.into_values().collect()
}

#[track_caller]
fn assert_same(seen: &[Seen], expected: &[Seen], whose: &str) {
    for at in 0..seen.len().max(expected.len()) {
        assert_eq!(seen.get(at), expected.get(at), "event {at} of {whose}");
    }
}

/// Reads events until one has the topic `end`.
async fn collect(mut watch: Watch, end: &'static str) -> Vec<Seen> {
    let mut seen = Vec::new();
    loop {
        let event = timeout(PATIENCE, watch.next()).await.expect("an event in time").expect("an event");
        if event.topic == end {
            return seen;
        }
        let value = event.data["value"].as_i64().expect("the value in the event's data");
        seen.push((event.position.revision, event.topic, value));
    }
}

type Events = Pin<Box<dyn Stream<Item = eventsource_stream::Event>>>;

/// Opens a stream of events on `server`, after the event with this id. The stream ends with the
/// connection.
async fn stream(cluster: &Cluster, server: &str, last_event_id: Option<&str>) -> Events {
    let from = if last_event_id.is_none() { "&from=0" } else { "" };
    let url = format!("{}/v1/watch?service=counter{from}", cluster.url(server));
    let open = async || cluster.http.stream(&url, last_event_id).await;
    let events = cluster.until(&format!("{server} streams events"), open).await.bytes_stream().eventsource();
    let events = events.take_while(|event| std::future::ready(event.is_ok()));
    Box::pin(events.filter_map(|event| std::future::ready(event.ok().filter(|event| !event.id.is_empty()))))
}

fn seen(event: &eventsource_stream::Event) -> Seen {
    let position: Position = event.id.parse().expect("an event's id");
    assert_eq!(position.event, Some(0), "a counter's command has one event: {event:?}");
    let data: serde_json::Value = serde_json::from_str(&event.data).expect("an event's data");
    (position.revision, event.event.clone(), data["value"].as_i64().expect("a value"))
}

/// Each server is killed once, so every watch loses its server, and one kill hits the primary.
///
/// Unlike the library, a plain client does not filter repeated events. It only sends the id of its
/// last event when it connects again. So it shows that the servers neither skip nor repeat events.
#[tokio::test]
async fn watches_miss_and_repeat_no_event_while_servers_are_killed() {
    let cluster = Cluster::for_failover().await;
    let watches = [0, 1, 2].map(|first| {
        // Each client of the library begins with another server.
        let servers = cluster.urls().into_iter().cycle().skip(first).take(3);
        let client = cluster.client().servers(servers).build().expect("a client");
        tokio::spawn(collect(client.watch("counter", &[], Some(Position::after(0))), "end"))
    });
    let load = Load::start(CLIENTS, &COUNTERS, &cluster.client());
    let mut all = Vec::new();
    let mut last: Option<String> = None;
    for name in cluster.names() {
        let mut events = stream(&cluster, &name, last.as_deref()).await;
        for _ in 0..SWING {
            let event = timeout(PATIENCE, events.next()).await.expect("an event in time").expect("an event");
            all.push(seen(&event));
            last = Some(event.id);
        }
        cluster.kill9(&name);
        // Events that were already on their way still arrive.
        while let Some(event) = timeout(PATIENCE, events.next()).await.expect("the end of the stream") {
            all.push(seen(&event));
            last = Some(event.id);
        }
        load.progress(&cluster, SWING).await;
        cluster.restart(&name).await;
    }
    let expected = expected(&load.verify(&cluster).await);
    let primary = cluster.primary().await;
    let mut events = stream(&cluster, &primary, last.as_deref()).await;
    while all.len() < expected.len() {
        let event = timeout(PATIENCE, events.next()).await.expect("an event in time").expect("an event");
        all.push(seen(&event));
    }
    assert_same(&all, &expected, "the plain client");
    // No further events follow.
    let more = timeout(Duration::from_millis(300), events.next()).await;
    assert!(more.is_err(), "one event too many: {more:?}");
    cluster.client().build().expect("a client").counter("end").add(1).await.expect("the last event");
    for watch in watches {
        assert_same(&watch.await.expect("a watch has failed, see above"), &expected, "the library");
    }
    cluster.equal_hashes().await;
}

/// The last server of a client may have been ahead of this one. So a position is refused only if
/// the primary has not reached it either.
#[tokio::test]
async fn a_watch_can_begin_after_a_revision_that_this_server_has_not_reached() {
    let cluster = Cluster::start(3).await;
    let (primary, backup) = (cluster.primary().await, cluster.backup().await);
    let add = format!("{}/v1/counter/add", cluster.url(&primary));
    let watch = |revision: u64| format!("{}/v1/watch?from={revision}", cluster.url(&backup));
    let mut revision = 0;
    for _ in 0..20 {
        let added = cluster.http.post(&add, &json!({"amount": 1})).await.expect("an answer");
        revision = added.json()["revision"].as_u64().expect("a revision");
        cluster.http.stream(&watch(revision), None).await.expect("a watch that waits for the revision");
    }
    let future = watch(revision + 1_000);
    let refused = cluster.http.get(&future).await.expect("an answer");
    assert_eq!(refused.status, 400, "{refused:?}");
    assert!(refused.body.contains("the cluster is only at revision"), "{refused:?}");

    // Without a quorum, nobody can check the position.
    for name in cluster.names().iter().filter(|name| **name != backup) {
        cluster.kill9(name);
    }
    let refused = cluster.http.get(&future).await.expect("an answer");
    assert_eq!(refused.status, 503, "{refused:?}");
}

/// Without a retention, the cluster keeps about 16,000 events. A watch of a quiet topic must survive more
/// events of other topics, as long as it misses none of its own.
#[tokio::test]
async fn a_watch_of_a_quiet_topic_keeps_its_place() {
    let cluster = Cluster::start(3).await;
    cluster.set("event-retention", "0s").await;
    let primary = cluster.primary().await;
    let added = until_applied(&cluster, &primary, "counter/add", json!({"name": "quiet", "amount": 1})).await;
    let revision = added["revision"].as_u64().expect("a revision");
    let batch = json!(vec![json!({"counter": {"add": {"name": "busy", "amount": 1}}}); 1_000]);
    for _ in 0..18 {
        until_applied(&cluster, &primary, "batch", batch.clone()).await;
    }
    cluster.equal_hashes().await;
    let mut watches = Vec::new();
    for name in cluster.names() {
        let watch = |topic: &str| {
            format!("{}/v1/watch?service=counter&topic={topic}&from={revision}.0", cluster.url(&name))
        };
        assert_eq!(cluster.http.get(&watch("busy")).await.expect("an answer").status, 410);
        watches.push(cluster.http.stream(&watch("quiet"), None).await.expect("a watch"));
    }
    // Each server soon sends the current position, so that the client need not return to an old one.
    for watch in &mut watches {
        let sent = timeout(PATIENCE, watch.chunk()).await.expect("a sign of life").expect("a chunk");
        let sent = String::from_utf8(sent.expect("an open watch").to_vec()).expect("text");
        let id = sent.strip_prefix("id: ").and_then(|rest| rest.trim_end().parse::<u64>().ok());
        assert!(id.is_some_and(|id| id >= revision + 18_000), "{sent:?}");
    }
}

#[tokio::test]
async fn without_discovery_a_watch_stays_at_the_given_address() {
    let cluster = Cluster::start(1).await;
    cluster.cli("client add 1").await.expect(0);
    let alias = Relay::start(&cluster.server("S1").listen, Mode::Connections).await;
    let watch = format!("client watch --from 0 --count 1 --servers {}", alias.url());
    for (flags, code) in [("--no-discover", 0), ("--to S1", 0), ("--to S1 --no-discover", 1)] {
        cluster.cli(&format!("{watch} {flags}")).await.expect(code);
    }
}

/// The events of other keys do not end a watch of a prefix whose client was away.
#[tokio::test]
async fn a_watch_of_a_prefix_resumes_after_many_other_events() {
    let cluster = Cluster::start(3).await;
    // The test may be slow.
    cluster.set("event-retention", "1h").await;
    let primary = cluster.primary().await;
    let add = async |name: &str| {
        until_applied(&cluster, &primary, "counter/add", json!({"name": name, "amount": 1})).await
    };
    let revision = add("quiet/a").await["revision"].as_u64().expect("a revision");
    add("quiet/b").await;
    let batch = json!(vec![json!({"counter": {"add": {"name": "busy", "amount": 1}}}); 1_000]);
    for _ in 0..20 {
        until_applied(&cluster, &primary, "batch", batch.clone()).await;
    }
    cluster.kill9_all();
    cluster.restart_all().await;
    let client = cluster.client().build().expect("a client");
    let mut watch = client.watch_prefix("counter", "quiet/", Some(Position::after(revision)));
    assert_eq!(timeout(PATIENCE, watch.next()).await.expect("an event").expect("no gap").topic, "quiet/b");
}
