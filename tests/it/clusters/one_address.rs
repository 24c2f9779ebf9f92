//! A client that has the address of one server finds the others, and continues when that server
//! dies.

use std::time::Duration;

use quorate_client::{Client, Group, NewJob, Position, ReadLevel};
use quorate_harness::{Cluster, PATIENCE, Process, ensure};
use serde_json::json;

use super::counter;
use crate::support::bench::benched;
use crate::support::{until_answers, until_applied, until_json};

/// Waits until the value of `now` has grown.
async fn grows(cluster: &Cluster, what: &str, mut now: impl AsyncFnMut() -> usize) {
    let before = now().await;
    cluster.until(&format!("{what} makes progress"), async || ensure(now().await > before + 2, before)).await;
}

/// Waits until the trader has placed orders since number `since`.
async fn until_traded(cluster: &Cluster, url: &str, since: u64) {
    let orders = format!("{url}/v1/exchange/orders?client=trader&since={since}&limit=10&read=stale");
    until_json(cluster, &orders, |page| page["orders"][2].is_object()).await;
}

#[tokio::test]
async fn every_command_continues_when_the_only_server_it_was_given_dies() {
    let cluster = Cluster::for_failover().await;
    let first = cluster.primary().await;
    let given = cluster.url(&first);
    let other = cluster.backup().await;
    let other_url = cluster.url(&other);
    let servers = ["--servers", given.as_str(), "--timeout", "30s"];
    let start = |name: &'static str, words: &[&str]| {
        let end = words.iter().position(|word| *word == "--").unwrap_or(words.len());
        Process::quorate(name, &[&words[..end], &servers, &words[end..]].concat())
    };
    let looping = start("loop", &["client", "loop", "--every", "50ms", "--text", "one"]);
    let all = start(
        "loop --fanout all",
        &["client", "loop", "--every", "50ms", "--text", "all", "--name", "all", "--fanout", "all"],
    );
    let watching = start("watch", &["client", "watch", "seen"]);
    let worker = start("worker", &["jobs", "work", "--queue", "q", "--name", "w", "--", "cat"]);
    let front = start("front", &["exchange", "front", "--listen", "127.0.0.1:0"]);
    let trader = start("trade", &["exchange", "trade", "--seconds", "600", "--account", "trader"]);
    let chat = start("chat", &["chat", "--name", "ada"]);
    let console = start("console", &["client", "console"]);
    let bench = ["bench", "--clients", "2", "--secs", "600", "--keys", "2", "--json", "--servers", &given];
    let _bench = Process::quorate("bench", &bench);

    // Wait until all of them have contacted the cluster.
    looping.until_says("one3").await;
    all.until_says("all3").await;
    worker.until_says("joined as member").await;
    front.until_says("listens on ").await;
    until_traded(&cluster, &other_url, 0).await;
    chat.until_says("/help lists the commands").await;
    console.types("add 1 --counter console");
    console.until_says("1\n").await;
    let client = Client::builder().servers([&other_url]).timeout(PATIENCE).build().expect("a client");
    cluster
        .until("the watch prints events", async || {
            client.counter("seen").add(1).await.map_err(|error| error.to_string())?;
            if watching.stdout().contains("seen\t") { Ok(()) } else { Err(watching.stderr()) }
        })
        .await;
    let said = front.stderr();
    let front_url =
        said.split("listens on ").nth(1).and_then(|rest| rest.lines().next()).expect("its address");
    let stock = format!("{front_url}/stocks/GameStart");
    cluster.until("the front end answers", async || cluster.http.ok(&stock).await.map(drop)).await;
    grows(&cluster, "bench", async || benched(&cluster.http, &other_url).await).await;

    cluster.kill9(&first);
    let lines = |client: &Process| client.stdout().lines().count();
    grows(&cluster, "loop", async || lines(&looping)).await;
    grows(&cluster, "loop --fanout all", async || lines(&all)).await;
    grows(&cluster, "bench", async || benched(&cluster.http, &other_url).await).await;
    let marker = json!({"stock": "GameStart", "side": "sell", "quantity": 1, "client": "marker"});
    let marker = until_applied(&cluster, &other, "exchange/order", marker).await;
    until_traded(&cluster, &other_url, marker["number"].as_u64().expect("a number")).await;
    client.counter("seen").set(777).await.expect("a reply");
    watching.until_says("seen\t777").await;
    let job = NewJob { queue: "q".to_owned(), payload: "echoed".to_owned(), ..NewJob::default() };
    let id = client.jobs().submit(&job).await.expect("a job").id;
    let done = client.jobs().wait(id).await.expect("its result");
    assert_eq!(done.result.as_deref(), Some("echoed"));
    cluster.until("the front end still answers", async || cluster.http.ok(&stock).await.map(drop)).await;
    let order = json!({"stock": "GameStart", "side": "sell", "quantity": 1, "client": "front"});
    until_answers(&cluster, 200, &format!("{front_url}/orders"), order).await;
    chat.types("anybody here?");
    chat.until_says("ada: anybody here?").await;
    console.types("add 41 --counter console");
    console.until_says("42\n").await;
    for client in [&looping, &all, &watching, &worker, &front, &trader] {
        let ended = client.ended();
        assert_eq!(ended, None, "{} has ended: {}", client.name, client.stderr());
    }
}

