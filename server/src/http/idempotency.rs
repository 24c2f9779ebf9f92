//! The headers `Quorate-Idempotency-Key` and `Idempotency-Key`, and the mark of a replay.
//!
//! The standard header follows draft-ietf-httpapi-idempotency-key-header. A write of data honours either
//! header, or is refused. Libraries and proxies add the standard one to any request, so it is ignored where a
//! repeat is safe without it, and on the requests for sessions and administration. Ours is refused there.

use axum::http::{HeaderMap, HeaderValue};
use axum::response::Response;
use quorate_api::headers::{IDEMPOTENCY_KEY, REPLAYED, STANDARD_IDEMPOTENCY_KEY};
use quorate_machine::envelope::Form;
use quorate_ports::ErrorResponse;
use quorate_ports::idempotency::{own, standard};

use crate::pipeline::IdempotencyKey;

/// Whether a request has either header. This runs for every command, and a search is cheaper than two hashes.
pub(super) fn is_present(headers: &HeaderMap) -> bool {
    headers.keys().any(|name| matches!(name.as_str(), IDEMPOTENCY_KEY | STANDARD_IDEMPOTENCY_KEY))
}

/// Returns the key of a request that has this `form`.
pub(super) fn read(headers: &HeaderMap, form: Form) -> Result<Option<IdempotencyKey>, ErrorResponse> {
    if !is_present(headers) {
        return Ok(None);
    }
    if let Some(text) = own(headers)? {
        return Ok(Some(IdempotencyKey { text, added_to: None }));
    }
    Ok(standard(headers)?.map(|text| IdempotencyKey { text, added_to: Some(form) }))
}

/// The error for `Idempotency-Key` on a write that cannot honour it.
pub(super) fn unhonoured(request: &str, remedy: &str) -> ErrorResponse {
    ErrorResponse::bad_request(format!(
        "the header Idempotency-Key cannot keep {request} from being applied twice: nothing was done. {remedy}, or \
         leave the header out. A library or a proxy may have added it"
    ))
}

pub(super) fn mark(mut response: Response, is_replay: bool) -> Response {
    if is_replay {
        response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
    response
}
