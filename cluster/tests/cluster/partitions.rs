//! Partitions: a primary without a majority acknowledges nothing, and errors report the outcome
//! correctly.

use std::time::Duration;

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::node::{Node, ReadLevel};

use crate::support::client::{Attempts, Client, Load};
use crate::support::{Cluster, Options, eventually, tally, throughout, within};

#[tokio::test(start_paused = true)]
async fn a_partitioned_primary_acknowledges_no_write_and_answers_only_stale_reads() {
    let cluster = Cluster::start_three().await;
    let load = Load::start(&cluster.nodes, 3).await;
    let mut attempts = Attempts::default();
    let old = cluster.primary().await;
    let stranded = cluster.node(&old);
    assert_eq!(attempts.add(&stranded, within(5000)).await, None);

    cluster.net.isolate(&old);
    // The lease lasts as long as the maximum election timeout, so it ends before another server can
    // be elected.
    for _ in 0..4 {
        let told = attempts.add(&stranded, within(300)).await;
        assert!(told.is_some(), "a primary without a majority acknowledged");
        let read = tally::read(&stranded, "attempt0", ReadLevel::Linearizable, within(300)).await;
        assert!(read.is_err(), "a primary without a majority answered a linearizable read");
    }
    let others = cluster.others(&old);
    let new = cluster.primary_among(&others).await;
    for _ in 0..5 {
        assert_eq!(attempts.add(&cluster.node(&new), within(5000)).await, None);
        let lease = tally::read(&stranded, "attempt0", ReadLevel::Lease, within(200)).await;
        assert!(lease.is_err(), "the lease outlived the next election");
        assert!(attempts.add(&stranded, within(100)).await.is_some());
    }
    let tail = cluster.status(&old).last_log;
    assert!(
        tail > cluster.status(&old).committed,
        "the old primary must have uncommitted entries, or this test shows nothing"
    );

    cluster.net.heal();
    eventually("the old primary is a ready backup", async || {
        !stranded.is_primary() && stranded.ready() && cluster.status(&old).term == cluster.status(&new).term
    })
    .await;
    load.finish(&cluster).await;
    attempts.check(&cluster.nodes);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_steps_down_if_a_quorum_cannot_connect_to_it() {
    let (cluster, [old, first, second]) = Cluster::three_by_role().await;
    cluster.net.refuse_dials(&first, &old);
    throughout("one follower causes no election", Duration::from_secs(20), || {
        cluster.node(&old).is_primary()
    })
    .await;

    cluster.net.refuse_dials(&second, &old);
    let new = cluster.primary_among(&[&first, &second]).await;
    assert_eq!(Attempts::default().add(&cluster.node(&first), within(5000)).await, None);
    throughout("the old primary stays out", Duration::from_secs(20), || cluster.node(&new).is_primary())
        .await;
    cluster.net.heal();
    cluster.finish().await;
}

/// The remaining follower still gets heartbeats from the old leader.
#[tokio::test(start_paused = true)]
async fn a_leader_without_a_majority_does_not_count_as_primary() {
    let cluster = Cluster::start_with(Options { servers: 5, ..Options::quick() }).await;
    let old = cluster.primary().await;
    let mut down = cluster.others(&old);
    let left = down.pop().unwrap();
    cluster.kill_each(&down).await;
    let nodes = [cluster.node(&old), cluster.node(&left)];
    let none = || {
        nodes.iter().all(|node| {
            let status = node.status().unwrap();
            !node.is_primary() && node.primary_name().is_none() && status.leader.is_none() && !status.ready
        })
    };
    eventually("there is no primary", async || none()).await;
    // openraft's leader alternates between periods with and without heartbeats.
    throughout("there is no primary", Duration::from_secs(4), none).await;
    for node in &nodes {
        let seen = node.cluster_status().await.unwrap();
        assert_eq!((seen.primary, seen.repaired), (None, false), "{}", node.name());
    }
    drop(nodes);
    cluster.start_each(&down).await;
    eventually("all are ready again", async || cluster.nodes.all().iter().all(Node::ready)).await;
    cluster.finish().await;
}

/// The primary appends an entry, and is then cut off before a majority has it, or before it can
/// report that.
#[tokio::test(start_paused = true)]
async fn the_outcome_of_an_appended_command_is_unknown_and_never_not_applied() {
    let cluster = Cluster::start_three().await;
    let mut attempts = Attempts::default();
    for round in 0..3 {
        let [primary, backup, _] = cluster.roles().await;
        // This opens the follower's connection to the primary.
        assert_eq!(attempts.add(&cluster.node(&backup), within(10_000)).await, None);
        let before = cluster.status(&primary).last_log;
        match round {
            0 => cluster.net.isolate(&primary),
            // The primary commits with the third server, but cannot answer the follower.
            1 => cluster.net.cut(&primary, &backup),
            _ => cluster.others(&primary).iter().for_each(|other| cluster.net.cut(&primary, other)),
        }
        let asked = if round == 0 { &primary } else { &backup };
        let node = cluster.node(asked);
        let told = attempts.add(&node, within(250)).await;
        let what = format!("it is appended, in round {round}");
        eventually(&what, async || cluster.status(&primary).last_log > before).await;
        assert_eq!(told, Some(Attempt::Unknown), "round {round}");
        cluster.converge().await;
        attempts.check(&cluster.nodes);
    }
    cluster.finish().await;
}

/// The followers' answers arrive after the primary's lease has ended, for example because their disks
/// stall. The primary then appends nothing, and commands wait instead of failing with an unknown
/// outcome.
#[tokio::test(start_paused = true)]
async fn commands_wait_while_the_primary_has_no_lease() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    let node = cluster.node(&primary);
    for other in cluster.others(&primary) {
        cluster.net.delay(
            &other,
            &primary,
            Options::default().timing.election.1 + Duration::from_millis(200),
        );
    }
    let add = async || node.propose(tally::add("hits"), within(10_000)).await.map(|it| tally::value(&it));
    assert_eq!(add().await, Ok(1));
    // The lease has ended. New connections renew it before the primary gives up.
    cluster.net.heal();
    for other in cluster.others(&primary) {
        cluster.net.reset(&other, &primary);
    }
    assert_eq!(add().await, Ok(2));
    cluster.finish().await;
}

