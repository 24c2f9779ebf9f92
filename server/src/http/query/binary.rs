//! Answers the query `get` of `kv` with the bytes of the value, if they are not UTF-8 and the client accepts that.
//!
//! In JSON, such a value is base64, and converting it takes most of the time of a read on both sides.

use axum::body::Body;
use axum::http::header::{ACCEPT, CONTENT_TYPE, X_CONTENT_TYPE_OPTIONS};
use axum::http::{HeaderMap, Response};
use axum::response::IntoResponse as _;
use quorate_api::headers::BINARY;
use quorate_cluster::node::ReadPoint;
use quorate_machine::registry::from_params;
use quorate_ports::Caller;
use quorate_service::Service as _;
use quorate_services::keys::Value;
use quorate_services::kv::{self, Kv, Name};

use crate::http::App;

/// Whether a request with these headers accepts the bytes of a value.
pub(super) fn is_accepted(headers: &HeaderMap) -> bool {
    let accepted = headers.get(ACCEPT).and_then(|types| types.to_str().ok()).unwrap_or_default();
    accepted.split(',').any(|media_type| media_type.trim() == BINARY)
}

/// Returns `None` if the usual query has to answer, which also reports each error.
pub(super) fn read(app: &App, caller: &Caller, fields: &str, point: ReadPoint) -> Option<Vec<u8>> {
    let Name { key, .. } = from_params(fields).ok()?;
    let read = app.pipeline.read_state_as(caller, |machine, user| {
        if let Err(missing) = user.check_query(app.node.state().registry(), Kv::NAME, "get", fields) {
            return Ok(Err(missing));
        }
        machine.view_at(Kv::NAME, point.clocks, |view| kv::get(view, key.clone()).row.value).map(Ok)
    });
    match read {
        Ok(Ok((Some(Value::Bytes(bytes)), waits))) if waits.uptime.is_none() => {
            str::from_utf8(&bytes).is_err().then_some(bytes)
        }
        _ => None,
    }
}

pub(super) fn response(bytes: impl Into<Body>) -> Response<Body> {
    // A browser must never take a user's value for a page.
    ([(CONTENT_TYPE, BINARY), (X_CONTENT_TYPE_OPTIONS, "nosniff")], bytes.into()).into_response()
}
