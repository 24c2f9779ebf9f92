//! Job queues and workers on real processes.

mod commands;
mod concurrency;
mod deaths;
mod processes;
mod progress;
mod queues;
mod rotation;
mod schedules;
mod workers;

use quorate_client::{Client, RingView};
use quorate_harness::cli::{Run, quorate};
use quorate_harness::{Cluster, Process, ensure};

/// A command that runs until it is ended.
const STAY: [&str; 2] = ["sleep", "600"];

/// The lease of a worker that the cluster must not evict.
const LONG_LEASE: &str = "60s";

fn start_worker(cluster: &Cluster, queue: &str, name: &str, lease: &str, command: &[&str]) -> Process {
    let work = ["jobs", "work", "--queue", queue, "--name", name, "--lease", lease, "--quiet"];
    Process::quorate(name, &[&work[..], &["--servers", &cluster.urls().join(","), "--"], command].concat())
}

pub(crate) async fn jobs(cluster: &Cluster, words: &[&str]) -> Run {
    let servers = cluster.urls().join(",");
    quorate([&["jobs"], words, &["--timeout", "20s", "--servers", &servers]].concat()).await
}

fn client(cluster: &Cluster) -> Client {
    cluster.client().build().expect("a client")
}

/// Waits until the ring of a queue is as wanted.
pub(crate) async fn ring(cluster: &Cluster, queue: &str, what: &str, wanted: impl Fn(&RingView) -> bool) {
    let client = client(cluster);
    let probe = async || {
        let ring = client.jobs().ring(queue).await.map_err(|error| error.to_string())?.data;
        ensure(wanted(&ring), ring)
    };
    cluster.until(what, probe).await;
}
