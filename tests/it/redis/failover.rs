//! What a client of the Redis port sees of a failover. The orders in which messages can get lost are
//! tested in `server/src/pipeline/failover/`.

use std::cell::Cell;

use futures_util::future::join_all;
use quorate_harness::{Cluster, Setup, ensure};

use super::{Redis, sentinel};

/// How many commands a client sends together.
const PIPELINE: u64 = 5;

fn setup() -> Setup {
    Setup { redis: true, ..Setup::default() }
}

fn port(cluster: &Cluster, name: &str) -> u16 {
    cluster.server(name).redis.as_ref().expect("a Redis port").number
}

async fn connect(cluster: &Cluster, name: &str) -> Redis {
    Redis::connect(&format!("127.0.0.1:{}", port(cluster, name))).await
}

/// Counts on 4 connections to each of the `servers` while `fault` runs, and checks every reply.
async fn count_through(cluster: &Cluster, servers: &[String], key: &str, fault: impl Future<Output = ()>) {
    let (rounds, is_over) = (&Cell::new(0), &Cell::new(false));
    let clients = servers.iter().flat_map(|name| [name; 4]).enumerate().map(async |(client, name)| {
        let (mut redis, mut count) = (connect(cluster, name).await, 0);
        while !is_over.get() {
            let key = format!("{key}{client}");
            redis.send(format!("INCR {key}\r\n").repeat(PIPELINE as usize)).await;
            for _ in 0..PIPELINE {
                count += 1;
                assert_eq!(redis.reply().await.expect("a reply"), format!(":{count}"), "on {name}");
            }
            if client % 4 == 0 {
                assert_eq!(redis.say(&format!("GET {key}")).await, format!("\"{count}\""), "on {name}");
            }
            rounds.set(rounds.get() + 1);
        }
    });
    let progress = async || {
        let goal = rounds.get() + 50;
        let probe = async || if rounds.get() >= goal { Ok(()) } else { Err(rounds.get().to_string()) };
        cluster.until("the clients count", probe).await;
    };
    let faults = async {
        progress().await;
        fault.await;
        progress().await;
        is_over.set(true);
    };
    tokio::join!(join_all(clients), faults);
}

fn others(cluster: &Cluster, name: &str) -> Vec<String> {
    cluster.names().into_iter().filter(|other| other != name).collect()
}

#[tokio::test]
async fn writes_count_once_and_in_order_while_the_primary_is_paused_or_killed() {
    let cluster = Cluster::with(setup().production_timing()).await;
    let primary = cluster.primary().await;
    count_through(&cluster, &cluster.names(), "paused", async {
        cluster.pause(&primary);
        let is_replaced = |it: &serde_json::Value| it["primary"].as_str().is_some_and(|new| new != primary);
        cluster.until_own(&others(&cluster, &primary)[0], "has a new primary", is_replaced).await;
        cluster.resume(&primary);
    })
    .await;
    let primary = cluster.primary().await;
    count_through(&cluster, &others(&cluster, &primary), "killed", async { cluster.kill9(&primary) }).await;
}

/// A client's pool of connections does this behind a load balancer.
#[tokio::test]
async fn a_scan_continues_on_any_server() {
    let cluster = Cluster::with(setup()).await;
    assert_eq!(connect(&cluster, "S1").await.say("MSET a 1 b 1 c 1 d 1").await, "+OK");
    let mut cursor = "0".to_owned();
    for (name, key) in [("S2", "a"), ("S3", "b"), ("S1", "c")] {
        let page = connect(&cluster, name).await.say(&format!("SCAN {cursor} COUNT 1")).await;
        assert!(page.ends_with(&format!("[{key:?}]]")), "{page}");
        cursor = page.chars().filter(char::is_ascii_digit).collect();
    }
    assert!(connect(&cluster, "S1").await.say("SCAN 7").await.starts_with("-ERR unknown cursor"));
}

