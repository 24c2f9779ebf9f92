//! `cluster safe-to-stop --reserve` and `cluster resize`, which the Helm chart runs.

use std::time::Duration;

use quorate_harness::cli::{self, Run};
use quorate_harness::{Cluster, Server, Setup, Signal, ensure, until};

use super::peers::as_user;
use super::{ALL, until_settled};

const RESERVE: &str = "cluster safe-to-stop --reserve";

async fn nodes(count: usize) -> Cluster {
    let mut cluster = Cluster::new(Setup { has_secret: true, ..Setup::nodes(count) }).await;
    cluster.launch().await;
    let first = cluster.server("S1");
    first.soon("cluster set stabilization 1s").await;
    until_voters(first, count).await;
    cluster
}

async fn until_voters(node: &Server, count: usize) {
    node.until_status("all servers vote", |it| {
        it.settled == Some(true) && it.membership.voters.len() == count
    })
    .await;
}

/// Runs the chart's stop hook.
async fn hook(node: &Server, flags: &[&str]) -> Run {
    let mut command = node.command(&["cluster", "safe-to-stop", "--reserve", "--wait=1h"]);
    command.env("QUORATE_DATA", &node.data).env("XDG_CONFIG_HOME", node.data.with_extension("config"));
    command.args(flags);
    cli::run_within(Duration::from_secs(150), command).await
}

#[tokio::test]
async fn only_one_of_two_callers_may_stop_until_its_server_has_restarted() {
    let cluster = nodes(3).await;
    let pair = ["S2", "S3"].map(|name| cluster.server(name));
    let answers = until("one caller gets a yes", async || {
        let answers = tokio::join!(pair[0].admin(RESERVE), pair[1].admin(RESERVE));
        let answers = [answers.0.code, answers.1.code];
        ensure(answers.contains(&0), answers).map(|()| answers)
    })
    .await;
    let (first, second) = match answers {
        [0, 1] => (pair[0], pair[1]),
        [1, 0] => (pair[1], pair[0]),
        other => panic!("exit codes {other:?}"),
    };
    second.soon("cluster safe-to-stop").await;
    first.soon(RESERVE).await;
    second.admin(&format!("{RESERVE} --wait 1s")).await.expect(1).says(&first.name);

    let login = format!("login --secret-file cluster.secret --servers {}", cluster.url("S1"));
    as_user(&cluster, &login).await.expect(0);
    as_user(&cluster, &format!("{RESERVE} {}", first.name)).await.expect(1).says("another caller for");

    first.stop(Signal::TERM).await.expect(0);
    cluster.start_server(&first.name);
    // Sooner than the permit expires.
    second.soon(RESERVE).await;
    first.admin(RESERVE).await.expect(1);
}

#[tokio::test]
async fn a_reservation_does_not_wait_where_that_cannot_help() {
    let cluster = nodes(3).await;
    let first = cluster.server("S1");
    let wait = format!("{RESERVE} --wait 1h");
    first.admin(&format!("{wait} nobody")).await.expect(1).says("no: ");

    // The only voter can pass on its vote too.
    first.soon("cluster resize 1 --drain S1,S3").await;
    first.soon("cluster resize 1 --drain S2,S3").await;
    // The manager takes back a server whose vote was replaced.
    for name in ["S2", "S3"] {
        first.soon(&format!("{wait} {name}")).await.says("no vote");
    }
    cluster.kill9("S2");
    cluster.kill9("S3");
    first.admin(&wait).await.expect(1).says("no: ");
    first.soon("cluster resize 1 --retire S2,S3").await;
    first.admin(&wait).await.expect(1).says("no: ");

    let impossible = "cluster resize 1 --drain S1 --wait 1s";
    first.admin(impossible).await.fails(1, "cannot resize");
    first.admin(&format!("{impossible} --best-effort")).await.expect(0).complains(&["cannot resize"]);
}

/// The chart runs this before the rollback that brings its Secret back.
#[tokio::test]
async fn a_resize_with_best_effort_passes_without_its_secret() {
    let resize = "cluster resize 3 --best-effort --secret-file /nonexistent/secret --servers 127.0.0.1:1";
    cli::quorate(resize.split(' ')).await.expect(0).complains(&["warning", "/nonexistent/secret"]);
}

