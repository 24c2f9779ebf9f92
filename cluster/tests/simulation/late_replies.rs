//! A replaced primary confirms no read, however late the replies of each connection arrive.
//!
//! The network only delays messages. The followers answer a write and a heartbeat, but their replies
//! are held while they elect a new primary and commit another write. Then the old primary gets the
//! replies, one connection at a time, while it is asked for reads.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_cluster::message::{Reply, Request};
use tokio::sync::watch;
use tokio::time::sleep;
use turmoil::Sim;

use crate::run::{SERVERS, Seen, with_cluster};
use crate::server::PORT;
use crate::{client, tally};

/// The followers answer for a little longer than the interval between two heartbeats.
const ANSWERING: Duration = Duration::from_millis(110);
/// The time between the replies of two connections, and between two reads.
const GAP: Duration = Duration::from_millis(15);
/// One connection for entries and one for heartbeats, to each follower.
const CONNECTIONS: usize = 4;

/// One direction of a connection: the source and the destination.
type Direction = (SocketAddr, SocketAddr);

/// Runs the simulation for `time`. Of the held messages, it delivers those that `passes` accepts.
fn run_for(sim: &mut Sim<'_>, time: Duration, passes: impl Fn(Direction) -> bool) {
    let end = sim.elapsed() + time;
    while sim.elapsed() < end {
        sim.links(|links| links.flatten().filter(|sent| passes(sent.pair())).for_each(|sent| sent.deliver()));
        sim.step().unwrap();
    }
}

/// Delivers the replies of connection `first`, then those of the others, beginning `skip` places later.
/// Returns whether the old primary still considered itself the primary when they began to arrive.
fn scenario(sim: &mut Sim<'_>, seen: &Seen, lease: bool, (first, skip): (usize, usize)) -> bool {
    sim.client("founder", async {
        let servers = client::promote_all().await;
        client::converge(&servers).await;
        Ok(())
    });
    sim.run().unwrap();
    let old = seen.primary();
    let followers: Vec<&str> = SERVERS.into_iter().filter(|name| *name != old).collect();
    let (old_ip, name) = (sim.lookup(old.as_str()), old.clone());

    let (step, steps) = watch::channel(Step::Connect);
    let step = Arc::new(step);
    sim.client("reader", reader(name, followers.clone(), lease, Arc::clone(&step)));
    let run_until = |sim: &mut Sim<'_>, wanted: Step| {
        while *steps.borrow() < wanted {
            sim.step().unwrap();
        }
    };
    run_until(sim, Step::Write);
    followers.iter().for_each(|follower| sim.hold(old.as_str(), *follower));
    run_for(sim, ANSWERING, |(from, _)| from.ip() == old_ip);
    let mut held = BTreeSet::new();
    sim.links(|links| held.extend(links.flatten().map(|sent| sent.pair())));
    let is_reply = |(from, to): &Direction| from.port() == PORT && to.ip() == old_ip;
    let is_of_follower = |(from, _): &Direction| followers.iter().any(|name| sim.lookup(*name) == from.ip());
    let mut held: Vec<Direction> = held.into_iter().filter(is_reply).filter(is_of_follower).collect();
    assert!(held.len() >= CONNECTIONS, "{held:?}");

    run_until(sim, Step::Read { leads: false });
    let in_time = *steps.borrow() == Step::Read { leads: true };
    let first = held.remove(first);
    held.rotate_left(skip);
    for connection in [first].into_iter().chain(held) {
        run_for(sim, GAP, |direction| direction == connection);
    }
    step.send_replace(Step::End);
    sim.run().unwrap();
    in_time
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Connect,
    Write,
    /// A new primary has acknowledged a write. `leads` is what the old primary believes.
    Read {
        leads: bool,
    },
    End,
}

/// Writes to the old primary and then to its successor. Fails if the old one then confirms a read.
async fn reader(
    old: String,
    others: Vec<&str>,
    lease: bool,
    step: Arc<watch::Sender<Step>>,
) -> turmoil::Result {
    let old = Arc::new(client::connect(&old).await);
    let others = join_all(others.into_iter().map(client::connect)).await;
    client::status(&old).await;
    step.send_replace(Step::Write);
    let (lane, write) = (Arc::clone(&old), Request::Propose(vec![tally::add("old")]));
    tokio::spawn(async move { lane.call(&write, Duration::from_secs(1)).await });
    client::propose(&others, tally::add("new")).await;
    let status = client::status(&old).await;
    step.send_replace(Step::Read { leads: status.leader == Some(status.node_id) });
    let mut reads = Vec::new();
    while *step.borrow() != Step::End {
        let lane = Arc::clone(&old);
        reads.push(tokio::spawn(async move { lane.call(&Request::ReadIndex { lease }, GAP * 10).await }));
        sleep(GAP).await;
    }
    for read in join_all(reads).await {
        let read = read?;
        assert!(!matches!(read, Ok(Reply::ReadIndex(_))), "the replaced primary confirmed a read: {read:?}");
    }
    Ok(())
}

/// Tries every choice of the first two connections.
fn check(lease: bool) {
    let orders = (0..CONNECTIONS).flat_map(|first| (0..CONNECTIONS - 1).map(move |skip| (first, skip)));
    let runs = orders
        .zip(1..)
        .map(|(order, seed)| with_cluster(seed, |sim, seen| scenario(sim, seen, lease, order)));
    // After a split vote, the old primary may already know that it has no majority.
    assert_ne!(runs.filter(|in_time| *in_time).count(), 0, "no run had the timing that this test needs");
}

#[test]
fn late_replies_confirm_no_linearizable_read() {
    check(false);
}

#[test]
fn late_replies_renew_no_lease() {
    check(true);
}
