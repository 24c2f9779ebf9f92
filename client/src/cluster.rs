//! Requests about the cluster itself: its status, log, membership, settings and snapshots.
//!
//! Replies are parsed leniently, so that an older client can show the status of a newer cluster.
//! Missing fields stay empty, and unknown fields are only in [`Reply::body`].

use std::time::Duration;

use bytes::Bytes;
use quorate_api::authority::{AuthorityChange, AuthorityChanged, Step};
use quorate_api::backup::{BackupStatus, CreateBackup, Created};
use quorate_api::checkup::Checkup;
use quorate_api::cluster::{ClusterStatus, DetailedStatus, Snapshot};
use quorate_api::log::{DetailedPage, LogPage};
use quorate_api::membership::{MemberOp, Members, MembersChange, Transfer};
use quorate_api::nodes::Nodes;
use quorate_api::overview::Overview;
use quorate_api::panics::Panics;
use quorate_api::paths;
use quorate_api::settings::{Settings, SettingsChange};
use quorate_api::status::{OwnStatus, ServerStatus};
use quorate_api::tokens::{Audit, TokenChange, TokenChanged, Tokens};
use quorate_api::version::{ClusterVersion, Finalize};
use reqwest::Method;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::request::{Repeat, Request, body};
use super::servers::{self, Route};
use super::{Client, DEFAULT_TIMEOUT, Reply, Result, bad_request, decode, unreadable_reply};

/// The maximum number of deltas on a page of the log.
const LOG_PAGE: u32 = 1_000;
/// How long a request for one particular server tries to connect.
const ONE_SERVER_PATIENCE: Duration = Duration::from_secs(2);

/// A membership change that an operator can make.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum MembershipChange {
    /// Makes a learner a voter.
    Promote,
    /// Makes a voter a learner.
    Demote,
    /// Removes a server from the cluster.
    Remove,
}

impl MembershipChange {
    /// The name of the change in the HTTP API and on the command line, such as `promote`.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

impl From<MembershipChange> for MemberOp {
    fn from(change: MembershipChange) -> Self {
        match change {
            MembershipChange::Promote => Self::Promote,
            MembershipChange::Demote => Self::Demote,
            MembershipChange::Remove => Self::Remove,
        }
    }
}

impl Client {
    /// The status of the whole cluster, as the server that answers sees it.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let status = client.cluster().await?;
    /// println!("primary: {}", status.primary.as_deref().unwrap_or("none"));
    /// for member in &status.servers {
    ///     println!("{}: {:?}", member.server.name, member.server.role);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn cluster(&self) -> Result<Reply<ClusterStatus>> {
        self.checked_status(|status| status).await
    }

    /// Like [`Self::cluster`], with the machines that the cluster misses.
    pub async fn detailed_cluster(&self) -> Result<Reply<DetailedStatus>> {
        self.checked_status(|detailed: &DetailedStatus| &detailed.status).await
    }

    /// Whether the cluster can write, how many failures it tolerates, and what is wrong with it. This also
    /// works without a primary.
    pub async fn health(&self) -> Result<Reply<Overview>> {
        self.get(paths::cluster::OVERVIEW, Vec::new()).await
    }

    /// Every JSON object parses as a status, so this checks that a cluster has answered.
    async fn checked_status<T: DeserializeOwned>(
        &self,
        status: fn(&T) -> &ClusterStatus,
    ) -> Result<Reply<T>> {
        let reply: Reply<T> = self.get(paths::CLUSTER, Vec::new()).await?;
        let status = status(&reply.data);
        if status.cluster_id.is_none() && status.servers.is_empty() {
            let cause = "its JSON has neither `cluster_id` nor `servers`".to_owned();
            return Err(unreadable_reply(&reply.server, cause, false));
        }
        Ok(reply)
    }

    /// The members, with the addresses of their detectors if `quorate node` runs them. This also works
    /// without a primary.
    pub async fn nodes(&self) -> Result<Reply<Nodes>> {
        self.get(paths::cluster::NODES, Vec::new()).await
    }

    /// A page of the log from revision `from` on, or from the oldest delta that is still kept. The
    /// page may have fewer deltas than `limit` although there are more, because it is limited in
    /// size and to 1,000 deltas. After the last delta, pages are empty.
    pub async fn log(&self, from: Option<u64>, limit: Option<u32>) -> Result<Reply<LogPage>> {
        self.log_page(from, limit).await
    }

    /// Like [`Client::log`], with the fencing token of each command.
    pub async fn detailed_log(&self, from: Option<u64>, limit: Option<u32>) -> Result<Reply<DetailedPage>> {
        self.log_page(from, limit).await
    }

