//! The cluster misses a server until it returns or is retired.

use std::time::Duration;

use quorate_cluster::error::Code;
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_machine::absences::Absence;
use tokio::time::sleep;

use crate::support::{Cluster, Options, eventually, throughout, within};

const REMOVE_AFTER: Duration = Duration::from_secs(30);

/// The absence of S3, according to S1.
fn absence(cluster: &Cluster) -> Option<Absence> {
    cluster.node("S1").state().read(|machine| machine.absences()).unwrap().unwrap().remove("S3")
}

fn is_overdue(cluster: &Cluster) -> bool {
    let uptime = cluster.node("S1").state().read(|machine| machine.uptime()).unwrap();
    absence(cluster).unwrap().has_lasted(REMOVE_AFTER, uptime)
}

#[tokio::test(start_paused = true)]
async fn an_absence_ages_across_restarts_but_not_in_an_outage_and_ends_with_the_return() {
    let cluster = Cluster::start_three().await;
    cluster.finalize().await;
    cluster.node("S1").set("remove-after", "30s", within(5_000)).await.unwrap();
    cluster.kill("S3").await;
    eventually("S3 is absent", async || absence(&cluster).is_some()).await;
    sleep(REMOVE_AFTER * 2 / 3).await;
    cluster.kill_each(["S1", "S2"]).await;
    sleep(REMOVE_AFTER * 2).await;
    cluster.start_each(["S1", "S2"]).await;
    cluster.primary().await;
    throughout("the outage does not count", REMOVE_AFTER / 6, || !is_overdue(&cluster)).await;
    sleep(REMOVE_AFTER / 2).await;
    assert!(is_overdue(&cluster), "the time before the outage counts");
    cluster.start("S3").await;
    eventually("S3 has returned", async || absence(&cluster).is_none()).await;
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn a_server_that_the_manager_removes_is_absent_until_it_is_retired() {
    let cluster = Cluster::start_three().await;
    cluster.finalize().await;
    let retire = MembersRequest::new(MemberOp::Remove, "S3".to_owned());
    let remove = MembersRequest { node: Some(cluster.status("S3").node_id), ..retire.clone() };
    cluster.kill("S3").await;
    sleep(Options::default().timing.recent() + Duration::from_secs(1)).await;
    assert_eq!(absence(&cluster), None, "a short silence is not recorded");
    let change = async |request: &MembersRequest| {
        let result = cluster.node("S2").change_members(request.clone(), within(5_000)).await;
        cluster.converge().await;
        (result.err().map(|error| error.code), absence(&cluster).is_some())
    };
    assert_eq!(change(&remove).await, (None, true));
    assert_eq!(change(&remove).await, (Some(Code::NotFound), true), "a second manager");
    assert_eq!(change(&retire).await, (None, false));
    assert_eq!(change(&retire).await, (Some(Code::NotFound), false));
    cluster.finish().await;
}

#[tokio::test(start_paused = true)]
async fn nothing_is_logged_before_finalize_and_one_request_retires_an_absent_voter() {
    let cluster = Cluster::start_three().await;
    cluster.kill("S3").await;
    throughout("nothing is recorded", Duration::from_secs(15), || absence(&cluster).is_none()).await;
    assert_eq!(cluster.node("S1").cluster_status().await.unwrap().awaited, ["S3"]);
    cluster.finalize().await;
    eventually("S3 is absent", async || absence(&cluster).is_some()).await;
    cluster.change(MemberOp::Remove, "S3").await;
    cluster.converge().await;
    throughout("S3 stays retired", Duration::from_secs(15), || absence(&cluster).is_none()).await;
    cluster.finish().await;
}
