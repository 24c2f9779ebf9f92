//! What a newcomer sees of a failure in a local cluster: `quorate dev watch`, and the advice of other commands.

use quorate_harness::{Cluster, Process, Setup, Signal, cli, ensure, program};
use regex::Regex;

async fn until_prints(cluster: &Cluster, watch: &Process, pattern: &str) {
    let wanted = Regex::new(pattern).expect("a pattern");
    cluster.until(pattern, async || ensure(wanted.is_match(&watch.stdout()), watch.log())).await;
}

#[tokio::test]
async fn a_missed_heartbeat_leads_to_a_change_of_membership() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::dev(3) }).await;
    cluster.set("stabilization", "1s").await;
    cluster.set("checkpoint-interval", "1s").await;
    let watch = Process::spawn("watch", cluster.command(&["dev", "watch"]));
    let prints = async |pattern| until_prints(&cluster, &watch, pattern).await;
    prints("voters S1 S2 S3; learners W").await;
    prints(r"LFD/GFD: S1 \d+/\d+").await;
    cluster.cli("client add 5").await.expect(0);
    cluster.cli("client minus 2").await.expect(0);
    prints("S1 S2 S3: counter 3,").await;
    prints(r"checkpoint \d+: .*snapshot").await;

    cluster.cli("dev pause S3").await.expect(0);
    prints(r"S3 replaced: .*missed the heartbeats of LFD3 from \d+").await;
    prints("voters S1 S2 W;").await;
    cluster.cli("dev resume S3").await.expect(0);
    prints(r"(?s)S3 replaced.*S3 promoted: [^\n]*heartbeat \d+ of LFD3").await;

    // The relaunch can be quicker than a poll.
    cluster.cli("dev kill S2").await.expect(0);
    prints(r"(?s)S2 is dead: it exited.*S2 is alive").await;
    cluster.cli("dev down").await.expect(0);
    prints("no server answers").await;
    let printed = watch.stop(Signal::INT).await.expect(0).stdout;
    assert!(printed.is_ascii() && !printed.contains('\x1b'), "{printed}");
}

#[tokio::test]
async fn it_needs_no_detectors_and_ends_with_its_reader() {
    let cluster = Cluster::with(Setup::dev(1).flags(&["--bare"])).await;
    let mut shell = cluster.tool("bash");
    shell.args(["-c", r#"set -o pipefail; "$0" dev watch | grep -m 1 'S1: counter 0'"#]).arg(program());
    cli::run(shell).await.expect(0);
    cluster.cli("dev down --clean").await.expect(0);
    cluster.cli("dev watch").await.expect(1).complains(&["dev up"]);
}

#[tokio::test]
async fn the_advice_for_a_server_that_stays_dead_works_on_a_local_cluster() {
    let cluster = Cluster::with(Setup::dev(3)).await;
    cluster.set("stabilization", "1s").await;
    cluster.soon("cluster transfer S1").await;
    let killed = cluster.cli("dev kill S3 --stay").await.expect(0).stdout;
    assert!(killed.contains("1s") && killed.contains("dev watch`"), "{killed}");
    let is_replaced = async || {
        let status = cluster.cli("dev status").await.stdout;
        assert!(!status.contains("/v1/launch"), "{status}");
        ensure(status.contains("S1 S2 W") && status.contains("held down"), status)
    };
    cluster.until("the witness votes", is_replaced).await;
    let report = cluster.cli("doctor").await.expect(1).stdout;
    assert!(report.contains("dev start S3") && !report.contains("/v1/launch"), "{report}");
    let killed = cluster.cli("dev kill S2 --stay").await.expect(0).stdout;
    assert!(killed.contains("quorum") && !killed.contains("dev watch`"), "{killed}");
}
