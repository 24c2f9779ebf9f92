//! The harness itself: its shapes behave alike, it leaves no process, and its load notices faults.

use quorate_client::CounterReply;
use quorate_harness::family::read_proc;
use quorate_harness::load::{Added, Ledger};
use quorate_harness::{Cluster, Load, PATIENCE, Process, Setup, cli, ensure, until, within};

/// Set for the copy of a test that the test itself kills.
const VICTIM: &str = "QUORATE_TEST_VICTIM";

#[tokio::test]
async fn every_shape_survives_the_same_faults_and_ends_when_dropped() {
    for setup in [Setup::bare(3), Setup::dev(3), Setup::nodes(3)] {
        let cluster = Cluster::with(setup.production_timing()).await;
        let load = Load::start(2, &["hits"], &cluster.client());
        cluster.kill9("S1");
        load.progress(&cluster, 10).await;
        assert_eq!(cluster.running(), ["S2", "S3"]);
        cluster.restart("S1").await;
        cluster.settle("S1").await;
        cluster.pause("S2");
        load.progress(&cluster, 10).await;
        cluster.resume("S2");
        load.verify(&cluster).await;
        cluster.equal_hashes().await;
        let pid = cluster.server("S3").server_pid().expect("S3 runs");
        drop(cluster);
        assert_eq!(read_proc(pid, "cmdline"), "");
    }
}

#[tokio::test]
async fn a_killed_test_leaves_no_process() {
    if std::env::var_os(VICTIM).is_some() {
        let mut clusters = Vec::new();
        for setup in [Setup::bare(1), Setup::dev(1), Setup::nodes(1)] {
            clusters.push(Cluster::with(setup).await);
        }
        clusters.iter().for_each(|cluster| println!("\ncluster {}", cluster.dir().display()));
        println!("all run");
        return std::future::pending().await;
    }
    let mut test = cli::command(std::env::current_exe().expect("this program"));
    test.args(["--exact", "harness::a_killed_test_leaves_no_process", "--nocapture"]).env(VICTIM, "1");
    let victim = Process::spawn("the victim", test);
    within(PATIENCE * 3, async || ensure(victim.log().contains("all run"), ())).await.expect("clusters");
    let commands = || Vec::from_iter(victim.family.pids().into_iter().map(|pid| read_proc(pid, "cmdline")));
    let servers = commands().into_iter().filter(|line| line.split('\0').nth(1) == Some("server"));
    assert!(servers.count() >= 4, "three servers and a witness: {:?}", commands());
    victim.kill9();
    until("all its processes have ended", async || ensure(commands().is_empty(), commands())).await;
    for dir in victim.stdout().lines().filter_map(|line| line.strip_prefix("cluster ")) {
        until("its files are deleted", async || std::fs::remove_dir_all(dir).map_err(|e| e.to_string()))
            .await;
    }
}

#[test]
fn the_ledger_notices_lost_and_repeated_adds() {
    let passes = |values: &[i64], unknown: usize, end: i64| {
        let add = |(revision, &value)| Added {
            amount: 1,
            reply: CounterReply { previous: value - 1, value, revision },
        };
        Ledger { acknowledged: (1..).zip(values).map(add).collect(), unknown: vec![1; unknown] }
            .check(end)
            .is_ok()
    };
    assert!(passes(&[1, 2], 0, 2) && passes(&[1, 3], 2, 3) && passes(&[1, 3], 2, 4));
    assert!(!passes(&[1, 1], 1, 2) && !passes(&[1, 2], 1, 1), "an add is lost");
    assert!(!passes(&[1, 3], 0, 3) && !passes(&[1, 3], 1, 4), "an add counts twice");
}
