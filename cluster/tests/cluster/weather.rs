//! Slow links, slow disks and pauses, in a secured cluster with the default settings. A new connection costs three
//! round trips there. The times are simulated, so they do not depend on the machine.

use std::time::Duration;

use quorate_cluster::message::MemberOp;
use quorate_cluster::node::{Node, ReadLevel, Timing};
use quorate_storage::simulated::Part;
use tokio::time::{Instant, advance, sleep};

use crate::support::{Cluster, Options, eventually, tally, throughout, within};

const SECOND: Duration = Duration::from_secs(1);

fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// The time of a round trip and of a sync, in milliseconds.
#[derive(Debug, Clone, Copy)]
struct Weather {
    round_trip: u64,
    sync: u64,
}

const WEATHERS: [Weather; 5] = [
    Weather { round_trip: 0, sync: 300 },
    Weather { round_trip: 0, sync: 500 },
    Weather { round_trip: 250, sync: 0 },
    Weather { round_trip: 600, sync: 0 },
    Weather { round_trip: 500, sync: 500 },
];

impl Weather {
    fn cover(self, cluster: &Cluster) {
        for name in cluster.names() {
            cluster.names().iter().for_each(|other| cluster.net.delay(&name, other, ms(self.round_trip / 2)));
            cluster.disk(&name).sim().set_sync_time(Part::Log, ms(self.sync));
        }
    }

    /// Starts a cluster, and gives it time to measure its links.
    async fn start(self, servers: usize) -> Cluster {
        let cluster = start(servers).await;
        self.cover(&cluster);
        sleep(3 * SECOND).await;
        cluster
    }
}

async fn start(servers: usize) -> Cluster {
    let options = Options { servers, secured: true, timing: Timing::default(), ..Options::default() };
    let cluster = Cluster::start_with(options).await;
    cluster.finalize().await;
    cluster
}

fn term(cluster: &Cluster) -> u64 {
    cluster.nodes.all().iter().map(|node| node.status().unwrap().term).max().unwrap()
}

async fn add(node: &Node) {
    node.propose(tally::add("hits"), within(10_000)).await.unwrap();
}

