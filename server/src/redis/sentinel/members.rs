//! Learns where the members' Redis and Sentinel ports are, and whether they work.
//!
//! The membership does not contain these addresses, and a restart can change them. Each server names its
//! own in the answer to `GET /readyz`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_api::{headers, paths};
use quorate_cluster::message::OptionalPorts;
use quorate_cluster::node::Node;
use quorate_ports::client::Client;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use reqwest::Url;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use crate::redis::listeners::Mode;

/// After this time without an answer, a member counts as silent.
pub(super) const ASK: Duration = Duration::from_secs(1);
/// How long a client waits for a survey. Many give a sentinel only 100 ms, so one silent member must
/// not hold up the answer.
const REFRESH: Duration = Duration::from_millis(30);

/// A member, with the address of one of its ports.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) name: String,
    /// A DNS name, or an IP address without brackets.
    pub(super) host: String,
    pub(super) port: u16,
    pub(super) is_witness: bool,
    pub(super) health: Health,
    /// When it last said that it is ready.
    pub(super) seen: Instant,
}

impl Member {
    pub(super) fn has_address_of(&self, other: &Self) -> bool {
        (&self.host, self.port) == (&other.host, other.port)
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Health {
    Ready,
    /// It does not run, or has said that it is not ready.
    Down,
    /// It hangs, or the network fails. It may work for others.
    Silent,
}

/// The result of the last question to a member.
#[derive(Clone, Copy)]
struct MemberProbe {
    /// When it was last ready, and where it listened then.
    ready: Option<(Instant, OptionalPorts)>,
    health: Health,
}

impl MemberProbe {
    fn failed(health: Health) -> Self {
        Self { ready: None, health }
    }
}

pub(super) struct Members {
    node: Node,
    /// Without it, this server knows only itself.
    client: Option<Client>,
    reports: Mutex<BTreeMap<NodeId, MemberProbe>>,
    wanted: Notify,
    surveyed: Notify,
}

impl Members {
    pub(super) fn new(node: Node, client: Option<Client>) -> Self {
        Self { node, client, reports: Mutex::default(), wanted: Notify::new(), surveyed: Notify::new() }
    }

    /// The members with this port as of the last survey, including this server.
    pub(super) fn known(&self, port: Mode) -> Vec<Member> {
        let health = if self.node.ready() { Health::Ready } else { Health::Down };
        let own = MemberProbe { ready: Some((Instant::now(), self.node.ports())), health };
        let members = self.node.members();
        let reports = self.reports.lock();
        let known = members.into_iter().filter_map(|(id, info)| {
            let is_own = id == self.node.node_id();
            let MemberProbe { ready, health } = if is_own { own } else { *reports.get(&id)? };
            let (seen, ports) = ready?;
            let (listens, machine) = (port.address(ports)?, host_of(&info.url)?);
            // The loopback address of another machine would lead a client to its own.
            if !is_own && listens.ip().is_loopback() && !is_loopback(&machine) {
                return None;
            }
            let host = if listens.ip().is_unspecified() { machine } else { listens.ip().to_string() };
            Some(Member {
                id,
                name: info.name,
                host,
                port: listens.port(),
                is_witness: info.witness,
                health,
                seen,
            })
        });
        known.collect()
    }

    /// Like [`Self::known`], but first asks for a survey if a member may have become ready.
    pub(super) async fn current(&self, port: Mode) -> Vec<Member> {
        let is_ready = |id: &NodeId| {
            *id == self.node.node_id()
                || self.reports.lock().get(id).is_some_and(|report| report.health == Health::Ready)
        };
        if !self.node.members().keys().all(is_ready) {
            let surveyed = self.surveyed.notified();
            self.wanted.notify_one();
            // Otherwise the last survey has to do.
            let _ = timeout(REFRESH, surveyed).await;
        }
        self.known(port)
    }

    /// Waits until a client asks for a survey. Returns false if none does within `limit`.
    pub(super) async fn is_wanted_within(&self, limit: Duration) -> bool {
        timeout(limit, self.wanted.notified()).await.is_ok()
    }

    /// Asks all other members.
    pub(super) async fn survey(&self) {
        let mut others = self.node.members();
        others.remove(&self.node.node_id());
        self.reports.lock().retain(|id, _| others.contains_key(id));
        join_all(others.iter().map(|(id, info)| self.update(*id, info))).await;
        self.surveyed.notify_waiters();
    }

    async fn update(&self, id: NodeId, info: &NodeInfo) {
        let mut report = timeout(self.node.patience(ASK), self.ask(&info.url))
            .await
            .unwrap_or(MemberProbe::failed(Health::Silent));
        let mut reports = self.reports.lock();
        if report.health != Health::Ready {
            report.ready = reports.get(&id).and_then(|last| last.ready);
        }
        reports.insert(id, report);
    }

    async fn ask(&self, url: &str) -> MemberProbe {
        let Some(client) = &self.client else { return MemberProbe::failed(Health::Down) };
        let request = client.get(paths::url(url, paths::READY));
        match client.send(request.header(headers::CLUSTER, self.node.cluster_id())).await {
            Ok(answer) if answer.status().is_success() => {
                let [redis, sentinel] = [headers::REDIS, headers::SENTINEL]
                    .map(|name| answer.headers().get(name)?.to_str().ok()?.parse().ok());
                // The connection serves the next question only if this answer is read to its end.
                let _ = answer.bytes().await;
                MemberProbe {
                    ready: Some((Instant::now(), OptionalPorts { redis, sentinel })),
                    health: Health::Ready,
                }
            }
            Err(error) if !is_refused(&error) => MemberProbe::failed(Health::Silent),
            _ => MemberProbe::failed(Health::Down),
        }
    }
}

/// Whether the machine has answered that nothing listens on the port.
fn is_refused(error: &reqwest::Error) -> bool {
    let first: &(dyn std::error::Error + 'static) = error;
    let mut causes = std::iter::successors(Some(first), |cause| cause.source());
    causes.any(|cause| {
        cause
            .downcast_ref::<std::io::Error>()
            .is_some_and(|e| e.kind() == std::io::ErrorKind::ConnectionRefused)
    })
}

/// The host of a member's URL. Its certificate is valid for that host.
fn host_of(url: &str) -> Option<String> {
    Some(Url::parse(url).ok()?.host_str()?.trim_matches(['[', ']']).to_owned())
}

fn is_loopback(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}
