//! A client that reads where an answer can be too old: from the servers that lack an acknowledged
//! write, such as a slow follower or a replaced primary. It looks into the servers to find them.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join, join_all};
use quorate_client::{Client, ReadLevel, SessionMode};
use quorate_cluster::node::Node;
use rand::random_range;
use tokio::time::sleep;

use super::recorder::Recorder;
use crate::checkers::Observer;
use crate::cluster::{Cluster, Machine};
use crate::http;

const TIMEOUT: Duration = Duration::from_secs(2);
/// After a write, a healthy follower has mostly caught up within this time.
const GRACE: Duration = Duration::from_millis(40);

/// Runs until its process is killed, if the seed has an auditor.
pub(super) async fn run(cluster: &'static Cluster, recorder: Rc<Recorder>, observer: Arc<Observer>) {
    if !recorder.mix.audited {
        return;
    }
    let builder = Client::builder().servers(cluster.urls()).session(SessionMode::Off);
    let client = http::client(builder.timeout(TIMEOUT).attempt_timeout(TIMEOUT));
    // The first write of a new primary makes the state of the old one too old.
    let writes = async {
        loop {
            if let Some(primary) = cluster.primary() {
                recorder.write(&client.node(primary.name())).await;
            }
            observer.election().await;
        }
    };
    let reads = cluster.machines.iter().map(|machine| audit(machine, client.node(machine.name()), &recorder));
    join(writes, join_all(reads)).await;
}

async fn audit(machine: &Machine, client: Client, recorder: &Recorder) {
    let lags = |node: &Node| {
        node.serves() && node.state().applied().borrow().revision < *recorder.acknowledged.borrow()
    };
    let read = |level| recorder.read(&client, recorder.mix.key(), level);
    let mut writes = recorder.acknowledged.subscribe();
    while writes.changed().await.is_ok() {
        sleep(random_range(Duration::ZERO..GRACE)).await;
        if machine.inspect(lags) == Some(true) {
            join(read(ReadLevel::Linearizable), read(ReadLevel::Lease)).await;
            // Those reads have changed the age that the server reports.
            read(ReadLevel::Stale { max_age: None }).await;
        }
    }
}
