//! Reads the idempotency key of a request.

use axum::http::{HeaderMap, HeaderValue};
use quorate_api::batch::{MAX_IDEMPOTENCY_KEY_BYTES, is_idempotency_key};
use quorate_api::headers::{IDEMPOTENCY_KEY, STANDARD_IDEMPOTENCY_KEY};

use crate::problem::ErrorResponse;

/// Returns the key in `Quorate-Idempotency-Key`.
///
/// # Errors
/// If it is malformed.
pub fn own(headers: &HeaderMap) -> Result<Option<String>, ErrorResponse> {
    let read =
        |value: &HeaderValue| checked("Quorate-Idempotency-Key", value.to_str().ok().map(str::to_owned));
    headers.get(IDEMPOTENCY_KEY).map(read).transpose()
}

/// Returns the key in `Idempotency-Key`.
///
/// # Errors
/// If it is malformed.
pub fn standard(headers: &HeaderMap) -> Result<Option<String>, ErrorResponse> {
    let mut values = headers.get_all(STANDARD_IDEMPOTENCY_KEY).iter();
    let Some(value) = values.next() else { return Ok(None) };
    if values.any(|other| other != value) {
        return Err(ErrorResponse::bad_request("the request has several Idempotency-Key headers; send one"));
    }
    checked("Idempotency-Key", value.to_str().ok().map(unquoted)).map(Some)
}

/// The draft wants a string in quotes (RFC 9651), and most clients send none.
fn unquoted(text: &str) -> String {
    match text.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')) {
        Some(inner) => Vec::from_iter(inner.split(r"\\").map(|part| part.replace(r#"\""#, "\""))).join("\\"),
        None => text.to_owned(),
    }
}

fn checked(header: &str, key: Option<String>) -> Result<String, ErrorResponse> {
    key.filter(|key| is_idempotency_key(key)).ok_or_else(|| {
        ErrorResponse::bad_request(format!(
            "the header {header} must have 1 to {MAX_IDEMPOTENCY_KEY_BYTES} printable ASCII characters"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_standard_key_may_be_in_quotes() {
        let read = |values: &[&str]| {
            let name = axum::http::HeaderName::from_static(STANDARD_IDEMPOTENCY_KEY);
            let pairs = values.iter().map(|value| (name.clone(), value.parse().unwrap()));
            standard(&HeaderMap::from_iter(pairs)).ok().flatten()
        };
        for same in [&["order-7"][..], &[r#""order-7""#], &["order-7", "order-7"]] {
            assert_eq!(read(same), Some("order-7".to_owned()));
        }
        assert_eq!(read(&[r#""a\"b\\c""#]), Some(r#"a"b\c"#.to_owned()));
        for bad in [&[""][..], &[r#""""#], &["a", "b"], &["é"], &[&"x".repeat(257)]] {
            assert_eq!(read(bad), None, "{bad:?}");
        }
    }
}