/// Bare servers have no manager that would finish the change.
#[tokio::test]
async fn a_voter_waits_while_the_cluster_shrinks() {
    let cluster = Cluster::start(3).await;
    cluster.soon("cluster transfer S1").await;
    cluster.soon("cluster set target-size 1").await;
    cluster.kill9("S3");
    until("S2 is needed", async || ensure(cluster.cli("cluster safe-to-stop S2").await.code == 1, "safe"))
        .await;
    cluster.cli(&format!("{RESERVE} S2 --wait 3s")).await.expect(1).says("waiting: ");
}

#[tokio::test]
async fn a_caller_goes_on_waiting_while_the_cluster_is_only_slow() {
    let cluster = nodes(3).await;
    ALL.iter().for_each(|name| cluster.pause(name));
    let resume = async {
        // A later caller without --reserve gives up first, after 10 s.
        tokio::time::sleep(Duration::from_secs(2)).await;
        let plain = cluster.server("S1").admin("cluster safe-to-stop --wait 1h --timeout 1s").await;
        assert_ne!(plain.code, 0);
        ALL.iter().for_each(|name| cluster.resume(name));
    };
    let (answer, ()) = tokio::join!(hook(cluster.server("S2"), &["--timeout=1s"]), resume);
    answer.expect(0);
}

#[tokio::test]
#[ignore = "waits for a minute"]
async fn callers_give_up_when_all_voters_wait_to_stop() {
    let cluster = nodes(3).await;
    cluster.server("S1").soon(RESERVE).await;
    cluster.server("S1").stop(Signal::TERM).await.expect(0);
    let stop = async |name| {
        let answer = hook(cluster.server(name), &[]).await;
        cluster.server(name).stop(Signal::TERM).await.expect(0);
        answer.expect(1).text()
    };
    let answers = tokio::join!(stop("S2"), stop("S3"));
    assert!((answers.0 + &answers.1).contains("the cluster is shutting down"));
}

#[tokio::test]
#[ignore = "waits for a minute"]
async fn the_permit_lasts_while_its_caller_lingers() {
    let cluster = nodes(3).await;
    cluster.server("S1").soon(RESERVE).await;
    tokio::select! {
        first = hook(cluster.server("S1"), &["--linger=70s"]) => first.expect(0),
        second = hook(cluster.server("S2"), &[]) => panic!("{}", second.text()),
    };
}

#[tokio::test]
async fn a_reservation_waits_for_a_machine_that_is_no_longer_a_member() {
    let cluster = nodes(3).await;
    let first = cluster.server("S1");
    first.soon("cluster transfer S1").await;
    cluster.wipe("S3");
    first.soon("cluster demote S3").await;
    first.until_status("S3 is only absent", |it| it.servers.len() == 2 && it.absent.len() == 1).await;
    first.admin(&format!("{RESERVE} --wait 1s")).await.expect(1).says("waiting: ");
}

#[tokio::test]
async fn a_full_cluster_can_still_restart_its_servers() {
    let cluster = nodes(3).await;
    let first = cluster.server("S1");
    first.soon("cluster set max-state-size 1").await;
    cluster.cli("kv set new value").await.fails(1, "max-state-size");
    first.soon(RESERVE).await;
}

#[tokio::test]
async fn five_nodes_become_three_and_five_again() {
    let cluster = nodes(5).await;
    let first = cluster.server("S1");
    first.soon("cluster transfer S5").await;
    first.admin("cluster resize 3 --drain S4,db5").await.fails(1, "no member is called db5");
    cluster.kill9("S2");
    first.until_status("S2 is missed", |it| it.servers.iter().any(|it| it.heard == Some(false))).await;
    first.admin("cluster resize 3 --drain S4,S5 --wait 1s").await.fails(1, "Nothing was changed");
    assert_eq!(first.status().await.expect("a status").settings["target-size"], "5");

    cluster.start_server("S2");
    let resized = first.soon("cluster resize 3 --drain S4,S5 --json").await.json();
    let mut voters: Vec<String> = serde_json::from_value(resized["voters"].clone()).expect("names");
    voters.sort();
    assert_eq!(voters, ["S1", "S2", "S3"]);
    first.admin("cluster resize 3 --retire S4,S5 --wait 1s").await.fails(1, "has not stopped");
    for name in ["S4", "S5"] {
        cluster.server(name).stop(Signal::TERM).await.expect(0);
    }
    first.soon("cluster resize 3 --retire S4,S5").await;
    let status = until_settled(first).await;
    assert!(status.servers.len() == 3 && status.absent.is_empty(), "{status:?}");

    // One returns with its old disk, and one with an empty one.
    first.soon("cluster resize 5").await;
    cluster.start_server("S4");
    cluster.wipe("S5");
    cluster.join("S5", "S1").await;
    until_voters(first, 5).await;
}