#[tokio::test]
async fn a_script_continues_the_scan_of_a_follower() {
    let cluster = Cluster::with(setup()).await;
    let primary = cluster.primary().await;
    let mut redis = connect(&cluster, &others(&cluster, &primary)[0]).await;
    assert_eq!(redis.say("MSET a 1 b 1 c 1").await, "+OK");
    let cursor: String = redis.say("SCAN 0 COUNT 1").await.chars().filter(char::is_ascii_digit).collect();
    let rest = redis.say(&format!(r#"EVAL "return redis.pcall('SCAN', ARGV[1])" 0 {cursor}"#)).await;
    assert_eq!(rest, r#"["0" ["b" "c"]]"#);
}

/// The answer that names a server as the master.
fn address(cluster: &Cluster, name: &str) -> String {
    format!("[\"127.0.0.1\" \"{}\"]", port(cluster, name))
}

async fn until_answer(cluster: &Cluster, redis: &mut Redis, question: &str, parts: &[&str]) {
    sentinel::until_answer(cluster, redis, &format!("SENTINEL {question}"), parts).await;
}

#[tokio::test]
async fn every_server_is_a_sentinel_and_announces_the_new_primary() {
    let cluster = Cluster::with(setup()).await;
    let primary = cluster.primary().await;
    let followers = others(&cluster, &primary);
    let mut redis = connect(&cluster, &followers[0]).await;
    let at = |name: &str| format!("\"ip\" \"127.0.0.1\" \"port\" \"{}\"", port(&cluster, name));
    let master =
        [&at(&primary), "\"flags\" \"master\"", "\"num-slaves\" \"2\" \"num-other-sentinels\" \"2\""];
    until_answer(&cluster, &mut redis, "MASTER orders", &master).await;
    until_answer(&cluster, &mut redis, "get-master-addr-by-name x", &[&address(&cluster, &primary)]).await;
    until_answer(&cluster, &mut redis, "SENTINELS x", &[&at(&primary), &at(&followers[1])]).await;
    until_answer(&cluster, &mut redis, "SLAVES x", &[&at(&followers[0]), &at(&followers[1])]).await;
    cluster.set("redis-master-names", "cache").await;
    let names = ["cache", "mymaster", "orders"].map(|name| format!("\"name\" \"{name}\" {}", at(&primary)));
    until_answer(&cluster, &mut redis, "MASTERS", &names.each_ref().map(String::as_str)).await;
    for wrong in ["SENTINEL MASTER", "SENTINEL FAILOVER x", "SUBSCRIBE news", "PSUBSCRIBE +sdown __key*"] {
        assert!(redis.say(wrong).await.starts_with("-ERR "), "{wrong}");
    }

    let mut subscriber = connect(&cluster, &followers[0]).await;
    assert_eq!(subscriber.say("SUBSCRIBE +switch-master").await, "[\"subscribe\" \"+switch-master\" :1]");
    assert_eq!(subscriber.say("PSUBSCRIBE [-+]odown").await, "[\"psubscribe\" \"[-+]odown\" :2]");
    assert_eq!(subscriber.say("PUNSUBSCRIBE").await, "[\"punsubscribe\" \"[-+]odown\" :1]");
    cluster.terminate(&primary).await;
    let message = subscriber.reply().await.expect("a message");
    let new = cluster.primary().await;
    let switch = format!("cache 127.0.0.1 {} 127.0.0.1 {}", port(&cluster, &primary), port(&cluster, &new));
    assert_eq!(message, format!("[\"message\" \"+switch-master\" \"{switch}\"]"));
    assert_eq!(redis.say("SENTINEL GET-MASTER-ADDR-BY-NAME x").await, address(&cluster, &new));
    until_answer(&cluster, &mut redis, "REPLICAS x", &["\"flags\" \"s_down,slave\""]).await;

    // A primary that has just lost its majority must not name itself.
    let mut redis = connect(&cluster, &new).await;
    followers.iter().filter(|name| **name != new).for_each(|name| cluster.kill9(name));
    assert_eq!(redis.say("SENTINEL GET-MASTER-ADDR-BY-NAME x").await, "nil");
}

/// Clients such as ioredis ask a sentinel again only when their connection ends.
#[tokio::test]
async fn a_server_that_no_longer_serves_closes_the_connection_after_its_error() {
    let cluster = Cluster::with(setup()).await;
    cluster.soon("cluster transfer S1").await;
    let admin = cluster.client().build().expect("a client");
    for (mode, name, code) in [("passive", "S1", "-READONLY"), ("active", "S2", "-LOADING")] {
        cluster.set("mode", mode).await;
        let mut redis = connect(&cluster, name).await;
        assert_eq!(redis.say("SET a 1").await, "+OK");
        if mode == "passive" {
            cluster.soon("cluster transfer S2").await;
        } else {
            admin.retire_server(name, None).await.expect("a removal");
        }
        let is_refused = async || {
            let reply = connect(&cluster, name).await.say("GET a").await;
            ensure(reply.starts_with(code), reply)
        };
        cluster.until("the server refuses reads", is_refused).await;
        for first in ["QUORATE OPEN", "SCRIPT LOAD return"] {
            let mut starting = connect(&cluster, name).await;
            let reply = starting.say(first).await;
            assert!(reply.starts_with(code), "{first}: {reply}");
            assert!(starting.reply().await.is_err(), "{first} leaves the connection open");
        }
        assert_eq!(redis.say("PING").await, "+PONG");
        let reply = redis.say("INCR a").await;
        assert!(reply.starts_with(code), "{reply}");
        assert!(redis.reply().await.is_err(), "the connection is open");
    }
}
