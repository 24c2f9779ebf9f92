//! The rare cases of reads: the primary's side of a split is one vote short of a quorum.
//!
//! That side is half of an even number of voters, or a majority of only one set of a joint membership,
//! and it has all learners. It must confirm no read, even if the primary's clock stands still. The rule
//! is stricter than linearizability, so a wrong count shows without an election on the other side.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_cluster::node::Node;
use quorate_cluster::sometimes::{CHANGE, ENTRY};
use quorate_storage::raft_types::NodeId;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::network::{Border, Way};
use super::strike::Strike;
use crate::agent::Action;
use crate::cluster::Machine;
use crate::http;
use crate::world::{self, Broken, lock, pick};

/// The number of splits that are too short for an election, before the long one.
const SHORT_SPLITS: usize = 3;
/// Late replies arrive within this time, one connection after the other.
const SPREAD: Duration = Duration::from_millis(40);
/// The time between two reads, and between two splits.
const PAUSE: Duration = Duration::from_millis(100);
/// The longest wait for a mark.
const PATIENCE: Duration = Duration::from_millis(300);

/// Kills the primary between the two steps of a change, so that the membership stays joint.
pub(super) async fn interrupt_change(mut strike: Strike) {
    let (cluster, primary) = (strike.cluster, strike.victims[0]);
    let mut others = cluster.machines.clone();
    others.retain(|machine| machine.host != primary.host);
    others.retain(|machine| !machine.spare);
    others.shuffle(&mut strike.rng);
    // Only a replacement among three or more voters has two steps.
    if let (0, [_, _, .., learner]) = (cluster.config.spares, &others[..]) {
        Action::Demote(learner.name()).run(cluster).await;
    }
    let name = others.first().unwrap_or(&primary).name();
    let has_learner = cluster.config.spares > 0 || others.len() > 2;
    let change = if has_learner { Action::Replace(name) } else { Action::Demote(name) };
    strike.tell(format_args!("kill -9 while {change}"));
    tokio::select! {
        () = change.clone().run(cluster) => return,
        primary = world::next_mark(CHANGE.name) => primary.kill(),
    }
    sleep(Duration::from_secs(1) + 3 * cluster.config.timing.election.1).await;
}

pub(super) async fn split(mut strike: Strike) {
    for _ in 0..SHORT_SPLITS {
        split_once(&mut strike, Duration::ZERO, false).await;
    }
    let (election, stops_clock) = (2 * strike.cluster.config.timing.promise(), strike.rng.random());
    split_once(&mut strike, election, stops_clock).await;
}

/// The other side still gets an entry, and its replies arrive during the reads. They must not count
/// as replies to later requests.
async fn split_once(strike: &mut Strike, longer: Duration, stops_clock: bool) -> Option<()> {
    sleep(PAUSE).await;
    let (cluster, config) = (strike.cluster, &strike.cluster.config);
    let (primary, begun) = (cluster.primary()?, world::now());
    let voters = primary.inspect(Node::voter_sets)?;
    let border = draw_sides(strike, primary, &voters)?;
    let clock = if stops_clock { ", and the primary's clock stands still" } else { "" };
    let joint = if voters.len() > 2 { " in a joint membership" } else { "" };
    strike.tell(format_args!("split from {}{joint}{clock}", border.names()));
    if stops_clock {
        primary.host.set_clock_rate(0.0);
    }
    // A confirmation from before the split must not serve the later reads.
    _ = timeout(PATIENCE, answers(primary, "linearizable")).await;
    let mut requests = JoinSet::new();
    requests.spawn_local(append_entry(primary));
    _ = timeout(PATIENCE, world::next_mark(ENTRY.name)).await;

    let latency = Duration::from_millis(config.latency + 1);
    let synced = world::now() + 5 * latency + Duration::from_millis(*config.sync_time.end());
    let replies = synced + if stops_clock { longer } else { longer.mul_f64(strike.rng.random()) };
    let end = synced + longer + SPREAD + 2 * latency;
    border.change(Way::In, |link| (link.held_until, link.spread) = (replies, SPREAD));
    sleep(latency).await;
    border.change(Way::Out, |link| link.held_until = end);
    let lease_end = world::now() + config.timing.lease().div_f64(1.0 - config.drift);
    while world::now() < end {
        let level = if stops_clock || world::now() <= lease_end { "linearizable" } else { "lease" };
        for (server, level) in [(primary, level), (pick(&mut strike.rng, &strike.victims), "linearizable")] {
            let voters = voters.clone();
            requests.spawn_local(async move {
                if answers(server, level).await
                    && world::now() < end
                    && primary.inspect(Node::voter_sets).as_ref() == Some(&voters)
                {
                    let detail = format!("{} answered a {level} read; voters: {voters:?}", server.name());
                    world::fail(Broken::new("only a quorum confirms a read", detail));
                }
            });
        }
        sleep(PAUSE).await;
    }
    if stops_clock {
        primary.host.set_clock_rate(1.0);
        lock(&cluster.standstills).push(begun..world::now());
    }
    strike.tell_end();
    Some(())
}

/// Makes the primary a victim, and as many others as are no quorum with it. Returns `None` if the
/// primary is a quorum by itself, or if its latest membership is not committed.
fn draw_sides(strike: &mut Strike, primary: &'static Machine, voters: &[BTreeSet<NodeId>]) -> Option<Border> {
    let (latest, committed) = voters.split_at(voters.len() / 2);
    let mut machines = strike.cluster.machines.clone();
    machines.shuffle(&mut strike.rng);
    machines.sort_by_key(|machine| machine.host != primary.host);
    let mut side = BTreeSet::new();
    let (near, far): (Vec<_>, Vec<_>) = machines.into_iter().partition(|machine| {
        let Some(id) = machine.inspect(Node::node_id) else { return false };
        let votes = |set: &BTreeSet<NodeId>| set.intersection(&side).count() + usize::from(set.contains(&id));
        latest.iter().any(|set| 2 * votes(set) <= set.len()) && side.insert(id)
    });
    let [victims, others] = [&near, &far].map(|side| Vec::from_iter(side.iter().map(|machine| machine.host)));
    strike.victims = near;
    (latest == committed && victims.contains(&primary.host)).then_some(Border { victims, others })
}

pub(crate) async fn answers(server: &Machine, level: &str) -> bool {
    let (http, url) = (http::port_client(), format!("{}/v1/journal/get?key=0&read={level}", server.url()));
    http.send(http.get(url)).await.is_ok_and(|response| response.status().is_success())
}

async fn append_entry(primary: &Machine) {
    let (http, url) = (http::port_client(), format!("{}/v1/counter/delete", primary.url()));
    _ = http.send(http.post(url).body(r#"{"name":"absent"}"#)).await;
}
