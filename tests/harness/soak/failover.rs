//! The longest pause of a client while the primary of three secured nodes is killed or paused.

use std::time::Duration;

use quorate_harness::process::kill;
use quorate_harness::{Cluster, Load, Setup, Signal, ok, step};
use tokio::time::sleep;

use crate::report::spread;

/// Longer than the time between two heartbeats of a detector, from which it learns who leads.
const CALM: Duration = Duration::from_secs(1);

pub(crate) async fn run(rounds: u32) {
    let cluster = Cluster::with(Setup::nodes(3).production_timing()).await;
    for (what, signal) in [("kill -9", Signal::KILL), ("SIGSTOP", Signal::STOP)] {
        step!("Send {what} to the primary's server {rounds} times");
        let mut pauses = Vec::new();
        for _ in 0..rounds {
            pauses.push(round(&cluster, signal).await.as_millis());
        }
        let [shortest, median, longest] = spread(pauses);
        ok!("longest pause after {what}: median {median} ms, range {shortest} to {longest} ms");
    }
}

async fn round(cluster: &Cluster, signal: Signal) -> Duration {
    cluster.settled().await;
    sleep(CALM).await;
    let pid = cluster.server(&cluster.primary().await).server_pid().expect("the primary runs");
    // Each load checks a counter of its own.
    let load = Load::start(1, &[&format!("hits-{}", rand::random::<u64>())], &cluster.client());
    load.progress(cluster, 50).await;
    assert!(kill(signal, pid));
    load.progress(cluster, 50).await;
    let pause = load.longest_pause();
    if signal == Signal::STOP {
        kill(Signal::CONT, pid);
    }
    load.verify(cluster).await;
    cluster.wait_all_ready().await;
    pause
}
