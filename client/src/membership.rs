//! Keeps the client's list of servers up to date.
//!
//! A task fetches the cluster's status after the first request, when a request had to leave its
//! server, and periodically. It also tries addresses that have not answered yet. So if a client was
//! configured with only one server and that server dies, the client knows the addresses of the
//! others, and which of them it can reach. The task also refreshes the lists of directories.

use std::sync::Weak;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::cluster::{ClusterStatus, MemberStatus};
use quorate_api::paths;
use quorate_api::status::Role;
use reqwest::Url;
use tokio::time::{Instant, sleep, timeout_at};

use super::error::Error;
use super::request::Request;
use super::servers::{self, Member, PROBE_LIMIT};
use super::transport::Transport;
use super::{Background, bad_request};

/// The interval at which the client fetches the membership. It varies a little, so that many
/// clients do not send their requests at the same time.
const REFRESH: Duration = Duration::from_secs(20);
/// The pause before the client fetches the membership because a request had to leave its server, or
/// went to all servers.
const PAUSE: Duration = Duration::from_millis(500);
/// The time limit for fetching the membership. The server itself waits half a second for members
/// that are down.
const REFRESH_LIMIT: Duration = Duration::from_secs(2);
/// How long the first request waits until the client has fetched the membership.
const FIRST_REFRESH: Duration = Duration::from_millis(300);

/// The members that have a valid address.
fn members(status: &ClusterStatus) -> Vec<Member> {
    let member = |MemberStatus { server, .. }: &MemberStatus| {
        let url = servers::parse(server.url.as_deref()?).ok()?;
        Some(Member { url, name: server.name.clone(), witness: server.role == Some(Role::Witness) })
    };
    status.servers.iter().filter_map(member).collect()
}

/// Parses the membership's log id, `TERM-INDEX`. Anything else counts as the oldest one.
fn log_id(status: &ClusterStatus) -> (u64, u64) {
    let parts = status.membership.log_id.as_ref().and_then(|text| text.split_once('-'));
    parts.and_then(|(term, index)| Some((term.parse().ok()?, index.parse().ok()?))).unwrap_or_default()
}

impl Transport {
    /// Starts the task that follows the membership, unless it is already running.
    pub(super) fn follow_members(&self) {
        self.follower.lock().get_or_insert_with(|| {
            let me = self.me.clone();
            Background::restarting("following the membership", move || follow(me.clone()))
        });
    }

    /// Like [`Transport::follow_members`], and waits a moment until the membership is known, so
    /// that the client does not depend on a single server.
    pub(super) async fn know_members(&self, deadline: Instant) {
        self.follow_members();
        let mut refreshed = self.refreshed.subscribe();
        let deadline = deadline.min(Instant::now() + FIRST_REFRESH);
        // If this takes too long, the request uses the servers that are known so far.
        let _ = timeout_at(deadline, refreshed.wait_for(|refreshed| *refreshed)).await;
    }

    /// Returns the address of the member with this name.
    pub(super) async fn address_of(&self, name: &str, deadline: Instant) -> Result<Url, Error> {
        if self.servers.address_of(name).is_none() {
            self.fetch_members(deadline).await?;
        }
        match self.servers.address_of(name) {
            Some((url, None)) => self.servers.check_allowed(&url).map(|()| url).map_err(bad_request),
            Some((url, Some(twin))) => Err(bad_request(format!(
                "cannot send a request to {name} alone, because {twin} also advertises {}; give each server \
                 its own --advertise",
                servers::name(&url)
            ))),
            None => {
                let names = Vec::from_iter(self.servers.names()).join(", ");
                Err(bad_request(format!("the cluster has no server {name:?}; its servers are: {names}")))
            }
        }
    }

    /// Fetches the membership from any server. Returns the primary's address, if it serves clients.
    pub(super) async fn fetch_members(&self, deadline: Instant) -> Result<Option<Url>, Error> {
        let answer = self.call(&Request::get(paths::CLUSTER, Vec::new()), deadline).await?;
        let status: ClusterStatus = serde_json::from_slice(&answer.body).unwrap_or_default();
        let members = members(&status);
        let primary = members.iter().find(|member| Some(&member.name) == status.primary.as_ref());
        let primary = primary.filter(|primary| !primary.witness).map(|primary| primary.url.clone());
        self.servers.note_members(members, log_id(&status));
        self.servers.note_mode(status.mode.as_deref() == Some("passive"));
        Ok(primary)
    }

    /// Fetches the membership, prefers the primary, and tries addresses that have not answered yet.
    async fn refresh(&self) {
        let Ok(primary) = self.fetch_members(Instant::now() + REFRESH_LIMIT).await else { return };
        let mut urls = self.servers.unanswered();
        urls.extend(primary.clone().filter(|url| !urls.contains(url) && !self.servers.prefers(url)));
        join_all(urls.iter().map(|url| self.try_server(url, Some(url) == primary.as_ref()))).await;
    }

    async fn try_server(&self, url: &Url, is_primary: bool) {
        // A longer limit would delay the next refresh.
        if self.servers.begin_probe(url).is_some() && self.probe(url, PROBE_LIMIT).await && is_primary {
            // Commands to the primary need no forwarding.
            self.servers.prefer(url);
        }
    }
}

async fn follow(transport: Weak<Transport>) {
    loop {
        let Some(now) = transport.upgrade() else { return };
        let refresh = async {
            now.refresh().await;
            now.refreshed.send_replace(true);
        };
        tokio::join!(refresh, now.consult_all());
        let moved = now.moved.clone();
        drop(now);
        let refresh = REFRESH.mul_f64(rand::random_range(0.75..1.25));
        tokio::select! {
            () = sleep(refresh) => {}
            () = moved.notified() => sleep(PAUSE).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_status_names_the_members() {
        let status: ClusterStatus = serde_json::from_value(json!({
            "primary": "S2",
            "membership": {"log_id": "3-17", "voters": ["S1"]},
            "servers": [
                {"name": "S1", "url": "http://a:1", "role": "backup"},
                {"name": "S2", "url": "nonsense:://", "role": "primary"},
                {"name": "W", "url": "http://w:1", "role": "witness"},
                {"name": "S3"},
            ],
        }))
        .unwrap();
        let members: Vec<_> =
            members(&status).into_iter().map(|member| (member.name, member.witness)).collect();
        assert_eq!(members, [("S1".to_owned(), false), ("W".to_owned(), true)]);
        assert_eq!(log_id(&status), (3, 17));
        assert_eq!(log_id(&ClusterStatus::default()), (0, 0));
    }
}
