//! Checkpoints: a server whose state differs from the others notices it and fetches the state from
//! the primary.

use quorate_cluster::message::MemberOp;
use quorate_cluster::node::ReadLevel;

use crate::support::{Cluster, eventually, tally, throughout, within};

const EVERY: u64 = 5;

/// Starts three servers and waits until all of them have flushed a checkpoint.
async fn three_at_a_checkpoint() -> Cluster {
    let cluster = Cluster::start_three().await;
    let primary = cluster.primary_node().await;
    primary.set("checkpoint-interval", &EVERY.to_string(), within(5_000)).await.unwrap();
    cluster.put_texts(30, 100_000).await;
    primary.propose(tally::add("hits"), within(10_000)).await.unwrap();
    pass_a_checkpoint(&cluster).await;
    cluster
}

/// Adds until all servers have flushed a checkpoint that covers everything before this call, and no
/// further checkpoint is due.
async fn pass_a_checkpoint(cluster: &Cluster) {
    let primary = cluster.primary_node().await;
    let before = primary.status().unwrap().revision;
    for _ in 0..EVERY {
        primary.propose(tally::add("work"), within(10_000)).await.unwrap();
    }
    eventually("all have flushed a checkpoint", async || {
        let statuses: Vec<_> = cluster.nodes.all().iter().map(|node| node.status().unwrap()).collect();
        // A server that is behind does not know the last checkpoint yet.
        let last = statuses.iter().filter_map(|status| Some(status.checkpoints.last()?.revision)).max();
        last.is_some_and(|last| {
            last > before
                && statuses.iter().all(|status| status.flushed >= last && status.revision < last + EVERY)
        })
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn at_a_checkpoint_all_servers_flush_the_same_state_and_an_idle_cluster_sets_none() {
    let cluster = three_at_a_checkpoint().await;
    cluster.converge().await;
    let last = cluster.status("S1").checkpoints;
    assert_eq!(last.last().unwrap().number, last.len() as u64);
    for name in ["S2", "S3"] {
        assert_eq!(cluster.status(name).checkpoints, last, "{name}");
        assert_eq!(cluster.status(name).differs_at, None);
    }
    // A checkpoint is a log entry of its own, so the flush has exactly its revision.
    let primary = cluster.primary_node().await;
    primary.set("checkpoint-interval", "100ms", within(5_000)).await.unwrap();
    eventually("a checkpoint follows the last change, and all have flushed it", async || {
        let statuses: Vec<_> = cluster.nodes.all().iter().map(|node| node.status().unwrap()).collect();
        let last =
            |status: &quorate_cluster::message::NodeStatus| status.checkpoints.last().unwrap().revision;
        statuses.iter().all(|status| last(status) == status.revision && status.flushed == status.revision)
    })
    .await;
    let revision = primary.status().unwrap().revision;
    let quiet = std::time::Duration::from_millis(500);
    throughout("an idle cluster logs nothing", quiet, || primary.status().unwrap().revision == revision)
        .await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_backup_with_a_damaged_state_rejects_requests_until_it_is_repaired() {
    let cluster = three_at_a_checkpoint().await;
    let [primary, damaged, _] = cluster.roles().await;
    cluster.kill(&damaged).await;
    cluster.damage(&damaged, "hits", 999);
    cluster.start_ready(&damaged).await;
    assert_eq!(
        tally::held(&cluster.node(&damaged), "hits"),
        999,
        "the damage is not noticed before the next checkpoint"
    );
    // The state has 3 MB. With this limit, its first piece of 1 MiB takes longer than the 10 s that
    // the primary allows for one. So the state cannot arrive, however long the checks below take.
    for sender in cluster.others(&damaged) {
        cluster.net.limit(&sender, &damaged, 60_000);
    }
    pass_a_checkpoint(&cluster).await;
    eventually("it notices the difference", async || cluster.status(&damaged).differs_at.is_some()).await;
    let node = cluster.node(&damaged);
    let refused = node.check_ready().unwrap_err();
    assert!(refused.detail.contains("differs from the majority's"), "{refused}");
    let read = node.read_point(ReadLevel::Stale { max_age: None }, within(1_000)).await;
    assert!(read.is_err(), "not even a stale read is answered");
    // The log of the damaged server is correct, so it still acknowledges entries. It also
    // acknowledges more of them than openraft normally keeps waiting for apply.
    let third = cluster.others(&damaged).into_iter().find(|name| *name != primary).unwrap();
    cluster.kill(&third).await;
    for _ in 0..1_200 {
        cluster.node(&primary).propose(tally::add("hits"), within(10_000)).await.unwrap();
    }
    assert!(
        cluster.status(&damaged).differs_at.is_some(),
        "the state has already arrived: the link is too fast for this test"
    );
    cluster.start(&third).await;
    cluster.net.heal();
    eventually("it is repaired", async || {
        let status = cluster.status(&damaged);
        status.differs_at.is_none() && status.ready
    })
    .await;
    cluster.converge_on("hits", 1_201).await;
    eventually("the primary lists both events", async || {
        let events = cluster.node(&primary).events(None).unwrap().events;
        let of_hashes =
            events.iter().filter(|event| event.server == damaged && event.kind.starts_with("hash"));
        of_hashes.map(|event| &event.kind).eq(["hash_differs", "hash_agrees"])
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_with_a_damaged_state_transfers_leadership_and_is_repaired() {
    let cluster = three_at_a_checkpoint().await;
    let damaged = cluster.primary().await;
    cluster.kill(&damaged).await;
    cluster.damage(&damaged, "hits", 999);
    cluster.start_ready(&damaged).await;
    cluster.change(MemberOp::Transfer, &damaged).await;
    eventually("it leads again", async || cluster.node(&damaged).is_primary()).await;
    let node = cluster.node(&damaged);
    let term = node.status().unwrap().term;
    for _ in 0..EVERY {
        // The checkpoint may come before the last add. The server then rejects commands.
        if let Err(error) = node.propose(tally::add("work"), within(10_000)).await {
            let status = node.status().unwrap();
            assert!(status.differs_at.is_some() || status.term > term, "{error:?}");
            break;
        }
    }
    eventually("another server leads, and the damaged one is repaired", async || {
        let status = node.status().unwrap();
        status.term > term && !node.is_primary() && status.ready && tally::held(&node, "hits") == 1
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_repair_may_take_as_long_as_its_pieces_keep_arriving() {
    let cluster = three_at_a_checkpoint().await;
    cluster.put_texts(45, 1 << 20).await;
    pass_a_checkpoint(&cluster).await;
    let [primary, damaged, _] = cluster.roles().await;
    cluster.kill(&damaged).await;
    cluster.damage(&damaged, "hits", 999);
    cluster.start_ready(&damaged).await;
    // The transfer takes 360 s.
    cluster.net.limit(&primary, &damaged, 128 << 10);
    pass_a_checkpoint(&cluster).await;
    tokio::time::sleep(std::time::Duration::from_secs(365)).await;
    eventually("it is repaired", async || tally::held(&cluster.node(&damaged), "hits") == 1).await;
    cluster.finish().await;
}
