//! The uptime: outages and wrong clocks end nothing early, and elections prolong nothing for ever.

use std::time::Duration;

use quorate_cluster::message::MemberOp;
use quorate_cluster::node::{Node, ReadLevel, Timing};
use quorate_storage::simulated::Part;
use tokio::time::{Instant, advance, sleep};

use crate::support::{Cluster, Options, eventually, sessions, tally, throughout, within};

const SECOND: Duration = Duration::from_secs(1);
const GAP: Duration = Duration::from_secs(10);

fn options(servers: usize) -> Options {
    Options { servers, timing: Timing::default(), ..Options::plain() }
}

async fn start(options: Options) -> Cluster {
    let cluster = Cluster::start_with(options).await;
    cluster.finalize().await;
    cluster
}

fn logged_uptime(node: &Node) -> u64 {
    node.state().read(|machine| machine.uptime()).unwrap()
}

fn logged_key_time(cluster: &Cluster) -> Duration {
    let of =
        |node: &Node| node.state().read(|machine| machine.uptime() + machine.key_clock().downtime).unwrap();
    Duration::from_millis(cluster.nodes.all().iter().map(of).max().unwrap())
}

/// Checks that the key time follows the real time across `events`, and is never ahead of it.
async fn check_key_time(cluster: &Cluster, events: impl AsyncFnOnce()) {
    log_uptime(cluster).await;
    // The primary has compared the clocks by then.
    sleep(SECOND).await;
    let earliest = Instant::now();
    log_uptime(cluster).await;
    let (before, latest) = (logged_key_time(cluster), Instant::now());
    events().await;
    let least = latest.elapsed();
    log_uptime(cluster).await;
    let gained = logged_key_time(cluster) - before;
    assert!(
        gained <= earliest.elapsed() + Duration::from_millis(2),
        "{gained:?} in {:?}",
        earliest.elapsed()
    );
    assert!(gained + SECOND >= least, "only {gained:?} in {least:?}");
}

/// Logs an entry, and returns its uptime.
async fn log_uptime(cluster: &Cluster) -> u64 {
    eventually("a write succeeds", async || {
        cluster.primary_node().await.propose(tally::add("hits"), within(1000)).await.is_ok()
    })
    .await;
    cluster.nodes.all().iter().map(logged_uptime).max().unwrap()
}

/// Runs `outage`, which returns for how long the cluster could not serve. That time may add one
/// election timeout to the uptime, and counts for keys. Afterwards, the uptime must run at full speed again.
async fn check_stops(cluster: &Cluster, outage: impl AsyncFnOnce() -> Duration) {
    let begun = Instant::now();
    let before = log_uptime(cluster).await;
    let mut gap = Duration::ZERO;
    check_key_time(cluster, async || gap = outage().await).await;
    let gained = Duration::from_millis(log_uptime(cluster).await - before);
    let most = begun.elapsed() - gap + Timing::default().election.1;
    assert!(gained <= most, "{gained:?} of uptime; at most {most:?} are allowed");

    sleep(5 * SECOND).await;
    let before = log_uptime(cluster).await;
    sleep(2 * SECOND).await;
    let gained = log_uptime(cluster).await - before;
    assert!((2_000..2_100).contains(&gained), "{gained} ms of uptime in 2 s");
}

async fn await_end(node: &Node, session: u64) {
    eventually("the session ends", async || !sessions::is_open(node, session)).await;
}

