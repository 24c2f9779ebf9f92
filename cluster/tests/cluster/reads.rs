//! Reads: the age of stale reads, lease reads, and servers that must not answer.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::error::Code;
use quorate_cluster::node::{Node, ReadLevel};
use tokio::time::Instant;

use crate::support::{Cluster, eventually, tally, within};

const STALE: ReadLevel = ReadLevel::Stale { max_age: None };

async fn age(node: &Node, level: ReadLevel) -> Option<Duration> {
    node.read_point(level, within(5000)).await.unwrap().age
}

#[tokio::test(start_paused = true)]
async fn the_age_of_a_stale_read_counts_from_when_the_read_index_was_sent() {
    let (cluster, [primary, name, _]) = Cluster::three_by_role().await;
    let node = cluster.node(&name);
    let (there, back) = (Duration::from_millis(40), Duration::from_millis(20));
    cluster.net.delay(&name, &primary, there);
    cluster.net.delay(&primary, &name, back);

    let sent = Instant::now();
    node.read_point(ReadLevel::Linearizable, within(5000)).await.unwrap();
    let known = age(&node, STALE).await.unwrap();
    assert!(known >= there + back, "the age does not include the time to the primary: {known:?}");
    assert!(known <= sent.elapsed(), "{known:?}");

    let old = Duration::from_millis(300);
    eventually("the age grows", async || age(&node, STALE).await.unwrap() > old).await;
    // A lease read does not make the state count as recent.
    node.read_point(ReadLevel::Lease, within(5000)).await.unwrap();
    assert!(age(&node, STALE).await.unwrap() > old);
    // The state is recent enough, so the server does not ask the primary, which would reduce the
    // age.
    assert!(age(&node, ReadLevel::Stale { max_age: Some(Duration::from_secs(60)) }).await.unwrap() > old);
    // The state is too old, so the age counts from a new round, which starts after `asked`.
    let asked = Instant::now();
    let fresh = age(&node, ReadLevel::Stale { max_age: Some(old) }).await.unwrap();
    assert!(fresh <= asked.elapsed() && fresh >= there + back, "{fresh:?}");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_without_the_primary_answers_stale_reads_and_no_others() {
    let (cluster, [_, name, _]) = Cluster::three_by_role().await;
    let node = cluster.node(&name);
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    assert_eq!(tally::read(&node, "hits", ReadLevel::Linearizable, within(5000)).await.unwrap(), 1);
    cluster.net.isolate(&name);
    let others = cluster.others(&name);
    let elsewhere = cluster.node(&cluster.primary_among(&others).await);
    elsewhere.propose(tally::add("hits"), within(5000)).await.unwrap();

    let before = age(&node, STALE).await.unwrap();
    assert_eq!(
        tally::read(&node, "hits", STALE, within(500)).await.unwrap(),
        1,
        "a stale read is answered whatever its age"
    );
    eventually("the age grows", async || {
        age(&node, STALE).await.unwrap() > before + Duration::from_millis(200)
    })
    .await;
    for level in [
        ReadLevel::Linearizable,
        ReadLevel::Lease,
        ReadLevel::Stale { max_age: Some(Duration::from_millis(1)) },
    ] {
        let error = tally::read(&node, "hits", level, within(400)).await.unwrap_err();
        assert!(matches!(error.code, Code::Timeout | Code::NoPrimary), "{level:?}: {error:?}");
    }
    cluster.net.heal();
    eventually("it answers linearizable reads again", async || {
        tally::read(&node, "hits", ReadLevel::Linearizable, within(5000)).await.is_ok_and(|value| value == 2)
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_lease_read_does_not_contact_the_voters() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    let node = cluster.node(&primary);
    cluster.net.isolate(&primary);
    node.read_point(ReadLevel::Lease, within(100)).await.unwrap();
    let confirmed = node.read_point(ReadLevel::Linearizable, within(100)).await;
    assert!(confirmed.is_err(), "no voter could confirm it");
    cluster.net.heal();
    // A follower uses the primary's lease and answers the read itself.
    let backup = cluster.node(&cluster.others(&primary)[0]);
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    assert_eq!(tally::read(&backup, "hits", ReadLevel::Lease, within(5000)).await.unwrap(), 1);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_has_not_caught_up_answers_no_reads() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    cluster.node(&primary).propose(tally::add("hits"), within(5000)).await.unwrap();
    cluster.kill_each(cluster.names()).await;
    cluster.start("S1").await;
    let node = cluster.node("S1");
    for level in [ReadLevel::Linearizable, ReadLevel::Lease, STALE] {
        let error = node.read_point(level, within(400)).await.unwrap_err();
        assert_eq!(error.code, Code::NotReady, "{level:?}: {error:?}");
    }
    assert!(!node.ready());
    cluster.start("S2").await;
    eventually("two of three servers recover", async || node.ready()).await;
    assert_eq!(tally::read(&node, "hits", ReadLevel::Linearizable, within(5000)).await.unwrap(), 1);
    cluster.start("S3").await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn reads_never_share_a_round_in_flight_and_only_a_crowd_overlaps_with_a_crowd() {
    let (cluster, [primary, name, _]) = Cluster::three_by_role().await;
    let node = cluster.node(&name);
    // The later reads begin so soon that their deadlines would suit the group of the first ones.
    let (trip, pause) = (Duration::from_millis(40), Duration::from_millis(2));
    cluster.net.delay(&name, &primary, trip);
    let read = async |count| {
        let begun = Instant::now();
        join_all((0..count).map(|_| age(&node, ReadLevel::Linearizable))).await;
        begun.elapsed()
    };
    for (first, later, overlaps) in [(3, 1, true), (20, 20, true), (20, 1, false)] {
        let (_, time) = tokio::join!(read(first), async {
            tokio::time::sleep(pause).await;
            read(later).await
        });
        assert!(time >= trip, "{later} after {first}: {time:?}");
        assert_eq!(time < trip * 3 / 2, overlaps, "{later} after {first}: {time:?}");
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_age_of_a_stale_read_includes_a_suspend() {
    let pause = Duration::from_secs(600);
    for kernel_knows in [true, false] {
        let (cluster, [_, name, _]) = Cluster::three_by_role().await;
        let node = cluster.node(&name);
        node.read_point(ReadLevel::Linearizable, within(5000)).await.unwrap();
        cluster.net.isolate(&name);
        if kernel_knows {
            cluster.clock(&name).wake_after(pause.as_millis() as i64);
            cluster.clock(&name).set_offset(0);
        } else {
            cluster.clock(&name).set_offset(pause.as_millis() as i64 + 1);
        }
        assert!(age(&node, STALE).await.unwrap() >= pause);
        let recent = ReadLevel::Stale { max_age: Some(pause / 2) };
        assert!(node.read_point(recent, within(400)).await.is_err());
        cluster.net.heal();
        assert!(age(&node, recent).await.unwrap() < pause / 2);
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_suspend_ends_the_lease_of_the_primary() {
    let (cluster, [primary, ..]) = Cluster::three_by_role().await;
    let node = cluster.node(&primary);
    cluster.net.isolate(&primary);
    node.read_point(ReadLevel::Lease, within(100)).await.unwrap();
    cluster.clock(&primary).wake_after(10_000);
    assert!(node.read_point(ReadLevel::Lease, within(100)).await.is_err());
    cluster.net.heal();
    node.read_point(ReadLevel::Lease, within(5000)).await.unwrap();
    cluster.finish().await;
}
