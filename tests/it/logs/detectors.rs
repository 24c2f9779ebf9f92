//! Detectors, a manager and their servers without a working output. Dead servers must be launched
//! again, removed and taken back as usual, and SIGTERM must end each process with exit code 0.

use quorate_harness::sink::Sink;
use quorate_harness::{Signal, until};
use serde_json::json;

use super::lost_in;
use crate::support::watched::Watched;

const THREE: [&str; 3] = ["S1", "S2", "S3"];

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
    let mut watched = Watched::start_printing(3, sink).await;
    watched.set("stabilization", "1s").await;
    watched.rm.words.push("--transcript".to_owned());
    watched.rm.start();
    watched.until_voters(&THREE).await;
    // A killed server is launched again.
    let before = watched.member(1).await.expect("S2 in the view");
    watched.signal(1, Signal::KILL);
    until("S2 is launched again", async || {
        let now = watched.member(1).await?;
        let again = now["state"] == "alive" && now["incarnation"] != before["incarnation"];
        if again { Ok(()) } else { Err(now.to_string()) }
    })
    .await;
    watched.until_voters(&THREE).await;
    // A lower target size removes a server that is down. It is taken back when it returns.
    watched.kill_and_hold(2).await;
    watched.until_state(2, "dead").await;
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
    let url = format!("{}/v1/counter/add", watched.servers[0].url());
    until("a write is done", async || match watched.http.post(&url, &json!({"amount": 1})).await? {
        reply if reply.status == 200 => Ok(()),
        reply => Err(format!("{reply:?}")),
    })
    .await;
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
