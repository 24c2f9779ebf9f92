//! How leases and locks send their requests.

use std::time::Duration;

use quorate_service::{Millis, Service as _};
use quorate_services::locks::{Locks, Query};
use serde::Deserialize;
use serde::de::IgnoredAny;
use serde_json::Value;
use tracing::debug;

use crate::waiting::{is_final, pause};
use crate::{Client, Result};

pub(super) fn millis(time: Duration) -> Millis {
    time.as_millis().try_into().unwrap_or(Millis::MAX)
}

/// A handle for a lease's requests. They must not depend on another lock, or on one server.
pub(super) fn plain(client: &Client) -> Client {
    Client { group: None, node: None, copies: None, ..client.unfenced() }
}

/// Sends a command that may be applied twice. It needs no session, and waits behind no other request.
pub(super) async fn urgent(client: &Client, command: &str, fields: &Value) -> Result<()> {
    client.urgent_command::<IgnoredAny>(Locks::NAME, command, fields).await.map(drop)
}

/// Repeats an [`urgent`] command until the cluster answers, however long an outage lasts.
pub(super) async fn insist(client: &Client, command: &str, fields: &Value) {
    while let Err(error) = urgent(client, command, fields).await {
        debug!(command, %fields, %error, "request failed");
        if is_final(client, &error) {
            return;
        }
        pause(&error).await;
    }
}

/// Whether a grant is held. While it is, the server waits up to `wait` for its end.
pub(super) async fn is_held(client: &Client, token: u64, wait: Duration) -> Result<bool> {
    #[derive(Deserialize)]
    struct Answer {
        held: bool,
    }
    Ok(client.service::<Locks>().long_poll::<Answer>(&Query::Held { token, wait_ms: 0 }, wait).await?.held)
}
