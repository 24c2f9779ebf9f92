//! The longest pause of a client while the primary of three secured nodes fails.

use std::time::Duration;

use quorate_harness::process::kill;
use quorate_harness::{Cluster, Load, Setup, Signal, ok, step, story};
use serde_json::{Value, json};
use tokio::time::sleep;

use crate::fill::send;
use crate::report::spread;

/// Longer than the time between two heartbeats of a detector, from which it learns who leads.
const CALM: Duration = Duration::from_secs(1);
const BATCH: u64 = 2_000;

#[derive(Clone, Copy)]
enum Fault {
    /// `kill -9` of the server. Its detector survives.
    Crash,
    /// `SIGSTOP` of the server and its node. Like a machine without power, they answer nothing.
    Freeze,
}

pub(crate) async fn run(rounds: u32) {
    let keys = if story::quick() { BATCH } else { 1_000_000 };
    let small = Cluster::with(Setup::nodes(3).production_timing()).await;
    let large = Cluster::with(Setup::nodes(3).production_timing()).await;
    step!("Give one of two clusters {keys} keys of 100 bytes");
    fill(&large, keys).await;

    let cases = [
        ("kill -9 with little data", &small, Fault::Crash),
        ("kill -9 with many keys", &large, Fault::Crash),
        ("a frozen machine", &small, Fault::Freeze),
    ];
    step!("Let the primary fail in {rounds} rounds");
    let mut pauses = cases.map(|_| Vec::new());
    let mut crowd_waits = Vec::new();
    for _ in 0..rounds {
        wear(&large, keys).await;
        for ((_, cluster, fault), pauses) in cases.iter().zip(&mut pauses) {
            pauses.push(pause_by(cluster, *fault).await.as_millis());
        }
        crowd_waits.push(wait_of_many_clients(&small).await.as_millis());
    }
    for ((what, ..), pauses) in cases.iter().zip(pauses) {
        let [shortest, median, longest] = spread(pauses);
        ok!("longest pause after {what}: median {median} ms, range {shortest} to {longest} ms");
    }
    let [shortest, median, longest] = spread(crowd_waits);
    ok!("p99.9 across kill -9 with many clients: median {median} ms, range {shortest} to {longest} ms");
}

/// Creates the registers that `quorate bench` uses.
async fn fill(cluster: &Cluster, keys: u64) {
    let width = (keys - 1).to_string().len();
    let set =
        |n| json!({"register": {"set": {"name": format!("bench-{n:0width$}"), "text": format!("{n:0100}")}}});
    for batch in 0..keys / BATCH {
        assert_eq!(send(cluster, batch * BATCH..(batch + 1) * BATCH, set).await, None);
    }
}

/// Overwrites keys for a while, so that the server's memory is that of one in use.
async fn wear(cluster: &Cluster, keys: u64) {
    let secs = if story::quick() { 1 } else { 20 };
    cluster
        .soon(&format!("bench --op set --size 100 --keys {keys} --clients 64 --rate 1000 --secs {secs}"))
        .await;
}

async fn pause_by(cluster: &Cluster, fault: Fault) -> Duration {
    cluster.settled().await;
    sleep(CALM).await;
    let primary = cluster.primary().await;
    let pid = cluster.server(&primary).server_pid().expect("the primary runs");
    // Each load checks a counter of its own.
    let load = Load::start(1, &[&format!("hits-{}", rand::random::<u64>())], &cluster.client());
    load.progress(cluster, 50).await;
    match fault {
        Fault::Crash => assert!(kill(Signal::KILL, pid)),
        Fault::Freeze => cluster.pause(&primary),
    }
    load.progress(cluster, 50).await;
    let pause = load.longest_pause();
    if let Fault::Freeze = fault {
        // A primary that continued would have paused, and that prolongs the election timeout for the next round.
        cluster.kill9(&primary);
        cluster.start_server(&primary);
    }
    load.verify(cluster).await;
    cluster.wait_all_ready().await;
    pause
}

/// Kills the primary while many clients each add ten times a second, and returns the p99.9 of their latency. The
/// load comes from `quorate bench`, because this program is not optimised, and is slow with many TLS handshakes.
async fn wait_of_many_clients(cluster: &Cluster) -> Duration {
    let clients = if story::quick() { 20 } else { 900 };
    cluster.settled().await;
    let pid = cluster.server(&cluster.primary().await).server_pid().expect("the primary runs");
    let bench = format!("bench --clients {clients} --rate {} --warmup 3 --secs 8 --json", 10 * clients);
    let crash = async {
        sleep(Duration::from_secs(7)).await;
        assert!(kill(Signal::KILL, pid));
    };
    let (run, ()) = tokio::join!(cluster.cli(&bench), crash);
    let result: Value = run.expect(0).parse();
    // The benchmark does not repeat the request that finds its connection closed.
    assert!(result["errors"].as_u64() >= Some(clients), "the crash was not measured: {result}");
    cluster.wait_all_ready().await;
    Duration::from_micros(result["p999_us"].as_u64().expect("a latency"))
}
