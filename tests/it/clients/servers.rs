//! Servers die or hang. Each client starts with one address.

use std::cell::Cell;

use futures_util::future::{join, join_all};
use quorate_harness::Cluster;
use serde_json::json;

use super::driver::{ADD, BRIEF_MS, Drivers, Outcome, Request, Settings, ok};
use super::state::{read, until_counted};

/// The number of adds that each client makes before a fault, and again after it.
const ADDS: i64 = 200;

/// Applies a fault to the primary while all clients make adds, and returns its name. No add may fail.
async fn add_through(cluster: &Cluster, drivers: &mut Drivers, fault: fn(&Cluster, &str)) -> String {
    let (names, is_over) = (drivers.names(), Cell::new(false));
    let load = drivers.all.iter_mut().map(async |driver| {
        while !is_over.get() {
            driver.adds(ADDS / 2, 16).await;
        }
    });
    let faults = async {
        until_counted(cluster, &names, ADDS).await;
        // On a busy machine, this may not be the first primary.
        let primary = cluster.primary().await;
        fault(cluster, &primary);
        join_all(names.chunks(1).map(async |name| {
            until_counted(cluster, name, read(cluster, &name[0]).await + ADDS).await;
        }))
        .await;
        is_over.set(true);
        primary
    };
    let (_, primary) = join(join_all(load), faults).await;
    drivers.assert_exactly_once(cluster).await;
    primary
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn adds_count_once_through_a_killed_primary() {
    let cluster = Cluster::for_failover().await;
    let primary = cluster.primary().await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url(&primary)));
    add_through(&cluster, &mut drivers, Cluster::kill9).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn adds_count_once_through_a_paused_primary() {
    let cluster = Cluster::for_failover().await;
    let primary = cluster.primary().await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url(&primary)));
    let paused = add_through(&cluster, &mut drivers, Cluster::pause).await;

    // The old primary now reads the requests that the clients have long repeated elsewhere.
    cluster.resume(&paused);
    cluster.equal_hashes().await;
    drivers.assert_exactly_once(&cluster).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn in_passive_mode_the_address_of_a_follower_leads_to_each_primary() {
    let cluster = Cluster::for_failover().await;
    let admin = cluster.client().build().expect("a client");
    admin.set_setting("mode", &json!("passive")).await.expect("the settings");
    cluster.equal_hashes().await;
    let follower = cluster.backup().await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url(&follower)));
    add_through(&cluster, &mut drivers, Cluster::kill9).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn without_a_majority_only_a_command_that_was_sent_has_an_unknown_outcome() {
    let cluster = Cluster::for_failover().await;
    let primary = cluster.primary().await;
    let settings = Settings::at(cluster.url(&primary));
    let mut old = Drivers::start(&settings);
    let mut new = Drivers::start(&Settings { name: "new-".to_owned(), ..settings });
    old.check(ADD, ok(1)).await;

    let followers: Vec<String> = cluster.names().into_iter().filter(|name| *name != primary).collect();
    followers.iter().for_each(|name| cluster.pause(name));
    let add = Request::Add { timeout_ms: BRIEF_MS };
    // A new client cannot open its session, so it never sends the command.
    join(old.check(add, Outcome::Unknown), new.check(add, Outcome::NotApplied)).await;
    old.check(Request::Get { timeout_ms: BRIEF_MS }, Outcome::NotApplied).await;

    followers.iter().for_each(|name| cluster.resume(name));
    new.check(ADD, ok(1)).await;
    for driver in &mut old.all {
        let replied = driver.value(ADD).await.as_i64().expect("a number");
        let counted = read(&cluster, &driver.name).await;
        // The add with the unknown outcome counts once or not at all, and may arrive late.
        assert!(2 <= replied && replied <= counted && counted <= 3, "{}: {replied}, {counted}", driver.name);
    }
    new.assert_counters(&cluster, 1).await;
}
