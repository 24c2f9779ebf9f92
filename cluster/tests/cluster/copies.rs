//! Waits for more copies of a command than a majority: only synced logs of voters count.

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_cluster::node::{Node, TooFewCopies};
use quorate_storage::simulated::Part;

use crate::support::{Cluster, Options, eventually, tally, within};

const PATIENT_MS: u64 = 30_000;

async fn add(node: &Node) -> u64 {
    node.propose(tally::add("hits"), within(PATIENT_MS)).await.unwrap().revision
}

async fn wait(node: &Node, voters: Option<usize>, revision: u64, ms: u64) -> Result<usize, TooFewCopies> {
    node.expect_copies(voters).unwrap().until(revision, within(ms)).await
}

#[tokio::test(start_paused = true)]
async fn a_server_counts_only_after_its_sync() {
    let (cluster, [primary, slow, follower]) = Cluster::three_by_role().await;
    cluster.finalize().await;
    let before = add(&cluster.node(&follower)).await;
    assert_eq!(wait(&cluster.node(&follower), None, before, PATIENT_MS).await, Ok(3));

    let hang = cluster.disk(&slow).hang(Part::Log);
    let revision = add(&cluster.node(&follower)).await;
    for node in [&primary, &follower, &slow].map(|name| cluster.node(name)) {
        eventually("the error names the slow server", async || {
            let few = wait(&node, None, revision, 100).await.unwrap_err();
            assert_eq!((few.count, few.wanted), (2, 3));
            few.missing == [slow.as_str()]
        })
        .await;
        assert_eq!(wait(&node, Some(2), revision, PATIENT_MS).await, Ok(2));
        assert_eq!(wait(&node, Some(3), before, PATIENT_MS).await, Ok(3), "it has the earlier command");
    }
    drop(hang);
    assert_eq!(wait(&cluster.node(&follower), Some(3), revision, PATIENT_MS).await, Ok(3));
    cluster.finish().await;
}

/// The change takes effect before it is committed, but the old voters have committed the command.
#[tokio::test(start_paused = true)]
async fn a_commit_proves_no_copy_on_the_voters_of_an_unfinished_change() {
    for (op, wanted) in [(MemberOp::Demote, None), (MemberOp::Promote, Some(3))] {
        let (mut cluster, [primary, slow, follower]) = Cluster::three_by_role().await;
        cluster.join("S4").await;
        cluster.finalize().await;
        let hangs = [slow.as_str(), "S4"].map(|name| cluster.disk(name).hang(Part::Log));
        let node = cluster.node(&primary);
        let revision = add(&node).await;
        let request = MembersRequest::new(op, if op == MemberOp::Demote { &follower } else { "S4" });
        let change = node.change_members(request, within(PATIENT_MS));
        let check = async {
            eventually("the change has begun", async || node.voter_sets()[0].len() != 3).await;
            let few = wait(&node, wanted, revision, 100).await.unwrap_err();
            assert_eq!((few.count + 1, few.missing.contains(&slow)), (few.wanted, true), "{op:?}: {few}");
            drop(hangs);
        };
        tokio::join!(change, check).0.unwrap();
        assert!(wait(&node, wanted, revision, PATIENT_MS).await.is_ok(), "{op:?}");
        drop(node);
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_commit_proves_no_majority_of_the_voters_that_a_lagging_server_remembers() {
    let (mut cluster, [primary, slow, _]) = Cluster::three_by_role().await;
    cluster.join_as_voter("S4").await;
    cluster.finalize().await;
    let lagging = cluster.node("S4");
    let before = add(&lagging).await;
    eventually("S4 has applied the command", async || cluster.status("S4").revision >= before).await;
    cluster.net.isolate("S4");
    cluster.change(MemberOp::Demote, "S4").await;
    let hang = cluster.disk(&slow).hang(Part::Log);
    let revision = add(&cluster.node(&primary)).await;

    let few = wait(&lagging, Some(3), revision, 100).await.unwrap_err();
    assert_eq!((few.count, few.wanted), (2, 3));
    assert_eq!(wait(&lagging, Some(3), before, 100).await, Ok(3), "three of four voters committed it");
    drop((hang, lagging));
    cluster.net.heal();
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_wait_continues_with_the_next_primary() {
    let (cluster, [primary, late, follower]) = Cluster::three_by_role().await;
    cluster.finalize().await;
    cluster.kill(&late).await;
    let node = cluster.node(&follower);
    let revision = add(&node).await;
    let waiting = tokio::spawn(node.expect_copies(None).unwrap().until(revision, within(4 * PATIENT_MS)));
    cluster.kill(&primary).await;
    cluster.start(&late).await;
    eventually("the follower takes over", async || node.is_primary()).await;
    assert!(!waiting.is_finished(), "three servers have never confirmed the command together");
    cluster.start(&primary).await;
    assert_eq!(waiting.await.unwrap(), Ok(3));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_witness_counts_while_it_votes_and_waiters_are_limited() {
    let mut cluster = Cluster::start_with(Options { servers: 2, ..Options::default() }).await;
    cluster.join("W").await;
    let node = cluster.node("S1");
    let refusal = |voters| node.expect_copies(voters).err().map(|error| (error.code, error.attempt));
    cluster.finalize().await;
    for voters in [0, 1, 3] {
        assert_eq!(refusal(Some(voters)), Some((Code::BadRequest, Attempt::NotApplied)), "{voters}");
    }
    assert_eq!(wait(&node, None, add(&node).await, PATIENT_MS).await, Ok(2));
    cluster.change(MemberOp::Promote, "W").await;
    assert_eq!(wait(&node, None, add(&node).await, PATIENT_MS).await, Ok(3));

    let waits: Vec<_> = (0..5000).map_while(|_| node.expect_copies(None).ok()).collect();
    assert_eq!((waits.len(), refusal(None)), (4096, Some((Code::Overloaded, Attempt::NotApplied))));
    drop(waits);
    assert_eq!(refusal(None), None);
    cluster.finish().await;
}
