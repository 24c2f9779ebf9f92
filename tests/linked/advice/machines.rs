//! Machines that are down, or that cannot reach each other.

use std::fs;
use std::time::Duration;

use quorate_api::cluster::DetailedStatus;
use quorate_harness::dns::Answers;
use quorate_harness::{Cluster, Setup};
use quorate_server::doctor::finding::Kind;

use super::doctor::{Doctor, run};

/// Nodes that bootstrap their cluster from a secret, as in production.
pub(super) fn peers(servers: usize) -> Setup {
    Setup { has_secret: true, ..Setup::nodes(servers) }
}

pub(super) async fn three_nodes() -> Cluster {
    let cluster = Cluster::with(peers(3)).await;
    settle(&cluster).await;
    cluster
}

/// Waits until the detectors know each other, and makes S1 the primary.
pub(super) async fn settle(cluster: &Cluster) {
    let first = cluster.server("S1");
    first.soon("cluster set stabilization 1s").await;
    first.soon("cluster transfer S1").await;
    let hears_all = |status: &DetailedStatus| {
        let heard = status.view.iter().flat_map(|view| &view.members).filter(|seen| !seen.lfd_silent);
        status.settled == Some(true) && heard.count() == cluster.names().len()
    };
    first.until_status("the cluster is settled", hears_all).await;
}

pub(super) async fn start_a_node(kind: Kind) {
    start_after_the_death_of(&["S3"], kind).await;
}

pub(super) async fn start_a_majority(kind: Kind) {
    start_after_the_death_of(&["S2", "S3"], kind).await;
}

async fn start_after_the_death_of(names: &[&str], kind: Kind) {
    let cluster = three_nodes().await;
    let doctor = Doctor::on(&cluster, "S1");
    names.iter().for_each(|name| cluster.kill9(name));
    // Until then, the doctor suspects the network.
    let knows_of_deaths = |status: &DetailedStatus| {
        let silent = status.view.iter().flat_map(|view| &view.members).filter(|seen| seen.lfd_silent);
        silent.count() == names.len()
    };
    cluster.server("S1").until_status("the detectors are silent", knows_of_deaths).await;
    doctor.finds(kind).await.follow(&cluster).await;
    doctor.finds_no_error().await;
    cluster.check_serves().await;
}

pub(super) async fn restart_a_node(kind: Kind) {
    let cluster = three_nodes().await;
    let doctor = Doctor::on(&cluster, "S1");
    cluster.set("restart", "never").await;
    // The node relaunches its server until its manager has read the setting.
    let crash_each_server = async {
        loop {
            cluster.wait_ready("S3").await;
            cluster.server("S3").soon("rm explain").await;
            cluster.crash("S3");
        }
    };
    let advice = tokio::select! {
        advice = doctor.finds(kind) => advice,
        never = crash_each_server => never,
    };
    advice.follow(&cluster).await;
    cluster.terminate("S3").await;
    cluster.start_server("S3");
    doctor.finds_no_error().await;
    cluster.check_serves().await;
}

pub(super) async fn release_a_server(kind: Kind) {
    let cluster = three_nodes().await;
    let doctor = Doctor::on(&cluster, "S1");
    let node = cluster.server("S3");
    let hold = format!("{}/v1/hold", node.url_of(&node.control[0]));
    let reply = cluster.http.post(&hold, &serde_json::json!({})).await.expect("an answer");
    assert!(reply.status < 300, "{reply:?}");
    cluster.crash("S3");
    doctor.finds(kind).await.follow(&cluster).await;
    cluster.terminate("S3").await;
    cluster.start_server("S3");
    doctor.finds_no_error().await;
    cluster.check_serves().await;
}

pub(super) async fn replace_the_disk_of_another_cluster(kind: Kind) {
    let cluster = Cluster::with(peers(3)).await;
    let (data, earlier) = (cluster.server("S3").data.clone(), cluster.dir().join("earlier"));
    cluster.kill9_all();
    fs::rename(&data, &earlier).expect("a directory");
    ["S1", "S2"].iter().for_each(|name| cluster.wipe(name));
    for name in cluster.names() {
        cluster.join(&name, "S1").await;
    }
    cluster.wait_all_ready().await;
    settle(&cluster).await;
    cluster.wipe("S3");
    fs::rename(&earlier, &data).expect("a directory");
    cluster.start_server("S3");

    let status = Doctor::on(&cluster, "S1").finds(kind).await.quoted("quorate cluster status");
    run(&cluster, "S3", &status.replace("DIR", "S3")).await.expect(0);
    cluster.terminate("S3").await;
    fs::rename(&data, &earlier).expect("a directory");
    cluster.join("S3", "S1").await;
    Doctor::on(&cluster, "S1").finds_no_error().await;
    cluster.server("S3").until_status("S3 is back", |status| status.settled == Some(true)).await;
}

pub(super) async fn wait_for_an_election(kind: Kind) {
    let mut cluster = Cluster::new(Setup::bare(3)).await;
    cluster.use_preloaded_faults();
    cluster.launch().await;
    let primary = cluster.primary().await;
    let followers = Vec::from_iter(cluster.names().into_iter().filter(|name| *name != primary));
    // Their votes wait for their disks.
    followers.iter().for_each(|name| cluster.delay_syncs(name, Duration::from_secs(600)));
    cluster.kill9(&primary);
    cluster.start_server(&primary);

    let doctor = Doctor::on(&cluster, &primary);
    let events = doctor.finds(kind).await.quoted("quorate cluster events");
    run(&cluster, &primary, &events).await.expect(0);
    followers.iter().for_each(|name| cluster.delay_syncs(name, Duration::ZERO));
    doctor.finds_no_error().await;
    cluster.check_serves().await;
}

pub(super) async fn open_a_firewall(kind: Kind) {
    let mut cluster = Cluster::new(peers(3)).await;
    cluster.use_namespaces();
    cluster.launch().await;
    settle(&cluster).await;
    let doctor = Doctor::on(&cluster, "S1");
    cluster.mute("S3", "S2", true);
    let advice = doctor.finds(kind).await;
    let all_connect = async || {
        let mut all_connect = true;
        for (line, place) in advice.commands() {
            let target = place.strip_prefix("the machines other than ").expect("a place");
            for machine in cluster.names().iter().filter(|name| *name != target) {
                all_connect &= run(&cluster, machine, line).await.code == 0;
            }
        }
        all_connect
    };
    assert!(!all_connect().await, "the commands do not show the fault");
    cluster.mute("S3", "S2", false);
    assert!(all_connect().await);
    doctor.finds_no_error().await;
}

pub(super) async fn repair_dns(kind: Kind) {
    let mut cluster = Cluster::new(peers(3)).await;
    let dns = cluster.use_host_names();
    cluster.launch().await;
    settle(&cluster).await;
    // S3 knows only its own address, as a new machine does.
    cluster.terminate("S3").await;
    let (hosts, own) = (cluster.server("S3").data.join("hosts.cache"), cluster.net().host(3));
    fs::write(hosts, format!("{own} s3.test\n")).expect("a file");
    dns.answer(Answers::Never);
    cluster.start_server("S3");

    let doctor = Doctor::on(&cluster, "S1");
    doctor.finds(kind).await;
    dns.answer(Answers::Promptly);
    doctor.finds_no_error().await;
    cluster.check_serves().await;
}
