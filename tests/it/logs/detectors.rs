//! Detectors, a manager and their servers without a working output. Dead servers must be launched
//! again, removed and taken back as usual, and SIGTERM must end each process with exit code 0.

use quorate_harness::sink::Sink;
use quorate_harness::{Cluster, Setup, Signal};

use super::lost_in;
use crate::support::watched::{THREE, Watched};

#[tokio::test]
async fn detectors_and_the_manager_work_if_their_output_is_closed() {
    check_roles(Sink::Closed).await;
}

#[tokio::test]
async fn detectors_and_the_manager_work_if_their_output_is_stuck() {
    check_roles(Sink::stuck()).await;
}

async fn check_roles(sink: Sink) {
    let is_closed = matches!(sink, Sink::Closed);
    let cluster = Cluster::new(Setup { sink, secured: false, ..Setup::default() }).await;
    let mut watched = Watched::launch(cluster, &["--transcript"], &[]).await;
    watched.set("stabilization", "1s").await;
    watched.rm.words.push("--transcript".to_owned());
    watched.rm.start();
    watched.until_voters(&THREE).await;
    watched.kill_and_await_relaunch(1).await;
    watched.until_voters(&THREE).await;
    // A lower target size removes a server that is down. It is taken back when it returns.
    watched.kill_and_hold(2).await;
    watched.set("target-size", "2").await;
    watched.until_voters(&["S1", "S2"]).await;
    watched.set("target-size", "3").await;
    watched.release(2).await;
    watched.until_voters(&THREE).await;
    // If an LFD and its server both die, the GFD reports the server as dead.
    watched.lfds[2].kill9();
    watched.signal(2, Signal::KILL);
    watched.until_state(2, "dead").await;
    watched.lfds[2].start();
    watched.until_state(2, "alive").await;
    watched.cluster.until_writable("S1").await;
    for role in watched.lfds.iter().chain([&watched.gfd, &watched.rm]) {
        let metrics = watched.http.ok(&format!("{}/metrics", role.url())).await.expect("its metrics");
        let lost = lost_in(&metrics).expect("the metric");
        assert_eq!(lost > 0, is_closed, "{lost} lines lost by {role:?}");
    }
    for lfd in &watched.lfds {
        assert_eq!(lfd.stop(Signal::TERM).await.code, 0, "{lfd:?}");
    }
    assert!((0..3).all(|n| watched.pids(n).is_empty()), "a server outlived its detector");
    assert_eq!(watched.gfd.stop(Signal::TERM).await.code, 0);
    assert_eq!(watched.rm.stop(Signal::TERM).await.code, 0);
}
