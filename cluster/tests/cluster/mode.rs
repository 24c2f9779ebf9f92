//! Changes between active and passive mode.

use std::time::Duration;

use crate::support::{Cluster, eventually, within};

#[tokio::test(start_paused = true)]
async fn a_server_that_reports_a_mode_acts_on_it() {
    let (cluster, [primary, follower, _]) = Cluster::three_by_role().await;
    let (primary, follower) = (cluster.node(&primary), cluster.node(&follower));
    for (mode, is_passive) in [("passive", true), ("active", false)].repeat(3) {
        primary.set("mode", mode, within(5_000)).await.unwrap();
        let reports_it = async || follower.cluster_status().await.unwrap().settings.passive() == is_passive;
        eventually("the follower reports the mode", reports_it).await;
        assert_eq!(follower.check_serves(Duration::ZERO).await.is_err(), is_passive, "{mode}");
    }
    cluster.finish().await;
}
