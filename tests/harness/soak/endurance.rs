//! The manager under load: it ignores short stalls, and replaces dead voters.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_harness::process::kill;
use quorate_harness::{Cluster, Load, Signal, ensure, ok, step, story};
use rand::random_range;
use tokio::time::sleep;

use crate::managed::{self, CONTROL, SERVERS, Views, file_of, pid_of, until_repaired};
use crate::report::Record;

pub(crate) async fn jitter(minutes: u32) {
    let (mut record, cluster) = (Record::begin("jitter"), &managed::start(3).await);
    // The short form shares its machine, which adds stalls of its own.
    let (minute, stabilization) = if story::quick() { (2, "1m") } else { (60, "1s") };
    cluster.set("stabilization", stabilization).await;
    let before = cluster.settled().await.status.membership.log_id.expect("a log id");

    step!("Pause processes for {minutes} minutes, while four clients add");
    let load = Load::start(4, &["default"], &cluster.client());
    let (mut views, mut stalls, mut dead, mut deaths) = (Views::watch(cluster).await, [0, 0], Vec::new(), 0);
    let counting = async {
        loop {
            let now = views.next_dead().await;
            deaths += now.iter().filter(|name| !dead.contains(*name)).count();
            dead = now;
        }
    };
    let stalling = async {
        for passed in 1..=minutes {
            let end = Instant::now() + Duration::from_secs(minute);
            let (servers, control) =
                tokio::join!(stall(cluster, &SERVERS, end), stall(cluster, &CONTROL, end));
            stalls = [stalls[0] + servers, stalls[1] + control];
            let now = cluster.settled().await.status.membership.log_id.expect("a log id");
            assert_eq!(now, before, "the membership has changed: {:?}", cluster.manager().await);
            ok!("minute {passed}: {} stalls, {} adds", stalls[0] + stalls[1], load.count());
        }
    };
    tokio::select! { () = counting => {}, () = stalling => {} }
    record.note(format!("stalls: {} of servers, {} of detectors and manager", stalls[0], stalls[1]));
    record.note(format!("the membership stayed {before}; stalls added up to {deaths} deaths in the view"));
    finish(cluster, load, record).await;
}

/// Pauses one of the processes after the other, for less than the detectors' timeout. Returns how often.
async fn stall(cluster: &Cluster, names: &[&str], end: Instant) -> u32 {
    let mut stalls = 0;
    while Instant::now() < end {
        let name = names[random_range(..names.len())];
        for (signal, ms) in [(Signal::STOP, 50..700), (Signal::CONT, 0..900)] {
            assert!(kill(signal, pid_of(cluster, name)), "{name} has ended");
            sleep(Duration::from_millis(random_range(ms))).await;
        }
        stalls += 1;
    }
    stalls
}

pub(crate) async fn replacements(times: usize) {
    let (mut record, cluster) = (Record::begin("replacements"), &managed::start(4).await);
    cluster.set("stabilization", "1s").await;
    cluster.set("target-size", "3").await;
    let logged = |text| file_of(cluster, "RM", "log").matches(text).count();
    let replaced = || logged("membership changed what=\"replace");

    step!("Replace servers {times} times, while four clients add");
    let load = Load::start(4, &["default"], &cluster.client());
    let data_servers = |voters: &[String]| voters.iter().all(|name| name != "W");
    for round in 0..times {
        let victim = &until_repaired(cluster, data_servers).await[random_range(0..3)];
        let before = replaced();
        load.progress(cluster, 10).await;
        if round % 3 == 0 {
            cluster.wipe(victim);
        } else {
            cluster.kill9(victim);
        }
        cluster.until("the manager replaces it", async || ensure(replaced() > before, victim)).await;
        cluster.restart(victim).await;
        ok!("{}: {victim} was replaced, and is back; {} adds", round + 1, load.count());
    }
    until_repaired(cluster, data_servers).await;
    let logs = String::from_iter(cluster.names().iter().map(|name| cluster.server(name).log()));
    let joins = logs.lines().filter(|line| line.contains("joined the cluster"));
    let ids =
        Vec::from_iter(joins.filter_map(|line| line.split(' ').find(|word| word.starts_with("node_id="))));
    assert!(!ids.is_empty() && BTreeSet::from_iter(&ids).len() == ids.len(), "node ids must differ: {ids:?}");
    let refused = logged("not done");
    record.note(format!("{} replacements; {refused} refused changes were decided again", replaced()));
    record.note(format!("node ids assigned: {}, all different", ids.len()));
    finish(cluster, load, record).await;
}

async fn finish(cluster: &Cluster, load: Load, mut record: Record) {
    let adds = load.verify(cluster).await["default"].len();
    record.note(format!("adds: {adds} acknowledged, each of them in the counter once"));
    record.finish();
}
