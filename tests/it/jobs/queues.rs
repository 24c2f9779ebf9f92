//! Unique jobs, pauses, and the order, the fences and the waits of jobs, from the command line.

use std::time::Duration;

use quorate_harness::Cluster;
use serde_json::{Value, json};

#[tokio::test]
async fn a_unique_job_waits_in_a_paused_queue_and_runs_once() {
    let cluster = Cluster::start(1).await;
    let stdout = async |line: &str| cluster.cli(line).await.expect(0).stdout;
    cluster.cli("jobs resume --queue q").await.fails(1, "quorate jobs queues");
    assert_eq!(stdout("jobs pause --queue q").await, "paused\n");
    assert!(stdout("jobs queues").await.ends_with(" paused\n"));
    assert_eq!(cluster.cli("jobs queues --json").await.expect(0).json()["queues"][0]["paused"], true);

    let _worker = super::start_worker(&cluster, "q", "W1", super::LONG_LEASE, &["cat"]);
    let id = stdout("jobs submit --queue q --unique day first").await;
    super::ring(&cluster, "q", "the worker has joined", |ring| ring.workers.len() == 1).await;
    cluster.cli(&format!("jobs result {}", id.trim())).await.expect(3);
    assert_eq!(stdout("jobs resume --queue q").await, "resumed\n");
    assert_eq!(stdout("jobs submit --queue q --unique day --wait 60s second").await.trim(), "first");
    assert_eq!(stdout("jobs submit --queue q --unique day --unique-for 24h third").await, id);

    stdout("jobs purge --queue q").await;
    cluster.cli("jobs submit --queue q --unique day --wait 60s x").await.fails(1, "nothing was submitted");

    cluster.cli("jobs submit --unique= x").await.fails(2, "'--unique <KEY>': the key is empty");
    for flags in ["--unique-for 1h x", "--unique a --unique-for 0s x", "--unique a --lines"] {
        cluster.cli(&format!("jobs submit {flags}")).await.expect(2);
    }
}

#[tokio::test]
async fn jobs_with_different_keys_start_in_order_and_their_tokens_are_fences() {
    let cluster = Cluster::start(1).await;
    let client = super::client(&cluster);
    let call = async |name: &str, fields: Value| -> Value {
        client.command("jobs", name, &fields).await.expect(name).data
    };
    let keys = ["b", "customer-17", "a"];
    for key in keys {
        cluster.cli(&format!("jobs submit --key {key} x")).await.expect(0);
    }
    let member = call("join", json!({"worker": "W1", "lease_ms": 600_000})).await["member"].take();
    call("acknowledge", json!({"member": member, "epoch": 1, "phase": 2})).await;
    for key in keys {
        let job = call("claim", json!({"member": member})).await["job"].take();
        assert_eq!(job["key"], key);
        let add = format!("client add 1 --fence {}", job["token"]);
        cluster.cli(&add).await.expect(0);
        call("complete", json!({"id": job["id"], "token": job["token"]})).await;
        cluster.cli(&add).await.expect(1);
    }
}

#[tokio::test]
async fn the_wait_of_a_submission_covers_an_outage_at_its_start() {
    let cluster = Cluster::start(1).await;
    cluster.kill9_all();
    let submit = cluster.spawn("submit", &["jobs", "submit", "--wait", "1h", "--timeout", "100ms", "x"]);
    // An outage longer than the time limit of a request.
    tokio::time::sleep(Duration::from_secs(1)).await;
    cluster.restart_all().await;
    let listed = cluster.soon("jobs list --queue default --json").await.json();
    assert_eq!(listed["jobs"].as_array().map(Vec::len), Some(1));
    assert!(submit.runs());
}

#[tokio::test]
async fn cancelling_a_unique_job_frees_its_key() {
    let cluster = Cluster::start(1).await;
    let stdout = async |line: &str| cluster.cli(line).await.expect(0).stdout;
    for flags in ["--unique a", "--unique b --unique-for 1h", "--unique c --key ada"] {
        let submit = format!("jobs submit --queue q {flags} x");
        let first = stdout(&submit).await;
        stdout(&format!("jobs cancel {first}")).await;
        let second = stdout(&submit).await;
        assert_ne!(second, first, "{flags}");
        assert_eq!(stdout(&submit).await, second, "{flags}");

        stdout("jobs purge --queue q --all --yes").await;
        stdout(&submit).await;
        assert_eq!(stdout("jobs cancel --queue q --state ready --yes").await, "1\n", "{flags}");
    }
}