/// The reply is lost after the commit. A retry with the same sequence gets it through any server.
#[tokio::test(start_paused = true)]
async fn a_retry_through_any_server_gets_the_lost_reply() {
    let cluster = Cluster::start_three().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    let [primary, backup, _] = cluster.roles().await;
    let command = client.next_add();
    cluster.node(&backup).propose(tally::add("other"), within(5000)).await.unwrap();
    cluster.net.cut(&primary, &backup);
    let lost = cluster.node(&backup).propose(command.clone(), within(250)).await.unwrap_err();
    assert_eq!(lost.attempt, Attempt::Unknown, "{lost:?}");
    eventually("it is applied", async || tally::held(&cluster.node(&primary), "hits") == 2).await;
    cluster.net.heal();
    let mut outcomes = Vec::new();
    for name in cluster.names() {
        outcomes.push(cluster.node(&name).propose(command.clone(), within(10_000)).await.unwrap());
    }
    assert!(outcomes.iter().all(|outcome| *outcome == outcomes[0]), "{outcomes:?}");
    assert_eq!(tally::value(&outcomes[0]), 2);
    client.add().await;
    assert_eq!(client.acked(), 2, "the client continues after the sequence that was retried");
    cluster.converge_on("hits", 2).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn without_a_majority_requests_fail_because_there_is_no_primary() {
    let (cluster, [primary, left, other]) = Cluster::three_by_role().await;
    // Kill the primary last, because two followers could elect one of them.
    cluster.kill_each([&other, &primary]).await;
    let node = cluster.node(&left);
    eventually("it knows no primary", async || node.primary_name().is_none()).await;
    let error = node.propose(tally::add("hits"), within(300)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::NoPrimary, Attempt::NotApplied), "{error:?}");
    assert!(error.retry_after_ms.is_some(), "{error:?}");
    eventually("it reports which servers it cannot find", async || {
        node.check_ready().is_err_and(|error| error.detail.contains("cannot find"))
    })
    .await;
    let error = node.read_point(ReadLevel::Linearizable, within(300)).await.unwrap_err();
    assert_eq!(error.code, Code::NoPrimary, "{error:?}");
    // The cluster recovers when the others are back.
    cluster.start_each(cluster.names().iter().filter(|name| **name != left)).await;
    eventually("it is ready", async || node.ready()).await;
    tokio::time::timeout(Duration::from_secs(10), node.propose(tally::add("hits"), within(10_000)))
        .await
        .unwrap()
        .unwrap();
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_status_that_waits_for_the_silent_primary_names_the_one_elected_meanwhile() {
    let cluster = Cluster::start_three().await;
    let old = cluster.primary().await;
    cluster.net.isolate(&old);
    let ask = async |name: &String| {
        let node = cluster.node(name);
        let status = node.cluster_status().await.unwrap();
        node.is_primary().then(|| (status.primary, Some(name.clone())))
    };
    let others = cluster.others(&old);
    let mut of_winner = None;
    while of_winner.is_none() {
        let (first, second) = tokio::join!(ask(&others[0]), ask(&others[1]));
        of_winner = first.or(second);
    }
    let (named, winner) = of_winner.unwrap();
    assert_eq!(named, winner);
}
