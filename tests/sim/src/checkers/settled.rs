//! When all faults have ended, the cluster becomes settled, and its status is true: the servers that
//! run are exactly its members. A manager also reaches the voters that `target-size` asks for.

use quorate_api::cluster::ClusterStatus;

use crate::cluster::Cluster;
use crate::world::Broken;

pub(crate) const RULE: &str = "the cluster becomes settled";

/// Checks one answer to `GET /v1/cluster`. The error says what is still missing.
pub(crate) fn check(cluster: &Cluster, status: &ClusterStatus, is_managed: bool) -> Result<(), Broken> {
    let mut missing = status.missing.clone();
    missing.extend(
        status
            .servers
            .iter()
            .filter_map(|server| Some(format!("{}: {}", server.name, server.reason.as_ref()?))),
    );
    if status.settled != Some(true) {
        missing.push(format!("unsettled, with primary {:?} and {:?}", status.primary, status.membership));
    }
    for machine in &cluster.machines {
        let (name, running) = (machine.name(), machine.node().map(|node| node.node_id()));
        let members = status.servers.iter().filter(|server| server.name == name);
        let members: Vec<_> = members.filter_map(|server| server.node_id).collect();
        match running {
            None => missing.push(format!("{name} has not started")),
            Some(id) if members != [id] => {
                missing.push(format!("{name} runs as node {id}, but its members are {members:?}"));
            }
            Some(_) => {}
        }
    }
    if is_managed {
        missing.extend(wrong_voters(cluster, status));
    }
    if missing.is_empty() { Ok(()) } else { Err(Broken::new(RULE, missing.join("; "))) }
}

/// `target-size` data servers vote, and the witness only beside two of them.
fn wrong_voters(cluster: &Cluster, status: &ClusterStatus) -> Option<String> {
    let Some(target) = status.settings.get("target-size").and_then(|size| size.parse().ok()) else {
        return Some("the status has no target-size".to_owned());
    };
    let voters = &status.membership.voters;
    let is_witness = |name: &&String| cluster.machine(name).is_some_and(|machine| machine.witness);
    let witnesses = voters.iter().filter(is_witness).count();
    let wanted = (target, usize::from(cluster.config.witness && target == 2));
    ((voters.len() - witnesses, witnesses) != wanted)
        .then(|| format!("{voters:?} vote, but target-size is {target}"))
}
