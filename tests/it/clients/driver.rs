//! Sends the same requests to the drivers of all clients.

use futures_util::future::join_all;
use quorate_harness::Cluster;
pub(super) use quorate_harness::driver::{ADD, BRIEF_MS, GET, Outcome, Request, Settings, ok, refused};
use quorate_harness::driver::{CLIENTS, Driver};
use serde_json::Value;

use super::state::read;

/// The clients to test.
pub(super) fn clients() -> Vec<String> {
    let clients = std::env::var("QUORATE_TEST_CLIENTS").unwrap_or_else(|_| CLIENTS.to_owned());
    clients.split(',').map(str::to_owned).collect()
}

/// The drivers of all clients.
pub(super) struct Drivers {
    pub(super) all: Vec<Driver>,
}

impl Drivers {
    pub(super) fn start(settings: &Settings) -> Self {
        Self::start_many(settings, 1)
    }

    /// Starts several processes for each client, which share its counter.
    pub(super) fn start_many(settings: &Settings, processes: usize) -> Self {
        let start = |client: String| (0..processes).map(move |_| Driver::start(&client, settings));
        Self { all: clients().into_iter().flat_map(start).collect() }
    }

    pub(super) fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.all.iter().map(|driver| driver.name.clone()).collect();
        names.dedup();
        names
    }

    /// Sends a request to all drivers, and does not wait for their replies.
    pub(super) async fn send(&mut self, request: Request) {
        for driver in &mut self.all {
            driver.send(request).await;
        }
    }

    /// Asserts the outcome of the request that was sent last. `what` names it in the failure.
    pub(super) async fn expect(&mut self, what: &str, expected: Outcome) {
        let mut wrong = Vec::new();
        for driver in &mut self.all {
            if driver.outcome().await != expected {
                wrong.push(format!("{}: {}", driver.name, driver.said));
            }
        }
        assert!(wrong.is_empty(), "{what}: expected {expected:?}, but got\n{}", wrong.join("\n"));
    }

    /// Sends a request to all drivers at once, and asserts its outcome.
    pub(super) async fn check(&mut self, request: Request, expected: Outcome) {
        self.send(request).await;
        self.expect(&format!("{request:?}"), expected).await;
    }

    /// Returns each driver's result of a request that must succeed.
    pub(super) async fn values(&mut self, request: Request) -> Vec<Value> {
        join_all(self.all.iter_mut().map(|driver| driver.value(request))).await
    }

    /// Asserts that each counter has this value in the cluster.
    pub(super) async fn assert_counters(&self, cluster: &Cluster, expected: i64) {
        for name in self.names() {
            assert_eq!(read(cluster, &name).await, expected, "the counter of {name}");
        }
    }

    /// Asserts that each counter equals the number of acknowledged adds, and that each add got a reply
    /// of its own.
    pub(super) async fn assert_exactly_once(&self, cluster: &Cluster) {
        for name in self.names() {
            let drivers = self.all.iter().filter(|driver| driver.name == name);
            let mut values: Vec<i64> = drivers.flat_map(|driver| &driver.acknowledged).copied().collect();
            assert_eq!(read(cluster, &name).await, values.len() as i64, "the counter and the adds of {name}");
            values.sort_unstable();
            let wrong = values.into_iter().zip(1..).find(|(value, expected)| value != expected);
            assert_eq!(wrong, None, "the replies of {name} skip or repeat a value");
        }
    }
}