/// In passive mode, backups refuse clients. A client must learn the primary's address from a
/// backup.
#[tokio::test]
async fn one_address_is_enough_in_passive_mode() {
    let cluster = Cluster::for_failover().await;
    let admin = cluster.client().build().expect("a client");
    admin.set_setting("mode", &json!("passive")).await.expect("the setting");
    let given = cluster.backup().await;
    let client =
        || Client::builder().servers([cluster.url(&given)]).timeout(PATIENCE).build().expect("a client");
    let (writer, reader) = (client(), client());
    let mut watch = reader.watch("counter", &["passive"], Some(Position::after(0)));
    writer.counter("passive").add(1).await.expect("a reply");
    let (all, value) = (writer.group(Group::First), reader.counter("passive"));
    all.counter("passive").add(1).await.expect("a reply");
    // Kill the server that the clients were given, and then the primary.
    let primary = cluster.primary().await;
    let next = tokio::spawn(async move {
        let mut values = Vec::new();
        while values.last() != Some(&5) {
            values.push(watch.next().await.expect("an event").data["value"].as_i64().expect("a number"));
        }
        values
    });
    cluster.kill9(&given);
    writer.counter("passive").add(1).await.expect("a reply");
    all.counter("passive").add(1).await.expect("a reply");
    cluster.restart(&given).await;
    // Both clients must know the restarted server before the primary is killed.
    assert_eq!(value.get(ReadLevel::Linearizable).await.expect("a value").value, 4);
    cluster.kill9(&primary);
    all.counter("passive").add(1).await.expect("a reply");
    assert_eq!(value.get(ReadLevel::Linearizable).await.expect("a value").value, 5);
    let seen = next.await.expect("no panic");
    assert_eq!(seen, [1, 2, 3, 4, 5], "each event must arrive once");
    assert_eq!(counter(&[cluster.url(&given)], "passive").await, 5);
}

/// Clients may be unable to reach the address that a server advertises. They must keep using the
/// given one.
#[tokio::test]
async fn an_unreachable_advertised_address_does_no_harm() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill9("S1");
    // No process listens at this address, as with port forwarding.
    cluster.server_mut("S1").advertise = Some("http://127.0.0.1:9".to_owned());
    cluster.restart("S1").await;
    let status = format!("{}/v1/cluster", cluster.url("S1"));
    until_json(&cluster, &status, |it| it["servers"][0]["url"] == "http://127.0.0.1:9").await;
    let client = cluster.client().timeout(Duration::from_secs(10)).build().expect("a client");
    let mut watch = client.watch("counter", &["far"], Some(Position::after(0)));
    for mode in ["active", "passive"] {
        client.set_setting("mode", &json!(mode)).await.expect("the setting");
        for group in [None, Some(Group::First), Some(Group::All)] {
            let client = group.map_or_else(|| client.clone(), |group| client.group(group));
            client.counter("far").add(1).await.expect("a reply");
        }
    }
    let first = watch.next().await.expect("an event");
    assert!(first.position.revision > 0);
    assert_eq!(client.counter("far").get(ReadLevel::Linearizable).await.expect("a value").value, 6);
}
