//! What the operator does to a running cluster, in the middle of the faults. A manager reverts the
//! changes of the membership.

use std::error::Error;
use std::fmt;

use quorate_api::cluster::{ClusterStatus, MemberStatus};
use quorate_api::membership::{MemberOp, MembersChange};
use quorate_client::MembershipChange;
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;

use super::operator::client;
use super::plan::{Plan, checkpoint_interval, mode};
use crate::cluster::{Cluster, Machine};
use crate::world::{Rng, trace};
use crate::{http, server};

/// An act of the operator. Servers are given by name.
#[derive(Debug, Clone)]
pub(crate) enum Action {
    /// Without a name, the primary chooses its successor.
    Transfer(Option<&'static str>),
    /// Promotes a learner, or takes a removed server back.
    Promote,
    Demote(&'static str),
    /// Removes a server so that it may return.
    Retire(&'static str),
    /// Gives the vote of a server to a learner.
    Replace(&'static str),
    /// Sends SIGTERM to a server. Whatever runs it starts it again.
    Restart(&'static str),
    Snapshot,
    Set(&'static str, String),
}

impl Action {
    pub(crate) fn draw(rng: &mut Rng, cluster: &Cluster) -> Self {
        let name = cluster.machines[rng.random_range(0..cluster.machines.len())].name();
        match rng.random_range(0..16) {
            0..2 => Self::Transfer(None),
            2..4 => Self::Transfer(Some(name)),
            4..6 => Self::Promote,
            6 => Self::Demote(name),
            7 => Self::Retire(name),
            8 => Self::Replace(name),
            9 => Self::Snapshot,
            10 => Self::Set("mode", mode(rng.random())),
            11 => Self::Set("checkpoint-interval", checkpoint_interval(rng)),
            12..14 => Self::Restart(name),
            _ if Plan::of(cluster).is_managed() => {
                let data_servers = cluster.machines.iter().filter(|machine| !machine.witness).count();
                Self::Set("target-size", rng.random_range(1..=data_servers).to_string())
            }
            _ => Self::Demote(name),
        }
    }

    /// Among faults, it may well fail.
    pub(crate) async fn run(self, cluster: &Cluster) {
        if matches!(self, Self::Demote(_) | Self::Retire(_) | Self::Replace(_) | Self::Set("target-size", _))
        {
            cluster.release_votes();
        }
        match self.send(cluster).await {
            Ok(()) => trace!("{self}: done"),
            Err(error) => trace!("{self}: {error}"),
        }
    }

    async fn send(&self, cluster: &Cluster) -> Result<(), Box<dyn Error>> {
        let client = client(cluster);
        let change = async |change, name: &str| client.change_membership(change, name, None).await.map(drop);
        match self {
            Self::Transfer(to) => drop(client.transfer(*to, None).await?),
            Self::Promote => {
                let status = client.cluster().await?;
                let names = status.membership.learners.iter().chain(status.strays.iter().flatten());
                let name = names.choose(&mut rand::rng()).ok_or("all servers vote")?;
                change(MembershipChange::Promote, name).await?;
            }
            Self::Demote(name) => change(MembershipChange::Demote, name).await?,
            Self::Retire(name) => drop(client.retire_server(name, None).await?),
            Self::Replace(name) => replace(name, &client.cluster().await?.data).await?,
            Self::Restart(name) => {
                server::terminate(cluster.machine(name).and_then(Machine::server).ok_or("it is down")?);
            }
            Self::Snapshot => drop(client.snapshot().await?),
            Self::Set(name, value) => drop(client.set_setting(name, &value.as_str().into()).await?),
        }
        Ok(())
    }
}

/// Sends the request to the learner, which forwards it. The Rust client has no method for it.
async fn replace(name: &str, status: &ClusterStatus) -> Result<(), Box<dyn Error>> {
    let is_learner = |server: &&MemberStatus| server.voter == Some(false);
    let learner =
        status.servers.iter().filter(is_learner).choose(&mut rand::rng()).ok_or("all servers vote")?;
    let change = MembersChange {
        name: Some(name.to_owned()),
        by: learner.node_id,
        ..MembersChange::new(MemberOp::Replace)
    };
    let (client, url) = (http::port_client(), learner.url.as_ref().ok_or("the learner has no URL")?);
    client.send(client.post(format!("{url}/v1/cluster/members")).json(&change)).await?.error_for_status()?;
    Ok(())
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the operator ")?;
        match self {
            Self::Transfer(None) => write!(f, "transfers the leadership"),
            Self::Transfer(Some(name)) => write!(f, "transfers the leadership to {name}"),
            Self::Promote => write!(f, "promotes a server"),
            Self::Demote(name) => write!(f, "demotes {name}"),
            Self::Retire(name) => write!(f, "retires {name}"),
            Self::Replace(name) => write!(f, "replaces {name} by a learner"),
            Self::Restart(name) => write!(f, "restarts {name}"),
            Self::Snapshot => write!(f, "has a snapshot written"),
            Self::Set(name, value) => write!(f, "sets {name} to {value}"),
        }
    }
}
