//! Logged time over failovers between servers whose wall clocks disagree.

use std::time::Duration;

use quorate_cluster::message::MemberOp;
use quorate_cluster::node::Node;

use crate::support::{Cluster, Options, eventually, tally, throughout, within};

const HOUR: i64 = 3_600_000;

/// Adds one and returns its logged time.
async fn logged(node: &Node) -> u64 {
    node.propose(tally::add("hits"), within(15_000)).await.unwrap();
    node.status().unwrap().time
}

/// Checks that the times in the log never go backwards.
async fn check_log(node: &Node) {
    let deltas = node.log_page(1, 10_000, |_| true).await.unwrap().deltas;
    assert!(!deltas.is_empty());
    for pair in deltas.windows(2) {
        assert!(pair[0].time <= pair[1].time, "{pair:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn logged_time_does_not_go_back_when_a_server_with_a_slow_clock_takes_over() {
    let cluster = Cluster::start_three().await;
    for name in ["S2", "S3"] {
        cluster.clock(name).set_offset(-HOUR / 2);
    }
    cluster.change(MemberOp::Transfer, "S1").await;
    let mut last = logged(&cluster.node("S1")).await;
    for _ in 0..2 {
        let old = cluster.primary().await;
        cluster.kill(&old).await;
        let node = cluster.primary_node().await;
        for _ in 0..3 {
            let now = logged(&node).await;
            assert!(now >= last, "time goes back from {last} to {now}");
            assert!(now < last + 60_000, "time leaps from {last} to {now}");
            last = now;
        }
        cluster.start_ready(&old).await;
    }
    cluster.converge().await;
    for node in cluster.nodes.all() {
        check_log(&node).await;
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_clock_that_is_more_than_an_hour_ahead_is_ignored_and_reported() {
    let cluster = Cluster::start_three().await;
    cluster.change(MemberOp::Transfer, "S1").await;
    let before = logged(&cluster.node("S1")).await;
    cluster.clock("S2").set_offset(2 * HOUR);
    assert_eq!(cluster.status("S2").clock_ahead_ms, None, "the clock of a backup does not matter");
    cluster.change(MemberOp::Transfer, "S2").await;
    let after = logged(&cluster.node("S2")).await;
    assert!((before..before + 60_000).contains(&after), "from {before} to {after}");
    let ahead = cluster.status("S2").clock_ahead_ms.unwrap();
    assert!(ahead > HOUR as u64, "{ahead}");
    // A jump in the middle of a term changes nothing, in either direction.
    for offset in [HOUR / 2, -5 * HOUR] {
        cluster.clock("S2").set_offset(offset);
        let jumped = logged(&cluster.node("S2")).await;
        assert!((after..after + 60_000).contains(&jumped), "from {after} to {jumped}");
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn one_clock_that_is_ahead_never_moves_the_logged_time() {
    for offset in [5_000, 45_000, HOUR / 2] {
        let cluster = Cluster::start_with(Options::plain()).await;
        cluster.finalize().await;
        cluster.change(MemberOp::Transfer, "S1").await;
        cluster.clock("S2").set_offset(offset);
        let check = async |after: &str| {
            cluster.change(MemberOp::Transfer, "S2").await;
            for pause in [0, 15] {
                tokio::time::sleep(Duration::from_secs(pause)).await;
                let time = logged(&cluster.node("S2")).await;
                let error = time.abs_diff(cluster.node("S3").wall());
                assert!(error < 1_000, "{error} ms off after {after}, with a clock {offset} ms ahead");
            }
        };
        check("a transfer").await;

        cluster.change(MemberOp::Transfer, "S1").await;
        cluster.kill("S1").await;
        cluster.primary().await;
        check("a failover").await;

        cluster.kill_each(["S2", "S3"]).await;
        tokio::time::sleep(Duration::from_secs(20)).await;
        cluster.start_each(["S2", "S3"]).await;
        cluster.await_ready("S2").await;
        cluster.await_ready("S3").await;
        check("an outage").await;
        cluster.finish().await;
    }
}

/// All servers were stopped for a weekend. Their clocks are right, and the logged time is old.
#[tokio::test(start_paused = true)]
async fn clocks_that_are_ahead_are_used_if_a_majority_agrees() {
    for (servers, wrong) in [(3, Some("S2")), (1, None)] {
        // With TLS, the others would refuse a certificate that the wrong clock has renewed.
        let cluster = Cluster::start_with(Options { servers, ..Options::plain() }).await;
        let before = logged(&cluster.primary_node().await).await;
        for name in cluster.names() {
            cluster.kill(&name).await;
            let weekend = if wrong == Some(&*name) { 500 * HOUR } else { 60 * HOUR };
            cluster.clock(&name).set_offset(weekend);
        }
        cluster.start_each(cluster.names()).await;
        eventually("all are ready", async || cluster.nodes.all().iter().all(|node| node.ready())).await;
        cluster.primary().await;
        if let Some(wrong) = wrong {
            // One wrong clock is ignored, and does not keep the others from being used.
            cluster.change(MemberOp::Transfer, wrong).await;
            logged(&cluster.node(wrong)).await;
            let ignored =
                || cluster.status(wrong).clock_ahead_ms.is_some_and(|ahead| ahead > 400 * HOUR as u64);
            throughout("the wrong clock is ignored", Duration::from_millis(2500), ignored).await;
            let time = logged(&cluster.node(wrong)).await;
            assert!(time < before + 61 * HOUR as u64, "from {before} to {time}");
            cluster.change(MemberOp::Transfer, "S3").await;
        }
        eventually("the logged time has caught up", async || {
            let time = logged(&cluster.primary_node().await).await;
            assert!(time < before + 61 * HOUR as u64, "from {before} to {time}");
            time >= before + 60 * HOUR as u64
        })
        .await;
        assert_eq!(cluster.status(&cluster.primary().await).clock_ahead_ms, None);
        for node in cluster.nodes.all() {
            check_log(&node).await;
        }
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_clocks_catch_up_with_a_logged_time_that_a_majority_has_moved_ahead() {
    for (offset_afterwards, next_primary) in [(0, "S2"), (0, "S3"), (20_000, "S2")] {
        let cluster = Cluster::start_three().await;
        cluster.finalize().await;
        cluster.change(MemberOp::Transfer, "S1").await;
        for name in ["S2", "S3"] {
            cluster.clock(name).set_offset(20_000);
        }
        // The servers exchange their clocks once a second.
        tokio::time::sleep(Duration::from_secs(2)).await;
        cluster.change(MemberOp::Transfer, "S2").await;
        let wall = || cluster.node("S1").wall();
        assert!(logged(&cluster.node("S2")).await > wall() + 19_000);
        cluster.clock("S2").set_offset(offset_afterwards);
        cluster.clock("S3").set_offset(0);
        cluster.change(MemberOp::Transfer, next_primary).await;
        let primary = cluster.node(next_primary);
        logged(&primary).await;

        tokio::time::sleep(Duration::from_secs(10)).await;
        logged(&primary).await;
        assert!(primary.logged_time_lead().is_some_and(|lead| (14_000..17_000).contains(&lead)));
        assert!(primary.state().read(|reader| reader.wall_time()).unwrap().abs_diff(wall()) < 1_000);

        tokio::time::sleep(Duration::from_secs(40)).await;
        assert!(logged(&primary).await.abs_diff(wall()) < 1_000);
        assert_eq!(primary.logged_time_lead(), None);
        check_log(&primary).await;
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn clocks_that_were_behind_for_a_while_leave_no_lag() {
    let cluster = Cluster::single(Options::plain()).await;
    let node = cluster.node("S1");
    logged(&node).await;
    for offset in [-HOUR, 0] {
        cluster.clock("S1").set_offset(offset);
        tokio::time::sleep(Duration::from_secs(20)).await;
    }
    assert!(logged(&node).await.abs_diff(node.wall()) < 1_000);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_logged_time_catches_up_if_the_clock_of_its_primary_was_behind() {
    let cluster = Cluster::start_with(Options { servers: 3, ..Options::plain() }).await;
    cluster.finalize().await;
    cluster.change(MemberOp::Transfer, "S1").await;
    logged(&cluster.node("S1")).await;
    for name in ["S1", "S3"] {
        cluster.clock(name).set_offset(HOUR / 2);
    }
    cluster.change(MemberOp::Transfer, "S2").await;
    let primary = cluster.node("S2");
    let is_right = async || logged(&primary).await.abs_diff(cluster.node("S3").wall()) < 1_000;
    eventually("the logged time follows the majority", is_right).await;
    check_log(&primary).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_single_server_follows_a_step_of_its_clock_only_if_that_lasts() {
    let cluster = Cluster::single(Options::plain()).await;
    cluster.finalize().await;
    let node = cluster.node("S1");
    logged(&node).await;
    for (offset, secs) in [(HOUR / 2, 5), (0, 20), (HOUR / 2, 5), (0, 0)] {
        cluster.clock("S1").set_offset(offset);
        tokio::time::sleep(Duration::from_secs(secs)).await;
    }
    assert!(logged(&node).await.abs_diff(node.wall()) < 1_000);
    cluster.clock("S1").set_offset(HOUR / 2);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert!(logged(&node).await.abs_diff(node.wall()) < 1_000);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_entry_after_a_suspend_has_the_new_time() {
    let cluster = Cluster::single(Options::plain()).await;
    cluster.finalize().await;
    let node = cluster.node("S1");
    logged(&node).await;
    cluster.clock("S1").wake_after(8 * HOUR);
    assert!(logged(&node).await.abs_diff(node.wall()) < 1_000);
    cluster.finish().await;
}

/// Paused virtual machines resume, and their kernels know of no suspend.
#[tokio::test(start_paused = true)]
async fn no_entry_gets_the_old_time_while_a_majority_shows_a_step() {
    for (servers, stepped) in [(3, 1), (3, 2), (3, 3), (1, 1)] {
        let cluster = Cluster::start_with(Options { servers, ..Options::plain() }).await;
        cluster.finalize().await;
        let primary = cluster.primary_node().await;
        let names = [vec![primary.name().to_owned()], cluster.others(primary.name())].concat();
        let before = logged(&primary).await;
        names[..stepped].iter().for_each(|name| cluster.clock(name).set_offset(8 * HOUR));
        let has_waited = stepped < servers.max(2) && 2 * stepped > servers;
        let begun = tokio::time::Instant::now();
        let time = logged(&primary).await;
        let expected = if 2 * stepped > servers { primary.wall() } else { before };
        assert!(time.abs_diff(expected) < 1_000, "{stepped} of {servers}");
        assert_eq!(begun.elapsed() > Duration::from_secs(5), has_waited, "{stepped} of {servers}");
        cluster.finish().await;
    }
}
