//! Strict checks of requests. An unknown or repeated part may be a mistake that changes the meaning
//! of the request, so the request is refused before anything is done.
//!
//! Parts that cannot change the meaning are ignored. Monitors add parameters to defeat caches, and
//! some clients send their session headers with every request.

use std::borrow::Cow;

use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::{HeaderMap, Method, Uri};
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use quorate_api::headers;
use quorate_machine::registry::{breadth, strict};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use crate::problem::ErrorResponse;

/// All headers with our prefix that a request may have. Another one is probably misspelt, and the
/// request would do something else without it.
const HEADERS: [&str; 9] = [
    headers::SESSION,
    headers::SEQUENCE,
    headers::ACKED,
    headers::COPIES,
    headers::FENCE,
    headers::ATOMIC,
    headers::IDEMPOTENCY_KEY,
    headers::CLUSTER,
    headers::PROCESS,
];
/// The headers that only commands use.
const COMMAND_HEADERS: [&str; 4] = ["Quorate-Session", "Quorate-Sequence", "Quorate-Acked", "Quorate-Copies"];
/// The prefix of our headers.
const OURS: &str = "quorate-";

/// Parses a JSON body. An empty body stands for `{}`.
pub fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, ErrorResponse> {
    let body = in_utf8(body)?;
    let body = if body.trim_ascii().is_empty() { b"{}" } else { &*body };
    breadth::check(body).map_err(|error| ErrorResponse::bad_request(format!("invalid body: {error}")))?;
    strict::from_json(body).map_err(|error| ErrorResponse::bad_request(format!("invalid body: {error}")))
}

/// Whether a JSON body needs no conversion: JSON begins with ASCII, and has no zero bytes.
pub fn is_plain(body: &[u8]) -> bool {
    matches!(body, [] | [1..0x80] | [1..0x80, 1..=0xff, ..])
}

/// Converts a JSON body that begins with a byte order mark, or is in UTF-16, to plain UTF-8. Editors
/// and shells on Windows write such files.
pub fn in_utf8(body: &[u8]) -> Result<Cow<'_, [u8]>, ErrorResponse> {
    if is_plain(body) {
        return Ok(Cow::Borrowed(body));
    }
    // Two bytes of UTF-16 become at most three of UTF-8.
    let text = quorate_text::Reader::new(body).rest(body.len() * 2);
    let text = text.map_err(|error| ErrorResponse::bad_request(format!("invalid body: {error}")))?;
    Ok(Cow::Owned(text.into_bytes()))
}

/// The fields of a request that has none.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Nothing {}

/// Parses the parameters in the URL.
pub fn params<'de, T: Deserialize<'de>>(uri: &'de Uri) -> Result<T, ErrorResponse> {
    let params = uri.query().unwrap_or_default();
    quorate_machine::registry::from_params(params)
        .map_err(|error| ErrorResponse::bad_request(format!("invalid parameters in the URL: {error}")))
}

