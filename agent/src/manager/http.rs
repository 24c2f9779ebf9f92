//! The HTTP API of the manager: its status and plan, and the servers for clients.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::middleware::from_fn;
use axum::routing::get;
use axum::{Json, Router};
use quorate_api::manager::{Hello, HelloServer, ManagerStatus, Next, Observed};
use quorate_api::paths;
use quorate_api::view::View;
use quorate_policy::membership::{Observation, Plan};
use quorate_ports::ClusterHeader;
use quorate_ports::identity::{Kind, alive};
use quorate_ports::input;
use quorate_ports::line::Offer;
use tokio::sync::watch;

use super::observe::Cluster;

/// The data for the HTTP API, as of the last observation.
#[derive(Debug, Clone, Default)]
pub(super) struct Published {
    /// The answer to `GET /v1/rm`. Its `cluster_id` stays while no server answers.
    pub(super) status: ManagerStatus,
    servers: Vec<HelloServer>,
    /// For `<C1, client>` of the line protocol.
    pub(super) offer: Offer,
}

impl Published {
    /// Creates the data before the first observation.
    pub(super) fn new(dry_run: bool) -> Self {
        Self { status: ManagerStatus { dry_run, ..ManagerStatus::default() }, ..Self::default() }
    }

    /// Returns the managed cluster, if a server has reported its id.
    pub(super) fn cluster(&self) -> Option<ClusterHeader> {
        ClusterHeader::new(self.status.cluster_id.as_deref()?)
    }

    /// Returns the URLs of the servers.
    pub(super) fn urls(&self) -> Vec<String> {
        self.servers.iter().map(|server| server.url.clone()).collect()
    }

    /// Updates the data after an observation.
    pub(super) fn update(
        &mut self,
        cluster: Option<&Cluster>,
        view: Option<&View>,
        seen: &Observation,
        plan: &Plan,
    ) {
        let settings = cluster.map(|cluster| &cluster.settings);
        let ms = |time: Option<Duration>| time.map(|time| time.as_millis() as u64);
        let members = seen.members.iter().map(|member| Observed {
            name: member.name.clone(),
            node_id: member.id,
            voter: member.voter,
            witness: member.witness,
            steady_ms: ms(member.steady),
            silent_ms: ms(member.silent),
            view_dead_ms: ms(member.view_dead),
        });
        let next = plan.change.as_ref();
        let servers = cluster.into_iter().flat_map(|cluster| &cluster.servers);
        let repaired = cluster.is_some_and(|cluster| cluster.repaired) && plan.is_idle();
        let missing = cluster.map_or_else(Vec::new, |cluster| cluster.missing(view));
        let before = std::mem::take(&mut self.status);
        self.status = ManagerStatus {
            dry_run: before.dry_run,
            cluster_id: cluster.map(|cluster| cluster.cluster_id.clone()).or(before.cluster_id),
            mode: settings.and_then(|settings| settings.values.get("mode").cloned()),
            primary: cluster.and_then(|cluster| cluster.primary.clone()),
            term: cluster.map(|cluster| cluster.term),
            membership: cluster.map(|cluster| cluster.membership.clone()),
            repaired,
            settled: repaired && missing.is_empty(),
            missing,
            settings: settings.map(|settings| settings.values.clone()),
            settings_revision: settings.map(|settings| settings.revision),
            view_revision: view.map(|view| view.revision),
            view: view
                .into_iter()
                .flat_map(|view| &view.members)
                .map(|member| (member.name.clone(), member.state))
                .collect(),
            members: members.collect(),
            launch: plan.launch.iter().map(|down| down.name.clone()).collect(),
            next: next.map(|(change, why)| Next { change: seen.describe(change), why: why.clone() }),
            waits: plan.waits.clone(),
            notes: plan.notes.clone(),
            doing: before.doing,
            last: before.last,
        };
        self.offer = cluster.map(Cluster::offer).unwrap_or_default();
        self.servers = servers
            .map(|server| HelloServer {
                name: server.name.clone(),
                url: server.url.clone(),
                ready: server.ready,
            })
            .collect();
    }
}

pub(super) struct Shared {
    pub(super) published: watch::Receiver<Published>,
}

pub(super) fn router(shared: Arc<Shared>) -> Router {
    Router::new()
        .route(paths::manager::STATUS, get(show))
        .route(paths::manager::HELLO, get(hello))
        .route(paths::HEALTH, get(async || alive(Kind::Rm, None)))
        .route_layer(from_fn(input::no_params))
        .with_state(shared)
}

/// `GET /v1/rm`
async fn show(State(shared): State<Arc<Shared>>) -> Json<ManagerStatus> {
    Json(shared.published.borrow().status.clone())
}

/// `GET /v1/hello`: the servers, for clients.
async fn hello(State(shared): State<Arc<Shared>>) -> Json<Hello> {
    let Published { status, servers, .. } = shared.published.borrow().clone();
    let primary = servers.iter().find(|server| Some(&server.name) == status.primary.as_ref()).cloned();
    let ready = primary.as_ref().is_some_and(|primary| primary.ready);
    Json(Hello { mode: status.mode, ready, primary, servers })
}
