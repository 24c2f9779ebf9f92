//! What a server measures while it works. `http::metrics` serves it, with the gauges.
//!
//! All series exist from the start, so clients cannot add any, and no request allocates for them.
//!
//! | module | job |
//! |---|---|
//! | `entries` | the times of syncs, commits, applies and flushes |
//! | `recent` | throughput and latency in each of the last seconds |
//! | `requests` | the times of requests; the log of slow ones |
//! | `tables` | the size of the tables on disk |

mod entries;
mod recent;
mod requests;
mod tables;

use std::sync::Arc;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::histogram::Histogram;
use quorate_cluster::node::Node;
use quorate_ports::metrics::Scrape;

use self::entries::Entries;
pub use self::requests::SLOW_REQUEST;
pub(crate) use self::requests::{Requests, SeriesId};
use self::tables::Tables;

/// The upper bounds of every histogram's buckets, in seconds.
const BUCKETS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The counters and histograms of one server.
pub(crate) struct Metrics {
    pub(crate) entries: Arc<Entries>,
    pub(crate) requests: Requests,
    pub(crate) tables: Tables,
    /// In seconds.
    pub(crate) read_confirmations: Histogram,
    pub(crate) backup_failures: Counter,
}

impl Metrics {
    /// Begins to measure `node`.
    pub(crate) fn new(node: &Node) -> Self {
        let entries = Arc::new(Entries::new(node.clock()));
        node.state().log().report_to(entries.clone());
        Self {
            entries,
            requests: Requests::new(node.clone()),
            tables: Tables::new(node.state().clone()),
            read_confirmations: Histogram::new(BUCKETS),
            backup_failures: Counter::default(),
        }
    }

    pub(crate) fn add_to(&self, scrape: &mut Scrape) {
        self.entries.add_to(scrape);
        self.requests.add_to(scrape);
        scrape.add(
            "read_confirmation_duration_seconds",
            "Time until a read could be answered: the primary has confirmed it, and the server has caught up",
            self.read_confirmations.clone(),
        );
        scrape.add(
            "backup_failures",
            "Backups that this server failed to write, scheduled or requested",
            self.backup_failures.clone(),
        );
    }
}
