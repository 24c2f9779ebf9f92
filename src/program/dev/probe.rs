//! Requests to the processes of a cluster. Each is one attempt; callers poll.

use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::manager::ManagerStatus;
use quorate_api::paths;
use quorate_api::status::{OwnStatus, Role};
use quorate_api::version::ClusterVersion;
use quorate_machine::versions::OLDEST_SERVED;
use quorate_policy::quorum::majority;
use quorate_ports::client::{Client, Keys};
use quorate_tls::Keyring;
use serde::de::DeserializeOwned;

use super::cluster::Cluster;
use super::name::Name;

const TIMEOUT: Duration = Duration::from_secs(5);

/// The HTTP port of one process, with the credentials for it.
pub(super) struct Endpoint {
    client: Client,
    url: String,
    token: Option<String>,
    pub(super) timeout: Duration,
}

impl Endpoint {
    pub(super) async fn send(&self, path: &str, is_post: bool) -> Option<reqwest::Response> {
        let url = paths::url(&self.url, path);
        let mut request = if is_post { self.client.post(url) } else { self.client.get(url) };
        if let Some(token) = &self.token {
            request = request.bearer_auth(token);
        }
        request.timeout(self.timeout).send().await.ok()
    }

    /// Returns the body of the response, if the request succeeds.
    async fn request(&self, path: &str, is_post: bool) -> Option<bytes::Bytes> {
        self.send(path, is_post).await?.error_for_status().ok()?.bytes().await.ok()
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, path: &str) -> Option<T> {
        serde_json::from_slice(&self.request(path, false).await?).ok()
    }
}

impl Cluster {
    /// Returns `None` unless the process runs, because another cluster may then answer at its port.
    pub(super) fn endpoint(&self, name: Name) -> Option<Endpoint> {
        self.process(name).filter(|process| !process.is_paused())?;
        let (client, token) = if let Some(keyring) = self.keys_of_lfd(name) {
            (Client::over_tls(keyring.caller_config()).ok()?, None)
        } else if self.dir.is_secured() {
            let config = quorate_tls::client_config(&quorate_text::read_tidy(self.dir.ca()).ok()?).ok()?;
            (Client::over_tls(config).ok()?, quorate_text::read_tidy(self.dir.admin_token()).ok())
        } else {
            (Client::new(Keys::default()).ok()?, None)
        };
        Some(Endpoint { client, url: self.url(name), token, timeout: TIMEOUT })
    }

    async fn request(&self, name: Name, path: &str, is_post: bool) -> Option<bytes::Bytes> {
        self.endpoint(name)?.request(path, is_post).await
    }

    /// Returns the keys that a local detector shares with its server. It can check a token only with a quorum,
    /// which may be waiting for the launch of that server.
    fn keys_of_lfd(&self, name: Name) -> Option<Keyring> {
        let Name::Lfd(_) = name else { return None };
        Keyring::open(&self.dir.data(name.server())).ok().flatten()
    }

    pub(super) async fn get<T: DeserializeOwned>(&self, name: Name, path: &str) -> Option<T> {
        self.endpoint(name)?.get(path).await
    }

    /// Sends `launch` or `hold` to the detector of a server. Returns whether it has agreed.
    pub(super) async fn tell_lfd(&self, server: Name, path: &str) -> bool {
        self.request(server.lfd(), path, true).await.is_some()
    }

    pub(super) async fn status_of(&self, server: Name) -> Option<OwnStatus> {
        self.get(server, paths::STATUS).await
    }

    pub(super) async fn answers(&self, name: Name) -> bool {
        self.request(name, paths::HEALTH, false).await.is_some()
    }

    /// A program can be built without it.
    pub(super) async fn has_dashboard(&self, server: Name) -> bool {
        self.request(server, paths::UI, false).await.is_some()
    }

    pub(super) async fn is_ready(&self, server: Name) -> bool {
        self.request(server, paths::READY, false).await.is_some()
    }

    /// Returns the first status of the cluster that a server reports and that is wanted.
    pub(super) async fn find_status(&self, is_wanted: fn(&ClusterStatus) -> bool) -> Option<ClusterStatus> {
        for server in self.dir.servers() {
            if let Some(status) = self.get(server, paths::CLUSTER).await.filter(is_wanted) {
                return Some(status);
            }
        }
        None
    }

    /// Returns the status of the cluster, if it has a primary that serves clients.
    pub(super) async fn status(&self) -> Option<ClusterStatus> {
        self.find_status(|status| primary_in(status).is_some()).await
    }

    /// Like [`Self::status`], but during an election it takes the status of any server.
    pub(super) async fn any_status(&self) -> Option<ClusterStatus> {
        match self.status().await {
            None => self.find_status(|_| true).await,
            status => status,
        }
    }

    pub(super) async fn primary(&self) -> Option<Name> {
        primary_in(&self.status().await?)
    }

    /// Returns whether the primary reports a cluster version at which no server becomes ready.
    pub(super) async fn awaits_finalize(&self) -> bool {
        let Some(primary) = self.primary().await else { return false };
        let status = self.get::<ClusterVersion>(primary, paths::cluster::VERSION).await;
        status.is_some_and(|status| status.version < OLDEST_SERVED)
    }

    /// Returns whether these servers are ready and vote, and no change of the voters is half done.
    pub(super) async fn all_vote(&self, servers: &[Name]) -> bool {
        for server in servers {
            // The cluster's status is not enough: the old replica of a wiped server may still vote.
            let role = self.status_of(*server).await.and_then(|status| status.server.role);
            if !matches!(role, Some(Role::Primary | Role::Backup)) || !self.is_ready(*server).await {
                return false;
            }
        }
        self.status().await.is_some_and(|status| {
            let voters = voters_in(&status);
            !status.membership.joint && servers.iter().all(|server| voters.contains(server))
        })
    }

    /// Returns whether the server needs no vote, because other data servers fill `target-size`.
    pub(super) async fn is_spare(&self, server: Name) -> bool {
        let Some(status) = self.status().await else { return false };
        let voters = voters_in(&status);
        let others = voters.iter().filter(|voter| voter.serves_clients() && **voter != server).count();
        status.settings.get("target-size").is_some_and(|size| size.parse() == Ok(others))
    }

    /// Returns whether the manager has no repair to do. Servers that are kept down may be missing.
    pub(super) async fn is_repaired(&self) -> bool {
        self.get::<ManagerStatus>(Name::Rm, paths::manager::STATUS)
            .await
            .is_some_and(|manager| manager.repaired)
    }
}

fn primary_in(status: &ClusterStatus) -> Option<Name> {
    status.primary.as_ref()?.parse().ok().filter(|name: &Name| name.serves_clients())
}

/// Returns how many of `votes` a quorum of the `voters` can do without; `None` if they are no quorum.
pub(super) fn spare_votes(votes: usize, voters: usize) -> Option<usize> {
    votes.checked_sub(majority(voters))
}

/// Returns the voters in the usual order.
pub(super) fn voters_in(status: &ClusterStatus) -> Vec<Name> {
    Name::all().filter(|name| status.membership.voters.contains(&name.to_string())).collect()
}
