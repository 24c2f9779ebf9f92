//! Collects the health of the cluster. An open page asks every second, so this measures nothing, and
//! writes nothing to the log or the audit.

use std::time::Duration;

use axum::extract::{Extension, State};
use quorate_api::cluster::ClusterStatus;
use quorate_api::dev::DevProcess;
use quorate_api::manager::ManagerStatus;
use quorate_api::nodes::Node;
use quorate_api::overview::Overview;
use quorate_api::paths;
use quorate_api::status::ServerState;
use quorate_machine::access::Level;
use quorate_ports::Caller;

use super::{ask, dev_processes};
use crate::dev::MANAGER;
use crate::doctor::Facts;
use crate::http::{Answer, App, Shared, cluster, nodes, to_json};
use crate::tolerance::failures_tolerated;

/// The time limit for the manager's answer. The status waits longer for a silent member.
const MANAGER_LIMIT: Duration = Duration::from_millis(400);

/// `GET /v1/cluster/overview`
pub(in crate::http) async fn overview(State(app): Shared, Extension(caller): Extension<Caller>) -> Answer {
    let (nodes, dev) = (nodes::nodes(&app)?.nodes, dev_processes(&app).await);
    let manager = manager(&app, manager_url(&app, &nodes, dev.as_deref()));
    let (status, manager) = tokio::join!(cluster::cluster_status(&app), manager);
    let (status, mut overview) = (status?, Overview::default());
    let facts = Facts {
        silent: silent(&status, app.node.name()),
        cluster: status,
        nodes,
        dev,
        manager_error: manager.as_ref().err().cloned(),
        ..Facts::default()
    };
    (overview.server, overview.time_ms) = (app.node.name().to_owned(), app.node.wall());
    overview.writable = is_writable(&facts.cluster);
    overview.tolerated_failures = failures_tolerated(&app.node, &facts.cluster);
    overview.findings = facts.acute_findings();
    (overview.cluster, overview.dev, overview.manager) = (facts.cluster, facts.dev, manager.ok().flatten());
    if app.pipeline.check_cluster(&caller, Level::Read).await.is_ok() {
        overview.backups = Some(app.backups.status()?);
    }
    to_json(&overview)
}

/// The URL of the manager that acts. Among nodes, that is the one beside the primary.
fn manager_url<'a>(app: &App, nodes: &'a [Node], dev: Option<&'a [DevProcess]>) -> Option<&'a str> {
    if let Some(processes) = dev {
        return Some(&processes.iter().find(|process| process.name == MANAGER)?.url);
    }
    let beside = app.node.primary_name().unwrap_or_else(|| app.node.name().to_owned());
    Some(&nodes.iter().find(|node| node.name == beside)?.detectors.as_ref()?.rm)
}

async fn manager(app: &App, url: Option<&str>) -> Result<Option<ManagerStatus>, String> {
    let Some(url) = url else { return Ok(None) };
    let status = ask(app, MANAGER_LIMIT, |client| client.get(paths::url(url, paths::manager::STATUS))).await;
    status.map(Some).map_err(|cause| format!("the manager at {url} does not answer: {cause}"))
}

/// Returns a sentence for each member that does not answer the server `own`.
fn silent(status: &ClusterStatus, own: &str) -> Vec<String> {
    let away = status.servers.iter().filter(|member| member.state == Some(ServerState::Away));
    away.filter_map(|member| Some(format!("from {own} to {}: {}", member.name, member.reason.as_ref()?)))
        .collect()
}

fn is_writable(status: &ClusterStatus) -> bool {
    let mut primaries = status.servers.iter().filter(|member| Some(&member.name) == status.primary.as_ref());
    primaries.any(|primary| primary.ready == Some(true) && primary.disk_low != Some(true))
}
