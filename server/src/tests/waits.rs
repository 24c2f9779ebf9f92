//! Requests that wait: long polls, reads of keys that expire, and watches of a prefix.

use quorate_cluster::node::ReadLevel;

use super::*;

impl Secured {
    /// Waits until the server holds this many long polls and watches.
    async fn await_polls(&self, count: usize) {
        let line = format!("\nquorate_watches {count}\n");
        let reached = async || self.get("admin", "/metrics").await.1.as_str().unwrap().contains(&line);
        until("the polls arrive", reached).await;
    }
}

fn held(token: u64, wait_ms: u64) -> String {
    format!("/v1/locks/held?token={token}&wait_ms={wait_ms}")
}

#[tokio::test]
async fn a_long_poll_returns_when_its_answer_is_final_or_its_time_is_up() {
    let plain = Secured::plain(coordinating).await;
    let token = plain.acquire("", "x").await;
    let queue = json!({ "name": "x", "ttl_ms": 60_000, "wait_ms": 60_000 });
    let lease = plain.post("", "/v1/locks/acquire", queue).await["lease"].clone();
    let claim = |wait_ms: u64| format!("/v1/locks/claim?name=x&lease={lease}&wait_ms={wait_ms}");
    assert_eq!(plain.get("", &claim(20)).await.1["state"], "waiting");
    let release = async {
        plain.await_polls(2).await;
        plain.post("", "/v1/locks/release", json!({ "name": "x", "token": token })).await
    };
    let (claim, held) = (claim(u64::MAX), held(token, 60_000) + "&read=stale");
    let (claim, held, released) = tokio::join!(plain.get("", &claim), plain.get("", &held), release);
    assert_eq!((&claim.1["state"], &held.1["held"]), (&json!("held"), &json!(false)));
    assert!(claim.1["revision"].as_u64() >= released["revision"].as_u64());
    plain.await_polls(0).await;
}

/// Each release is sent together with the polls, so it comes before, during or after their start.
#[tokio::test]
async fn a_long_poll_misses_no_event() {
    let plain = Secured::plain(coordinating).await;
    for _ in 0..30 {
        let token = plain.acquire("", "x").await;
        let (held, leader) =
            (held(token, 60_000), format!("/v1/locks/leader?name=x&known={token}&wait_ms=60000"));
        let release = plain.post("", "/v1/locks/release", json!({ "name": "x", "token": token }));
        let all = async { tokio::join!(plain.get("", &held), release, plain.get("", &leader)) };
        let (held, _, leader) = timeout(PATIENCE, all).await.expect("both polls return");
        assert_eq!((held.1.get("held"), leader.1.get("leader")), (Some(&json!(false)), Some(&Value::Null)));
    }
}

#[tokio::test]
async fn a_long_poll_ends_with_its_client_its_token_and_its_server() {
    let secured = Secured::start(coordinating).await;
    secured.create("ada", &["quorate-locks=read"], None).await;
    let path = held(secured.acquire("admin", "x").await, 60_000);
    tokio::select! {
        answer = secured.get("ada", &path) => panic!("{answer:?}"),
        () = secured.await_polls(1) => {}
    }
    secured.await_polls(0).await;

    let revoke = async {
        secured.await_polls(1).await;
        secured.revoke("ada").await;
    };
    assert_eq!(tokio::join!(secured.get("ada", &path), revoke).0.0, 401);

    let drain = async {
        secured.await_polls(1).await;
        secured.server.node().drain();
    };
    let ((status, problem), ()) = tokio::join!(secured.get("admin", &path), drain);
    assert_eq!((status, &problem["code"]), (503, &json!("shutting_down")));
}

