//! Handles the requests for upgrades, backups and checkups.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Extension, State};
use quorate_api::backup::CreateBackup;
use quorate_api::checkup::Report;
use quorate_api::problem::code;
use quorate_api::version::Finalize;
use quorate_ports::input::Nothing;
use quorate_ports::{Caller, ErrorResponse};

use super::cluster::parse;
use super::{Answer, App, Shared, to_json};
use crate::checkup::report;
use crate::upgrade;

/// `GET /v1/cluster/version`
pub(super) async fn version(State(app): Shared) -> Answer {
    to_json(&upgrade::status(&app.pipeline).await?)
}

/// `POST /v1/cluster/finalize`
pub(super) async fn finalize(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let Finalize { no_memory_limit, .. } = parse(&app, body).await?;
    app.pipeline.primary().await?;
    app.pipeline.note(&caller, "finalize", "").await?;
    to_json(&upgrade::finalize(&app.pipeline, no_memory_limit).await?)
}

/// `GET /v1/cluster/backups`
pub(super) async fn backups(State(app): Shared) -> Answer {
    to_json(&app.backups.status()?)
}

/// `POST /v1/cluster/backups`
pub(super) async fn create_backup(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    body: Body,
) -> Answer {
    let CreateBackup { to, stale } = parse(&app, body).await?;
    // Before the audit, which must not show a password in the URL.
    app.backups.destination(&to).await?;
    if let Err(problem) = app.pipeline.note(&caller, "backup", &to).await {
        // A survivor may have the last copy of the data. So a stale backup goes on if the token is
        // valid in this server's state, however old that is.
        app.pipeline.identify(&caller).await?;
        tracing::warn!(to, error = problem.detail(), "backup not recorded in the audit");
    }
    // A task finishes the backup even if the caller stops waiting.
    let backups = Arc::clone(&app.backups);
    let created = tokio::spawn(async move { backups.create(&to, stale).await }).await;
    to_json(&created.map_err(|error| ErrorResponse::new(500, code::FAILED, error.to_string()).unknown())??)
}

/// `POST /v1/cluster/checkup`
pub(super) async fn checkup(State(app): Shared, body: Body) -> Answer {
    let Nothing {} = parse(&app, body).await?;
    to_json(&measure(&app).await?)
}

/// Measures this server, and asks its detector for the managers.
pub(super) async fn measure(app: &App) -> Result<Report, ErrorResponse> {
    let mut report = report(&app.pipeline, &app.backups, app.options.certificate.as_ref()).await?;
    report.unlisted_members = app.options.restore_check.unlisted(&app.node).await;
    report.restore_error = report.restore_error.take().or_else(|| app.options.restore_check.flag_error());
    report.secret_error = app.options.restore_check.secret_error(&app.node).await;
    if let Some(view) = &app.options.view {
        match view.managers(&app.node).await {
            Ok(managers) => report.checkup.managers = Some(managers),
            Err(error) => report.checkup.detector_error = Some(error),
        }
    }
    Ok(report)
}
