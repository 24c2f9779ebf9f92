//! Each client has the same features, with the same results.

use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_client::BatchCommand;
use quorate_harness::{Cluster, Setup, ensure};
use serde_json::{Value, json};

use super::driver::{ADD, Drivers, Request, Settings, ok, refused};
use super::state::{acquire, read, submit, until_job};
use crate::support::{until_applied, until_json};

async fn start() -> (Cluster, Drivers) {
    let cluster = Cluster::start(1).await;
    let drivers = Drivers::start(&Settings::at(cluster.url("S1")));
    (cluster, drivers)
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_key_ends_with_its_lease() {
    let (cluster, mut drivers) = start().await;
    for (request, value) in [(Request::Lease { ttl_ms: 600_000 }, 1), (Request::Revoke, 0)] {
        drivers.values(request).await;
        for name in drivers.names() {
            let has_value = async || ensure(read(&cluster, &format!("{name}-leased")).await == value, &name);
            cluster.until(&format!("the leased counter is {value}"), has_value).await;
        }
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn more_keys_than_fit_in_one_reply_are_listed_and_read() {
    const COUNT: usize = 1_100;
    let (cluster, mut drivers) = start().await;
    let mut keys = Vec::from_iter((1..=COUNT).map(|n| (format!("many/{n}"), n)));
    let set =
        |(name, n): &(String, usize)| BatchCommand::new("counter", "set", json!({"name": name, "value": n}));
    let admin = cluster.client().build().expect("a client");
    for chunk in keys.chunks(1_000) {
        admin.atomic(&Vec::from_iter(chunk.iter().map(set))).await.expect("the counters");
    }
    drivers.check(ADD, ok(1)).await;
    // `many/0` is absent.
    drivers.check(Request::GetMany { count: COUNT + 1 }, ok(Vec::from_iter(0..=COUNT))).await;
    drivers.check(Request::GetMany { count: 0 }, ok(json!([]))).await;
    keys.sort();
    drivers.check(Request::List, ok(json!(keys))).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_wait_for_a_job_returns_its_end_and_only_a_final_failure_is_not_retried() {
    let (cluster, mut drivers) = start().await;
    drivers.values(Request::Work { lease_ms: 600_000 }).await;
    for driver in &mut drivers.all {
        for (payload, end) in [
            ("echo", json!(["done", 1, "echo"])),
            ("fail", json!(["dead", 2, null])),
            ("final", json!(["dead", 1, null])),
        ] {
            let job = submit(&cluster, &driver.name, payload).await;
            assert_eq!(driver.value(Request::WaitForJob { job }).await, end, "{}: {payload}", driver.name);
        }
    }
    drivers.check(Request::WaitForJob { job: 999 }, refused("unknown_job")).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn the_failure_of_a_handler_is_logged() {
    let cluster = Cluster::start(1).await;
    let logs = Some(cluster.dir().to_owned());
    let mut drivers = Drivers::start(&Settings { logs, ..Settings::at(cluster.url("S1")) });
    drivers.values(Request::Work { lease_ms: 600_000 }).await;
    for name in drivers.names() {
        until_job(&cluster, submit(&cluster, &name, "fail").await, "dead").await;
        cluster
            .until(&format!("{name} has logged the failure"), async || {
                let log = std::fs::read_to_string(cluster.dir().join(format!("{name}.log"))).expect("a log");
                ensure(log.contains("out of paper"), log)
            })
            .await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_long_poll_ends_with_its_wait_or_with_a_final_answer() {
    let (cluster, mut drivers) = start().await;
    let token = acquire(&cluster, "polled").await;
    drivers.check(Request::PollHeld { token, wait_ms: 0 }, ok(true)).await;
    let polls = drivers.all.iter_mut().map(async |driver| {
        let begun = Instant::now();
        assert_eq!(driver.value(Request::PollHeld { token, wait_ms: 2_500 }).await, true);
        assert!(begun.elapsed() > Duration::from_millis(2_400), "{} has returned early", driver.name);
    });
    join_all(polls).await;
    drivers.send(Request::PollHeld { token, wait_ms: 60_000 }).await;
    until_applied(&cluster, "S1", "locks/release", json!({"name": "polled", "token": token})).await;
    drivers.expect("the poll of a released lock", ok(false)).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn the_fence_of_a_caller_holds_as_long_as_its_lock() {
    let (cluster, mut drivers) = start().await;
    let token = acquire(&cluster, "outer").await;
    drivers.check(Request::AddWithFence { token }, ok(1)).await;
    until_applied(&cluster, "S1", "locks/release", json!({"name": "outer", "token": token})).await;
    drivers.check(Request::AddWithFence { token }, refused("fenced")).await;
    drivers.check(ADD, ok(2)).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn health_needs_no_quorum() {
    let cluster = Cluster::start(2).await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url("S1")));
    let mut until_writable = async |wanted: bool| {
        cluster
            .until(&format!("writable is {wanted}"), async || {
                let answers = drivers.values(Request::IsWritable).await;
                ensure(answers.iter().all(|answer| *answer == wanted), answers)
            })
            .await;
    };
    until_writable(true).await;
    cluster.kill9("S2");
    until_writable(false).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_waiting_take_goes_on_after_an_unknown_outcome() {
    let cluster = Cluster::with(Setup { proxied: true, ..Setup::bare(1) }).await;
    let proxy = cluster.proxy("S1");
    let mut drivers = Drivers::start(&Settings { session_ttl_ms: 5_000, ..Settings::at(proxy.url()) });
    drivers.check(Request::Take, ok(Value::Null)).await;
    proxy.cut();
    drivers.send(Request::Take).await;
    until_json(&cluster, &format!("{}/v1/cluster/sessions", cluster.url("S1")), |page| page["open"] == 0)
        .await;
    proxy.heal();
    drivers.expect("the take that outlived its session", ok(Value::Null)).await;
}
