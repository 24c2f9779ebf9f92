//! The proposer: its limits, batches, and commands that a follower forwards.

use std::time::Duration;

use futures_util::future::{join_all, try_join_all};
use quorate_cluster::error::{Attempt, Code};
use quorate_machine::delta::{Command, DeltaResult, MAX_DELTAS_PER_ENTRY, decode_entry};
use quorate_storage::raft_types::Payload;
use quorate_storage::simulated::Part;
use tokio::time::{Instant, sleep};

use crate::support::client::{Client, Load};
use crate::support::{Cluster, eventually, tally, within};

/// Returns the number of deltas in each entry of `name`'s log.
fn entry_sizes(cluster: &Cluster, name: &str) -> Vec<usize> {
    let log = cluster.node(name).state().log().clone();
    let (mut next, end) = (log.range().unwrap().0, cluster.status(name).applied + 1);
    let mut sizes = Vec::new();
    while next < end {
        for entry in log.read(next, end).unwrap() {
            next = entry.log_id.index + 1;
            if let Payload::Normal(deltas) = &entry.payload {
                sizes.push(decode_entry(&deltas.0).unwrap().len());
            }
        }
    }
    sizes
}

/// Sends `name` an add every 2 ms. Returns their median latency, and the number of their entries.
async fn add_steadily(cluster: &Cluster, name: &str, adds: u32) -> (Duration, u64) {
    let (node, first) = (cluster.node(name), cluster.status(name).applied);
    let add = async |n| {
        sleep(n * Duration::from_millis(2)).await;
        let sent = Instant::now();
        node.propose(tally::add("hits"), within(5000)).await.unwrap();
        sent.elapsed()
    };
    let mut latencies = join_all((0..adds).map(add)).await;
    latencies.sort();
    cluster.converge().await;
    (latencies[latencies.len() / 2], cluster.status(name).applied - first)
}

