//! The timers of all watches and long polls of a server.

use std::convert::Infallible;
use std::time::Duration;

use quorate_cluster::node::{Node, ReadLevel};
use tokio::time::{Instant, sleep};

use super::KEEP_ALIVE;
use super::hub::{GROUPS, Hub};

/// A watch ends if no quorum has confirmed this server's state for this time. Slow links add to it.
const CUT_OFF: Duration = Duration::from_secs(3);

/// Runs the watches while the server runs.
pub(in crate::http) async fn keep(hub: &Hub, node: &Node) -> Infallible {
    tokio::select! {
        never = remind(hub, node) => never,
        never = confirm(hub, node) => never,
        never = hub.wake_late() => never,
    }
}

/// Reminds the open watches to send a sign of life, and ends them when this server no longer serves clients.
async fn remind(hub: &Hub, node: &Node) -> Infallible {
    let mut group = 0;
    let mut permissions = node.state().permissions();
    loop {
        hub.any_open().await;
        sleep(KEEP_ALIVE / GROUPS as u32).await;
        // A watch whose token is no longer valid ends when it wakes.
        let changed = node.state().permissions();
        if std::mem::replace(&mut permissions, changed) != changed {
            hub.remind_all();
        }
        if node.draining() || !node.serves() {
            hub.end(Duration::ZERO);
        }
        hub.remind(group);
        group += 1;
    }
}

/// Ends the watches while a linearizable read would fail. Knowing a primary is not enough: one that has lost its
/// majority still sends heartbeats, and a follower can be far behind.
async fn confirm(hub: &Hub, node: &Node) -> Infallible {
    let pause = CUT_OFF / 3;
    let mut confirmed = Instant::now();
    loop {
        sleep(pause).await;
        let asked = Instant::now();
        let cut_off = node.patience(CUT_OFF);
        let deadline = (confirmed + cut_off).max(asked + pause / 2);
        // Each watch begins with a confirmation of its own.
        if hub.open_watches() == 0 || node.read_point(ReadLevel::Linearizable, deadline).await.is_ok() {
            confirmed = Instant::now();
        } else if confirmed.elapsed() + pause > cut_off {
            hub.end(pause);
        }
    }
}
