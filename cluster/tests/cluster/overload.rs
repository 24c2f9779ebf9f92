//! Ticks and renewals pass overload, so that expiry neither starves (etcd#10686) nor hits the living.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::error::{Attempt, Code};
use quorate_storage::simulated::Part;
use tokio::time::{Instant, sleep};

use crate::support::{Cluster, Options, eventually, sessions, tally, within};

const TTL: Duration = Duration::from_secs(60);

#[tokio::test(start_paused = true)]
async fn a_renewal_overtakes_a_full_queue() {
    let cluster = Cluster::single(Options::default()).await;
    let node = cluster.node("S1");
    let renewal = sessions::keep_alive(sessions::open(&node, TTL).await);
    // The proposer's queue holds 64 MiB.
    let commands = std::iter::repeat_n(tally::put("text", 1 << 20), 70).chain([renewal]);
    let mut results = join_all(commands.map(|command| node.propose(command, within(30_000)))).await;
    let renewed = results.pop().unwrap().unwrap();
    sessions::reply(&renewed);
    assert_eq!(results.last().unwrap().as_ref().unwrap_err().code, Code::Overloaded);
    let overtaken = results.iter().flatten().filter(|put| put.revision > renewed.revision).count();
    assert!(overtaken > 50, "it has overtaken {overtaken} commands");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn ticks_and_renewals_pass_while_the_flush_lags() {
    let cluster = Cluster::start_with(Options { servers: 2, ..Options::default() }).await;
    cluster.finalize().await;
    let primary = cluster.primary_node().await;
    primary.set("checkpoint-interval", "never", within(10_000)).await.unwrap();
    let session = sessions::open(&primary, TTL).await;
    let hangs = ["S1", "S2"].map(|name| cluster.disk(name).hang(Part::Tables));
    tally::overload(&primary).await;
    for node in cluster.nodes.all() {
        // These requests share a batch.
        let (add, renewal, mixed) = tokio::join!(
            node.propose(tally::add("hits"), within(1000)),
            node.propose(sessions::keep_alive(session), within(1000)),
            node.propose_all(vec![sessions::keep_alive(session), tally::add("hits")], within(1000)),
        );
        sessions::reply(&renewal.unwrap());
        for error in [add.unwrap_err(), mixed.unwrap_err()] {
            assert_eq!((error.code, error.attempt), (Code::Overloaded, Attempt::NotApplied), "{error:?}");
        }
    }
    let planned = Instant::now();
    primary.propose(tally::plan(3, 0), within(1000)).await.unwrap();
    eventually("the ticks have run", async || tally::held(&primary, tally::STEPS) == 3).await;
    assert!(planned.elapsed() >= Duration::from_millis(200), "the ticks left the flush no time");
    assert_eq!(tally::held(&primary, "hits"), 0);
    drop(hangs);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_renewal_does_not_wait_for_the_entry_of_another_one() {
    let cluster = Cluster::single(Options::default()).await;
    let node = cluster.node("S1");
    let session = sessions::open(&node, TTL).await;
    let (hang, first) = (cluster.disk("S1").hang(Part::Log), cluster.status("S1").last_log);
    let puts = (0..8).map(|_| node.propose(tally::put("text", 1 << 20), within(30_000)));
    let renewals = (1..=2).map(async |n| {
        sleep(n * Duration::from_millis(10)).await;
        node.propose(sessions::keep_alive(session), within(30_000)).await
    });
    let look = async {
        sleep(Duration::from_millis(150)).await;
        assert_eq!(cluster.status("S1").last_log - first, 4 + 2, "four puts and both renewals");
        drop(hang);
    };
    let (puts, renewals, ()) = tokio::join!(join_all(puts), join_all(renewals), look);
    assert!(puts.iter().chain(&renewals).all(Result::is_ok));
    cluster.finish().await;
}
