//! The adds per second of the Rust, Python and TypeScript clients.

use std::time::Duration;

use quorate_harness::{Cluster, Process, root, story, within};
use serde_json::{Value, json};

use crate::report::spread;

const GOAL: u64 = 10_000;
const CLIENTS: [&str; 4] = ["rust", "python", "python-asyncio", "typescript"];

pub(crate) async fn run(rounds: u32, adds: u32) {
    let (cluster, mut rates) = (&Cluster::start(3).await, Vec::new());
    for _ in 0..rounds {
        let bench = cluster.cli("bench --one-client --clients 64 --keys 1 --secs 2 --json").await.expect(0);
        rates.push([
            bench.json()["ops_per_sec"].as_f64().expect("a rate"),
            drive(cluster, "python3", "driver.py", adds).await,
            drive(cluster, "python3", "driver_asyncio.py", adds).await,
            drive(cluster, "node", "driver.js", adds).await,
        ]);
    }
    let mut slow = Vec::new();
    for (column, client) in CLIENTS.iter().enumerate() {
        let [lowest, median, highest] = spread(rates.iter().map(|round| round[column] as u64));
        println!("{client:15} {median:7} adds a second ({lowest} to {highest})");
        if median < GOAL {
            slow.push(client);
        }
    }
    assert!(story::quick() || slow.is_empty(), "below {GOAL} adds a second: {slow:?}");
}

/// Returns the adds per second of a driver of the client tests.
async fn drive(cluster: &Cluster, interpreter: &str, file: &str, adds: u32) -> f64 {
    let settings =
        json!({"servers": cluster.urls(), "name": "speed", "timeout_ms": 40_000, "session_ttl_ms": 60_000});
    let modules =
        format!("{}/sdk/python/src:{}", root().display(), std::env::var("PYTHONPATH").unwrap_or_default());
    let mut command = cluster.tool(interpreter);
    command.arg(root().join("tests/it/clients/drivers").join(file)).arg(settings.to_string());
    command.env("PYTHONPATH", modules);
    let driver = Process::spawn(file, command);
    for count in [if story::quick() { 64 } else { 5_000 }, adds] {
        driver.types(&json!({"op": "adds", "count": count, "in_flight": 64}).to_string());
    }
    driver.close_stdin();
    let status = within(Duration::from_hours(1), async || driver.ended().ok_or("it runs".to_owned())).await;
    assert!(status.expect(file).success(), "{file} has failed");
    let reply: Value = driver.stdout().lines().last().and_then(|line| line.parse().ok()).expect("a reply");
    f64::from(adds) / reply["ok"]["seconds"].as_f64().expect("the time of the adds")
}
