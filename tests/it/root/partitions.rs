//! Network partitions of the GFD and of the primary, simulated with network namespaces.
//!
//! `QUORATE_ROUNDS=20` repeats the partition of the primary 20 times. The test prints the median
//! and the worst time from the cut to the view, to the next acknowledged add, and until the cluster
//! is settled.

use std::time::{Duration, Instant};

use quorate_harness::net::{self, Net};
use quorate_harness::{Cluster, Load, Setup, ensure, until};

use crate::support::watched::{GFD, THREE, Watched};

const SERVERS: usize = 3;

#[test]
#[ignore = "needs root, for namespaces"]
fn partitions_lose_no_adds_and_remove_no_working_server() {
    net::enter("root::partitions::partitions_lose_no_adds_and_remove_no_working_server", in_namespaces);
}

async fn in_namespaces() {
    let mut cluster =
        Cluster::new(Setup { secured: false, ..Setup::bare(SERVERS).production_timing() }).await;
    cluster.net = Some(Net::new(GFD));
    cluster.use_namespaces();
    let mut watched = Watched::launch(cluster, &[], &[]).await;
    watched.add_witness().await;
    watched.set("stabilization", "1s").await;
    watched.rm.start();
    watched.until_voters(&THREE).await;
    let (net, load) = (watched.cluster.net(), watched.load());

    a_wrong_view_removes_no_server(net, &watched).await;

    let rounds = std::env::var("QUORATE_ROUNDS").ok().and_then(|text| text.parse().ok()).unwrap_or(1);
    let mut times = Vec::new();
    for _ in 0..rounds {
        times.push(cut_the_primary_off(net, &watched, &load).await);
    }
    load.verify(&watched.cluster).await;
    report(&times);
}

/// The GFD cannot reach the servers, but the servers can reach each other.
async fn a_wrong_view_removes_no_server(net: &Net, watched: &Watched) {
    let before = watched.until_voters(&THREE).await;
    for machine in 1..=SERVERS as u8 {
        net.mute(GFD, machine, true);
    }
    for n in 0..SERVERS {
        watched.until_state(n, "dead").await;
    }
    watched.check_unchanged(Duration::from_secs(5)).await;
    for machine in 1..=SERVERS as u8 {
        net.mute(GFD, machine, false);
    }
    for n in 0..SERVERS {
        watched.until_state(n, "alive").await;
    }
    let after = watched.until_voters(&THREE).await;
    assert_eq!(after["membership"]["log_id"], before["membership"]["log_id"]);
}

/// Disconnects the primary. Returns the times, in milliseconds, until the view reports it as dead,
/// until the next acknowledged add, and until another server has taken its place.
async fn cut_the_primary_off(net: &Net, watched: &Watched, load: &Load) -> [u64; 3] {
    let before = watched.until_voters(&THREE).await;
    let primary = before["primary"].as_str().expect("a primary").to_owned();
    let n = THREE.iter().position(|name| *name == primary).expect("one of the three");
    let since = |at: Instant| at.elapsed().as_millis() as u64;
    net.link(n as u8 + 1, false);
    let cut = Instant::now();
    // A reply may still have been on its way.
    tokio::time::sleep(Duration::from_millis(20)).await;
    let added = load.count();
    let seen = async {
        watched.until_state(n, "dead").await;
        since(cut)
    };
    let add = async {
        until("an add is acknowledged", async || ensure(load.count() > added, added)).await;
        since(cut)
    };
    let (view, add) = tokio::join!(seen, add);
    let mut left: Vec<&str> = THREE.iter().copied().filter(|name| *name != primary).collect();
    left.push("W");
    let without = watched.until_voters(&left).await;
    let settled = since(cut);
    net.link(n as u8 + 1, true);
    let after = watched.until_voters(&THREE).await;
    let term = |cluster: &serde_json::Value| cluster["term"].as_u64().expect("a term");
    assert!(term(&after) <= term(&without) + 1, "the return caused elections: {without} and {after}");
    [view, add, settled]
}

#[allow(clippy::print_stdout, reason = "the figures are what it was run for")]
fn report(times: &[[u64; 3]]) {
    let column = |place: usize| {
        let mut column: Vec<u64> = times.iter().map(|times| times[place]).collect();
        column.sort_unstable();
        format!("{} / {}", column[(column.len() - 1) / 2], column[column.len() - 1])
    };
    let ([view, add, settled], rounds) = ([column(0), column(1), column(2)], times.len());
    println!(
        "ms from the cut to the view {view}, to the next add {add}, settled {settled} (median / worst of {rounds})"
    );
}
