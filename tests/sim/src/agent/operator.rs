//! The operator, who forms the cluster and does what the book asks for after a failure. The operator
//! uses only the HTTP API.

use std::convert::Infallible;
use std::future::pending;
use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::lfd::Launch;
use quorate_client::{Client, MembershipChange};
use rand::seq::SliceRandom as _;
use tokio::time::{sleep, timeout};

use super::args::{self, LFD_PORT};
use super::plan::Plan;
use crate::checkers::settled;
use crate::cluster::{Cluster, Machine};
use crate::http;
use crate::world::{Broken, trace};

/// The time in which a cluster without faults must become settled. A detector may wait for 30 s
/// before it launches a server that has crashed often.
const SETTLE_LIMIT: Duration = Duration::from_secs(90);
/// The time after which the operator gives up on a step.
const PATIENCE: Duration = Duration::from_secs(5);
/// The pause before the operator looks again.
const PAUSE: Duration = Duration::from_millis(200);

/// Returns a client that knows all machines, in random order.
pub(super) fn client(cluster: &Cluster) -> Client {
    let mut urls = cluster.urls();
    urls.shuffle(&mut rand::rng());
    http::client(Client::builder().servers(urls).timeout(PATIENCE))
}

/// Configures the new cluster, and waits until it is settled.
pub(crate) async fn form(cluster: &Cluster) -> Result<(), Broken> {
    let (plan, client) = (Plan::of(cluster), client(cluster));
    trace!("{plan:?}");
    let remove_after = plan.remove_after.map(|value| ("remove-after", value.to_owned()));
    for (name, value) in plan.settings.into_iter().chain(remove_after) {
        let set = client.with_timeout(SETTLE_LIMIT).set_setting(name, &value.into()).await;
        set.map_err(|error| {
            Broken::new(settled::RULE, format!("the new cluster does not set {name}: {error}"))
        })?;
    }
    settle(cluster).await?;
    let config = &cluster.config;
    let may_shrink = plan.remove_after.is_some() && config.servers > 3;
    if config.spares == 0 && !config.witness && !may_shrink {
        trace!("any majority of the machines must commit");
        cluster.protect_votes();
    }
    Ok(())
}

/// Waits until the cluster is settled, and repairs it if there is no manager. All faults have ended.
pub(crate) async fn settle(cluster: &Cluster) -> Result<(), Broken> {
    let (is_managed, client) = (Plan::of(cluster).is_managed(), client(cluster));
    let mut verdict = Err(Broken::new(settled::RULE, "no server sends its status"));
    let waiting = async {
        loop {
            if let Ok(status) = client.cluster().await {
                verdict = settled::check(cluster, &status, is_managed);
                if verdict.is_ok() {
                    return;
                }
                if !is_managed {
                    restore_members(cluster, &client, &status).await;
                }
            }
            sleep(PAUSE).await;
        }
    };
    // The verdict says what is missing at the end.
    let _ = timeout(SETTLE_LIMIT, waiting).await;
    verdict
}

/// Tries once to repair the membership, if there is no manager.
pub(crate) async fn repair(cluster: &Cluster) {
    if Plan::of(cluster).is_managed() {
        return;
    }
    let client = client(cluster);
    let repairing = async {
        if let Ok(status) = client.cluster().await {
            restore_members(cluster, &client, &status).await;
        }
    };
    // What is left over is repaired at the end.
    let _ = timeout(PATIENCE, repairing).await;
}

async fn restore_members(cluster: &Cluster, client: &Client, status: &ClusterStatus) {
    for machine in &cluster.machines {
        let Some(change) = remedy(machine, status) else { continue };
        let changed = if change == MembershipChange::Remove {
            // A second removal of a name would remove its new replica. A fault may bring the old disk back.
            client.retire_server(machine.name(), status.membership.log_id.as_deref()).await
        } else {
            client.change_membership(change, machine.name(), None).await
        };
        trace!(
            "{} {}: {:?}",
            change.name(),
            machine.name(),
            changed.map(drop).map_err(|error| error.to_string())
        );
    }
}

/// Returns the change that the server of `machine` needs. A server that was wiped, fenced or damaged
/// has rejoined as a learner, beside its old node id.
fn remedy(machine: &Machine, status: &ClusterStatus) -> Option<MembershipChange> {
    let name = machine.name();
    let replicas: Vec<_> = status.servers.iter().filter(|server| server.name == name).collect();
    let Some(newest) = replicas.iter().max_by_key(|replica| replica.node_id) else {
        let was_removed = status.strays.iter().flatten().any(|stray| stray == name);
        return was_removed.then_some(MembershipChange::Promote);
    };
    let has_rejoined = replicas.len() > 1;
    match newest.voter == Some(true) {
        false => (!machine.spare || has_rejoined).then_some(MembershipChange::Promote),
        // Every change first finishes the one that a failed primary has left half done.
        true if status.membership.joint => Some(MembershipChange::Promote),
        true => has_rejoined.then_some(MembershipChange::Remove),
    }
}

/// Asks the detectors of `machines` to launch their servers whenever they are down, because the
/// manager may be cut off.
pub(crate) async fn keep_up(cluster: &Cluster, machines: &[&Machine]) -> Infallible {
    if !Plan::of(cluster).is_managed() {
        return pending().await;
    }
    let client = http::port_client();
    loop {
        for machine in machines.iter().filter(|machine| machine.server().is_none()) {
            let request = client.post(format!("{}/v1/launch", args::url(machine, LFD_PORT)));
            // The detector may be starting, too.
            let _ = client.send(request.json(&Launch::default()).timeout(PATIENCE)).await;
        }
        sleep(PAUSE).await;
    }
}
