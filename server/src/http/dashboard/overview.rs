//! Collects the health of the cluster. An open page asks every second, so this measures nothing, and
//! writes nothing to the log or the audit.

use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use quorate_api::cluster::{ClusterStatus, DetailedStatus};
use quorate_api::dev::DevProcess;
use quorate_api::manager::ManagerStatus;
use quorate_api::nodes::Node;
use quorate_api::overview::Overview;
use quorate_api::paths;
use quorate_api::status::ServerState;
use quorate_machine::access::Level;
use quorate_policy::quorum::majority;
use quorate_ports::Caller;

use super::processes::processes;
use super::{POLL_LIMIT, ask, dev_processes};
use crate::checkup::recent_panics;
use crate::dev::MANAGER;
use crate::doctor::{Facts, Silence, not_served, skipped_calls};
use crate::http::{Answer, App, Shared, cluster, diagnosis_token, nodes, to_json};
use crate::tolerance::failures_tolerated;

/// `GET /v1/cluster/overview`
pub(in crate::http) async fn overview(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Answer {
    let (nodes, dev) = (nodes::nodes(&app)?.nodes, dev_processes(&app).await);
    let manager = manager(&app, manager_url(&app, &nodes, dev.as_deref()));
    let (status, manager, processes) =
        tokio::join!(cluster::detailed_status(&app), manager, processes(&app, &nodes));
    let (DetailedStatus { status, absent, .. }, mut overview) = (status?, Overview::default());
    let facts = Facts {
        silent: silent(&status, app.node.name()),
        server: Some(app.node.name().to_owned()),
        cluster: status,
        absent,
        nodes,
        dev,
        manager_error: manager.as_ref().err().cloned(),
        ..Facts::default()
    };
    (overview.server, overview.time_ms) = (app.node.name().to_owned(), app.node.wall());
    overview.writable = is_writable(&facts.cluster);
    overview.tolerated_failures = failures_tolerated(&app.node, &facts.cluster);
    overview.findings = facts.acute_findings(&app.node.health_causes_by_name());
    // An empty replica reads as version 1 too, but it is not in sync.
    if app.node.is_in_sync()
        && let Some(finding) = not_served(app.pipeline.read_state(|reader| Ok(reader.versions().cluster))?)
    {
        overview.writable = false;
        overview.findings.insert(0, finding);
    }
    (overview.cluster, overview.dev, overview.manager) = (facts.cluster, facts.dev, manager.ok().flatten());
    (overview.absent, overview.processes) = (facts.absent, processes);
    // The pipeline would wait for a primary that might know such a token. Only the node's owner has one.
    let is_diagnosis_token = diagnosis_token::expiry(&app, &headers)?.is_some();
    if is_diagnosis_token || app.pipeline.check_cluster(&caller, Level::Read).await.is_ok() {
        overview.findings.extend(skipped_calls(&recent_panics(&app.pipeline)?));
        overview.backups = Some(app.backups.status()?);
        overview.archive_age_ms = app.backups.archive_age_ms()?;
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
    let status =
        ask(app, app.node.patience(POLL_LIMIT), |client| client.get(paths::url(url, paths::manager::STATUS)))
            .await;
    status.map(Some).map_err(|cause| format!("the manager at {url} does not answer: {cause}"))
}

/// Returns the members that do not answer the server `own`.
fn silent(status: &ClusterStatus, own: &str) -> Vec<Silence> {
    let away = status.servers.iter().filter(|member| member.state == Some(ServerState::Away));
    away.map(|member| Silence {
        server: member.name.clone(),
        evidence: format!(
            "from {own} to {}: {}",
            member.name,
            member.reason.as_deref().unwrap_or("no answer")
        ),
    })
    .collect()
}

fn is_writable(status: &ClusterStatus) -> bool {
    let mut primaries = status.servers.iter().filter(|member| Some(&member.name) == status.primary.as_ref());
    let with_room = status.servers.iter().filter(|it| it.voter == Some(true) && it.disk_low == Some(false));
    with_room.count() >= majority(status.membership.voters.len())
        && primaries.any(|primary| primary.ready == Some(true) && primary.disk_low != Some(true))
}
