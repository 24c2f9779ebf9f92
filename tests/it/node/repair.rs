//! Three nodes repair their cluster without a command.

use std::fs;

use quorate_api::view::{Health, View};
use quorate_harness::cli::run;
use quorate_harness::{Cluster, Setup, Signal, ensure, until};

use super::{ALL, caller, member, until_awaits, until_settled, viewed};

#[tokio::test]
async fn nodes_relaunch_without_a_primary_follow_a_move_and_take_a_wiped_first_node_back() {
    let cluster = Cluster::with(Setup::nodes(3).production_timing()).await;
    let [a, b, c] = ALL.map(|name| cluster.server(name));
    a.soon("cluster set stabilization 1s").await;
    for machine in [a, b, c] {
        until_settled(machine).await;
    }
    until("exactly one manager acts", async || {
        let mut standing_by = 0;
        for machine in [a, b, c] {
            let explained = machine.admin("rm explain").await.ok()?;
            standing_by += usize::from(explained.stdout.contains("stands by"));
        }
        (standing_by == 2).then_some(()).ok_or(format!("{standing_by} stand by"))
    })
    .await;

    for machine in [a, b, c] {
        let url = format!("{}/v1/cluster/overview", machine.url());
        until("the overview shows the manager that acts", async || {
            let answer = caller(machine).get(&url).send().await.map_err(|error| error.to_string())?;
            let text = answer.text().await.map_err(|error| error.to_string())?;
            let acts = text.contains(r#""manager":{"#) && !text.contains("stands by");
            acts.then_some(()).ok_or(text)
        })
        .await;
    }
    assert!(a.log().contains("dashboard available"), "{}", a.log());

    // No manager acts now, because there is no primary.
    for machine in [a, b, c] {
        cluster.crash(&machine.name);
    }
    until_settled(a).await;

    c.stop(Signal::TERM).await.expect(0);
    assert_eq!(c.server_pid(), None);
    let elsewhere = Cluster::new(Setup::nodes(1)).await;
    let (moved, mut command) = (elsewhere.server("S1"), c.node(&["--host", "localhost"]));
    command.args(moved.port_flags());
    c.start(command);
    let url = format!("https://localhost:{}", moved.control[0].number);
    b.until_status("S2 watches the new address", |it| viewed(it, "S3").is_some_and(|c| c.lfd_url == url))
        .await;
    let before = until_settled(b).await;

    a.stop(Signal::TERM).await;
    fs::remove_dir_all(&a.data).expect("the directory");
    assert_eq!(run(a.node(&[])).await.code, 2, "a wiped first node creates no cluster");
    cluster.join("S1", "S2").await;
    let old = member(&before, "S1").expect("a member").server.node_id;
    b.until_status("the old replica is gone", |it| it.servers.iter().all(|it| it.server.node_id != old))
        .await;
    let after = until_settled(a).await;
    assert_eq!(after.cluster_id, before.cluster_id);

    // Alone, and with its server held down, a node still knows whom to watch.
    until_settled(b).await;
    for machine in [b, a, c] {
        machine.stop(Signal::TERM).await;
    }
    fs::write(b.data.join("held"), "").expect("the mark");
    b.start(b.node(&[]));
    until("S2 sees the others dead", async || {
        let view = caller(b).get(format!("https://{}/v1/view", b.control[1].address())).send().await;
        let view: View =
            view.map_err(|error| error.to_string())?.json().await.map_err(|error| error.to_string())?;
        ensure(view.members.iter().filter(|member| member.state == Health::Dead).count() == 3, view)
    })
    .await;
}

#[tokio::test]
async fn any_two_of_three_machines_write_and_the_third_is_missed_until_it_is_retired() {
    let cluster = Cluster::with(Setup::nodes(3).production_timing()).await;
    let [a, b, c] = ALL.map(|name| cluster.server(name));
    a.soon("cluster set stabilization 1s").await;
    until_settled(c).await;
    let write = "cluster set remove-after 1s";

    cluster.kill9("S3");
    let status = until_awaits(a, "S3").await;
    assert!(status.membership.voters.len() == 3 && status.settled == Some(false), "{status:?}");
    cluster.kill9("S2");
    c.start(c.node(&[]));
    a.soon(write).await;

    // A staggered shutdown, after which the last machine stays off. Three voters never shrink.
    a.until_status("S2 is overdue", |it| it.absent.iter().any(|it| it.name == "S2" && it.overdue)).await;
    assert_eq!(until_awaits(a, "S2").await.membership.voters.len(), 3);
    c.stop(Signal::TERM).await;
    a.stop(Signal::TERM).await;
    b.start(b.node(&[]));
    c.start(c.node(&[]));
    b.soon(write).await;

    until_awaits(b, "S1").await;
    b.admin("cluster remove S1").await.expect(0);
    cluster.until_voters(&["S2", "S3"]).await;
    b.until_status("S1 is retired", |status| status.absent.is_empty() && viewed(status, "S1").is_none())
        .await;
}

#[tokio::test]
async fn a_removed_node_exits_and_only_an_empty_directory_joins_under_its_name() {
    let cluster = Cluster::with(Setup { has_secret: true, ..Setup::nodes(3) }).await;
    let [first, _, last] = ALL.map(|name| cluster.server(name));
    first.soon("cluster set stabilization 1s").await;
    for is_running in [true, false] {
        until_settled(first).await;
        first.soon("cluster transfer S1").await;
        if !is_running {
            last.stop(Signal::TERM).await.expect(0);
        }
        first.soon("cluster remove S3").await;
        if !is_running {
            cluster.start_server("S3");
        }
        assert_eq!(cluster.ended("S3").await.code(), Some(2), "{}", last.tail());
        cluster.start_server("S3");
        assert_eq!(cluster.ended("S3").await.code(), Some(2), "{}", last.tail());
        let status = first.until_status("S3 is forgotten", |status| viewed(status, "S3").is_none()).await;
        assert!(member(&status, "S3").is_none() && status.absent.is_empty(), "{status:?}");

        fs::remove_dir_all(&last.data).expect("the node's directory");
        cluster.join("S3", "S1").await;
    }
    until_settled(first).await;
}

#[tokio::test]
async fn a_demotion_or_promotion_that_the_manager_would_undo_is_refused() {
    let cluster = Cluster::with(Setup::nodes(3)).await;
    let first = cluster.server("S1");
    until_settled(first).await;
    first.admin("cluster demote S3").await.fails(1, "--drain=S3");
    first.soon("cluster resize 2 --drain S3").await;
    first.soon("cluster demote S3").await;
    first.admin("cluster promote S3").await.fails(1, "cluster resize");
}