/// consul#1162: an election loses locks.
#[tokio::test(start_paused = true)]
async fn a_minute_without_a_majority_ends_no_session() {
    for primary_survives in [true, false] {
        let cluster = start(options(3)).await;
        let old = cluster.primary().await;
        let survivor = cluster.node(&if primary_survives { old } else { cluster.others(&old).remove(0) });
        let mut ids = Vec::new();
        for _ in 0..40 {
            ids.push(sessions::open(&survivor, 5 * SECOND).await);
        }
        let down = cluster.others(survivor.name());
        cluster.kill_each(&down).await;
        sleep(65 * SECOND).await;
        cluster.start_each(&down).await;
        // The clients come back later than the first ticks.
        cluster.primary().await;
        sleep(2 * SECOND).await;
        for id in &ids {
            sessions::reply(&survivor.propose(sessions::keep_alive(*id), within(5000)).await.unwrap());
        }
        for id in ids {
            await_end(&survivor, id).await;
        }
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_primary_whose_wall_clock_is_ahead_ends_nothing_early() {
    // A clock that is further ahead is used only when the servers have compared their clocks.
    for minutes in [59, 61] {
        let cluster = start(options(3)).await;
        let old = cluster.primary_node().await;
        let (opened, time) = (Instant::now(), old.wall());
        let session = sessions::open(&old, 5 * SECOND).await;
        for name in cluster.others(old.name()) {
            cluster.clock(&name).set_offset(minutes * 60_000);
        }
        cluster.kill(old.name()).await;
        let new = cluster.primary_node().await;
        log_uptime(&cluster).await;
        await_end(&new, session).await;
        assert!(opened.elapsed() >= 5 * SECOND, "it ended after {:?}", opened.elapsed());
        assert!(new.status().unwrap().time > time + 59 * 60_000, "the logged time has not jumped");
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn keys_count_a_night_without_servers_whatever_one_clock_shows() {
    for (wrong, hours) in [("S1", 0), ("S1", 5), ("S2", 5), ("S3", -5), ("S1", -5)] {
        let cluster = start(options(3)).await;
        check_key_time(&cluster, async || {
            cluster.kill_each(&cluster.names()).await;
            advance(3_600 * GAP).await;
            cluster.clock(wrong).set_offset(hours * 3_600_000);
            cluster.start_each(&cluster.names()).await;
            let point = cluster.primary_node().await.read_point(ReadLevel::Linearizable, within(5000)).await;
            assert!(point.unwrap().clocks.downtime >= 35_999_000, "the first read counts the night");
        })
        .await;
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn the_last_report_of_a_dead_voter_gives_no_wrong_clock_a_majority() {
    let cluster = start(options(3)).await;
    cluster.clock("S3").set_offset(3_600_000);
    sleep(GAP).await;
    cluster.kill("S3").await;
    sleep(2 * GAP).await;
    for _ in 0..10 {
        let rebooted = cluster.primary_node().await.name().to_owned();
        check_key_time(&cluster, async || {
            cluster.kill(&rebooted).await;
            cluster.clock(&rebooted).set_offset(3_600_000);
            cluster.start_each(std::slice::from_ref(&rebooted)).await;
        })
        .await;
        cluster.clock(&rebooted).set_offset(0);
        sleep(2 * GAP).await;
    }
    cluster.finish().await;
}

/// Otherwise it would show a key for up to 2 s after its deadline, as on a full disk.
#[tokio::test(start_paused = true)]
async fn the_first_read_after_a_restart_has_the_running_uptime() {
    for servers in [1, 3] {
        let cluster = start(options(servers)).await;
        cluster.kill_each(&cluster.names()).await;
        cluster.start_each(&cluster.names()).await;
        let node = cluster.node("S1");
        let point = loop {
            match node.read_point(ReadLevel::Linearizable, within(5000)).await {
                Ok(point) => break point,
                Err(_) => sleep(Duration::from_millis(1)).await,
            }
        };
        assert!(point.clocks.uptime.is_some(), "{point:?} with {servers} servers");
        cluster.finish().await;
    }
}

/// A deadline in Unix time becomes a TTL by the logged time.
#[tokio::test(start_paused = true)]
async fn a_new_primary_with_a_slow_clock_logs_its_first_write_at_the_time_of_the_majority() {
    // One of these runs elects the server with the slow clock.
    for slow in ["S1", "S2", "S3"] {
        let cluster = start(options(3)).await;
        log_uptime(&cluster).await;
        sleep(SECOND).await;
        log_uptime(&cluster).await;
        cluster.kill_each(&cluster.names()).await;
        advance(3_600 * GAP).await;
        cluster.clock(slow).set_offset(-5 * 3_600_000);
        cluster.start_each(&cluster.names()).await;
        let primary = cluster.primary_node().await;
        sessions::open(&primary, GAP).await;
        let lag = cluster.node(&cluster.others(slow)[0]).wall() - primary.status().unwrap().time;
        assert!(lag < 2_000, "the logged time of {} is {lag} ms behind", primary.name());
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_step_of_the_clocks_is_no_outage_not_even_after_a_failover() {
    for (stepped, hours) in [(3, 1), (3, -1), (1, 1), (1, -1)] {
        let cluster = start(options(3)).await;
        sessions::open(&cluster.primary_node().await, 3_600 * SECOND).await;
        check_key_time(&cluster, async || {
            let old = cluster.primary().await;
            cluster.others(&old).iter().chain([&old]).take(stepped).for_each(|name| {
                cluster.clock(name).set_offset(hours * 3_600_000);
            });
            sleep(2 * GAP).await;
            cluster.kill(&old).await;
        })
        .await;
        cluster.finish().await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_pause_adds_at_most_an_election_timeout() {
    for servers in [1, 3] {
        let cluster = start(options(servers)).await;
        check_stops(&cluster, async || {
            advance(GAP).await;
            GAP
        })
        .await;
        cluster.finish().await;
    }
}

/// The followers still answer heartbeats.
#[tokio::test(start_paused = true)]
async fn hung_disks_add_at_most_an_election_timeout() {
    let cluster = start(options(3)).await;
    check_stops(&cluster, async || {
        let node = cluster.primary_node().await;
        let _hangs: Vec<_> = cluster.names().iter().map(|name| cluster.disk(name).hang(Part::Log)).collect();
        node.propose(tally::add("hits"), Instant::now() + GAP).await.unwrap_err();
        GAP
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_partition_adds_at_most_an_election_timeout() {
    let cluster = start(options(2)).await;
    check_stops(&cluster, async || {
        cluster.net.isolate("S1");
        sleep(GAP).await;
        cluster.net.heal();
        GAP
    })
    .await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_full_disk_stops_the_uptime_and_no_read_waits_for_a_tick() {
    let cluster = start(Options { disk_reserve: 64 << 20, ..options(1) }).await;
    let node = cluster.node("S1");
    check_stops(&cluster, async || {
        cluster.disk("S1").sim().set_free(Some(4 << 20));
        eventually("the disk is low", async || cluster.status("S1").disk_low).await;
        sleep(GAP).await;
        assert_eq!(node.read_point(ReadLevel::Linearizable, within(1000)).await.unwrap().clocks.uptime, None);
        cluster.disk("S1").sim().set_free(None);
        GAP
    })
    .await;
    cluster.finish().await;
}

/// They can commit, but no client can reach them.
#[tokio::test(start_paused = true)]
async fn witnesses_alone_count_no_uptime() {
    let mut cluster = start(options(1)).await;
    for witness in ["W", "W2"] {
        cluster.join_as_voter(witness).await;
    }
    check_stops(&cluster, async || {
        cluster.kill("S1").await;
        let killed = Instant::now();
        eventually("a witness leads", async || cluster.nodes.all().iter().any(Node::is_primary)).await;
        sleep(GAP).await;
        let gap = killed.elapsed();
        cluster.start("S1").await;
        gap
    })
    .await;
    cluster.finish().await;
}

/// The primary dies at different moments between two ticks. In the first case, the followers have not
/// applied the entry that opens the session, whose uptime is far beyond theirs.
#[tokio::test(start_paused = true)]
async fn a_failover_prolongs_a_deadline_by_the_outage_and_at_most_a_second() {
    let ttl = 3 * SECOND;
    for delay in [0, 590, 690, 1_250] {
        let cluster = start(options(3)).await;
        sleep(3 * SECOND).await;
        let old = cluster.primary_node().await;
        let opened = Instant::now();
        let session = sessions::open(&old, ttl).await;
        sleep(Duration::from_millis(delay)).await;
        let killed = Instant::now();
        cluster.net.isolate(old.name());
        cluster.kill(old.name()).await;
        let new = cluster.primary_node().await;
        eventually("it has the session", async || sessions::is_open(&new, session)).await;
        let outage = killed.elapsed();
        await_end(&new, session).await;
        let lived = opened.elapsed();
        assert!(ttl <= lived && lived <= ttl + outage + SECOND, "{lived:?} with an outage of {outage:?}");
        cluster.finish().await;
    }
}

/// etcd#9888, etcd#17132: elections renew leases for ever. Each term is shorter than the usual time
/// between two ticks.
#[tokio::test(start_paused = true)]
async fn repeated_elections_renew_nothing() {
    let cluster = start(options(3)).await;
    let (node, opened) = (cluster.primary_node().await, Instant::now());
    let session = sessions::open(&node, 2 * SECOND).await;
    for name in cluster.names().iter().cycle() {
        if !sessions::is_open(&node, session) {
            break;
        }
        assert!(opened.elapsed() < 12 * SECOND, "the session is still open");
        cluster.change(MemberOp::Transfer, name).await;
        sleep(Duration::from_millis(450)).await;
    }
    assert!(opened.elapsed() >= 2 * SECOND, "it ended after {:?}", opened.elapsed());
    cluster.finish().await;
}

/// etcd#15247, etcd#12528: an old leader revokes live leases.
#[tokio::test(start_paused = true)]
async fn a_replaced_primary_ends_no_session_that_its_successor_keeps_alive() {
    let cluster = start(options(3)).await;
    let old = cluster.primary_node().await;
    let session = sessions::open(&old, 2 * SECOND).await;
    cluster.net.isolate(old.name());
    let new = cluster.node(&cluster.primary_among(&cluster.others(old.name())).await);
    for round in 0..16 {
        if round == 10 {
            cluster.net.heal();
        }
        sessions::reply(&new.propose(sessions::keep_alive(session), within(5000)).await.unwrap());
        sleep(SECOND / 2).await;
    }
    cluster.converge().await;
    assert!(sessions::is_open(&old, session));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_deadline_carries_over_when_version_3_is_finalized() {
    let cluster = Cluster::start_with(options(3)).await;
    let (node, opened) = (cluster.primary_node().await, Instant::now());
    let session = sessions::open(&node, 4 * SECOND).await;
    let before = node.status().unwrap();
    assert_eq!(logged_uptime(&node), before.time);
    sleep(2 * SECOND).await;
    assert_eq!(node.status().unwrap().revision, before.revision, "the logged time needs no ticks");
    assert_eq!(node.read_point(ReadLevel::Linearizable, within(1000)).await.unwrap().clocks.uptime, None);

    // This entry is large, so it does not wait for the one that finalizes, and has no uptime.
    let adds = async {
        sleep(Duration::from_millis(1)).await;
        node.propose_all(vec![tally::add("hits"); 200], within(5000)).await.unwrap();
    };
    tokio::join!(cluster.finalize(), adds);
    await_end(&node, session).await;
    let lived = opened.elapsed();
    assert!(4 * SECOND <= lived && lived <= 4 * SECOND + SECOND / 2, "it ended after {lived:?}");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn an_idle_cluster_ticks_only_for_a_near_deadline() {
    let cluster = start(options(1)).await;
    let node = cluster.node("S1");
    let revision = || cluster.status("S1").revision;
    let before = revision();
    throughout("no tick without a deadline", 3 * SECOND, || revision() == before).await;
    sessions::open(&node, 3_600 * SECOND).await;
    throughout("no tick for a far deadline", 3 * SECOND, || revision() == before + 1).await;
    sessions::open(&node, 60 * SECOND).await;
    sleep(5 * SECOND).await;
    let ticks = revision() - (before + 2);
    assert!((7..=8).contains(&ticks), "{ticks} ticks in 5 s");
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_read_learns_the_uptime_of_the_primary_and_can_wait_for_the_tick() {
    let cluster = start(options(3)).await;
    let follower = cluster.node(&cluster.others(&cluster.primary().await)[0]);
    let logged = log_uptime(&cluster).await;
    sleep(2 * SECOND).await;
    for node in cluster.nodes.all() {
        for level in [ReadLevel::Linearizable, ReadLevel::Lease] {
            let uptime = node.read_point(level, within(1000)).await.unwrap().clocks.uptime.unwrap();
            assert!((1_900..2_100).contains(&(uptime - logged)), "from {logged} to {uptime}");
        }
        let stale = node.read_point(ReadLevel::Stale { max_age: None }, within(1000)).await.unwrap();
        assert_eq!(stale.clocks.uptime, None);
    }
    let revision = follower.propose(tally::plan(1, 300), within(1000)).await.unwrap().revision;
    follower.await_entry_after(revision, within(200)).await.unwrap_err();
    follower.await_entry_after(revision, within(250)).await.unwrap();
    assert_eq!(tally::held(&follower, tally::STEPS), 1);
    cluster.finish().await;
}

/// With a pause after each tick, these steps would take 30 s.
#[tokio::test(start_paused = true)]
async fn a_tick_that_leaves_work_is_followed_at_once_and_commands_go_between() {
    let cluster = start(options(3)).await;
    let (node, begun) = (cluster.primary_node().await, Instant::now());
    node.propose(tally::plan(300, 0), within(1000)).await.unwrap();
    while tally::held(&node, tally::STEPS) < 300 {
        assert!(begun.elapsed() < 3 * SECOND, "{} steps", tally::held(&node, tally::STEPS));
        node.propose(tally::add("hits"), within(20)).await.unwrap();
    }
    let revision = node.status().unwrap().revision;
    throughout("the ticks end", SECOND, || node.status().unwrap().revision == revision).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_deadline_that_no_tick_removes_does_not_flood_the_log() {
    let cluster = start(options(3)).await;
    let node = cluster.primary_node().await;
    let planned = node.propose(tally::plan(tally::STUCK, 0), within(1000)).await.unwrap().revision;
    sleep(SECOND).await;
    let ticks = node.status().unwrap().revision - planned;
    assert!((9..=10).contains(&ticks), "{ticks} ticks in 1 s");
    node.propose(tally::plan(0, 0), within(1000)).await.unwrap();
    cluster.finish().await;
}
