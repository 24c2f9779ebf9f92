//! Kills, pauses, resumes and starts the processes of a `quorate dev` cluster.

use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::State;
use quorate_api::dev::{DevAction, DevDone, DevProcess, DevRequest};
use quorate_api::problem::code;
use quorate_ports::{ErrorResponse, RETRY_MS};
use tokio::time::timeout;

use super::dev_processes;
use crate::http::cluster::parse;
use crate::http::{Answer, Shared, to_json};

/// The time limit for an action. It may have to wait for another command of `quorate dev`.
const LIMIT: Duration = Duration::from_secs(20);

/// `POST /v1/cluster/dev`. It is not noted in the audit, because it must work without a majority.
pub(in crate::http) async fn dev(State(app): Shared, body: Body) -> Answer {
    let dashboard = &app.options.dashboard;
    let request = parse::<DevRequest>(&app, body).await;
    let (Some(control), Some(processes)) = (&dashboard.dev, dev_processes(&app).await) else {
        let text = "this path exists only in a cluster that `quorate dev up` has started";
        return Err(ErrorResponse::new(404, code::NOT_FOUND, text));
    };
    let DevRequest { action, name, .. } = request?;
    check(&action, &name, &processes)?;
    if name == app.node.name() {
        let text =
            format!("{name} cannot do this to itself: nothing was done. Send the request to another server");
        return Err(ErrorResponse::new(409, code::REFUSED, text));
    }
    let permit = Arc::clone(&dashboard.dev_actions).try_acquire_owned().map_err(|_| {
        let text = "too many commands of `quorate dev` are in progress: nothing was done. Retry later";
        ErrorResponse::new(429, code::OVERLOADED, text).retry_after(RETRY_MS)
    })?;
    tracing::info!(action = action.as_str(), process = name, "dev action requested");
    let performing = timeout(LIMIT, control.perform(&action, &name));
    // A task finishes the action even if the caller stops waiting.
    let performed = tokio::spawn(async move {
        let _permit = permit;
        performing.await
    });
    let Ok(Ok(result)) = performed.await else {
        let text =
            format!("the command was cancelled after {LIMIT:?}; `quorate dev status` shows the processes");
        return Err(ErrorResponse::new(504, code::TIMEOUT, text).unknown());
    };
    let mut done = DevDone::default();
    done.report = result.map_err(|cause| ErrorResponse::new(409, code::REFUSED, cause).unknown())?;
    done.time_ms = app.node.wall();
    to_json(&done)
}

/// Checks that both words are known. So no text of the caller reaches a command line.
fn check(action: &DevAction, name: &str, processes: &[DevProcess]) -> Result<(), ErrorResponse> {
    if matches!(action, DevAction::Other(_)) {
        return Err(ErrorResponse::bad_request(
            "unknown `action`; use kill, kill_stay, pause, resume or start",
        ));
    }
    let names: Vec<&str> = processes.iter().map(|process| &*process.name).collect();
    if !names.contains(&name) {
        return Err(ErrorResponse::bad_request(format!("unknown `name`; use one of {}", names.join(", "))));
    }
    Ok(())
}
