//! Replies that describe the server have the types and the fields of the real Redis, in both protocols.

use quorate_harness::{Cluster, PATIENCE, ensure};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _};
use tokio::time::timeout;

use super::{Redis, RedisServer, sentinel};

const OF_BOTH: [&str; 6] = [
    "INFO server",
    "CLIENT INFO",
    "CLIENT LIST",
    "CLIENT GETNAME",
    "COMMAND COUNT",
    "COMMAND INFO role none",
];
const OF_REDIS: [&str; 5] =
    ["ROLE", "TIME", "COMMAND INFO get incr watch evalsha", "CONFIG GET maxmemory", "FUNCTION LIST"];
const OF_SENTINEL: [&str; 5] = [
    "SENTINEL MASTER mymaster",
    "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster",
    "SENTINEL REPLICAS mymaster",
    "SENTINEL CKQUORUM mymaster",
    "SENTINEL MYID",
];

/// The type of each part of a reply, with the lengths of lists, and the strings that are words.
async fn shape(redis: &mut Redis, request: &str) -> Vec<String> {
    redis.send(format!("{request}\r\nPING\r\n")).await;
    let mut parts: Vec<String> = Vec::new();
    loop {
        let mut line = String::new();
        timeout(PATIENCE, redis.0.read_line(&mut line)).await.expect("a reply in time").expect("a line");
        let (kind, rest) = line.trim_end().split_at(1);
        match (kind, rest.parse::<usize>()) {
            ("+", _) if rest == "PONG" => return parts,
            // The number of flags in a list may differ.
            ("+", _) => parts.last_mut().into_iter().for_each(|list| list.truncate(1)),
            (":", _) => parts.push(kind.to_owned()),
            ("$" | "=", Ok(length)) => {
                let mut text = vec![0; length + 2];
                redis.0.read_exact(&mut text).await.expect("a string");
                let text = String::from_utf8_lossy(&text[..length]);
                let is_word = text.chars().all(|c| matches!(c, 'a'..='z' | '-' | '_'));
                parts.push(format!("{kind}{}", if is_word { &*text } else { "…" }));
            }
            _ => parts.push(format!("{kind}{rest}")),
        }
    }
}

async fn client_fields(redis: &mut Redis) -> Vec<String> {
    let line = redis.say("CLIENT INFO").await;
    line.split(' ').filter_map(|field| Some(field.split_once('=')?.0.to_owned())).collect()
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn replies_have_the_shapes_of_redis_and_its_sentinel() {
    let cluster = Cluster::with(sentinel::setup(1)).await;
    let status = cluster.until_status("both ports are shown", |it| !it.sentinel.is_empty()).await;
    let redis = RedisServer::start().await;
    let monitor = format!("sentinel monitor mymaster {} 1", redis.address.replace(':', " "));
    let monitor = RedisServer::with(&monitor, &["--sentinel"]).await;
    let mut watcher = Redis::connect(&monitor.address).await;
    let has_connected = async || {
        let master = watcher.say("SENTINEL MASTER mymaster").await;
        ensure(!master.contains(r#""runid" """#) && master.contains(r#""flags" "master""#), master)
    };
    cluster.until("the real sentinel knows its master", has_connected).await;

    for (ours, real, requests) in
        [(&status.redis, &redis, OF_REDIS), (&status.sentinel, &monitor, OF_SENTINEL)]
    {
        let (mut ours, mut real) = (Redis::connect(&ours["S1"]).await, Redis::connect(&real.address).await);
        // Later versions have added these.
        let later = ["watch", "io-thread", "tot-net-in", "tot-net-out", "tot-cmds"];
        let mut fields = client_fields(&mut real).await;
        fields.retain(|field| !later.contains(&field.as_str()));
        assert!(client_fields(&mut ours).await.starts_with(&fields), "{fields:?}");
        for hello in ["HELLO 2", "HELLO 3"] {
            for request in [hello].into_iter().chain(OF_BOTH).chain(requests) {
                assert_eq!(
                    shape(&mut ours, request).await,
                    shape(&mut real, request).await,
                    "{hello}: {request}"
                );
            }
        }
    }
}
