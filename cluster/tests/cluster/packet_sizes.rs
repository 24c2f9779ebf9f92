//! A network that loses large packets, as with a wrong MTU. Heartbeats and votes still pass.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::support::{Cluster, Options, tally, within};

#[tokio::test(start_paused = true)]
async fn a_primary_whose_large_packets_are_lost_steps_down_for_good() {
    for round in 0..10 {
        let cluster = Cluster::start_with(Options { timing: Default::default(), ..Options::plain() }).await;
        let [sick, healthy, other] = cluster.roles().await;
        sleep(Duration::from_millis(37 * round)).await;
        for name in [&healthy, &other] {
            cluster.net.limit_packets(&sick, name, 1_400);
        }
        let (begun, node) = (Instant::now(), cluster.node(&sick));
        node.propose(tally::put("large", 5_000), within(100)).await.unwrap_err();
        tally::await_commit(&cluster.node(&healthy), tally::put("large", 5_000)).await;
        assert!(begun.elapsed() < Duration::from_secs(10), "round {round}: {:?}", begun.elapsed());
        assert!(!node.is_primary());
        cluster.net.heal();
        cluster.finish().await;
    }
}