/// Without a load, nothing but the heartbeats renews the lease.
#[tokio::test(start_paused = true)]
async fn a_quiet_cluster_keeps_its_primary_and_serves_through_every_server() {
    for weather in WEATHERS {
        let cluster = start(3).await;
        let before = term(&cluster);
        weather.cover(&cluster);
        for node in cluster.nodes.all() {
            sleep(2 * SECOND).await;
            add(&node).await;
            for level in [ReadLevel::Linearizable, ReadLevel::Lease] {
                node.read_point(level, within(5_000)).await.unwrap();
            }
            let status = node.cluster_status().await.unwrap();
            assert!(status.repaired, "{weather:?}: {status:?}");
        }
        assert_eq!(term(&cluster), before, "{weather:?}");
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn one_election_replaces_a_lost_primary() {
    for (weather, servers) in WEATHERS.into_iter().flat_map(|weather| [(weather, 3), (weather, 5)]) {
        let cluster = weather.start(servers).await;
        let (old, before) = (cluster.primary().await, term(&cluster));
        cluster.net.isolate(&old);
        cluster.kill(&old).await;
        let begun = Instant::now();
        add(&cluster.primary_node().await).await;
        // The timeout, then a pre-vote, a vote, the rest of a handshake, the first entry and the write.
        let limit = ms(weather.round_trip.max(150) * 2 + 700 + 5 * weather.round_trip + 4 * weather.sync);
        assert!(begun.elapsed() < limit, "{weather:?}, {servers} servers: {:?}", begun.elapsed());
        assert_eq!(term(&cluster), before + 1, "{weather:?}, {servers} servers");
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_transfer_and_the_notice_of_a_crash_each_take_one_term() {
    for weather in WEATHERS {
        let cluster = weather.start(3).await;
        let ([old, new, _], before) = (cluster.roles().await, term(&cluster));
        add(&cluster.node(&old)).await;
        cluster.change(MemberOp::Transfer, &new).await;
        add(&cluster.node(&old)).await;
        assert_eq!((cluster.primary().await, term(&cluster)), (new.clone(), before + 1), "{weather:?}");

        let dead = cluster.node(&new).node_id();
        cluster.kill(&new).await;
        let survivors = cluster.nodes.all();
        let notices = survivors.iter().map(|node| node.succeed(dead, before + 1));
        let stand = futures_util::future::try_join_all(notices).await.unwrap();
        assert!(stand.contains(&true), "{weather:?}");
        add(&cluster.primary_node().await).await;
        assert_eq!(term(&cluster), before + 2, "{weather:?}");
        drop(survivors);
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn servers_that_restart_together_elect_and_call_nobody_missing() {
    for weather in WEATHERS {
        let cluster = start(3).await;
        cluster.kill_each(cluster.names()).await;
        weather.cover(&cluster);
        futures_util::future::join_all(cluster.names().iter().map(|name| cluster.start(name))).await;
        eventually("all are ready", async || {
            let nodes = cluster.nodes.all();
            nodes.iter().for_each(|node| assert_eq!(node.seeking(), [], "{weather:?}"));
            nodes.iter().all(Node::ready)
        })
        .await;
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn leases_expire_on_time_although_commits_are_slow() {
    for weather in WEATHERS {
        let cluster = weather.start(3).await;
        let primary = cluster.primary_node().await;
        let uptime_after = async |adds| {
            for _ in 0..adds {
                add(&primary).await;
            }
            (Instant::now(), ms(primary.state().read(|machine| machine.uptime()).unwrap()))
        };
        let (begun, before) = uptime_after(3).await;
        let (ended, after) = uptime_after(10).await;
        assert!(
            after - before > (ended - begun).mul_f64(0.95),
            "{weather:?}: {:?} in {:?}",
            after - before,
            ended - begun
        );
        drop(primary);
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_primary_that_returns_after_a_silence_is_not_deposed_again() {
    let cluster = start(3).await;
    let interrupt = async || {
        cluster.net.isolate(&cluster.primary().await);
        sleep(ms(800)).await;
        cluster.net.heal();
        sleep(3 * SECOND).await;
    };
    assert!(cluster.nodes.all().iter().all(|node| node.election_timeout() == ms(450)));
    interrupt().await;
    let before = term(&cluster);
    for _ in 0..5 {
        interrupt().await;
    }
    assert_eq!(term(&cluster), before);
    let [_, follower, _] = cluster.roles().await;
    assert!((ms(1_600)..=ms(2_000)).contains(&cluster.node(&follower).election_timeout()));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_primary_writes_as_soon_as_its_quorum_is_back() {
    for away in [2_000, 3_500, 5_000, 7_000] {
        let cluster = start(3).await;
        let [primary, needed, lost] = cluster.roles().await;
        cluster.kill(&lost).await;
        cluster.net.isolate(&needed);
        // This entry makes the follower's log too short to win an election.
        cluster.node(&primary).propose(tally::add("hits"), within(100)).await.unwrap_err();
        sleep(ms(away)).await;
        cluster.net.heal();
        let begun = Instant::now();
        eventually("a write succeeds", async || {
            cluster.node(&primary).propose(tally::add("hits"), within(500)).await.is_ok()
        })
        .await;
        assert!(begun.elapsed() < 2 * SECOND, "after {away} ms: {:?}", begun.elapsed());
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn lost_machines_do_not_prolong_the_timeout() {
    let cluster = start(3).await;
    for _ in 0..3 {
        let old = cluster.primary().await;
        cluster.kill(&old).await;
        cluster.primary().await;
        cluster.start_ready(&old).await;
    }
    assert!(cluster.nodes.all().iter().all(|node| node.election_timeout() == ms(450)));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_pause_of_all_servers_deposes_nobody() {
    let cluster = start(3).await;
    let before = term(&cluster);
    for pause in [10 * SECOND, 2 * SECOND, ms(800)] {
        advance(pause).await;
        throughout("the term stays", 4 * SECOND, || term(&cluster) == before).await;
        add(&cluster.primary_node().await).await;
    }
    cluster.finish().await;
}

/// The followers elect after half a second, however long the primary's own timeout is.
#[tokio::test(start_paused = true)]
async fn a_primary_with_a_longer_timeout_has_no_longer_lease() {
    let mut cluster = start(3).await;
    let [_, patient, _] = cluster.roles().await;
    cluster.restart_with(&patient, Timing { election: (2 * SECOND, 4 * SECOND), ..Timing::default() }).await;
    cluster.change(MemberOp::Transfer, &patient).await;
    let old = cluster.node(&patient);
    add(&old).await;
    cluster.net.isolate(&patient);
    add(&cluster.node(&cluster.primary_among(&cluster.others(&patient)).await)).await;
    assert!(old.is_primary(), "the test needs a primary that has noticed nothing");
    old.read_point(ReadLevel::Lease, within(500)).await.unwrap_err();
    drop(old);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn beyond_the_limit_the_errors_name_a_setting_that_works() {
    let weather = Weather { round_trip: 2_000, sync: 0 };
    let mut cluster = weather.start(3).await;
    sleep(10 * SECOND).await;
    cluster.kill(&cluster.primary().await).await;
    let node = cluster.nodes.all().remove(0);
    let mut advised = None;
    eventually("an error names the setting", async || {
        let error = node.read_point(ReadLevel::Linearizable, within(100)).await.unwrap_err();
        advised = error.detail.split_once("--election-timeout ").map(|(_, value)| value.to_owned());
        advised.is_some()
    })
    .await;
    drop(node);
    let election = ms(advised.unwrap().trim_end_matches("ms").parse().unwrap());
    cluster.set_timing(Timing { election: (election, 2 * election), ..Timing::default() });
    cluster.kill_each(cluster.others("")).await;
    cluster.start_each(cluster.names()).await;
    let primary = cluster.primary_node().await;
    primary.propose(tally::add("hits"), within(30_000)).await.unwrap();
    let before = term(&cluster);
    throughout("the term stays", 20 * SECOND, || term(&cluster) == before).await;
    primary.propose(tally::add("hits"), within(5_000)).await.unwrap();
    drop(primary);
    cluster.finish().await;
}
