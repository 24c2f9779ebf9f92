//! Probes the addresses that routes leave out, beside the requests that have to retry.

use std::time::Duration;

use quorate_api::paths;
use reqwest::Url;
use tokio::time::{Instant, timeout_at};

use super::error::AttemptEnd;
use super::request::Request;
use super::servers::{self, PROBE_LIMIT, Route};
use super::transport::{Attempt, Transport};

/// How long a request waits for the first probe of a hinted address.
const HINT_WAIT: Duration = Duration::from_millis(200);

impl Transport {
    /// Before a retry, brings a route up to date, and starts probes of the addresses that it lacks.
    pub(super) fn reroute(&self, route: &mut Route) {
        if route.is_pinned() {
            return;
        }
        route.update(&self.servers.route());
        if !self.servers.directories().is_empty() {
            // All servers that they have listed may be gone.
            self.moved.notify_one();
        }
        for url in self.servers.all().into_iter().filter(|url| !route.urls().contains(url)) {
            if let Some((limit, transport)) = self.servers.begin_probe(&url).zip(self.me.upgrade()) {
                self.spawn(async move {
                    transport.probe(&url, limit).await;
                });
            }
        }
    }

    /// Adds the address in a server's hint to the route, if it is new and answers at once.
    pub(super) async fn check_hint(&self, hint: Option<&str>, route: &mut Route, deadline: Instant) {
        let Some(url) = hint.and_then(|hint| servers::parse(hint).ok()) else { return };
        if !route.is_pinned() && self.servers.note_hint(&url) {
            // After that, `reroute` probes it.
            let _ = timeout_at(deadline.min(Instant::now() + HINT_WAIT), self.probe(&url, PROBE_LIMIT)).await;
            route.update(&self.servers.route());
        }
    }

    /// Records and returns whether a server of the client's cluster answers at an address.
    pub(super) async fn probe(&self, url: &Url, limit: Duration) -> bool {
        let request = Request::get(paths::HEALTH, Vec::new());
        let attempt = self.attempt(&request, url, Instant::now() + limit).await;
        self.servers.end_probe(url, matches!(attempt, Attempt::Distrusted(_)));
        match &attempt {
            Attempt::Reply(_) => self.servers.answered(url),
            Attempt::WrongCluster { cluster, .. } => self.note_foreign(url, cluster),
            Attempt::Broken { how: AttemptEnd::NetworkTimeout, .. } => self.servers.avoid(url, true),
            _ => self.servers.avoid(url, false),
        }
        matches!(attempt, Attempt::Reply(_))
    }
}
