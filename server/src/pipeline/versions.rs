//! Keeps a server out of service until an old cluster is finalized.
//!
//! A server opens the data of every cluster version, and elects a primary. Below [`OLDEST_SERVED`], it is not ready,
//! and accepts only what an administrator needs to finalize: the status, tokens, settings, changes of the members,
//! and backups.
//!
//! The remedy depends on the other members. If all run this program, as after the restore of old data, `finalize`
//! ends the wait. Members with an older program still serve clients, and a rolling upgrade would stop them one by
//! one. So this server must be rolled back, and its lack of readiness stops the rollout until then.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_cluster::error::{Code, NodeError};
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_cluster::node::Node;
use quorate_machine::versions::OLDEST_SERVED;
use tokio::sync::watch;

use super::lookups::catch_up;
use super::{ErrorKind, Pipeline, RequestError, deadline};

const RETRY_MS: u64 = 500;
/// The pause between two polls of the members' programs.
const POLL: Duration = Duration::from_millis(500);

/// The remedy for a server below [`OLDEST_SERVED`] beside members with an older program.
pub(crate) const ROLL_BACK: &str =
    "roll the upgraded servers back, run `quorate cluster upgrade finalize`, and upgrade again";

/// The names of the members whose program was older than this one at their last answer.
#[derive(Clone, Default)]
pub(super) struct OlderMembers(Arc<watch::Sender<Vec<String>>>);

impl OlderMembers {
    /// Makes `node` report that it is not ready below [`OLDEST_SERVED`].
    pub(super) fn gate_readiness(node: &Node) -> Self {
        let members = Self::default();
        let older = members.clone();
        node.add_readiness_check(move |state| {
            let reason = match state.read(|reader| (reader.revision(), reader.versions().cluster)) {
                Ok((_, OLDEST_SERVED..)) => return Ok(()),
                // An empty replica reads as version 1.
                Ok((0, _)) => "this server has not received the cluster's data yet".to_owned(),
                Ok((_, version)) => older.reason(version),
                Err(error) => format!("this server cannot read its state: {error}"),
            };
            Err(NodeError::not_applied(Code::NotReady, reason))
        });
        members
    }

    /// Says why this server serves no clients at `version`, and what to do.
    fn reason(&self, version: u32) -> String {
        let older = self.0.borrow().join(", ");
        let remedy = if older.is_empty() {
            // This is safe before the first poll too: beside older members, `finalize` fails with the other remedy.
            "Run `quorate cluster upgrade finalize`".to_owned()
        } else {
            format!("The older program on {older} still serves them: {ROLL_BACK}")
        };
        format!(
            "the cluster version is {version}, and this program serves clients only from version {OLDEST_SERVED}. \
             {remedy}"
        )
    }

    /// Asks the members for their programs, and returns the older ones.
    async fn poll(&self, node: &Node) -> Vec<String> {
        let own = node.build().supports.cluster;
        let mut older = Vec::new();
        for (info, build) in node.builds().await {
            let is_older = match build {
                Ok(build) => build.supports.cluster < own,
                Err(_) => self.0.borrow().contains(&info.name),
            };
            if is_older {
                older.push(info.name);
            }
        }
        self.0.send_replace(older.clone());
        older
    }
}

impl Pipeline {
    /// Fails if the cluster's version is too old to serve clients.
    pub(crate) async fn check_served(&self) -> Result<(), RequestError> {
        if self.is_served.load(Ordering::Relaxed) {
            return Ok(());
        }
        // Boxed, because it is rare, and would make the future of every request larger.
        if let Some(version) = Box::pin(self.unserved_version()).await? {
            let text = format!("nothing was done, because {}", self.older_members.reason(version));
            // Workers and watches wait through this error, as they have through the stop before it.
            return Err(RequestError::new(ErrorKind::Node(Code::NotReady), text).retry_after(RETRY_MS));
        }
        self.is_served.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// The cluster's version, if it is too old to serve clients.
    async fn unserved_version(&self) -> Result<Option<u32>, RequestError> {
        let version = || self.read_state(|reader| Ok(reader.versions().cluster));
        if version()? >= OLDEST_SERVED {
            return Ok(None);
        }
        // This server may not know yet that the upgrade was finalized. An empty replica reads as version 1 too.
        catch_up(self).await?;
        Ok(Some(version()?).filter(|version| *version < OLDEST_SERVED))
    }

    /// Keeps the remedy current, and logs it. Returns when the cluster's version is served, or `stop` becomes true.
    pub(crate) async fn await_finalize(self, mut stop: watch::Receiver<bool>) {
        let mut logged = String::new();
        while !*stop.borrow() {
            if self.node.is_in_sync() {
                match self.unserved_version().await {
                    Ok(None) => return,
                    Ok(Some(version)) => {
                        let older = self.older_members.poll(&self.node).await;
                        let reason = self.older_members.reason(version);
                        if reason != logged {
                            tracing::warn!(reason, "server not ready: cluster version too old");
                            logged = reason;
                        }
                        self.transfer_to_one_of(older).await;
                    }
                    Err(error) => tracing::debug!(?error, "cannot confirm the cluster version, retrying"),
                }
            }
            if tokio::time::timeout(POLL, stop.changed()).await.is_ok() {
                return;
            }
        }
    }

    /// Under a primary that serves no clients, the uptime stands. The leases of the older members' clients would
    /// never expire, so one of those members must lead.
    async fn transfer_to_one_of(&self, older: Vec<String>) {
        for name in older {
            if !self.node.is_primary() {
                return;
            }
            let request = MembersRequest::new(MemberOp::Transfer, &name);
            match self.node.change_members(request, deadline()).await {
                Ok(_) => return,
                Err(error) => {
                    tracing::debug!(%error, to = name, "cannot transfer leadership to an older member")
                }
            }
        }
    }
}
