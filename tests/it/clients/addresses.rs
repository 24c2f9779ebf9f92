//! Which addresses a client uses, behind a proxy and with a slow name server.

use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use quorate_harness::relay::{Mode, Relay};
use quorate_harness::{Cluster, Setup, ensure};
use serde_json::json;
use tokio::time::sleep;

use super::driver::{ADD, BRIEF_MS, Drivers, GET, Outcome, Request, Settings, ok, refused};
use super::ongoing::{Holdings, TTL};
use super::relayed;
use super::timing::Delays;

const HICCUP: Duration = Duration::from_millis(300);
/// How long a call may stall after the end of a hiccup.
const STALL: Duration = Duration::from_millis(500);
/// The delay in `slow_lookup.c`.
const LOOKUP: Duration = Duration::from_secs(5);
/// The requests that no call waits for. The last one asks who leads, beside an attempt that is slow.
const PROBES: [&str; 3] = ["GET /healthz ", "GET /v1/cluster/whoami ", "GET /v1/status?confirm=true "];
const BRIEF_GET: Request = Request::Get { timeout_ms: BRIEF_MS };

/// Restarts the proxy again and again, for longer than a lease lasts without a renewal.
async fn hiccups(firewall: Mode) {
    let (cluster, mut members) = relayed::launch(Setup::bare(3)).await;
    relayed::switch(&mut members, firewall).await;
    // A follower's replies also name the primary.
    let mut proxy = Relay::start(&cluster.server(&cluster.backup().await).listen, Mode::Connections).await;
    let mut drivers = Drivers::start(&Settings::at(proxy.url()));
    let holdings = Holdings::take(&cluster, &mut drivers).await;
    drivers.values(Request::Watch { after: 0 }).await;

    let (begun, mut stalls) = (Instant::now(), Delays::default());
    for value in (1..).take_while(|_| begun.elapsed() < TTL) {
        proxy.switch(Mode::Closed).await;
        drivers.send(ADD).await;
        sleep(HICCUP).await;
        proxy.switch(Mode::Connections).await;
        let restarted = Instant::now();
        let calls = drivers.all.iter_mut().map(async |driver| {
            assert_eq!(driver.outcome().await, ok(value), "{}: {}", driver.name, driver.said);
            assert_eq!(driver.value(Request::Next).await, value, "the watch of {}", driver.name);
            (driver.name.clone(), restarted.elapsed())
        });
        join_all(calls).await.into_iter().for_each(|(name, stall)| stalls.record(&name, stall));
        sleep(STALL).await;
    }

    stalls.judge(&format!("the stall after a hiccup ({firewall:?} members)"), STALL);
    let mut strayed = Vec::from_iter(members.values().flat_map(|relay| relay.traffic().unanswered));
    strayed.retain(|line| !PROBES.iter().any(|probe| line.starts_with(probe)));
    assert!(strayed.is_empty(), "an address that has never answered got more than probes: {strayed:#?}");
    holdings.assert_kept(&cluster, &mut drivers).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn in_a_hiccup_of_the_proxy_silent_members_get_only_probes() {
    hiccups(Mode::Silent).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn in_a_hiccup_of_the_proxy_black_holed_members_cost_no_lock_and_no_job() {
    hiccups(Mode::Dropping).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn without_discovery_neither_a_redirect_nor_an_outage_leads_to_a_member() {
    let (cluster, mut members) = relayed::launch(Setup::bare(2)).await;
    relayed::switch(&mut members, Mode::Connections).await;
    let mut proxy = Relay::start(&cluster.server(&cluster.backup().await).listen, Mode::Connections).await;
    let mut confined = Drivers::start(&Settings { discover: false, ..Settings::at(proxy.url()) });
    confined.check(ADD, ok(1)).await;

    proxy.switch(Mode::Closed).await;
    confined.check(BRIEF_GET, Outcome::NotApplied).await;
    cluster.set("mode", "passive").await;
    let follower = cluster.server(&cluster.backup().await);
    let read = format!("{}/v1/counter/get", follower.url());
    cluster
        .until("the follower redirects", async || ensure(cluster.http.get(&read).await?.status == 421, &read))
        .await;
    proxy.retarget(&follower.listen);
    proxy.switch(Mode::Connections).await;
    confined.check(BRIEF_GET, Outcome::NotApplied).await;
    for (name, relay) in &members {
        assert_eq!(relay.traffic().connections, 0, "the connections to {name}");
    }

    // Only the option has kept the clients away.
    let mut free = Drivers::start(&Settings::at(proxy.url()));
    free.check(GET, ok(1)).await;
    proxy.switch(Mode::Closed).await;
    free.check(ADD, ok(2)).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients, and a C compiler"]
async fn a_slow_name_server_delays_only_the_first_connection() {
    let cluster = Cluster::start(1).await;
    let library = cluster.compile_preload("tests/it/clients/slow_lookup.c");
    let mut proxy = Relay::start(&cluster.server("S1").listen, Mode::Connections).await;
    let settings =
        Settings { preload: Some(library), ..Settings::at(proxy.url().replace("127.0.0.1", "localhost")) };

    // No call of these lasts as long as a look-up, so one must use the look-up of another.
    let (begun, mut hasty) = (Instant::now(), Drivers::start(&settings));
    let mut connect = async || {
        let calls = hasty.all.iter_mut().map(async |driver| {
            let what = format!("{} has connected", driver.name);
            cluster.until(&what, async || ensure(driver.call(BRIEF_GET).await == ok(0), &driver.said)).await;
            assert!(begun.elapsed() >= LOOKUP, "{} has not looked the name up", driver.name);
        });
        join_all(calls).await
    };
    // The default timeout begins after the look-up.
    let mut patient = Drivers::start(&Settings { timeout_ms: None, ..settings });
    join(connect(), patient.check(Request::List, ok(json!([])))).await;

    // A new connection uses the known answer. Only a call that follows the reset directly counts.
    for driver in &mut hasty.all {
        let what = format!("{} connects without a look-up", driver.name);
        cluster
            .until(&what, async || {
                driver.value(GET).await;
                proxy.switch(Mode::Connections).await;
                ensure(driver.call(BRIEF_GET).await == ok(0), &driver.said)
            })
            .await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn servers_of_two_clusters_are_refused() {
    let (a, b) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let list = |servers: &[String]| Settings { servers: servers.to_vec(), ..Settings::at(a.url("S1")) };
    let down = "http://127.0.0.1:9".to_owned();
    let mut mixed = Drivers::start(&list(&[a.url("S1"), down.clone(), b.url("S1")]));
    // One after the other, because a server that answers late does not count.
    for driver in &mut mixed.all {
        for request in [ADD, GET, Request::Lock { ttl_ms: 600_000 }] {
            assert_eq!(driver.call(request).await, refused("wrong_cluster"), "{}", driver.name);
        }
    }
    mixed.assert_counters(&a, 0).await;
    mixed.assert_counters(&b, 0).await;
    Drivers::start(&list(&[down, a.url("S1")])).check(ADD, ok(1)).await;
}
