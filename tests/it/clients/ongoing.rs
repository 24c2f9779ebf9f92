//! Work that must outlast a fault: what clients hold, and what they wait for.

use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use quorate_harness::driver::Wait;
use quorate_harness::{Cluster, ensure};
use serde_json::{Value, json};

use super::driver::{Drivers, Request, ok};
use super::state::{acquire, command, open_waits, submit, until_job, until_waiting};
use super::timing::{Delays, promptly};

/// The TTL of what must not expire. It outlasts the stalls of a busy machine.
pub(super) const TTL: Duration = Duration::from_secs(8);

/// Each client holds a lock, a lease and a job.
pub(super) struct Holdings {
    jobs: Vec<u64>,
    leases: Vec<Value>,
}

impl Holdings {
    pub(super) async fn take(cluster: &Cluster, drivers: &mut Drivers) -> Self {
        let ttl_ms = TTL.as_millis() as u64;
        drivers.values(Request::Lock { ttl_ms }).await;
        let (leases, mut jobs) = (drivers.values(Request::Lease { ttl_ms }).await, Vec::new());
        drivers.values(Request::Work { lease_ms: ttl_ms }).await;
        for name in drivers.names() {
            let job = submit(cluster, &name, "hold").await;
            until_job(cluster, job, "running").await;
            jobs.push(job);
        }
        Self { jobs, leases }
    }

    /// Asserts that nothing was lost, and that each job ends in its first attempt.
    pub(super) async fn assert_kept(self, cluster: &Cluster, drivers: &mut Drivers) {
        drivers.check(Request::IsLost, ok(false)).await;
        drivers.values(Request::FencedAdd).await;
        drivers.check(Request::Finish, ok(1)).await;
        for job in self.jobs {
            let job = until_job(cluster, job, "done").await;
            assert_eq!(job["attempts"], 1, "{job}");
        }
        for lease in self.leases {
            let url = format!("{}/v1/locks/lease?lease={lease}", cluster.url("S1"));
            cluster.until("the lease is found alive", async || cluster.http.ok(&url).await).await;
        }
    }
}

/// Each driver has one open wait of each kind.
pub(super) struct Waits {
    /// The commands that end them, as paths and bodies.
    triggers: Vec<(&'static str, Value)>,
}

impl Waits {
    pub(super) async fn open(cluster: &Cluster, drivers: &mut Drivers) -> Self {
        // Those of earlier drivers must not count.
        cluster.until("no wait is open", async || open_waits(cluster, 0..=0).await).await;
        let mut triggers = Vec::new();
        for driver in &mut drivers.all {
            let name = format!("{}-awaited", driver.name);
            let (token, job) = (acquire(cluster, &name).await, submit(cluster, "unserved", "").await);
            driver.value(Request::BeginWaits { job }).await;
            until_waiting(cluster, &name, 1).await;
            triggers.extend([
                ("counter/add", json!({"name": name, "amount": 1})),
                ("locks/release", json!({"name": name, "token": token})),
                ("locks/acquire", json!({"name": format!("{name}-leader"), "ttl_ms": 600_000})),
                ("jobs/cancel", json!({"id": job})),
                ("jobs/submit", json!({"queue": name, "payload": ""})),
            ]);
        }
        let all = Wait::ALL.len() * drivers.all.len();
        cluster.until("all waits are open", async || open_waits(cluster, all..).await).await;
        drivers.check(Request::EndedWaits, ok(json!([]))).await;
        Self { triggers }
    }

    /// Brings about what the clients wait for, through the server `via`. Returns how long after
    /// `since` the last wait of each client has ended.
    pub(super) async fn end(
        self,
        cluster: &Cluster,
        via: &str,
        drivers: &mut Drivers,
        since: Instant,
    ) -> Delays {
        let triggers = self.triggers.into_iter().map(|(path, body)| command(cluster, via, path, body));
        let (mut delays, names) = (Delays::default(), drivers.names());
        let mut late = names.clone();
        let ended = promptly(cluster, "all waits have ended", async || {
            let mut open = Vec::new();
            for (name, ended) in names.iter().zip(drivers.values(Request::EndedWaits).await) {
                let ended: Vec<Wait> = serde_json::from_value(ended).expect("waits");
                open.extend(Wait::ALL.iter().filter(|wait| !ended.contains(wait)).map(|wait| (name, wait)));
            }
            late.iter().for_each(|name| delays.record(name, since.elapsed()));
            late.retain(|name| open.iter().any(|(other, _)| *other == name));
            ensure(open.is_empty(), open)
        });
        join(join_all(triggers), ended).await;
        delays
    }
}
