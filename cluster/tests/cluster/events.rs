//! The events of the cluster: what is recorded, in which order, and that all servers agree on it.

use std::time::Duration;

use quorate_cluster::message::events::Event;
use quorate_cluster::message::{MemberOp, MembersRequest};
use tokio::time::sleep;

use crate::support::{Cluster, Options, eventually, within};

/// Longer than it takes to record a silent server, or the lack of a primary.
const CALM: Duration = Duration::from_secs(4);

fn events(cluster: &Cluster, name: &str) -> Vec<Event> {
    let mut events = cluster.node(name).events(None).unwrap().events;
    events.sort();
    events
}

/// The events since the last call.
#[derive(Default)]
struct News(Vec<Event>);

impl News {
    /// Starts three servers, of which S1 leads.
    async fn of_three() -> (Cluster, Self) {
        let (cluster, mut news) = (Cluster::start_with(Options::quick()).await, Self::default());
        let begin =
            "S1 started, S1 elected, S2 started, S2 joined, S2 promoted, S3 started, S3 joined, S3 promoted";
        assert_eq!(news.next(&cluster).await, begin);
        (cluster, news)
    }

    /// Waits for calm, checks that all running members have the same list, and returns what is new.
    async fn next(&mut self, cluster: &Cluster) -> String {
        sleep(CALM).await;
        let members = cluster.nodes.all().into_iter().filter(|node| !node.is_removed());
        let lists: Vec<_> = members.map(|node| events(cluster, node.name())).collect();
        assert!(lists.iter().all(|list| *list == lists[0]), "{lists:#?}");
        let new = lists[0].iter().filter(|event| !self.0.contains(event));
        let new: Vec<_> = new.map(|event| format!("{} {}", event.server, event.kind)).collect();
        self.0.clone_from(&lists[0]);
        new.join(", ")
    }

    /// The cause of the last event of this kind.
    fn cause(&self, kind: &str) -> &str {
        &self.0.iter().rfind(|event| event.kind == kind).unwrap().cause
    }
}

async fn until_last_is(cluster: &Cluster, kind: &str) {
    eventually(kind, async || events(cluster, "S1").last().is_some_and(|event| event.kind == kind)).await;
}

fn sorted(news: &str) -> String {
    let mut news: Vec<_> = news.split(", ").collect();
    news.sort_unstable();
    news.join(", ")
}

