//! The metrics of the global fault detector: its view, and how often it has changed its mind.

use std::collections::BTreeMap;

use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use quorate_api::view::{Health, View, Viewed};
use quorate_ports::metrics::Scrape;

use crate::detectors::states;

/// What the detector counts.
#[derive(Default)]
pub(super) struct Metrics {
    pub(super) heartbeats: Counter,
    pub(super) refused: Counter,
    /// How often each server in the view has entered each state.
    entered: Mutex<BTreeMap<(String, Health), u64>>,
}

impl Metrics {
    /// Counts the changes of state from one view to the next. A server's first state is not a change.
    pub(super) fn changed(&self, before: &View, after: &View) {
        let mut entered = self.entered.lock();
        entered.retain(|(name, _), _| after.member(name).is_some());
        for Viewed { name, state, .. } in &after.members {
            if before.member(name).is_some_and(|before| before.state != *state) {
                *entered.entry((name.clone(), *state)).or_default() += 1;
            }
        }
    }

    pub(super) fn scrape(&self, view: &View, managers: u64) -> Scrape {
        let each = |holds: fn(&Viewed) -> bool| {
            view.members
                .iter()
                .map(move |member| ([("server", member.name.clone())], u64::from(holds(member))))
        };
        let mut scrape = Scrape::default();
        scrape.gauges(
            "gfd_server_state",
            "1 for the `state` of each `server` in the view: alive, suspect or dead",
            view.members.iter().flat_map(|member| states::one_of(&member.name, member.state)),
        );
        let entered = self.entered.lock();
        let times = |name: &String, state| entered.get(&(name.clone(), state)).copied().unwrap_or(0);
        scrape.counters(
            "gfd_state_changes",
            "Times that the `server` has entered the `state`",
            view.members
                .iter()
                .flat_map(|member| states::by_state(&member.name, |state| times(&member.name, state))),
        );
        scrape.gauges("gfd_server_held", "1 while the `server` is held down", each(|member| member.held));
        scrape.gauges(
            "gfd_lfd_silent",
            "1 while the LFD of the `server` does not answer, so that nothing would relaunch the server",
            each(|member| member.lfd_silent),
        );
        scrape.gauge("gfd_view_revision", "Number of the view's last change", view.revision);
        scrape.gauge("gfd_managers", "Managers that follow the view", managers);
        scrape.counter(
            "gfd_heartbeats",
            "Rounds of heartbeats, summed over the servers",
            self.heartbeats.get(),
        );
        scrape.counter(
            "gfd_reports_refused",
            "Reports that were rejected because two LFDs claim one name or one server",
            self.refused.get(),
        );
        scrape
    }
}
