//! When everything has expired, no row is left: none of a key, lease, lock, limit, job or session, and
//! none in their indexes. The check lists what may stay, so it also covers a new table.

use std::ops::Bound::Unbounded;
use std::time::Duration;

use quorate_cluster::node::Node;
use reqwest::{Method, Request};
use tokio::time::{sleep, timeout};

use crate::cluster::{Cluster, Machine};
use crate::history::ATOMIC_COUNTER;
use crate::http;
use crate::ledger::ACCOUNTS;
use crate::world::{self, Broken};

const LASTING_NAMESPACES: [&str; 4] = ["quorate-removals", "event", "journal", "system"];
/// Like the accounts, these keys outlast the run.
const LASTING_KEYS: [&str; 3] = ["log", "count", ATOMIC_COUNTER];
/// A session with a longer TTL is closed, because waiting for it would double the cost of a seed.
const LONGEST_TTL_MS: u64 = 2_000;
const LIMIT: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(500);

/// All faults and all clients must have ended.
pub(crate) async fn check(cluster: &Cluster) -> Result<(), Broken> {
    let (deadline, mut left) = (world::now() + LIMIT, None);
    while world::now() < deadline {
        if let Some(primary) = cluster.primary() {
            close_sessions(primary).await;
            left = leftovers(primary).await;
        }
        if left.as_ref().is_some_and(Vec::is_empty) {
            return Ok(());
        }
        sleep(PAUSE).await;
    }
    Err(Broken::new("no row is left", format!("after {LIMIT:?}, the primary has {left:?}")))
}

async fn close_sessions(primary: &Machine) -> Option<()> {
    let (node, http) = (primary.node()?, http::execute());
    for id in node.state().read(|state| state.session_ids(None, 0, usize::MAX)).ok()?.ok()? {
        if node.state().read(|state| state.session(id)).ok()?.ok()??.ttl_ms > LONGEST_TTL_MS {
            let url = format!("{}/v1/sessions/{id}", primary.url()).parse().ok()?;
            http(Request::new(Method::DELETE, url)).await.ok()?;
        }
    }
    Some(())
}

async fn leftovers(primary: &Machine) -> Option<Vec<String>> {
    let scan = async |node: Node| {
        node.state().flush().await.ok()?;
        let rows = node.state().store().ok()?.scan(Unbounded, Unbounded);
        let keys = rows.map(|row| String::from_utf8_lossy(&row.expect("a healthy disk").0).into_owned());
        Some(keys.filter(|key| !may_stay(key)).collect())
    };
    timeout(LIMIT, primary.inspect(|node| tokio::spawn(scan(node.clone())))?).await.ok()?.ok()?
}

/// A table whose key is empty has a single row, such as a cursor.
fn may_stay(row: &str) -> bool {
    let [namespace, _table, key] = Vec::from_iter(row.splitn(3, '\0'))[..] else { return false };
    LASTING_NAMESPACES.contains(&namespace)
        || key.is_empty()
        || ACCOUNTS.iter().chain(&LASTING_KEYS).any(|name| key.ends_with(name))
}
