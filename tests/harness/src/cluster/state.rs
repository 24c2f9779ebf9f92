//! Reads the state of a cluster, and waits for it to change.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::select_ok;
use quorate_api::cluster::DetailedStatus;
use quorate_api::manager::ManagerStatus;
use quorate_api::status::{OwnStatus, Role};
use quorate_client::MembershipChange;
use serde_json::Value;

use super::{Cluster, Shape};
use crate::{ensure, until};

impl Cluster {
    /// As [`until`], but panics at once if a bare server or a node has exited by itself.
    pub async fn until<T>(&self, what: &str, mut probe: impl AsyncFnMut() -> Result<T, String>) -> T {
        until(what, async || probe().await.inspect_err(|_| self.assert_none_exited(what))).await
    }

    fn assert_none_exited(&self, what: &str) {
        for server in self.servers.values() {
            // With `dev`, the process is only the command that starts the server.
            if let (Some(status), Shape::Bare | Shape::Nodes) = (server.ended(), self.setup.shape) {
                panic!("while waiting until {what}: {} exited by itself with {status}", server.name);
            }
        }
    }

    /// Waits until a line of the server's log contains `text`, and returns the last such line. A
    /// separate thread writes the log, so a line may appear after the effect that it reports.
    pub async fn until_logged(&self, name: &str, text: &str) -> String {
        self.until(&format!("{name} has logged {text:?}"), async || {
            let log = self.server(name).log();
            let line = log.lines().rfind(|line| line.contains(text));
            line.map(str::to_owned).ok_or_else(|| self.server(name).tail())
        })
        .await
    }

    pub async fn wait_ready(&self, name: &str) {
        let url = format!("{}/readyz", self.url(name));
        self.until(&format!("{name} is ready"), async || self.http.ok(&url).await).await;
    }

    /// Waits until the server is ready, or until only `finalize` keeps it from that.
    pub async fn wait_in_sync(&self, name: &str) {
        let probe = async || match self.own_status(name).await?.reason {
            Some(reason) if !reason.starts_with("the cluster version is") => Err(reason),
            _ => Ok(()),
        };
        self.until(&format!("{name} is in sync"), probe).await;
    }

    pub async fn wait_all_ready(&self) {
        for name in self.running() {
            self.wait_ready(&name).await;
        }
    }

    /// Waits until the server is a ready voter. Promotes it, unless a manager does.
    pub async fn settle(&self, name: &str) {
        self.until(&format!("{name} is a ready voter"), async || {
            match self.own_status(name).await?.server.role {
                Some(Role::Primary | Role::Backup) => {
                    self.http.ok(&format!("{}/readyz", self.url(name))).await
                }
                role if self.setup.is_managed() => Err(format!("its role is {role:?}")),
                _ => {
                    let client = self.client().servers(self.running().iter().map(|name| self.url(name)));
                    let client = client.build().expect("a client");
                    let change = client.change_membership(MembershipChange::Promote, name, None).await;
                    Err(format!("promoting it: {:?}", change.map(|reply| reply.body)))
                }
            }
        })
        .await;
    }

    /// Waits until the log of `name` begins after `revision`, so that a server that is further
    /// behind needs a snapshot. The log is purged after a flush; see [`Cluster::flush_often`].
    pub async fn until_purged(&self, name: &str, revision: u64) {
        let url = format!("{}/v1/log?limit=1", self.url(name));
        self.until(&format!("the log of {name} begins after revision {revision}"), async || {
            let oldest = self.http.json(&url).await?["oldest"].as_u64();
            ensure(oldest > Some(revision), oldest)
        })
        .await;
    }

    /// Number of snapshots that the server has begun to install, from its log.
    pub fn snapshots(&self, name: &str) -> usize {
        self.server(name).log().matches("installing snapshot").count()
    }

    /// Waits until the server has begun to install more than `before` snapshots.
    pub async fn until_snapshot(&self, name: &str, before: usize) {
        self.until(&format!("{name} gets a snapshot"), async || {
            if self.snapshots(name) > before { Ok(()) } else { Err(self.server(name).tail()) }
        })
        .await;
    }

    /// `GET /v1/status` of one server.
    pub async fn status(&self, name: &str) -> Result<Value, String> {
        self.http.json(&format!("{}/v1/status", self.url(name))).await
    }

