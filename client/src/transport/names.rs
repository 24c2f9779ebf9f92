//! Waits for the first look-up of a host name, which can take longer than any attempt.

use std::time::Duration;

use futures_util::future::select_ok;
use quorate_resolver::Resolver;
use reqwest::Url;
use tokio::time::{Instant, timeout_at};

use super::{Attempt, Transport, connect_timeout};
use crate::error::AttemptEnd;

impl Transport {
    /// Waits until a server has an address, or all look-ups have failed. Returns how long that took.
    pub(crate) async fn await_names(&self) -> Duration {
        let (began, urls) = (Instant::now(), self.servers.all());
        if self.simulated.is_none() {
            let mut lookups = Vec::new();
            for url in &urls {
                lookups.push(Box::pin(Resolver::system().resolve(url.host_str().unwrap_or_default())));
            }
            // The attempts report errors.
            let _ = select_ok(lookups).await;
        }
        began.elapsed()
    }

    /// Looks up a server's name before the first connection. So a slow name server cannot make an
    /// outcome unknown.
    pub(super) async fn resolve(&self, server: &Url, until: Instant) -> Result<(), Attempt> {
        let is_new = || self.simulated.is_none() && self.http.extra_time(server).is_none();
        let Some(name) = server.domain().filter(|_| is_new()) else { return Ok(()) };
        let until = until.min(Instant::now() + connect_timeout(self.attempt_timeout));
        let (addresses, how) = match Box::pin(timeout_at(until, Resolver::system().resolve(name))).await {
            Ok(addresses) => (addresses, AttemptEnd::Broken),
            Err(_) => (Resolver::system().cached(name), AttemptEnd::NetworkTimeout),
        };
        addresses.map(drop).map_err(|error| Attempt::Broken { cause: error.to_string(), sent: false, how })
    }
}
