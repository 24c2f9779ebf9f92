//! The time from the failure of a primary until it is dead in the view, until the next command is
//! acknowledged, and until the cluster is repaired.

use std::time::Instant;

use clap::ValueEnum;
use quorate_harness::process::kill;
use quorate_harness::{Cluster, PATIENCE, Signal, ensure, ok, step, story};

use crate::managed::{self, Views, until_repaired};
use crate::report::spread;

#[derive(Debug, Clone, Copy, PartialEq, ValueEnum)]
pub(crate) enum Failure {
    /// Repaired when the server is back
    Kill,
    /// Repaired when the witness votes in its place
    Pause,
}

pub(crate) async fn run(rounds: u32, only: Option<Failure>) {
    let cluster = managed::start(3).await;
    for failure in only.map_or(vec![Failure::Kill, Failure::Pause], |only| vec![only]) {
        step!("{failure:?} the primary {rounds} times");
        let mut times = Vec::new();
        for _ in 0..rounds {
            times.push(round(&cluster, failure).await);
        }
        for (column, what) in ["dead in the view", "the next add", "repaired"].iter().enumerate() {
            let [_, median, longest] = spread(times.iter().map(|round| round[column]));
            ok!("{what}: median {median} ms, longest {longest} ms");
        }
    }
}

async fn round(cluster: &Cluster, failure: Failure) -> [u128; 3] {
    let victim = cluster.primary().await;
    // If a server fails soon after its start, its detector delays the next start.
    let has_run = async || {
        let status = cluster.own_status(&victim).await?;
        ensure(story::quick() || status.server.uptime_secs >= Some(15), &status).map(|()| status.pid)
    };
    let pid = cluster.until("the primary has run for 15 s", has_run).await;
    let counter = cluster.client().build().expect("a client").counter("default");
    counter.add(1).await.expect("an add");
    let (mut views, begun) = (Views::watch(cluster).await, Instant::now());
    assert!(kill(if failure == Failure::Kill { Signal::KILL } else { Signal::STOP }, pid));
    let detected = async {
        let dead = async { while !views.next_dead().await.contains(&victim) {} };
        tokio::time::timeout(PATIENCE, dead).await.expect("the view shows the death");
        begun.elapsed()
    };
    let (view, add) = tokio::join!(detected, async { counter.add(1).await.map(|_| begun.elapsed()) });
    if failure == Failure::Kill {
        // The manager may not have noticed the failure yet.
        cluster.wait_ready(&victim).await;
    }
    until_repaired(cluster, |voters| voters.contains(&victim) == (failure == Failure::Kill)).await;
    let times = [view, add.expect("an add"), begun.elapsed()].map(|time| time.as_millis());
    println!("  {victim}: {times:?} ms");
    // Its detector may have replaced the process.
    kill(Signal::CONT, pid);
    until_repaired(cluster, |voters| voters.contains(&victim)).await;
    times
}
