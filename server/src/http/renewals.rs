//! Recognises renewals and releases, which the port serves even if it has no room for other requests.
//! Otherwise a busy server would take leases away from clients that are alive.

use std::time::Duration;

use axum::body::{Body, HttpBody as _, to_bytes};
use axum::http::Request;
use axum::http::header::EXPECT;
use quorate_api::paths;
use quorate_machine::passes_overload;
use tokio::time::timeout;

use super::{App, gateway};
use crate::panics::decoding;

/// Maximum size of a renewal's body, in bytes.
const MAX_BODY: usize = 16 << 10;
/// How long that body may take to arrive. Its connection may hold a spare slot meanwhile.
const BODY_TIMEOUT: Duration = Duration::from_millis(250);

/// Returns whether a request passes overload. If not, its body may have been consumed.
pub(super) async fn is_renewal(app: &App, request: &mut Request<Body>) -> bool {
    let is_small = request.body().size_hint().upper().is_some_and(|size| size <= MAX_BODY as u64);
    if request.method().is_safe() || !is_small || request.headers().contains_key(EXPECT) {
        return false;
    }
    let body = std::mem::take(request.body_mut());
    let Ok(Ok(fields)) = timeout(BODY_TIMEOUT, to_bytes(body, MAX_BODY)).await else { return false };
    *request.body_mut() = Body::from(fields.clone());
    let Some((service, name)) = gateway::named(app, request.uri()) else {
        // These keep a session alive, or close it.
        return request.uri().path().strip_prefix(paths::SESSIONS).is_some_and(|id| id.starts_with('/'));
    };
    let Ok(command) = decoding(service.name(), || service.command_from_json(name, &fields)) else {
        return false;
    };
    command.is_ok_and(|command| passes_overload(app.node.state().registry(), service.name(), &command))
}
