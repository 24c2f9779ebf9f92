//! The adds per second of the Rust, Python and TypeScript clients.

use quorate_harness::driver::{CLIENTS, Driver, Request, Settings};
use quorate_harness::port::dev::PEER;
use quorate_harness::{Cluster, Port, Setup, story};

use crate::report::spread;

const GOAL: u64 = 10_000;
/// The most adds in one request to a driver, which has a time limit.
const PORTION: u32 = 30_000;

pub(crate) async fn run(rounds: u32, adds: u32, base_port: Option<u16>) {
    let mut cluster = Cluster::new(Setup { secured: false, ..Setup::bare(3).production_timing() }).await;
    if let Some(base) = base_port.map(Port::fixed) {
        for n in 1..=3 {
            let server = cluster.server_mut(&format!("S{n}"));
            (server.listen, server.peer) = (base.plus(n), base.plus(PEER + n));
        }
    }
    cluster.launch().await;
    let mut results = Vec::from_iter(CLIENTS.split(',').map(|client| (client, Vec::new())));
    for _ in 0..rounds {
        for (client, rates) in &mut results {
            rates.push(adds_per_second(&cluster, client, adds).await as u64);
        }
    }
    let mut slow = Vec::new();
    for (client, rates) in results {
        let [lowest, median, highest] = spread(rates);
        println!("{client:15} {median:7} adds a second ({lowest} to {highest})");
        slow.extend((median < GOAL).then_some(client));
    }
    assert!(story::quick() || slow.is_empty(), "below {GOAL} adds a second: {slow:?}");
}

async fn adds_per_second(cluster: &Cluster, client: &str, adds: u32) -> f64 {
    if client == "rust" {
        let bench = cluster.cli("bench --one-client --clients 64 --keys 1 --secs 2 --json").await.expect(0);
        return bench.json()["ops_per_sec"].as_f64().expect("a rate");
    }
    let (mut driver, mut seconds) = (Driver::start(client, &Settings::at(cluster.url("S1"))), 0.0);
    driver.adds(if story::quick() { 64 } else { 5_000 }, 64).await;
    for done in (0..adds).step_by(PORTION as usize) {
        let request = Request::Adds { count: PORTION.min(adds - done).into(), in_flight: 64 };
        seconds += driver.value(request).await["seconds"].as_f64().expect("the time of the adds");
    }
    f64::from(adds) / seconds
}
