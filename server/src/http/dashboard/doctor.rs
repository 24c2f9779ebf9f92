//! Collects the facts for the doctor's rules, as `quorate doctor` does, but from this server.

use axum::body::Body;
use axum::extract::State;
use futures_util::future::join_all;
use quorate_api::checkup::Report;
use quorate_api::cluster::{DetailedStatus, MemberStatus};
use quorate_api::doctor::Findings;
use quorate_api::paths;
use quorate_ports::input::Nothing;

use super::{ask, dev_processes};
use crate::doctor::{Facts, Silence, checkup_limit};
use crate::http::{Answer, App, Shared, cluster, nodes, operations, to_json};
use crate::upgrade;

/// `POST /v1/cluster/doctor`
pub(in crate::http) async fn doctor(State(app): Shared, body: Body) -> Answer {
    let Nothing {} = cluster::parse(&app, body).await?;
    let (cluster, version) = tokio::join!(cluster::detailed_status(&app), upgrade::status(&app.pipeline));
    let (DetailedStatus { status: cluster, absent, .. }, version) = (cluster?, version?);
    let checkups = join_all(cluster.servers.iter().map(|member| checkup(&app, member))).await;
    let mut facts = Facts {
        server: Some(app.node.name().to_owned()),
        cluster,
        absent,
        version,
        backups: app.backups.status()?,
        nodes: nodes::nodes(&app)?.nodes,
        dev: dev_processes(&app).await,
        ..Facts::default()
    };
    for checkup in checkups {
        match checkup {
            Ok(report) => facts.reports.push(report),
            Err(silence) => facts.silent.push(silence),
        }
    }
    let mut answer = Findings::default();
    answer.findings = facts.findings();
    to_json(&answer)
}

/// Returns the measurements of a member, or why there are none.
async fn checkup(app: &App, member: &MemberStatus) -> Result<Report, Silence> {
    let url = member.url.as_deref().unwrap_or_default();
    let report = if member.node_id == Some(app.node.node_id()) {
        operations::measure(app).await.map_err(|problem| problem.detail())
    } else {
        ask(app, checkup_limit(member), |client| client.post(paths::url(url, paths::cluster::CHECKUP))).await
    };
    report.map_err(|cause| Silence {
        server: member.name.clone(),
        evidence: format!("{} gets no measurements from {} at {url}: {cause}", app.node.name(), member.name),
    })
}