    async fn log_page<T: DeserializeOwned>(&self, from: Option<u64>, limit: Option<u32>) -> Result<Reply<T>> {
        let from = from.map(|from| ("from", from.to_string()));
        let limit = limit.map(|limit| ("limit", limit.min(LOG_PAGE).to_string()));
        self.get(paths::LOG, from.into_iter().chain(limit).collect()).await
    }

    /// The last revision that the answering server has applied. This also works without a primary.
    pub async fn applied_revision(&self) -> Result<Reply<u64>> {
        let reply: Reply<ServerStatus> = self.get(paths::STATUS, Vec::new()).await?;
        let Reply { data, body, server, attempts } = reply;
        match data.revision {
            Some(revision) => Ok(Reply { data: revision, body, server, attempts }),
            None => Err(unreadable_reply(&server, "its JSON has no `revision`".to_owned(), false)),
        }
    }

    /// Changes the membership. With `if_membership`, the change is only made if the membership
    /// still has this log id. If the reply is lost, the outcome is unknown: the client does not
    /// retry the change.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::MembershipChange;
    ///
    /// // Remove S4, unless the membership has changed since this status.
    /// let status = client.cluster().await?;
    /// let log_id = status.membership.log_id.as_deref();
    /// client.change_membership(MembershipChange::Remove, "S4", log_id).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn change_membership(
        &self,
        change: MembershipChange,
        name: &str,
        if_membership: Option<&str>,
    ) -> Result<Reply<Members>> {
        let change = MembersChange {
            name: Some(name.to_owned()),
            if_membership: if_membership.map(str::to_owned),
            ..MembersChange::new(change.into())
        };
        self.change(paths::cluster::MEMBERS, &change).await
    }

    /// Gives the vote of the server `name` to the learner with the node id `by`, in one change, and removes
    /// `name`. With `if_membership`, this is only done if the membership still has this log id.
    pub async fn replace_voter(
        &self,
        name: &str,
        by: u64,
        if_membership: Option<&str>,
    ) -> Result<Reply<Members>> {
        let change = MembersChange {
            name: Some(name.to_owned()),
            by: Some(by),
            if_membership: if_membership.map(str::to_owned),
            ..MembersChange::new(MemberOp::Replace)
        };
        self.change(paths::cluster::MEMBERS, &change).await
    }

    /// Transfers the leadership to the server `to`, or to one that the primary chooses. With
    /// `if_membership`, this is only done if the membership still has this log id.
    pub async fn transfer(&self, to: Option<&str>, if_membership: Option<&str>) -> Result<Reply<Members>> {
        let (to, if_membership) = (to.map(str::to_owned), if_membership.map(str::to_owned));
        self.change(paths::cluster::TRANSFER, &Transfer { to, if_membership, if_settings: None }).await
    }

    /// Makes a server write its state to a snapshot file.
    pub async fn snapshot(&self) -> Result<Reply<Snapshot>> {
        // A snapshot takes long. A retry would start a second one on another server.
        let request = Request::post(paths::cluster::SNAPSHOT, Bytes::from_static(b"{}"), Repeat::Harmful);
        self.administer(&request).await
    }

    /// Makes a server write a backup to `to`: an absolute path on its machine, or a `file://` or `s3://`
    /// URL. This can take minutes, so use [`Client::with_timeout`].
    pub async fn create_backup(&self, to: &str) -> Result<Reply<Created>> {
        self.change(paths::cluster::BACKUPS, &CreateBackup { to: to.to_owned(), stale: false }).await
    }

    /// Like [`Client::create_backup`], also on a server that cannot catch up with a majority. The backup may
    /// then lack acknowledged writes.
    pub async fn create_stale_backup(&self, to: &str) -> Result<Reply<Created>> {
        self.change(paths::cluster::BACKUPS, &CreateBackup { to: to.to_owned(), stale: true }).await
    }

    /// The schedule of backups, and the age of the newest one.
    pub async fn backups(&self) -> Result<Reply<BackupStatus>> {
        self.get(paths::cluster::BACKUPS, Vec::new()).await
    }

    /// The cluster version, and the programs of all members.
    pub async fn version(&self) -> Result<Reply<ClusterVersion>> {
        self.get(paths::cluster::VERSION, Vec::new()).await
    }

    /// Finalizes an upgrade. The old program cannot run afterwards.
    pub async fn finalize_upgrade(&self) -> Result<Reply<ClusterVersion>> {
        self.administer(&Request::bare(Method::POST, paths::cluster::FINALIZE)).await
    }

    /// Like [`Self::finalize_upgrade`], and turns the setting `limit-by-memory` off in the same step. Use it if the
    /// data would exceed that limit.
    pub async fn finalize_upgrade_without_memory_limit(&self) -> Result<Reply<ClusterVersion>> {
        let mut request = Finalize::default();
        request.no_memory_limit = true;
        self.change(paths::cluster::FINALIZE, &request).await
    }

    /// The status of the server at `url`, and of no other.
    pub async fn status_of(&self, url: &str) -> Result<Reply<OwnStatus>> {
        self.ask_only(url, Request::get(paths::STATUS, Vec::new())).await
    }

    /// The cluster as the server at `url` sees it. Without a primary, the servers may disagree.
    pub async fn cluster_of(&self, url: &str) -> Result<Reply<DetailedStatus>> {
        self.ask_only(url, Request::get(paths::CLUSTER, Vec::new())).await
    }

    /// Makes the server at `url` measure its disk and its connections. This takes up to 10 seconds.
    pub async fn checkup(&self, url: &str) -> Result<Reply<Checkup>> {
        // Only a request that is not repeated may take longer than one attempt.
        self.ask_only(url, Request::post(paths::cluster::CHECKUP, Bytes::new(), Repeat::Harmful)).await
    }

    pub(crate) async fn ask_only<T: DeserializeOwned>(
        &self,
        url: &str,
        request: Request<'_>,
    ) -> Result<Reply<T>> {
        let route = Route::only(servers::parse(url).map_err(bad_request)?);
        self.inner.transport.servers.check_allowed(route.current()).map_err(bad_request)?;
        let request = Request { patience: Some(ONE_SERVER_PATIENCE), ..request };
        decode(self.inner.transport.call_on(&request, self.deadline(), route).await?, false)
    }

    /// Changes a replicated setting.
    pub async fn set_setting(&self, name: &str, value: &Value) -> Result<Reply<Settings>> {
        self.set_settings(&SettingsChange::one(name, value.clone())).await
    }

    /// Changes several settings. If the cluster refuses one, it changes none.
    pub async fn set_settings(&self, change: &SettingsChange) -> Result<Reply<Settings>> {
        // The server tests the destination of a schedule, which can take longer than one attempt.
        if change.0.contains_key("backup-schedule") {
            return self.change(paths::cluster::SETTINGS, change).await;
        }
        // Setting the same value twice has the same effect as setting it once.
        let request = Request::post(paths::cluster::SETTINGS, body(change), Repeat::Harmless);
        self.administer(&request).await
    }

    /// The tokens of callers, without their secrets.
    pub async fn tokens(&self) -> Result<Reply<Tokens>> {
        self.get(paths::cluster::TOKENS, Vec::new()).await
    }

    /// Creates, rotates or revokes a token.
    pub async fn change_token(&self, change: &TokenChange) -> Result<Reply<TokenChanged>> {
        let repeat = match change {
            // The same token again changes nothing.
            TokenChange::Create { .. } | TokenChange::Rotate { .. } | TokenChange::CreateServer { .. } => {
                Repeat::Harmless
            }
            // A token that was revoked is unknown the second time.
            TokenChange::Revoke { .. } => Repeat::Harmful,
        };
        self.administer(&Request::post(paths::cluster::TOKENS, body(change), repeat)).await
    }

    /// Replaces the authority of a secured cluster. This takes two steps. Between them, all callers
    /// need the new certificate.
    pub async fn replace_authority(&self, replace: Step) -> Result<Reply<AuthorityChanged>> {
        // The cluster refuses to finish twice.
        let repeat = if matches!(replace, Step::Finish) { Repeat::Harmful } else { Repeat::Harmless };
        let request = body(&AuthorityChange { replace });
        let request = Request::post(paths::cluster::AUTHORITY, request, repeat);
        self.administer(&request).await
    }

    /// The last failed call of each callback in the cluster's own services.
    pub async fn panics(&self) -> Result<Reply<Panics>> {
        self.get(paths::cluster::PANICS, Vec::new()).await
    }

    /// The last administrative acts, oldest first.
    pub async fn audit(&self) -> Result<Reply<Audit>> {
        self.get(paths::cluster::AUDIT, Vec::new()).await
    }

    /// Sends a change. It may take long, but if no server accepts it (there is no
    /// primary, for example), this fails earlier.
    async fn change<T: DeserializeOwned>(
        &self,
        path: &'static str,
        change: &impl Serialize,
    ) -> Result<Reply<T>> {
        let request = Request::post(path, body(change), Repeat::Harmful);
        self.administer(&Request { patience: Some(DEFAULT_TIMEOUT), ..request }).await
    }

    async fn administer<T: DeserializeOwned>(&self, request: &Request<'_>) -> Result<Reply<T>> {
        decode(self.call(request, self.deadline()).await?, true)
    }
}
