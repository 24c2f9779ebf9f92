//! The longest pause of a client while the primary of three secured nodes fails.

use std::time::Duration;

use quorate_harness::process::kill;
use quorate_harness::wire::need_open_files;
use quorate_harness::{Cluster, Load, Setup, Signal, ok, step, story};
use serde_json::json;
use tokio::time::sleep;

use crate::fill::send;
use crate::report::spread;

/// Longer than the time between two heartbeats of a detector, from which it learns who leads.
const CALM: Duration = Duration::from_secs(1);
const BATCH: u64 = 2_000;
/// How long each of many clients waits between its adds, so that they do not overload the machine.
const PACE: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
enum Fault {
    /// `kill -9` of the server. Its detector survives.
    Crash,
    /// `SIGSTOP` of the server and its node. Like a machine without power, they answer nothing.
    Freeze,
}

pub(crate) async fn run(rounds: u32) {
    let keys = if story::quick() { BATCH } else { 1_000_000 };
    let crowd = if story::quick() { 20 } else { 900 };
    need_open_files(8 * crowd as u64);
    let small = Cluster::with(Setup::nodes(3).production_timing()).await;
    let large = Cluster::with(Setup::nodes(3).production_timing()).await;
    step!("Give one of two clusters {keys} keys of 100 bytes");
    fill(&large, keys).await;

    let cases = [
        ("kill -9 with little data", &small, Fault::Crash, 1),
        ("kill -9 with many keys", &large, Fault::Crash, 1),
        ("kill -9 with many clients", &small, Fault::Crash, crowd),
        ("a frozen machine", &small, Fault::Freeze, 1),
    ];
    step!("Let the primary fail in {rounds} rounds");
    let mut pauses = cases.map(|_| Vec::new());
    for _ in 0..rounds {
        wear(&large, keys).await;
        for ((_, cluster, fault, clients), pauses) in cases.iter().zip(&mut pauses) {
            pauses.push(pause_by(cluster, *fault, *clients).await.as_millis());
        }
    }
    for ((what, ..), pauses) in cases.iter().zip(pauses) {
        let [shortest, median, longest] = spread(pauses);
        ok!("longest pause after {what}: median {median} ms, range {shortest} to {longest} ms");
    }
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

async fn pause_by(cluster: &Cluster, fault: Fault, clients: usize) -> Duration {
    cluster.settled().await;
    sleep(CALM).await;
    let primary = cluster.primary().await;
    let pid = cluster.server(&primary).server_pid().expect("the primary runs");
    // Each load checks a counter of its own.
    let load = Load::start(clients, &[&format!("hits-{}", rand::random::<u64>())], &cluster.client());
    let load = load.paced(if clients > 1 { PACE } else { Duration::ZERO });
    let adds = 50 + 8 * clients as u64;
    load.progress(cluster, adds).await;
    // The first add of each client has also opened its connection and its session.
    load.forget_pauses();
    match fault {
        Fault::Crash => assert!(kill(Signal::KILL, pid)),
        Fault::Freeze => cluster.pause(&primary),
    }
    load.progress(cluster, adds).await;
    let pause = load.longest_pause();
    if let Fault::Freeze = fault {
        cluster.resume(&primary);
    }
    load.verify(cluster).await;
    cluster.wait_all_ready().await;
    pause
}