/// Whether a request only reads.
fn reads(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// A middleware that refuses parameters in the URL, unless the request only reads.
pub async fn no_params(request: Request, next: Next) -> Response {
    match params::<Nothing>(request.uri()) {
        Err(problem) if !reads(request.method()) => problem.into_response(),
        _ => next.run(request).await,
    }
}

/// A middleware that refuses the headers of commands, unless the request only reads.
pub async fn no_session(request: Request, next: Next) -> Response {
    match check_no_session(request.headers()) {
        Err(problem) if !reads(request.method()) => problem.into_response(),
        _ => next.run(request).await,
    }
}

/// Refuses the headers of commands, for requests on which they have no effect.
pub fn check_no_session(headers: &HeaderMap) -> Result<(), ErrorResponse> {
    match COMMAND_HEADERS.into_iter().find(|name| headers.contains_key(*name)) {
        None => Ok(()),
        Some(name) => Err(only_for_commands(name)),
    }
}

/// A middleware for [`check_no_fence`].
pub async fn no_fence(request: Request, next: Next) -> Response {
    match check_no_fence(request.method(), request.headers()) {
        Ok(()) => next.run(request).await,
        Err(problem) => problem.into_response(),
    }
}

/// Refuses a fence that nothing would check, and `Quorate-Atomic`, unless the request only reads.
pub fn check_no_fence(method: &Method, headers: &HeaderMap) -> Result<(), ErrorResponse> {
    if reads(method) {
        return Ok(());
    }
    if headers.contains_key(headers::FENCE) {
        return Err(only_for_commands("Quorate-Fence"));
    }
    check_not_atomic(headers)?;
    check_no_idempotency_key(headers)
}

/// Refuses `Quorate-Atomic`, for requests other than batches.
pub fn check_not_atomic(headers: &HeaderMap) -> Result<(), ErrorResponse> {
    // A request has few headers, so a search is cheaper than a hash of the name.
    if headers.keys().any(|name| name.as_str() == headers::ATOMIC) {
        let text = "the header Quorate-Atomic has no effect on this request; leave it out. Only batches (POST \
                    /v1/batch) use it";
        return Err(ErrorResponse::bad_request(text));
    }
    Ok(())
}

/// Refuses an idempotency key, for requests to which it cannot apply. Their callers would rely on it.
pub fn check_no_idempotency_key(headers: &HeaderMap) -> Result<(), ErrorResponse> {
    if headers.keys().any(|name| name.as_str() == headers::IDEMPOTENCY_KEY) {
        let text = "the header Quorate-Idempotency-Key needs a command or an atomic batch: nothing was done. Send \
                    several commands to POST /v1/batch with `Quorate-Atomic: true`";
        return Err(ErrorResponse::bad_request(text));
    }
    Ok(())
}

fn only_for_commands(header: &str) -> ErrorResponse {
    ErrorResponse::bad_request(format!(
        "the header {header} has no effect on this request; leave it out. Only commands (POST \
         /v1/SERVICE/COMMAND) and batches (POST /v1/batch) use it"
    ))
}

/// Refuses headers with our prefix that are unknown or repeated.
pub fn check_headers(headers: &HeaderMap) -> Result<(), ErrorResponse> {
    let mut seen = [false; HEADERS.len()];
    for name in headers.iter().map(|(name, _)| name.as_str()).filter(|name| name.starts_with(OURS)) {
        let Some(known) = HEADERS.iter().position(|known| *known == name) else {
            let known = "Quorate-Session, Quorate-Sequence, Quorate-Acked, Quorate-Copies, Quorate-Fence, \
                         Quorate-Atomic, Quorate-Idempotency-Key, Quorate-Cluster and Quorate-Process";
            return Err(ErrorResponse::bad_request(format!(
                "unknown header {name}; a request may have {known}"
            )));
        };
        if std::mem::replace(&mut seen[known], true) {
            return Err(ErrorResponse::bad_request(format!(
                "the request has more than one {name} header; send it once"
            )));
        }
    }
    Ok(())
}

/// Refuses a body on a request that only reads: the client may expect it to have an effect.
pub fn check_bodiless(request: &axum::http::Request<Body>) -> Result<(), ErrorResponse> {
    if reads(request.method()) && !request.body().is_end_stream() {
        let text = format!(
            "a {} request must not have a body; put a query's fields into the URL, and send a command with \
             POST",
            request.method()
        );
        return Err(ErrorResponse::bad_request(text));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_and_repeated_headers_are_refused() {
        let check = |names: &[&'static str]| {
            let mut headers = HeaderMap::new();
            for name in names {
                headers.append(*name, "1".parse().unwrap());
            }
            check_headers(&headers).map_err(|problem| problem.detail())
        };
        assert_eq!(check(&[]), Ok(()));
        assert_eq!(check(&["host", "host", "quorate-session", "quorate-sequence", "quorate-acked"]), Ok(()));
        for header in HEADERS {
            assert!(check(&[header, "host", header]).unwrap_err().contains("more than one"), "{header}");
        }
        assert!(check(&["quorate-sesion"]).unwrap_err().contains("quorate-sesion"));
    }
}
