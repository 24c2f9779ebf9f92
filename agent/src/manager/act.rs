//! Executes decisions over HTTP: the primary changes the membership, and local detectors launch
//! servers.

use std::fmt;
use std::time::Duration;

use quorate_api::lfd::Launch;
use quorate_api::membership::{MemberOp, MembersChange, Transfer};
use quorate_api::problem::{Outcome, Problem, code};
use quorate_api::settings::SettingsChange;
use quorate_api::{headers, paths};
use quorate_policy::membership::{Change, Down, Observation};
use quorate_ports::client::{Client, chain};
use serde::Serialize;

use super::observe::{Cluster, Server};
use crate::slow::ANSWER_LIMIT;

/// Maximum time for a change. A server gives up earlier and reports the reason.
const CHANGE_LIMIT: Duration = Duration::from_secs(40);

/// The request for a change, which goes to the primary.
pub(super) struct Act {
    /// The primary's URL.
    leader: String,
    /// The id of the cluster. Servers of another cluster refuse the request.
    cluster: String,
    request: Request,
}

enum Request {
    Members(MembersChange),
    Transfer(Transfer),
}

impl Act {
    /// Creates the request. It is valid only as long as the membership and the settings are those
    /// in `cluster`.
    pub(super) fn new(change: &Change, seen: &Observation, cluster: &Cluster, leader: &Server) -> Self {
        let if_membership = Some(cluster.membership.clone());
        let if_settings = Some(cluster.settings.revision);
        let name = |id: u64| {
            let member = seen.members.iter().find(|member| member.id == id);
            member.map(|member| member.name.clone())
        };
        let with = |op| MembersChange {
            if_membership: if_membership.clone(),
            if_settings,
            ..MembersChange::new(op)
        };
        let of = |op, id: u64| MembersChange { name: name(id), node_id: Some(id), ..with(op) };
        let request = match change {
            Change::Finish => Request::Members(with(MemberOp::Finish)),
            Change::TakeBack { name } => {
                Request::Members(MembersChange { name: Some(name.clone()), ..with(MemberOp::TakeBack) })
            }
            Change::Replace { old, new } => {
                Request::Members(MembersChange { by: Some(*new), ..of(MemberOp::Replace, *old) })
            }
            Change::Promote { new } => Request::Members(of(MemberOp::Promote, *new)),
            Change::Demote { old } => Request::Members(of(MemberOp::Demote, *old)),
            Change::Remove { old } => Request::Members(of(MemberOp::Remove, *old)),
            Change::Transfer { to } => Request::Transfer(Transfer {
                to: name(*to),
                if_membership: if_membership.clone(),
                if_settings,
            }),
        };
        Self { leader: leader.url.clone(), cluster: cluster.cluster_id.clone(), request }
    }

    /// Sends the request to the primary.
    pub(super) async fn carry_out(self, client: Client) -> Result<(), Failed> {
        let (url, cluster) = (|path| paths::url(&self.leader, path), Some(&*self.cluster));
        match &self.request {
            Request::Members(body) => {
                post(&client, &url(paths::cluster::MEMBERS), cluster, body, CHANGE_LIMIT).await
            }
            Request::Transfer(body) => {
                post(&client, &url(paths::cluster::TRANSFER), cluster, body, CHANGE_LIMIT).await
            }
        }
    }
}

/// Changes a setting of the cluster.
pub(super) async fn set(
    client: &Client,
    (cluster, leader): (&Cluster, &Server),
    name: &str,
    value: &str,
) -> Result<(), Failed> {
    let url = paths::url(&leader.url, paths::cluster::SETTINGS);
    post(client, &url, Some(&cluster.cluster_id), &SettingsChange::one(name, value), ANSWER_LIMIT).await
}

/// Asks a local detector to launch its server again. The detector ignores the request if it has
/// launched the server since `down.incarnation`.
pub(super) async fn launch(client: Client, lfd: String, down: Down, first: bool) {
    let body = Launch { after: Some(down.incarnation) };
    if let Err(error) = post(&client, &paths::url(&lfd, paths::lfd::LAUNCH), None, &body, ANSWER_LIMIT).await
    {
        // The request is repeated, but its failure is logged only once.
        if first {
            tracing::warn!(server = down.name, lfd, %error, "server launch failed, retrying");
        }
    }
}

/// The reason why a request failed, or why its outcome is unknown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Failed {
    why: String,
    /// Whether the request was based on outdated information. After a new observation, the same
    /// decision may succeed.
    pub(super) outdated: bool,
}

impl Failed {
    pub(super) fn new(why: String) -> Self {
        Self { why, outdated: false }
    }

    /// Creates an error for a request that was based on outdated information, such as a former
    /// leader.
    pub(super) fn outdated(why: String) -> Self {
        Self { why, outdated: true }
    }
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

async fn post(
    client: &Client,
    url: &str,
    cluster: Option<&str>,
    body: &impl Serialize,
    limit: Duration,
) -> Result<(), Failed> {
    let mut request = client.post(url).json(body).timeout(limit);
    if let Some(id) = cluster {
        request = request.header(headers::CLUSTER, id);
    }
    let answer = match client.send(request).await {
        Ok(answer) => answer,
        Err(error) if error.is_connect() => {
            return Err(Failed::outdated(format!("not done: {}", chain(&error))));
        }
        Err(error) => {
            return Err(Failed::outdated(format!("unknown whether it was done: {}", chain(&error))));
        }
    };
    let status = answer.status();
    if status.is_success() {
        return Ok(());
    }
    let text = answer.text().await.unwrap_or_default();
    let problem = serde_json::from_str::<Problem>(&text).ok().filter(|problem| !problem.code.is_empty());
    let transient = [code::CHANGED, code::NO_PRIMARY, code::NOT_PRIMARY, code::TIMEOUT];
    let outdated = problem.as_ref().is_some_and(|problem| transient.contains(&&*problem.code));
    let why = match problem {
        Some(Problem { detail, outcome: Some(Outcome::NotApplied), .. }) => format!("not done: {detail}"),
        Some(Problem { detail, .. }) => format!("unknown whether it was done: {detail}"),
        // A local detector may answer in plain text.
        None if status.is_client_error() => format!("not done: {status}: {}", text.trim()),
        None => format!("unknown whether it was done: {status}: {}", text.trim()),
    };
    Err(Failed { why, outdated })
}
