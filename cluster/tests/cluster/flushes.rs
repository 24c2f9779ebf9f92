//! Long flushes: voters take turns, and do not repeat them.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_machine::SystemCommand;
use quorate_storage::simulated::Part;
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, eventually, tally, within};

const SLOW_SYNC: Duration = Duration::from_secs(1);

/// Three servers that know that their flushes are long.
async fn with_long_flushes() -> Cluster {
    let cluster = Cluster::start_three().await;
    let primary = cluster.primary_node().await;
    primary.set("checkpoint-interval", "never", within(10_000)).await.unwrap();
    for name in cluster.names() {
        cluster.disk(&name).sim().set_sync_time(Part::Tables, SLOW_SYNC);
    }
    primary.propose(tally::add("hits"), within(1000)).await.unwrap();
    cluster.converge().await;
    let nodes = cluster.nodes.all();
    let are_flushed = async || {
        nodes.iter().all(|node| node.state().dirty_bytes().unwrap() == 0)
            && nodes.iter().all(|node| node.state().flush_time() > SLOW_SYNC / 2)
    };
    eventually("all have flushed", are_flushed).await;
    cluster
}

fn flushing(cluster: &Cluster) -> Vec<String> {
    let is_writing = |name: &String| cluster.node(name).state().write_time().is_some();
    cluster.names().into_iter().filter(is_writing).collect()
}

/// Writes until the changes have this `percent` of the size at which a flush is due.
async fn write(cluster: &Cluster, percent: usize) {
    let (primary, mut number) = (cluster.primary_node().await, 0);
    let wanted = primary.state().dirty_limits().flush * percent / 100;
    while primary.state().dirty_bytes().unwrap() < wanted {
        number += 1;
        primary.propose(tally::put(&format!("text{number}"), 1 << 20), within(10_000)).await.unwrap();
    }
}

/// Checks that each of these servers flushes once in the next 10 s, and never beside another one of them.
async fn check_turns(cluster: &Cluster, names: &[String]) {
    let (mut order, end) = (Vec::new(), Instant::now() + 10 * SLOW_SYNC);
    while Instant::now() < end {
        let mut now = flushing(cluster);
        now.retain(|name| names.contains(name));
        assert!(now.len() <= 1, "{now:?} flush at once");
        order.extend(now);
        sleep(Duration::from_millis(10)).await;
    }
    order.dedup();
    order.sort();
    assert_eq!(order, names);
}

#[tokio::test(start_paused = true)]
async fn flushes_that_are_due_together_run_one_after_another() {
    let cluster = with_long_flushes().await;
    write(&cluster, 100).await;
    check_turns(&cluster, &cluster.names()).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn flushes_for_the_limit_of_the_log_take_turns() {
    let cluster = with_long_flushes().await;
    let (primary, names) = (cluster.primary_node().await, cluster.names());
    // More than half of the limit, with few changed rows.
    let overwrite = async {
        for _ in 0..170 {
            primary.propose(tally::put("text", 1 << 20), within(10_000)).await.unwrap();
        }
    };
    tokio::join!(overwrite, check_turns(&cluster, &names));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn the_first_flush_of_a_large_table_takes_a_turn() {
    let cluster = Cluster::start_three().await;
    let primary = cluster.primary_node().await;
    primary.set("checkpoint-interval", "never", within(10_000)).await.unwrap();
    for name in cluster.names() {
        cluster.disk(&name).sim().set_sync_time(Part::Tables, SLOW_SYNC / 10);
    }
    for batch in 0..40 {
        let put = |n| primary.propose(tally::put(&format!("text{batch}-{n}"), 200), within(10_000));
        try_join_all((0..500).map(put)).await.unwrap();
    }
    check_turns(&cluster, &cluster.names()).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn voters_that_wait_for_a_hung_flush_do_not_give_up_together() {
    let cluster = with_long_flushes().await;
    let [primary, hung, _] = cluster.roles().await;
    cluster.node(&primary).propose(tally::add("hits"), within(1000)).await.unwrap();
    cluster.converge().await;
    let (hang, node) = (cluster.disk(&hung).hang(Part::Tables), cluster.node(&hung));
    let clients = async {
        write(&cluster, 100).await;
        check_turns(&cluster, &cluster.others(&hung)).await;
        drop(hang);
    };
    let (flushed, ()) = tokio::join!(node.state().flush(), clients);
    flushed.unwrap();
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_checkpoint_under_load_costs_one_flush() {
    let cluster = with_long_flushes().await;
    let primary = cluster.primary_node().await;
    primary.run_system(&SystemCommand::Checkpoint, within(1000)).await.unwrap();
    primary.propose(tally::add("hits"), within(1000)).await.unwrap();
    sleep(10 * SLOW_SYNC).await;
    for node in cluster.nodes.all() {
        let checkpoint = node.state().checkpoints().borrow().last().unwrap().revision;
        assert_eq!(node.state().last_flush().revision, checkpoint, "at {}", node.name());
    }
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_hung_flush_delays_the_others_only_until_they_must_flush() {
    for (percent, expected) in [(100, 5 * SLOW_SYNC..8 * SLOW_SYNC), (125, Duration::ZERO..SLOW_SYNC)] {
        let cluster = with_long_flushes().await;
        let [primary, hung, other] = cluster.roles().await;
        cluster.node(&primary).propose(tally::add("hits"), within(1000)).await.unwrap();
        cluster.converge().await;
        let (hang, node) = (cluster.disk(&hung).hang(Part::Tables), cluster.node(&hung));
        let clients = async {
            write(&cluster, percent).await;
            let due = Instant::now();
            eventually("another voter flushes", async || flushing(&cluster).contains(&other)).await;
            assert!(expected.contains(&due.elapsed()), "at {percent} %, it has waited {:?}", due.elapsed());
            drop(hang);
        };
        let (flushed, ()) = tokio::join!(node.state().flush(), clients);
        flushed.unwrap();
        cluster.finish().await;
    }
}