/// No tick has to come before the request: the server waits for it.
#[tokio::test]
async fn a_key_is_gone_on_every_port_as_soon_as_its_time_is_up() {
    let (redis, text) = (free_address(), free_address());
    let plain = Secured::plain(|builder| coordinating(builder).redis_listen(&redis).text_listen(&text)).await;
    // The primary's clock may stand still for a moment, so a sleep is not enough.
    let await_uptime = async |least: u64| {
        let (node, deadline) = (plain.server.node(), tokio::time::Instant::now() + PATIENCE);
        loop {
            match node.read_point(ReadLevel::Linearizable, deadline).await.unwrap().clocks.uptime {
                Some(uptime) if uptime >= least => return uptime,
                _ => tokio::time::sleep(Duration::from_millis(2)).await,
            }
        }
    };
    let expire = async || {
        plain.post("", "/v1/keys/set", json!({ "counter": "default", "value": 5, "ttl_ms": 10 })).await;
        await_uptime(await_uptime(0).await + 10).await;
    };
    expire().await;
    assert_eq!(plain.get("", "/v1/counter/get").await.1["value"], 0);
    expire().await;
    assert_eq!(plain.get("", "/v1/counter/list").await.1["counters"], json!([]));
    expire().await;
    assert_eq!(
        lines(&redis, "EXISTS other\r\nGET default\r\nEXISTS default\r\n", 3).await,
        [":0", "$-1", ":0"]
    );
    expire().await;
    assert_eq!(lines(&redis, "DBSIZE\r\n", 1).await, [":0"]);
    expire().await;
    assert_eq!(lines(&text, "<C1, S1, 1, add 1, request>\n", 1).await, ["<C1, S1, 1, 1, reply>"]);
}

/// Reads a watch until an event on the topic `last`, and returns the topics so far.
pub(super) async fn topics_until(watch: &mut reqwest::Response, last: &str) -> Vec<String> {
    let mut text = String::new();
    while !text.contains(&format!("event: {last}\n")) {
        let chunk = timeout(PATIENCE, watch.chunk()).await.unwrap().unwrap().expect("the watch continues");
        text += &String::from_utf8_lossy(&chunk);
    }
    text.lines().filter_map(|line| line.strip_prefix("event: ")).map(str::to_owned).collect()
}

#[tokio::test]
async fn a_watch_from_the_first_page_of_a_list_misses_nothing() {
    let secured = Secured::start(coordinating).await;
    secured.create("ada", &["counter:a/*=read"], None).await;
    for name in ["a/2", "a/4"] {
        secured.add("admin", name).await;
    }
    let first = secured.get("ada", "/v1/counter/list?prefix=a/&limit=1").await.1;
    // No page shows the first of these.
    for name in ["a/1", "a", "b/1", "a/3"] {
        secured.add("admin", name).await;
    }
    let path = format!("/v1/watch?service=counter&prefix=a/&from={}", first["revision"]);
    for (caller, next) in [("ada", "a/5"), ("admin", "a/6")] {
        let mut watch = secured.request(caller, "GET", &path).send().await.unwrap();
        assert_eq!(topics_until(&mut watch, "a/3").await[..2], ["a/1", "a/3"]);
        for name in ["b/2", next] {
            secured.add("admin", name).await;
        }
        assert_eq!(topics_until(&mut watch, next).await, [next]);
    }
    let long = format!("prefix=a/{}", "x".repeat(1024));
    for (params, wanted) in
        [("prefix=a", 403), ("prefix=a/&topic=a/1", 400), ("prefix=a/&prefix=a/", 400), (&*long, 400)]
    {
        assert_eq!(
            secured.get("ada", &format!("/v1/watch?service=counter&{params}")).await.0,
            wanted,
            "{params}"
        );
    }
}

#[tokio::test]
async fn a_watch_takes_the_short_name_of_a_service() {
    let plain = Secured::plain(coordinating).await;
    let mut watch = plain.request("", "GET", "/v1/watch?service=locks&prefix=x").send().await.unwrap();
    for name in ["w", "xy"] {
        plain.acquire("", name).await;
    }
    assert_eq!(topics_until(&mut watch, "xy").await, ["xy"]);
    assert_eq!(plain.get("", "/v1/watch?service=keys").await.0, 400, "it would never show an event");
}
