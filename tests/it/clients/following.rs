//! A follower is current, or it knows that it is not. The same for watches, mirrors, waits and lists.

use std::time::{Duration, Instant};

use quorate_client::{Client, Pipeline};
use quorate_harness::relay::{Mode, Relay};
use quorate_harness::{Cluster, until};
use quorate_services::keys::Expiry;
use quorate_services::kv::Set;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::driver::{Drivers, Outcome, Request, Settings, ok};

const FLAG: &str = "config/flag";

async fn start(servers: usize, timeout_ms: u64) -> (Cluster, Drivers, Client) {
    let cluster = Cluster::start(servers).await;
    let drivers =
        Drivers::start(&Settings { timeout_ms: Some(timeout_ms), ..Settings::at(cluster.url("S1")) });
    let writer = cluster.client().build().expect("a client");
    (cluster, drivers, writer)
}

/// Runs `work` while another client writes the batches of `batch`, one after the other.
async fn while_writing(writer: &Client, batch: impl Fn(u64) -> Pipeline, work: impl Future<Output = ()>) {
    let write = async {
        for round in 1.. {
            writer.execute(&batch(round)).await.expect("a batch");
        }
    };
    tokio::select! {
        () = write => {}
        () = work => {}
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn without_a_quorum_each_kind_of_watch_fails_and_continues_afterwards() {
    let (cluster, mut drivers, writer) = start(3, 3_000).await;
    let revision = writer.kv().put(Set::new(FLAG, "on")).await.expect("a set").expect("a revision");
    drivers.values(Request::Watch { after: revision }).await;
    drivers.values(Request::FollowWithin { max_silence_ms: 3_000 }).await;
    drivers.check(Request::NextChanges, ok(json!({FLAG: "on"}))).await;
    drivers.values(Request::Mirror { max_silence_ms: 3_000 }).await;
    for name in drivers.names() {
        writer.counter(name).add(1).await.expect("an add");
    }
    drivers.check(Request::Next, ok(1)).await;

    cluster.kill9("S2");
    cluster.kill9("S3");
    let wait = Request::WaitForKey { after: revision, timeout_ms: 600_000 };
    for request in [Request::Next, Request::NextChanges, wait, Request::Mirrored] {
        drivers.check(request, Outcome::NotApplied).await;
    }
    for age_ms in drivers.values(Request::FollowAge).await {
        assert!(age_ms.as_f64().expect("an age") >= 3_000.0, "{age_ms}");
    }

    cluster.restart("S2").await;
    cluster.until_writable("S1").await;
    writer.kv().set(FLAG, "off").await.expect("a set");
    for driver in &mut drivers.all {
        for request in [Request::NextChanges, Request::Mirrored] {
            until("the new value arrives", async || match driver.call(request).await {
                outcome if outcome == ok(json!({FLAG: "off"})) => Ok(()),
                outcome => Err(format!("{outcome:?}")),
            })
            .await;
        }
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_slow_follower_gets_the_newest_state_next() {
    let (_cluster, mut drivers, writer) = start(1, 60_000).await;
    drivers.values(Request::Follow).await;
    drivers.check(Request::NextChanges, ok(json!({}))).await;
    for count in 0..500 {
        writer.kv().set("config/count", count).await.expect("a set");
    }
    writer.kv().set(FLAG, "off").await.expect("a set");
    drivers.check(Request::NextChanges, ok(json!({"config/count": "499", FLAG: "off"}))).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_follower_on_a_link_that_is_slower_than_the_writes_gets_whole_states() {
    let cluster = Cluster::start(1).await;
    let link = Relay::start(&cluster.server("S1").listen, Mode::Slow).await;
    let mut drivers =
        Drivers::start(&Settings { discover: false, timeout_ms: Some(2_000), ..Settings::at(link.url()) });
    let writer = cluster.client().build().expect("a client");
    let batch = |round: u64| {
        let mut batch = Pipeline::new();
        for key in 0..60 {
            batch.kv().set(&format!("config/{key}"), format!("{round:x>50000}"));
        }
        batch
    };
    writer.execute(&batch(0)).await.expect("a batch");
    drivers.values(Request::Follow).await;
    let follow = async {
        for _ in 0..2 {
            for changes in drivers.values(Request::NextChanges).await {
                let values = Vec::from_iter(changes.as_object().expect("changes").values());
                assert!(values.len() == 60 && values.iter().all(|value| *value == values[0]), "half a batch");
            }
        }
    };
    while_writing(&writer, batch, follow).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_list_of_several_pages_never_shows_half_a_transaction() {
    let (cluster, mut drivers, writer) = start(1, 60_000).await;
    for page in 0..3 {
        let mut batch = Pipeline::new();
        for key in 0..700 {
            batch.kv().set(&format!("config/m{page}{key}"), 0);
        }
        writer.execute(&batch).await.expect("a batch");
    }
    let transfer = |round: u64| {
        let mut batch = Pipeline::new();
        batch.kv().set("config/a", round.cast_signed());
        batch.kv().set("config/z", -round.cast_signed());
        batch
    };
    let list = async {
        for _ in 0..5 {
            drivers.check(Request::Sum, ok(0)).await;
            let lines = cluster.cli("kv list config/ --values").await.stdout;
            let values = lines.lines().map(|line| line.split_once('\t')?.1.parse::<i64>().ok());
            assert!(lines.lines().count() >= 2_100 && lines.lines().is_sorted());
            assert_eq!(values.sum::<Option<i64>>(), Some(0));
        }
    };
    while_writing(&writer, transfer, list).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_wait_tells_a_change_from_a_delete_and_from_a_new_ttl() {
    let (_cluster, mut drivers, writer) = start(1, 60_000).await;
    let kv = writer.kv();
    let wait = |after, timeout_ms| Request::WaitForKey { after, timeout_ms };
    drivers.check(wait(0, 50), ok(Value::Null)).await;

    drivers.send(wait(0, 600_000)).await;
    kv.set("config/flags", "another key").await.expect("a set");
    let long = "x".repeat(2_000);
    let first = kv.put(Set::new(FLAG, long.as_str())).await.expect("a set").expect("a revision");
    let created = json!({"value": long, "mod_revision": first, "expires": false});
    drivers.expect("the new key", ok(created.clone())).await;
    drivers.check(wait(0, 0), ok(created)).await;

    kv.put(Set::new(FLAG, long.as_str()).expiry(Expiry::ttl(Duration::from_secs(600)))).await.expect("a set");
    drivers.check(wait(first, 50), ok(Value::Null)).await;
    drivers.send(wait(first, 600_000)).await;
    kv.delete(FLAG).await.expect("a delete");
    drivers.expect("the delete", ok("deleted")).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_prefix_is_deleted_across_pages_and_counted() {
    let (_cluster, mut drivers, writer) = start(1, 60_000).await;
    for name in drivers.names() {
        let mut batch = Pipeline::new();
        for key in 0..900 {
            batch.kv().set(&format!("{name}/{key}"), if key % 2 == 0 { "1" } else { "text" });
        }
        batch.kv().set(&name, "stays");
        writer.execute(&batch).await.expect("a batch");
    }
    drivers.check(Request::DeletePrefix, ok(900)).await;
    drivers.check(Request::DeletePrefix, ok(0)).await;
    for name in drivers.names() {
        assert_eq!(writer.kv().get(&name).await.expect("a get"), Some(b"stays".to_vec()));
    }
}

#[tokio::test]
async fn dropped_calls_of_a_rust_follower_still_confirm_its_state() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().build().expect("a client");
    let mut follow = client.kv().follow("config/");
    follow.next().await.expect("the first state");
    let begun = Instant::now();
    until("the state is confirmed again", async || {
        timeout(Duration::from_millis(200), follow.next()).await.expect_err("no change");
        match follow.age() {
            Some(age) if age + Duration::from_secs(1) < begun.elapsed() => Ok(()),
            age => Err(format!("{age:?}")),
        }
    })
    .await;
}

#[tokio::test]
async fn dropped_calls_of_a_rust_follower_do_not_hide_a_silence() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().build().expect("a client");
    let mut follow = client.kv().follow("config/");
    follow.next().await.expect("the first state");
    let mut follow = follow.max_silence(Duration::from_secs(1));
    cluster.kill9("S1");
    until("the follower fails", async || match timeout(Duration::from_millis(50), follow.next()).await {
        Ok(Err(error)) if error.code() == Some("unconfirmed") => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}
