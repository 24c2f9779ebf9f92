//! The network between the clients and the servers loses replies, or everything.

use futures_util::future::join_all;
use quorate_harness::http::Numbered;
use quorate_harness::{Cluster, Setup};
use serde_json::{Value, json};

use super::driver::{ADD, BRIEF_MS, Drivers, Outcome, Request, Settings, ok, refused};
use super::state::until_counted;
use crate::support::{until_applied, until_json};

/// The TTL of a session or a lock that must expire. It outlasts the stalls of a busy machine.
const TTL_MS: u64 = 5_000;

async fn proxied(servers: usize) -> Cluster {
    Cluster::with(Setup { servers, proxied: true, ..Setup::default().production_timing() }).await
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_lost_reply_is_fetched_again_and_the_command_counts_once() {
    let cluster = proxied(1).await;
    let proxy = cluster.proxy("S1");
    let mut drivers = Drivers::start(&Settings::at(proxy.url()));
    for driver in &mut drivers.all {
        // The lost reply may belong to another request, such as the one that opens the session.
        loop {
            let lost = proxy.lose_next();
            driver.adds(1, 1).await;
            if lost.await.expect("a reply").body.contains("previous") {
                break;
            }
        }
    }
    drivers.assert_exactly_once(&cluster).await;

    // These calls share requests, so one lost reply concerns many of them.
    proxy.lose_every(4);
    for driver in &mut drivers.all {
        let before = proxy.lost();
        while proxy.lost() < before + 5 {
            driver.adds(64, 32).await;
        }
    }
    proxy.heal();
    drivers.assert_exactly_once(&cluster).await;

    // A refusal is a reply too, so the outcome is known.
    for driver in &mut drivers.all {
        until_applied(&cluster, "S1", "counter/set", json!({"name": driver.name, "value": i64::MAX})).await;
        loop {
            let lost = proxy.lose_next();
            assert_eq!(driver.call(ADD).await, refused("overflow"), "{}: {}", driver.name, driver.said);
            if lost.await.expect("a reply").body.contains("overflow") {
                break;
            }
        }
    }
    drivers.assert_counters(&cluster, i64::MAX).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn an_atomic_batch_whose_reply_is_lost_is_applied_once_or_not_at_all() {
    let cluster = proxied(1).await;
    let proxy = cluster.proxy("S1");
    let mut drivers = Drivers::start(&Settings::at(proxy.url()));
    // From the second start, the first add succeeds, and the second one overflows.
    let cases = [
        (0, ok(json!([1, 3])), "previous", 3),
        (i64::MAX - 1, refused("overflow"), "overflow", i64::MAX - 1),
    ];
    for (start, expected, in_reply, end) in cases {
        for driver in &mut drivers.all {
            // The lost reply may belong to another request.
            loop {
                until_applied(&cluster, "S1", "counter/set", json!({"name": driver.name, "value": start}))
                    .await;
                let lost = proxy.lose_next();
                let outcome = driver.call(Request::Atomic { amount: 2 }).await;
                assert_eq!(outcome, expected, "{}: {}", driver.name, driver.said);
                if lost.await.expect("a reply").body.contains(in_reply) {
                    break;
                }
            }
        }
        drivers.assert_counters(&cluster, end).await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn if_all_replies_are_lost_the_outcome_is_unknown() {
    let cluster = proxied(1).await;
    let proxy = cluster.proxy("S1");
    let mut drivers = Drivers::start(&Settings::at(proxy.url()));
    drivers.check(ADD, ok(1)).await;

    proxy.lose_every(1);
    drivers.check(Request::Add { timeout_ms: BRIEF_MS }, Outcome::Unknown).await;
    proxy.heal();
    until_counted(&cluster, &drivers.names(), 2).await;
    drivers.check(ADD, ok(3)).await;
    drivers.assert_counters(&cluster, 3).await;
}

/// The cluster has forgotten the reply. In a new session, the command would count twice.
#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_command_whose_session_expired_is_not_repeated_in_a_new_one() {
    let cluster = proxied(1).await;
    let proxy = cluster.proxy("S1");
    let mut drivers = Drivers::start(&Settings { session_ttl_ms: TTL_MS, ..Settings::at(proxy.url()) });
    drivers.check(ADD, ok(1)).await;

    proxy.lose_every(1);
    drivers.send(ADD).await;
    until_counted(&cluster, &drivers.names(), 2).await;
    proxy.cut();
    let sessions = format!("{}/v1/cluster/sessions", cluster.url("S1"));
    until_json(&cluster, &sessions, |page| page["open"] == 0).await;
    proxy.heal();
    drivers.expect("the add that outlived its session", Outcome::Unknown).await;
    drivers.assert_counters(&cluster, 2).await;

    drivers.check(ADD, ok(3)).await;
    drivers.assert_counters(&cluster, 3).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_holder_that_is_cut_off_knows_first_that_its_lock_is_lost_and_is_fenced() {
    let cluster = proxied(1).await;
    let proxy = cluster.proxy("S1");
    let mut drivers = Drivers::start(&Settings::at(proxy.url()));
    let lock = Request::Lock { ttl_ms: TTL_MS };
    let tokens = drivers.values(lock).await;
    drivers.check(Request::FencedAdd, ok(1)).await;
    drivers.check(Request::IsLost, ok(false)).await;

    proxy.cut();
    let successors = drivers.all.iter_mut().zip(tokens).map(async |(driver, token)| {
        let acquire = json!({"name": driver.name, "ttl_ms": 600_000});
        let successor = until_applied(&cluster, "S1", "locks/acquire", acquire).await["token"].take();
        let is_lost = driver.value(Request::IsLost).await;
        assert_eq!(is_lost, true, "{} and its successor both hold it", driver.name);
        assert!(token.as_u64().expect("a token") < successor.as_u64().expect("a token"));
        json!({"name": driver.name, "token": successor})
    });
    let successors = join_all(successors).await;
    drivers.check(Request::UntilLost, ok(Value::Null)).await;

    proxy.heal();
    drivers.check(Request::FencedAdd, refused("fenced")).await;
    drivers.check(Request::IsLost, ok(true)).await;
    drivers.check(Request::Release, refused("lock_lost")).await;
    drivers.assert_counters(&cluster, 1).await;
    for successor in successors {
        let released = until_applied(&cluster, "S1", "locks/release", successor).await;
        assert_eq!(released["ended"], true, "the old holder has ended its successor's grant");
    }

    // The old lease has ended, so this needs a new one.
    drivers.values(lock).await;
    drivers.check(Request::FencedAdd, ok(2)).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_watch_resumes_at_another_server_without_a_gap() {
    let cluster = proxied(3).await;
    let primary = cluster.primary().await;
    let names = cluster.names();
    let mut settings = Settings::at(cluster.proxy(&primary).url());
    settings
        .servers
        .extend(names.iter().filter(|name| **name != primary).map(|name| cluster.proxy(name).url()));
    let mut drivers = Drivers::start(&settings);
    let (counters, follower) =
        (drivers.names(), names.iter().find(|name| **name != primary).expect("a follower"));
    let (session, mut sequence) = (cluster.session(follower, 600_000).await, 0);
    let mut add = async || {
        for name in &counters {
            sequence += 1;
            assert_eq!(cluster.send(follower, &Numbered::add(session, sequence, name, 1)).await.status, 200);
        }
    };
    drivers.check(Request::Watch { after: 0 }, ok(Value::Null)).await;
    add().await;
    drivers.check(Request::Next, ok(1)).await;

    names.iter().for_each(|name| cluster.proxy(name).cut());
    drivers.send(Request::Next).await;
    add().await;
    cluster.kill9(&primary);
    add().await;
    for name in &names {
        cluster.proxy(name).heal();
    }
    drivers.expect("the first event that the watch has missed", ok(2)).await;
    drivers.check(Request::Next, ok(3)).await;
    add().await;
    drivers.check(Request::Next, ok(4)).await;
}
