//! Closed clients and cancelled calls leave nothing behind, in their process or in the cluster.

use quorate_harness::driver::Driver;
use quorate_harness::relay::Mode;
use quorate_harness::{Cluster, Setup, ensure};
use serde_json::json;

use super::driver::{ADD, Drivers, GET, Request, Settings, ok};
use super::relayed;
use super::state::{acquire, open_waits, until_waiting};
use super::timing::promptly;
use crate::support::{until_applied, until_json};

/// A runtime's own pool of threads may grow by this much.
const POOLED_THREADS: usize = 4;

#[derive(Debug)]
struct Usage {
    files: usize,
    threads: usize,
}

impl Usage {
    fn of(driver: &Driver) -> Self {
        let count =
            |dir| std::fs::read_dir(format!("/proc/{}/{dir}", driver.pid())).expect("it runs").count();
        Self { files: count("fd"), threads: count("task") }
    }
}

/// Waits until each driver uses no more than `before`, and `spare` further files.
async fn until_released(cluster: &Cluster, drivers: &Drivers, before: &[Usage], spare: usize) {
    promptly(cluster, "files and threads are released", async || {
        let all =
            drivers.all.iter().zip(before).map(|(driver, before)| (&driver.name, before, Usage::of(driver)));
        let grown = Vec::from_iter(all.filter(|(_, before, now)| {
            now.files > before.files + spare || now.threads > before.threads + POOLED_THREADS
        }));
        ensure(grown.is_empty(), grown)
    })
    .await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn close_releases_sockets_threads_locks_and_the_session() {
    let cluster = Cluster::start(1).await;
    let mut drivers =
        Drivers::start(&Settings { session_ttl_ms: 600_000, ..Settings::at(cluster.url("S1")) });
    drivers.values(Request::UseAndClose).await;
    let before = Vec::from_iter(drivers.all.iter().map(Usage::of));
    // Each client needs the lock of the one before.
    for _ in 0..12 {
        drivers.values(Request::UseAndClose).await;
    }
    until_released(&cluster, &drivers, &before, 0).await;
    let url = cluster.url("S1");
    until_json(&cluster, &format!("{url}/v1/cluster/sessions"), |page| page["open"] == 0).await;
    until_json(&cluster, &format!("{url}/v1/locks/leases"), |page| page["leases"] == json!([])).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn cancelled_reads_leave_the_pool_of_connections_intact() {
    let (cluster, mut members) = relayed::launch(Setup::bare(1)).await;
    let mut drivers = Drivers::start(&Settings::at(members["S1"].url()));
    drivers.check(ADD, ok(1)).await;
    let before = Vec::from_iter(drivers.all.iter().map(Usage::of));
    // In one burst, most would be cancelled before they get a connection.
    for _ in 0..30 {
        drivers.values(Request::CancelReads { count: 20 }).await;
    }
    for mode in [Mode::Dropping, Mode::Silent] {
        relayed::switch(&mut members, mode).await;
        drivers.values(Request::CancelReads { count: 100 }).await;
    }
    // A probe and the session's renewal may be under way.
    until_released(&cluster, &drivers, &before, 2).await;
    relayed::switch(&mut members, Mode::Connections).await;
    for driver in &mut drivers.all {
        cluster
            .until(&format!("{} reuses its connection", driver.name), async || {
                let before = members["S1"].traffic().connections;
                for _ in 0..5 {
                    assert_eq!(driver.value(GET).await, 1);
                }
                let opened = members["S1"].traffic().connections - before;
                ensure(opened == 0, opened)
            })
            .await;
    }
    drivers.check(ADD, ok(2)).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn cancelled_waits_leave_the_queue_of_the_lock_and_the_server() {
    let cluster = Cluster::start(1).await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url("S1")));
    let mut grants = Vec::new();
    for name in drivers.names() {
        grants.push(json!({"token": acquire(&cluster, &name).await, "name": name}));
    }
    for after_ms in [1, 2, 4, 8, 16, 64, 256] {
        drivers.values(Request::CancelWaits { after_ms }).await;
    }
    for name in drivers.names() {
        until_waiting(&cluster, &name, 0).await;
    }
    promptly(&cluster, "no wait is open", async || open_waits(&cluster, 0..=0).await).await;
    for grant in grants {
        until_applied(&cluster, "S1", "locks/release", grant).await;
    }
    drivers.values(Request::Lock { ttl_ms: 600_000 }).await;
}
