//! Many waiters of one Rust client, each with a lease, while the primary of three secured nodes fails.

use std::time::Duration;

use quorate_client::{DEFAULT_TTL, Lease, LockOptions};
use quorate_harness::process::kill;
use quorate_harness::{Cluster, Setup, Signal, ensure, ok, step};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

const LOCK: &str = "wanted";
/// The number of waiters that join the queue at the same time.
const AT_ONCE: u32 = 100;
const SAMPLE_PERIOD: Duration = Duration::from_millis(100);

pub(crate) async fn run(count: u32, rounds: u32) {
    let cluster = Cluster::with(Setup::nodes(3).production_timing()).await;
    let client = cluster.client().build().expect("a client");
    let queue_has = async |length: u32| {
        let waiting = client.locks().show(LOCK).await.map_err(|error| error.to_string())?.waiting;
        ensure(waiting == u64::from(length), waiting)
    };

    step!("Queue {count} waiters");
    let holder = client.lock(LOCK).await.expect("a lock");
    let mut leases = Vec::new();
    let mut waiters = JoinSet::new();
    for length in 1..=count {
        let lease = client.lease(DEFAULT_TTL).await.expect("a lease");
        let options = LockOptions::default().lease(&lease);
        let client = client.clone();
        waiters.spawn(async move { client.lock_with(LOCK, &options).await.map(drop) });
        leases.push(lease);
        if length % AT_ONCE == 0 || length == count {
            cluster.until("the waiters are queued", async || queue_has(length).await).await;
        }
    }

    for (what, signal) in [("kill -9", Signal::KILL), ("SIGSTOP", Signal::STOP)] {
        step!("Send {what} to the primary's server {rounds} times");
        let mut least = Vec::new();
        for _ in 0..rounds {
            cluster.settled().await;
            let pid = cluster.server(&cluster.primary().await).server_pid().expect("the primary runs");
            assert!(kill(signal, pid));
            least.push(least_remaining(&leases, 2 * DEFAULT_TTL).await);
            if signal == Signal::STOP {
                kill(Signal::CONT, pid);
            }
            cluster.wait_all_ready().await;
        }
        ok!("the least time that a lease of {DEFAULT_TTL:?} had left, by round: {least:.1?}");
        assert!(!holder.is_lost(), "the holder has lost its lock");
        assert!(!least.contains(&Duration::ZERO), "a lease has run out");
        assert!(waiters.try_join_next().is_none(), "a waiter has left the queue");
        cluster.until("all still wait", async || queue_has(count).await).await;
    }
}

/// Watches the leases for a `time`, and returns the least that one of them had left.
async fn least_remaining(leases: &[Lease], time: Duration) -> Duration {
    let end = Instant::now() + time;
    let mut least = Duration::MAX;
    while Instant::now() < end {
        least = leases.iter().map(Lease::remaining).fold(least, Duration::min);
        sleep(SAMPLE_PERIOD).await;
    }
    least
}
