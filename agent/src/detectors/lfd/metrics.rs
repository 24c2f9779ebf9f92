//! The metrics of a local fault detector: what it knows about its server, and what it has done.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use quorate_ports::metrics::Scrape;

use super::http::Published;
use crate::detectors::states;

/// What the detector counts. Clones share their values.
#[derive(Clone)]
pub(super) struct Metrics {
    pub(super) launches: Counter,
    pub(super) exits: Counter,
    pub(super) kills: Counter,
    round_trips: Histogram,
}

impl Default for Metrics {
    fn default() -> Self {
        Self {
            launches: Counter::default(),
            exits: Counter::default(),
            kills: Counter::default(),
            // From 0.25 ms to 4 s.
            round_trips: Histogram::new(exponential_buckets(0.000_25, 4.0, 8)),
        }
    }
}

impl Metrics {
    /// Records the answer to a heartbeat.
    pub(super) fn answered(&self, after: Duration) {
        self.round_trips.observe(after.as_secs_f64());
    }

    /// `is_watched`: whether heartbeats of a global detector arrive.
    pub(super) fn scrape(&self, published: &Published, is_watched: bool) -> Scrape {
        let server = &published.server;
        let own = |value: u64| [([("server", server.name.clone())], value)];
        let mut scrape = Scrape::default();
        scrape.gauges(
            "lfd_server_state",
            "1 for the `state` of the `server`: alive, suspect or dead",
            states::one_of(&server.name, server.state),
        );
        scrape.gauges("lfd_server_held", "1 while the `server` is held down", own(server.held.into()));
        scrape.counters("lfd_launches", "Attempts to launch the `server`", own(self.launches.get()));
        scrape.counters("lfd_exits", "Exits of the `server`'s process", own(self.exits.get()));
        scrape.counters(
            "lfd_kills",
            "Times that a node killed its `server` because it hung",
            own(self.kills.get()),
        );
        scrape.counter("lfd_heartbeats", "Heartbeats sent to the server", published.heartbeats);
        scrape.add(
            "lfd_round_trip_seconds",
            "Time until the server answers a heartbeat",
            self.round_trips.clone(),
        );
        scrape.gauge("lfd_watched", "1 while heartbeats of a GFD arrive", is_watched);
        scrape.gauge(
            "lfd_reports_refused",
            "1 while the GFD rejects this detector's reports, or another process has its address",
            published.refused.is_some(),
        );
        scrape
    }
}
