//! `quorate cluster promote`, `demote` and `remove`.

use clap::Args;
use quorate_api::cluster::{ClusterStatus, MemberStatus};
use quorate_api::status::Role;
use quorate_client::{Client, Error, MembershipChange};
use quorate_machine::versions::VERSION_7;

use crate::cli::text::output::Printed;

/// Note printed after a removal that the cluster cannot record yet.
const NOT_FINAL: &str = "keep this server stopped, or erase its directory. Only a removal after `quorate \
                         cluster upgrade finalize` keeps it from returning";

#[derive(Debug, Args)]
pub(super) struct Change {
    /// Name of the server
    name: String,
    /// Make the change only if the membership still has this log id; see `quorate cluster members`
    /// [default: always]
    #[arg(long, value_name = "LOG_ID")]
    if_membership: Option<String>,
}

impl Change {
    /// Returns a refusal if the manager would demote a voter again within seconds.
    pub(super) async fn check_promotion(&self, client: &Client) -> Result<Option<String>, Error> {
        let status = client.cluster().await?.data;
        let is_learner = |member: &MemberStatus| member.name == self.name && member.voter == Some(false);
        let counts =
            |member: &&MemberStatus| member.voter == Some(true) && !is_witness(member) && answers(member);
        let voters = status.servers.iter().filter(counts).count();
        let is_complete = target_size(&status).is_some_and(|size| voters >= size);
        if status.view.is_none() || !is_complete || !status.servers.iter().any(is_learner) {
            return Ok(None);
        }
        Ok(Some(format!(
            "{} was not promoted, because the manager would demote a voter again to keep target-size. For more \
             voters, run `quorate cluster resize SIZE`. To give it the vote of another server, add --drain=NAME",
            self.name
        )))
    }

    /// Returns a refusal if the manager would promote the server again within seconds.
    pub(super) async fn check_demotion(&self, client: &Client) -> Result<Option<String>, Error> {
        let status = client.cluster().await?.data;
        let voters = status.servers.iter().filter(|member| member.voter == Some(true));
        let (named, others): (Vec<_>, Vec<_>) = voters.partition(|voter| voter.name == self.name);
        // A cluster with a view has a manager. The primary itself refuses to demote the last voter.
        if status.view.is_none() || others.is_empty() || !self.is_running(&status) {
            return Ok(None);
        }
        let Some(voter) = named.first() else { return Ok(None) };
        let name = &self.name;
        if is_witness(voter) {
            return Ok(Some(format!(
                "{name} was not demoted, because the manager decides when a witness votes"
            )));
        }
        let left = others.iter().filter(|voter| !is_witness(voter)).count();
        if target_size(&status) <= Some(left) {
            return Ok(None);
        }
        Ok(Some(format!(
            "{name} was not demoted, because the manager would promote it again to reach target-size. Run \
             `quorate cluster resize SIZE --drain={name}`, where SIZE is the number of voters that you want"
        )))
    }

    /// Returns a refusal if the server runs, and the cluster cannot record its removal yet. One that is down
    /// must stay removable, because `finalize` needs all members.
    pub(super) async fn check_removal(&self, client: &Client) -> Result<Option<String>, Error> {
        if is_removal_final(client).await? {
            return Ok(None);
        }
        let status = client.cluster().await?.data;
        if !self.is_running(&status) {
            return Ok(None);
        }
        Ok(Some(format!(
            "{} was not removed, because it runs and could return. Run `quorate cluster upgrade finalize` \
             first, or stop it",
            self.name
        )))
    }

    /// Whether the replica that the change concerns answers. Of two with one name, that is the older one.
    fn is_running(&self, status: &ClusterStatus) -> bool {
        let replicas = status.servers.iter().filter(|member| member.name == self.name);
        match Vec::from_iter(replicas)[..] {
            [] => status.strays.iter().flatten().any(|stray| *stray == self.name),
            [only] => answers(only),
            _ => false,
        }
    }

    pub(super) async fn carry_out(
        &self,
        client: &Client,
        change: MembershipChange,
    ) -> Result<Printed, Error> {
        // Ask first, because the server that answers may be the one that is removed.
        let may_return = change == MembershipChange::Remove && !is_removal_final(client).await?;
        let reply = client.change_membership(change, &self.name, self.if_membership.as_deref()).await?;
        let mut notes = Vec::new();
        let done = match change {
            MembershipChange::Promote => "is a voter",
            MembershipChange::Demote => "is a learner",
            MembershipChange::Remove
                if reply.voters.contains(&self.name) || reply.learners.contains(&self.name) =>
            {
                "remains a member, because it has joined again; its old replica is removed"
            }
            MembershipChange::Remove => {
                notes.extend(may_return.then_some(NOT_FINAL));
                "is removed"
            }
        };
        if change != MembershipChange::Promote {
            notes.extend(fragile(reply.voters.len()));
        }
        let note = (!notes.is_empty()).then(|| notes.join("\n"));
        Ok(Printed { note, ..Printed::new(format!("{} {done}", self.name), reply.body) })
    }
}

fn is_witness(member: &MemberStatus) -> bool {
    member.role == Some(Role::Witness)
}

fn answers(member: &MemberStatus) -> bool {
    member.heard == Some(true) || member.revision.is_some()
}

fn target_size(status: &ClusterStatus) -> Option<usize> {
    status.settings.get("target-size")?.parse().ok()
}

/// Whether the cluster records a removal, so that the server cannot return.
async fn is_removal_final(client: &Client) -> Result<bool, Error> {
    Ok(client.version().await?.version >= VERSION_7)
}

/// Returns a warning if a demotion or removal leaves too few voters.
fn fragile(voters: usize) -> Option<&'static str> {
    match voters {
        1 => Some(
            "warning: only one voter is left. If it fails, the service stops, and only its disk has the \
             newest commands. `quorate doctor` says how to add a voter",
        ),
        2 => Some(
            "warning: only two voters are left. If either fails, the service stops. `quorate doctor` says \
             how to add a voter",
        ),
        _ => None,
    }
}