#[tokio::test(start_paused = true)]
async fn a_failover_and_a_transfer_have_different_causes() {
    let (cluster, mut news) = News::of_three().await;
    cluster.kill("S1").await;
    let new = cluster.primary().await;
    assert_eq!(news.next(&cluster).await, format!("S1 dead, {new} elected"));
    assert!(news.cause("dead").contains("its process has probably ended"));
    assert!(news.cause("elected").starts_with("the heartbeats of S1 timed out"));

    cluster.start("S1").await;
    assert_eq!(news.next(&cluster).await, "S1 relaunched");
    assert!(news.cause("relaunched").contains("a crash"));
    cluster.change(MemberOp::Transfer, "S1").await;
    assert_eq!(news.next(&cluster).await, "S1 elected");
    assert!(news.cause("elected").starts_with(&format!("{new} transferred")));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_shutdown_is_no_death_and_a_quick_restart_hides_none() {
    let (cluster, mut news) = News::of_three().await;
    cluster.node("S2").shutdown().await;
    cluster.kill("S2").await;
    assert_eq!(news.next(&cluster).await, "S2 stopped");
    cluster.start("S2").await;
    assert_eq!(news.next(&cluster).await, "S2 relaunched");
    assert!(news.cause("relaunched").contains("after a stop"));

    cluster.kill("S2").await;
    cluster.start("S2").await;
    assert_eq!(sorted(&news.next(&cluster).await), "S2 dead, S2 relaunched");

    // The shutdown of S1 takes long, and the others end before it.
    cluster.node("S1").drain();
    cluster.kill("S2").await;
    cluster.kill("S3").await;
    assert_eq!(sorted(&news.next(&cluster).await), "S1 stopped, S2 dead, S3 dead");
    cluster.kill("S1").await;
    cluster.start_each(["S1", "S2", "S3"]).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn what_a_survivor_sees_stays_when_the_majority_returns_and_when_all_restart() {
    let (cluster, mut news) = News::of_three().await;
    cluster.kill("S2").await;
    assert_eq!(news.next(&cluster).await, "S2 dead");
    cluster.kill("S1").await;
    assert_eq!(news.next(&cluster).await, "S1 dead, S3 no_primary");

    // The survivor alone has these events, and it starts last.
    cluster.kill("S3").await;
    let history = news.0.clone();
    cluster.start_each(["S1", "S2", "S3"]).await;
    let primary = cluster.primary().await;
    let expected = format!("S1 relaunched, S2 relaunched, S3 relaunched, {primary} elected");
    assert_eq!(news.next(&cluster).await, expected);
    assert!(news.0.starts_with(&history), "{:#?}", news.0);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn both_sides_of_a_partition_keep_their_events() {
    let (cluster, mut news) = News::of_three().await;
    cluster.net.isolate("S3");
    sleep(CALM).await;
    cluster.net.heal();
    let expected = "S1 alive, S1 dead, S1 primary_back, S1 suspected, S2 alive, S2 dead, S2 suspected, S3 alive, \
                    S3 dead, S3 no_primary, S3 suspected";
    let seen = news.next(&cluster).await;
    assert_eq!(sorted(&seen), expected);
    let of_s2: Vec<_> = seen.split(", ").filter_map(|event| event.strip_prefix("S2 ")).collect();
    assert_eq!(of_s2, ["suspected", "dead", "alive"]);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn neither_a_broken_link_nor_a_flapping_server_floods_the_list() {
    let (cluster, mut news) = News::of_three().await;
    cluster.net.reset("S2", "S3");
    assert_eq!(news.next(&cluster).await, "");
    cluster.net.refuse_dials("S2", "S3");
    assert_eq!(news.next(&cluster).await, "S3 dead");
    assert!(news.cause("dead").starts_with("S2 finds its port closed"));

    let history = news.0.iter().filter(|event| event.kind != "dead").cloned().collect::<Vec<_>>();
    for _ in 0..34 {
        cluster.net.heal();
        until_last_is(&cluster, "alive").await;
        cluster.net.refuse_dials("S2", "S3");
        until_last_is(&cluster, "dead").await;
    }
    news.next(&cluster).await;
    assert!(news.0.starts_with(&history));
    assert_eq!(news.0.len(), history.len() + 2 * 32);
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn each_membership_change_is_recorded_once() {
    let (mut cluster, mut news) = News::of_three().await;
    cluster.join("W").await;
    assert_eq!(news.next(&cluster).await, "W started, W joined");
    cluster.kill("S3").await;
    assert_eq!(news.next(&cluster).await, "S3 dead");
    let replace = MembersRequest {
        by: Some(cluster.node("W").node_id()),
        ..MembersRequest::new(MemberOp::Replace, "S3")
    };
    // Two managers.
    let (first, second) = (cluster.node("S1"), cluster.node("S2"));
    let _ = tokio::join!(
        first.change_members(replace.clone(), within(5_000)),
        second.change_members(replace, within(5_000))
    );
    assert_eq!(news.next(&cluster).await, "S3 replaced, W promoted");
    let cause = news.cause("replaced");
    assert!(
        cause.starts_with("it had not answered the primary for 4.")
            && cause.ends_with("W votes in its place"),
        "{cause}"
    );

    cluster.change(MemberOp::Demote, "W").await;
    assert_eq!(news.next(&cluster).await, "W demoted");
    cluster.change(MemberOp::Remove, "W").await;
    assert_eq!(news.next(&cluster).await, "W removed");
    eventually("it sends clients away", async || cluster.node("W").events(None).is_err()).await;
    cluster.kill("W").await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn only_a_new_value_of_a_setting_is_recorded_and_no_destination() {
    let (cluster, mut news) = News::of_three().await;
    cluster.finalize().await;
    for name in ["S2", "S1", "S3"] {
        let schedule = "every 1h keep 3 to s3://private/place";
        cluster.node(name).set("backup-schedule", schedule, within(5_000)).await.unwrap();
    }
    assert_eq!(news.next(&cluster).await, "S2 setting_changed");
    assert_eq!(news.cause("setting_changed"), "backup-schedule was set to every 1h keep 3");
    cluster.finish().await;
}
