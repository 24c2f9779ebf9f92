//! Translates between the facade `kv`, which clients see, and the service `keys`, which the log has.
//! Each function leaves the requests of other services as they are.

use std::borrow::Cow;

use axum::body::Bytes;
use quorate_service::{Service as _, codec};
use quorate_services::keys::{self, Keys};
use quorate_services::kv::{self, Kv};

use crate::pipeline::RequestError;

/// Returns the service and the body for the log. If the body is malformed, the machine refuses it.
#[inline]
pub(super) fn command(service: &'static str, body: Bytes) -> (&'static str, Bytes) {
    match (service == Kv::NAME).then(|| codec::decode::<kv::Command>(&body)) {
        Some(Ok(command)) => (Keys::NAME, codec::encode(&keys::Command::from(command)).into()),
        _ => (service, body),
    }
}

#[inline]
pub(super) fn reply<'a>(service: &str, logged: &'a [u8]) -> Cow<'a, [u8]> {
    match (service == Kv::NAME).then(|| codec::decode::<keys::Reply>(logged)) {
        Some(Ok(reply)) => codec::encode(&kv::Reply::from(reply)).into(),
        _ => logged.into(),
    }
}

pub(super) fn error(service: &str, error: RequestError) -> RequestError {
    if service == Kv::NAME { error.map_refusal(kv::explain) } else { error }
}