    /// Waits until the [`Cluster::status`] of one server is as wanted.
    pub async fn until_own(&self, name: &str, what: &str, wanted: impl Fn(&Value) -> bool) {
        let probe = async || self.status(name).await.and_then(|status| ensure(wanted(&status), status));
        self.until(&format!("{name} {what}"), probe).await;
    }

    pub async fn own_status(&self, name: &str) -> Result<OwnStatus, String> {
        self.http.typed(&format!("{}/v1/status", self.url(name))).await
    }

    /// `GET /v1/cluster`, from the first server to answer that knows a primary.
    pub async fn cluster_status(&self) -> Result<DetailedStatus, String> {
        // A cancelled request closes its connection, and a TLS handshake for each poll is expensive.
        let head_start = Duration::from_millis(if self.keys.is_some() { 500 } else { 0 });
        let ask = |(turn, url): (u32, String)| async move {
            tokio::time::sleep(head_start * turn).await;
            let status: DetailedStatus = self.http.typed(&format!("{url}/v1/cluster")).await?;
            ensure(status.primary.is_some(), &status).map(|()| status)
        };
        Ok(select_ok((0..).zip(self.urls()).map(ask).map(Box::pin)).await?.0)
    }

    /// The status of the manager of `dev`, or of the first node that runs.
    pub async fn manager(&self) -> Result<ManagerStatus, String> {
        let server = self.server(self.running().first().map_or("S1", String::as_str));
        let port = server.control.last().expect("a cluster with a manager");
        self.http.typed(&format!("{}/v1/rm", server.url_of(port))).await
    }

    pub async fn until_status(&self, what: &str, wanted: impl Fn(&DetailedStatus) -> bool) -> DetailedStatus {
        let check = |status: DetailedStatus| ensure(wanted(&status), &status).map(|()| status);
        self.until(what, async || check(self.cluster_status().await?)).await
    }

    /// Waits until no repair is left to do, and the cluster has its full redundancy.
    pub async fn settled(&self) -> DetailedStatus {
        self.until_status("the cluster is settled", |status| status.settled == Some(true)).await
    }

    /// Waits until no repair is left to do. Servers that are kept down may still be missing.
    pub async fn repaired(&self) -> DetailedStatus {
        self.until_status("the cluster is repaired", |status| status.repaired == Some(true)).await
    }

    /// Waits until exactly these servers vote.
    pub async fn until_voters(&self, names: &[&str]) -> DetailedStatus {
        self.until_status(&format!("the voters are {names:?}"), |status| {
            let voters = &status.membership.voters;
            let all_vote = names.iter().all(|name| voters.iter().any(|voter| voter == name));
            all_vote && voters.len() == names.len() && !status.membership.joint
        })
        .await
    }

    /// The name of the primary. A server that was deposed may still consider itself the primary, so
    /// the one with the highest term counts.
    pub async fn primary(&self) -> String {
        self.until("there is a primary", async || {
            let mut newest = None;
            for name in self.running() {
                let Ok(OwnStatus { server, .. }) = self.own_status(&name).await else { continue };
                if server.role == Some(Role::Primary) && server.ready == Some(true) {
                    newest = newest.max(Some((server.term, name)));
                }
            }
            newest.map(|(_, name)| name).ok_or_else(|| "no server reports the role primary".to_owned())
        })
        .await
    }

    /// A running server that is not the primary.
    pub async fn backup(&self) -> String {
        let primary = self.primary().await;
        self.running().into_iter().find(|name| *name != primary).expect("a second server that runs")
    }

    /// Waits until all servers have the same revision, and returns it. Panics if two servers ever
    /// have different states at the same revision. Nothing may write in the meantime.
    pub async fn equal_hashes(&self) -> u64 {
        let mut seen = BTreeMap::new();
        self.until("all servers have the same revision", async || {
            let mut revisions = Vec::new();
            for name in self.names() {
                let status = self.own_status(&name).await?.server;
                let (revision, hash) =
                    status.revision.zip(status.state_hash).ok_or(format!("{name} has no hash"))?;
                let (first, other) = seen.entry(revision).or_insert_with(|| (name.clone(), hash.clone()));
                assert_eq!(hash, *other, "{name} and {first} have different states at revision {revision}");
                revisions.push(revision);
            }
            ensure(revisions.iter().all(|revision| *revision == revisions[0]), &revisions)
                .map(|()| revisions[0])
        })
        .await
    }
}
