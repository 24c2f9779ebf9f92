//! Servers of cluster version 1 whose states all differ. They converge if only their sessions do.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_machine::delta::{Command, SESSION_SERVICE};
use quorate_machine::{SessionCommand, SystemCommand, TTL_BOUNDS};
use quorate_service::codec;

use crate::support::{Cluster, eventually, tally, throughout, within};

/// Restarts three servers, each with another value in the row whose key contains `key`.
async fn three_states(key: &str) -> Cluster {
    let cluster = Cluster::start_three().await;
    let primary = cluster.primary_node().await;
    primary.set("checkpoint-interval", "never", within(10_000)).await.unwrap();
    let open = SessionCommand::Open { name: Some("desk".to_owned()), ttl_ms: Some(TTL_BOUNDS.1) };
    for command in [Command::sessionless(SESSION_SERVICE, codec::encode(&open)), tally::add("hits")] {
        primary.propose(command, within(10_000)).await.unwrap();
    }
    primary.run_system(&SystemCommand::Checkpoint, within(10_000)).await.unwrap();
    let revision = primary.status().unwrap().revision;
    drop(primary);
    let has_flushed = |name: &String| cluster.status(name).flushed >= revision;
    eventually("all have flushed", async || cluster.names().iter().all(has_flushed)).await;
    for (name, value) in cluster.names().iter().zip(7..) {
        cluster.kill(name).await;
        cluster.damage(name, key, value);
    }
    cluster.start_each(cluster.names()).await;
    eventually("the primary sets a checkpoint", async || {
        cluster.names().iter().all(|name| cluster.status(name).checkpoints.len() > 1)
    })
    .await;
    cluster
}

#[tokio::test(start_paused = true)]
async fn three_servers_that_differ_only_in_their_sessions_converge() {
    let cluster = three_states("desk").await;
    eventually("all have one state, and serve clients", async || {
        let statuses: Vec<_> = cluster.names().iter().map(|name| cluster.status(name)).collect();
        statuses.iter().all(|status| status.ready && status.state_hash == statuses[0].state_hash)
    })
    .await;
    assert!(cluster.nodes.all().iter().all(|node| tally::held(node, "hits") == 1));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn three_servers_with_different_data_keep_it() {
    let cluster = three_states("hits").await;
    throughout("no server gives up its data", Duration::from_secs(3), || {
        BTreeSet::from_iter(cluster.nodes.all().iter().map(|node| tally::held(node, "hits"))).len() == 3
    })
    .await;
}
