//! Collects the facts for the doctor's rules, as `quorate doctor` does, but from this server.

use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use futures_util::future::join_all;
use quorate_api::checkup::Report;
use quorate_api::cluster::MemberStatus;
use quorate_api::doctor::Findings;
use quorate_api::paths;
use quorate_api::status::ServerState;
use quorate_ports::input::Nothing;

use super::{ask, dev_processes};
use crate::doctor::{CHECKUP_LIMIT, Facts};
use crate::http::{Answer, App, Shared, cluster, nodes, operations, to_json};
use crate::upgrade;

/// The time limit for the checkup of a member that does not answer at its peer port. It is probably
/// paused or cut off, and the findings must not wait long for it.
const AWAY_LIMIT: Duration = Duration::from_secs(3);

/// `POST /v1/cluster/doctor`
pub(in crate::http) async fn doctor(State(app): Shared, body: Body) -> Answer {
    let Nothing {} = cluster::parse(&app, body).await?;
    let (cluster, version) = tokio::join!(cluster::cluster_status(&app), upgrade::status(&app.pipeline));
    let (cluster, version) = (cluster?, version?);
    let checkups = join_all(cluster.servers.iter().map(|member| checkup(&app, member))).await;
    let mut facts = Facts {
        cluster,
        version,
        backups: app.backups.status()?,
        nodes: nodes::nodes(&app)?.nodes,
        dev: dev_processes(&app).await,
        ..Facts::default()
    };
    for checkup in checkups {
        match checkup {
            Ok(report) => facts.reports.push(report),
            Err(sentence) => facts.silent.push(sentence),
        }
    }
    let mut answer = Findings::default();
    answer.findings = facts.findings();
    to_json(&answer)
}

/// Returns the measurements of a member, or a sentence that says why there are none.
async fn checkup(app: &App, member: &MemberStatus) -> Result<Report, String> {
    let url = member.url.as_deref().unwrap_or_default();
    let report = if member.node_id == Some(app.node.node_id()) {
        operations::measure(app).await.map_err(|problem| problem.detail())
    } else {
        let limit = if member.state == Some(ServerState::Away) { AWAY_LIMIT } else { CHECKUP_LIMIT };
        ask(app, limit, |client| client.post(paths::url(url, paths::cluster::CHECKUP))).await
    };
    report.map_err(|cause| {
        format!("{} gets no measurements from {} at {url}: {cause}", app.node.name(), member.name)
    })
}