#[tokio::test(start_paused = true)]
async fn with_distant_servers_a_command_does_not_wait_for_the_entry_in_flight() {
    let (cluster, [primary, follower, _]) = Cluster::three_by_role().await;
    for from in cluster.names() {
        for to in cluster.others(&from) {
            cluster.net.delay(&from, &to, Duration::from_millis(10));
        }
    }
    // A server judges its distance by the pings of the last 10 s.
    sleep(Duration::from_secs(12)).await;
    for name in [primary, follower] {
        let (alone, _) = add_steadily(&cluster, &name, 1).await;
        let (steady, _) = add_steadily(&cluster, &name, 100).await;
        assert!(steady <= alone.mul_f64(1.15), "at {name}, {steady:?} against {alone:?}");
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_follower_that_is_far_from_only_the_primary_forwards_commands_early_too() {
    let (cluster, [primary, follower, _]) = Cluster::three_by_role().await;
    for other in cluster.others(&primary) {
        cluster.net.delay(&primary, &other, Duration::from_millis(10));
        cluster.net.delay(&other, &primary, Duration::from_millis(10));
    }
    sleep(Duration::from_secs(12)).await;
    let (alone, _) = add_steadily(&cluster, &follower, 1).await;
    let (steady, _) = add_steadily(&cluster, &follower, 100).await;
    assert!(steady <= alone.mul_f64(1.15), "{steady:?} against {alone:?}");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn with_slow_disks_and_near_servers_commands_share_their_entries() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    for name in cluster.names() {
        cluster.disk(&name).sim().set_sync_time(Part::Log, Duration::from_millis(20));
    }
    let (_, entries) = add_steadily(&cluster, &primary, 100).await;
    assert!(entries <= 15, "{entries} entries");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn commands_beyond_the_queue_limit_fail_at_once_and_are_not_applied() {
    let cluster = Cluster::start_three().await;
    // The proposer's queue holds 64 MiB. The commands are built first, so that they arrive together.
    let commands: Vec<_> = (0..80).map(|n| tally::put(&format!("text{n}"), 1 << 20)).collect();
    let primary = cluster.primary().await;
    cluster.net.isolate(&primary);
    let node = cluster.node(&primary);
    let fail = async |command| node.propose(command, within(1000)).await.unwrap_err();
    let errors = join_all(commands.into_iter().map(fail)).await;
    let overloaded: Vec<_> = errors.iter().filter(|e| e.code == Code::Overloaded).collect();
    assert!((10..=30).contains(&overloaded.len()), "{} of {}", overloaded.len(), errors.len());
    for error in overloaded {
        assert_eq!(error.attempt, Attempt::NotApplied, "{error:?}");
        assert!(error.retry_after_ms.is_some(), "{error:?}");
    }
    // The failed commands have released their share of the queue.
    cluster.net.heal();
    tally::await_commit(&node, tally::add("hits")).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_batch_stays_in_one_log_entry_through_every_server() {
    let cluster = Cluster::start_three().await;
    let load = Load::start(&cluster.nodes, 3).await;
    for name in cluster.names() {
        for size in [100, 4095] {
            let batch: Vec<_> = (0..size).map(|_| tally::add(&name)).collect();
            let outcomes = cluster.node(&name).propose_all(batch, within(10_000)).await.unwrap();
            let first = outcomes[0].revision;
            for (n, outcome) in outcomes.iter().enumerate() {
                assert_eq!(outcome.revision, first + n as u64, "in order, without other deltas between");
            }
        }
    }
    let too_many: Vec<_> = (0..=MAX_DELTAS_PER_ENTRY).map(|_| tally::add("hits")).collect();
    let error = cluster.node("S1").propose_all(too_many, within(1000)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::BadRequest, Attempt::NotApplied));
    load.finish(&cluster).await;
    let large = entry_sizes(&cluster, "S2").into_iter().filter(|size| *size >= 100).count();
    assert_eq!(large, 6, "a batch is not spread over entries");
    cluster.finish().await;
}

/// This happens in a rolling upgrade. A logged command that the other servers do not support would
/// stop them. The other commands of the batch are applied.
#[tokio::test(start_paused = true)]
async fn a_command_that_the_primary_does_not_support_is_not_logged() {
    let cluster = Cluster::start_three().await;
    let backup = cluster.node(&cluster.others(&cluster.primary().await)[0]);
    let before = backup.status().unwrap().revision;
    let unknown = || Command::sessionless("tomorrow", vec![1]);
    let batch = vec![unknown(), tally::add("hits"), unknown(), tally::add("hits"), unknown()];
    for (batch, known) in [(batch, 2), (vec![unknown()], 0)] {
        let services: Vec<_> = batch.iter().map(|command| command.service.clone()).collect();
        let outcomes = backup.propose_all(batch, within(5000)).await.unwrap();
        assert_eq!(outcomes.len(), services.len());
        for (outcome, service) in outcomes.iter().zip(&services) {
            let refused =
                matches!(&outcome.result, DeltaResult::Unsupported(text) if text.contains("older version"));
            assert_eq!(refused, service == "tomorrow", "{outcomes:?}");
        }
        let logged = outcomes.iter().map(|outcome| outcome.revision).filter(|revision| *revision > before);
        assert!(logged.eq(before + 1..=before + known), "{outcomes:?}");
    }
    // The primary answers when it has applied the commands. The follower applies them later.
    eventually("the supported commands are applied", async || tally::held(&backup, "hits") == 2).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_sequence_that_is_twice_in_one_entry_is_applied_once() {
    let cluster = Cluster::start_three().await;
    let client = Client::open(&cluster.nodes, "hits").await;
    let command = client.next_add();
    let [_, backup, _] = cluster.roles().await;
    let twice = vec![command.clone(), command];
    let outcomes = cluster.node(&backup).propose_all(twice, within(5000)).await.unwrap();
    assert_eq!(outcomes[0], outcomes[1]);
    assert_eq!(tally::value(&outcomes[0]), 1);
    cluster.converge_on("hits", 1).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn concurrent_commands_share_log_entries_on_every_server() {
    let cluster = Cluster::start_three().await;
    let before = entry_sizes(&cluster, "S1").len();
    for name in cluster.names() {
        let node = cluster.node(&name);
        try_join_all((0..300).map(|_| node.propose(tally::add("hits"), within(10_000)))).await.unwrap();
    }
    cluster.converge().await;
    let entries = entry_sizes(&cluster, "S1").len() - before;
    assert!(entries < 450, "900 commands took {entries} entries");
    assert_eq!(tally::held(&cluster.node("S1"), "hits"), 900);
    cluster.finish().await;
}

/// No lock exists, so a command whose token arrives is refused.
#[tokio::test(start_paused = true)]
async fn a_fencing_token_reaches_the_log_through_every_server() {
    let cluster = Cluster::start_three().await;
    let batch = || vec![tally::add("hits"), Command { fence: Some(7), ..tally::add("fenced") }];
    cluster.finalize().await;
    for (node, hits) in cluster.nodes.all().iter().zip(1..) {
        let outcomes = node.propose_all(batch(), within(5000)).await.unwrap();
        assert_eq!(tally::value(&outcomes[0]), hits);
        let is_fenced =
            matches!(&outcomes[1].result, DeltaResult::Refused(refusal) if refusal.code == "fenced");
        assert!(is_fenced, "{outcomes:?}");
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn an_add_at_a_follower_does_not_wait_for_the_batches_that_are_queued_there() {
    const BATCHES: usize = 16;
    let (cluster, [_, follower, _]) = Cluster::three_by_role().await;
    for name in cluster.names() {
        cluster.disk(&name).sim().set_sync_time(Part::Log, Duration::from_millis(50));
    }
    let node = cluster.node(&follower);
    let batch = vec![tally::add("batches"); MAX_DELTAS_PER_ENTRY / 2 + 1];
    let batches = try_join_all((0..BATCHES).map(|_| node.propose_all(batch.clone(), within(10_000))));
    let add = async {
        sleep(Duration::from_millis(2)).await;
        node.propose(tally::add("hits"), within(10_000)).await
    };
    let (batches, add) = tokio::try_join!(batches, add).unwrap();
    let earlier = batches.iter().filter(|outcomes| outcomes[0].revision < add.revision).count();
    assert!(earlier <= 4, "it has waited for {earlier} batches, but only four were in flight");
    cluster.finish().await;
}
