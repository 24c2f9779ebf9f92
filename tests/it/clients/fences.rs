//! Work under a lock or a job that has ended must not pass as a success.

use quorate_harness::Cluster;
use quorate_harness::driver::Held;
use serde_json::{Value, json};

use super::driver::{ADD, Drivers, GET, Request, Settings, ok, refused};
use super::state::{acquire, command, submit};

const LONG_MS: u64 = 600_000;

/// Starts drivers of `cluster` that have these variables.
fn inside(cluster: &Cluster, variables: &[(&str, &str)]) -> Drivers {
    let variables = variables.iter().map(|(name, value)| (name.to_string(), value.to_string())).collect();
    Drivers::start(&Settings { variables, ..Settings::at(cluster.url("S1")) })
}

async fn id_of(cluster: &Cluster) -> String {
    let status = cluster.status("S1").await.expect("a status");
    status["cluster_id"].as_str().expect("an id").to_owned()
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_program_inherits_the_fences_of_its_own_cluster() {
    let (cluster, other) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let id = id_of(&cluster).await;
    let outer = acquire(&cluster, "outer").await;
    let inner = acquire(&cluster, "inner").await.to_string();
    let list = format!("{id}:{outer}:lock,{id}:{inner}:lock");
    let variables = [("QUORATE_FENCE", inner.as_str()), ("QUORATE_FENCES", &list)];
    let mut drivers = inside(&cluster, &variables);
    drivers.check(ADD, ok(1)).await;
    drivers.values(Request::Lock { ttl_ms: LONG_MS }).await;

    command(&cluster, "S1", "locks/release", json!({"name": "outer", "token": outer})).await;
    for write in [ADD, Request::FencedAdd, Request::Atomic { amount: 1 }, Request::Checkout { amount: 1 }] {
        drivers.check(write, refused("fenced")).await;
    }
    drivers.check(GET, ok(1)).await;
    drivers.check(Request::Release, ok(Value::Null)).await;
    // The first command of a client does not know its cluster yet.
    inside(&cluster, &variables).check(ADD, refused("fenced")).await;
    inside(&cluster, &[("QUORATE_FENCE", &outer.to_string())]).check(ADD, refused("fenced")).await;
    inside(&other, &variables).check(ADD, ok(1)).await;
    inside(&cluster, &[("QUORATE_FENCE", ""), ("QUORATE_FENCES", &list)]).check(ADD, ok(2)).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn the_fence_of_a_job_counts_until_its_attempt_has_completed_it() {
    let cluster = Cluster::start(1).await;
    let id = id_of(&cluster).await;
    for (ending, outcome) in [("jobs/cancel", refused("fenced")), ("jobs/complete", ok(3))] {
        let queue = ending.replace('/', "-");
        let job = submit(&cluster, &queue, "").await;
        let join = json!({"queue": queue, "worker": "W", "lease_ms": LONG_MS});
        let member = command(&cluster, "S1", "jobs/join", join).await["member"].take();
        // A lone worker acknowledges the phases of its own arrival before it gets a job.
        let token = loop {
            let claimed = command(&cluster, "S1", "jobs/claim", json!({"member": member})).await;
            if let Some(token) = claimed["job"]["token"].as_u64() {
                break token;
            }
            let standing = &claimed["standing"];
            let phase =
                json!({"member": member, "epoch": standing["epoch"], "phase": standing["phase"], "token": 0});
            command(&cluster, "S1", "jobs/acknowledge", phase).await;
        };
        let mut drivers = inside(
            &cluster,
            &[("QUORATE_FENCES", &format!("{id}:{token}")), ("QUORATE_JOB", &job.to_string())],
        );
        drivers.values(ADD).await;
        let fields = match ending {
            "jobs/cancel" => json!({"id": job}),
            _ => json!({"id": job, "token": token, "result": ""}),
        };
        command(&cluster, "S1", ending, fields).await;
        drivers.check(ADD, outcome).await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_block_that_has_lost_what_it_held_ends_with_an_error() {
    let cluster = Cluster::start(1).await;
    let mut drivers = inside(&cluster, &[]);
    for (held, code) in
        [(Held::Lock, "lock_lost"), (Held::Leadership, "lock_lost"), (Held::Lease, "lease_ended")]
    {
        drivers.check(Request::Block { held, lose: true }, refused(code)).await;
        drivers.check(Request::Block { held, lose: false }, ok(Value::Null)).await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_nested_lock_keeps_the_fence_of_the_outer_one() {
    let cluster = Cluster::start(1).await;
    let mut drivers = inside(&cluster, &[]);
    drivers.values(Request::Lock { ttl_ms: LONG_MS }).await;
    drivers.check(Request::NestedAdd, ok(1)).await;
    for name in drivers.names() {
        command(&cluster, "S1", "locks/force_release", json!({"name": name})).await;
    }
    drivers.check(Request::NestedAdd, refused("fenced")).await;
    drivers.values(Request::UntilLost).await;
    drivers.check(Request::Release, refused("lock_lost")).await;
}
