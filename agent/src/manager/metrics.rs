//! The metrics of a manager: what it sees, and what it has done.

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::Gauge;
use quorate_api::manager::ManagerStatus;
use quorate_policy::membership::Change;
use quorate_ports::metrics::Scrape;

/// The values of the label `change`.
const CHANGES: [&str; 7] = ["finish", "take_back", "replace", "promote", "demote", "remove", "transfer"];

type Labels = [(&'static str, &'static str); 2];

/// What the manager counts. Clones share their values.
#[derive(Clone)]
pub(super) struct Metrics {
    pub(super) acting: Gauge,
    pub(super) launches: Counter,
    changes: Family<Labels, Counter>,
}

impl Default for Metrics {
    fn default() -> Self {
        let changes = Family::<Labels, Counter>::default();
        // Prometheus sees the first increase of a counter only if it has seen its zero.
        for labels in CHANGES.into_iter().flat_map(|change| [labels(change, true), labels(change, false)]) {
            drop(changes.get_or_create(&labels));
        }
        Self { acting: Gauge::default(), launches: Counter::default(), changes }
    }
}

fn labels(change: &'static str, is_done: bool) -> Labels {
    [("change", change), ("outcome", if is_done { "done" } else { "failed" })]
}

impl Metrics {
    pub(super) fn finished(&self, change: &Change, is_done: bool) {
        let change = match change {
            Change::Finish => "finish",
            Change::TakeBack { .. } => "take_back",
            Change::Replace { .. } => "replace",
            Change::Promote { .. } => "promote",
            Change::Demote { .. } => "demote",
            Change::Remove { .. } => "remove",
            Change::Transfer { .. } => "transfer",
        };
        debug_assert!(CHANGES.contains(&change));
        self.changes.get_or_create(&labels(change, is_done)).inc();
    }

    pub(super) fn scrape(&self, status: &ManagerStatus) -> Scrape {
        let mut scrape = Scrape::default();
        scrape.add(
            "rm_acting",
            "1 if the manager makes changes; 0 with --dry-run, and in a node whose server is not the primary",
            self.acting.clone(),
        );
        scrape.gauge(
            "rm_sees_view",
            "1 while the manager gets the GFD's view",
            status.view_revision.is_some(),
        );
        scrape.gauge("rm_sees_primary", "1 while the manager knows a primary", status.primary.is_some());
        scrape.gauge("rm_settled", "1 if the cluster is repaired and fully redundant", status.settled);
        scrape.gauge("rm_changing", "1 while a change is in progress", status.doing.is_some());
        scrape.gauge(
            "rm_changes_waiting",
            "Changes that the manager cannot make yet; `quorate rm explain` says why",
            status.waits.len() as u64,
        );
        scrape.add(
            "rm_changes",
            &format!("Requests by `change` ({}) and `outcome` (done, failed)", CHANGES.join(", ")),
            self.changes.clone(),
        );
        scrape.add(
            "rm_launches",
            "Dead servers whose launch the manager has requested",
            self.launches.clone(),
        );
        scrape
    }
}
