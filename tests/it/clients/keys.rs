//! The rules for `kv`, and for both ways to follow keys.

use quorate_client::{Client, Pipeline};
use quorate_harness::{Cluster, Setup};
use serde_json::{Map, Value, json};

use super::driver::{Drivers, Request, Settings, ok, refused};
use crate::support::until_applied;

async fn start() -> (Cluster, Drivers, Client) {
    let cluster = Cluster::start(1).await;
    let drivers = Drivers::start(&Settings::at(cluster.url("S1")));
    let writer = cluster.client().build().expect("a client");
    (cluster, drivers, writer)
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_key_is_one_whatever_its_kind() {
    let (_cluster, mut drivers, other) = start().await;
    for driver in &mut drivers.all {
        let [a, b] = ["a", "b"].map(|key| format!("{}/{key}", driver.name));
        let rows = json!([[a, "off"], [b, "7"]]);
        let expected = json!([null, true, false, false, true, "off", true, "7", false, rows, true, false]);
        assert_eq!(driver.value(Request::Keys).await["kinds"], expected, "{}", driver.name);
        assert_eq!(other.counter(b).add(1).await.expect("an add").value, 8);
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_write_with_a_revision_applies_only_to_the_key_that_was_read() {
    let (_cluster, mut drivers, _) = start().await;
    for driver in &mut drivers.all {
        let results = driver.value(Request::Keys).await["revisions"].take();
        let [first, second] = ["first", "second"].map(|write| results[write].as_u64().expect("a revision"));
        assert!(0 < first && first < second, "{}: {results}", driver.name);
        let expected = json!({
            "absent": null,
            "first": first,
            "read": {"value": "a", "mod_revision": first, "expires": true},
            "second": second,
            "stale_set": false,
            "conflict": {"value": "ab", "mod_revision": second},
            "kept": {"value": "ab", "mod_revision": second, "expires": true},
            "listed": [second],
            "deletes": [false, false, true],
            "deleted": null,
        });
        assert_eq!(results, expected, "{}", driver.name);
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_key_is_set_under_a_lock_only_while_that_is_held() {
    let (cluster, mut drivers, _) = start().await;
    for driver in &mut drivers.all {
        driver.value(Request::Lock { ttl_ms: 600_000 }).await;
        assert_eq!(driver.value(Request::FencedSet).await, true);
        until_applied(&cluster, "S1", "locks/force_release", json!({"name": driver.name})).await;
    }
    drivers.check(Request::FencedSet, refused("fenced")).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_key_that_changes_its_kind_is_never_reported_as_deleted() {
    let (_cluster, mut drivers, writer) = start().await;
    writer.kv().set("config/limit", 100).await.expect("a set");
    drivers.values(Request::Follow).await;
    drivers.check(Request::NextChanges, ok(json!({"config/limit": "100"}))).await;
    for value in ["off", "101"] {
        writer.kv().set("config/limit", value).await.expect("a set");
    }
    for driver in &mut drivers.all {
        let mut value = driver.value(Request::NextChanges).await["config/limit"].take();
        if value == "off" {
            value = driver.value(Request::NextChanges).await["config/limit"].take();
        }
        assert_eq!(value, "101", "{}", driver.name);
    }
    writer.kv().delete("config/limit").await.expect("a delete");
    drivers.check(Request::NextChanges, ok(json!({"config/limit": null}))).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_follower_outlasts_an_outage_at_its_start_and_gets_a_batch_together() {
    let cluster = Cluster::with(Setup { proxied: true, ..Setup::bare(1) }).await;
    let proxy = cluster.proxy("S1");
    let writer = cluster.client().build().expect("a client");
    // More keys and more bytes than one event of the watch has.
    let write = async |text: &str| {
        let all = Map::from_iter((0..700).map(|n| (format!("config/{n}"), text.repeat(500).into())));
        let mut batch = Pipeline::new();
        for (key, value) in &all {
            batch.kv().set(key, value.as_str().expect("a text"));
        }
        writer.execute(&batch).await.expect("the batch");
        Value::Object(all)
    };
    let first = write("a").await;
    let mut drivers = Drivers::start(&Settings { timeout_ms: Some(100), ..Settings::at(proxy.url()) });
    proxy.cut();
    drivers.values(Request::Follow).await;
    drivers.send(Request::NextChanges).await;
    // Several of the clients' time limits.
    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
    proxy.heal();
    drivers.expect("the first state", ok(first)).await;
    let second = write("b").await;
    drivers.check(Request::NextChanges, ok(second)).await;
}
