//! Until the service `kv` is finalized, a server logs its commands as transactions of the service `keys`, which
//! release 0.6.0 knows. Each function leaves the requests of other services as they are.

use std::borrow::Cow;

use axum::body::Bytes;
use quorate_cluster::node::Node;
use quorate_service::{Service as _, codec};
use quorate_services::keys::{self, Keys};
use quorate_services::kv::{self, Kv};

use crate::pipeline::RequestError;

/// Returns the service and the body for the log. The pipeline refuses a command that has to wait for `finalize`.
#[inline]
pub(super) fn command(node: &Node, service: &'static str, body: Bytes) -> (&'static str, Bytes) {
    if service != Kv::NAME
        || matches!(node.state().read(|it| it.versions().has_command(service, &body)), Ok(true))
    {
        return (service, body);
    }
    let command = codec::decode::<kv::Command>(&body).ok();
    match command.filter(kv::Command::fits_transaction).and_then(kv::Command::transaction) {
        Some(transaction) => (Keys::NAME, codec::encode(&keys::Command::Transaction(transaction)).into()),
        None => (service, body),
    }
}

#[inline]
pub(super) fn reply<'a>(service: &str, logged: &'a [u8]) -> Cow<'a, [u8]> {
    let translated = (service == Kv::NAME).then(|| codec::decode::<kv::Reply>(logged).ok()?.translated());
    translated.flatten().map_or(logged.into(), |reply| codec::encode(&reply).into())
}

pub(super) fn error(service: &str, error: RequestError) -> RequestError {
    if service == Kv::NAME { error.map_refusal(kv::explain) } else { error }
}
