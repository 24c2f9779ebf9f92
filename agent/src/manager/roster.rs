//! Prints the live data servers, and those that have become ready.
//!
//! A server can die and return between two observations of the cluster, or during an election. So
//! each view removes its dead servers at once. Only an observation adds a server.

use std::collections::{BTreeMap, BTreeSet};

use quorate_api::view::{Health, View};
use quorate_policy::membership::Observation;
use quorate_ports::transcript::Transcript;

use super::NAME;
use super::observe::{self, Cluster};

/// What the manager has printed about the servers.
pub(super) struct Roster {
    transcript: Transcript,
    members: BTreeSet<String>,
    ready: BTreeSet<String>,
    /// The newest view. That of an observation is as old as its beginning.
    view: Option<View>,
}

impl Roster {
    /// Prints that no member is known yet.
    pub(super) fn new(transcript: Transcript) -> Self {
        transcript.members(NAME, &[]);
        Self { transcript, members: BTreeSet::new(), ready: BTreeSet::new(), view: None }
    }

    /// Removes the servers that have died since the last view.
    pub(super) fn viewed(&mut self, view: Option<View>) {
        let mut members = self.members.clone();
        for now in view.iter().flat_map(|view| &view.members) {
            let before = self.view.as_ref().and_then(|view| view.member(&now.name));
            // A view may skip a very short death. Incarnation 0 means that it is unknown.
            let was_launched_again =
                before.is_some_and(|before| (1..now.incarnation).contains(&before.incarnation));
            if now.state == Health::Dead || was_launched_again {
                members.remove(&now.name);
            }
        }
        self.view = view;
        self.set(members);
    }

    /// Takes over the servers that an observation has found.
    pub(super) fn observed(&mut self, seen: &Observation, cluster: Option<&Cluster>) {
        let present: BTreeMap<&str, bool> = observe::present(seen, cluster, self.view.as_ref());
        let found = present.keys().map(|name| (*name).to_owned());
        if seen.primary.is_some() {
            self.set(found.collect());
        } else if self.view.is_some() {
            // Without a primary, the answer may lack members.
            self.set(found.chain(self.members.clone()).collect());
        }
        for (name, _) in present.into_iter().filter(|(_, ready)| *ready) {
            if self.ready.insert(name.to_owned()) {
                self.transcript.ready(name);
            }
        }
    }

    fn set(&mut self, members: BTreeSet<String>) {
        if members != self.members {
            self.transcript.members(NAME, &Vec::from_iter(members.clone()));
            self.ready.retain(|name| members.contains(name));
            self.members = members;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use quorate_policy::membership::Observer;
    use serde_json::json;

    use super::*;

    /// Returns a view of S1, S2 and S3, in which S2 has this state and incarnation.
    fn view(state: Health, incarnation: u64) -> Option<View> {
        let member = |name: &str, state: Health, incarnation: u64| {
            json!({"name": name, "lfd": "", "lfd_url": "", "url": "", "state": state,
                   "incarnation": incarnation, "held": false, "lfd_silent": false, "since_ms": 0})
        };
        let members = [
            member("S1", Health::Alive, 1),
            member("S2", state, incarnation),
            member("S3", Health::Alive, 1),
        ];
        serde_json::from_value(json!({"revision": 1, "members": members})).unwrap()
    }

    #[test]
    fn a_death_between_two_observations_is_not_missed() {
        let cluster = observe::tests::cluster([Some(20), Some(20)], [true, true]);
        let seen =
            observe::seen(Some(&cluster), None, None, &mut Observer::default(), Vec::new(), Instant::now());
        let mut roster = Roster::new(Transcript::default());
        // Returns the number of members after the view, and after an observation that shows all three.
        let mut step = |state, incarnation| {
            roster.viewed(view(state, incarnation));
            let viewed = roster.members.len();
            assert!(roster.ready.is_subset(&roster.members));
            roster.observed(&seen, Some(&cluster));
            (viewed, roster.members.len())
        };
        assert_eq!(step(Health::Alive, 0), (0, 3));
        assert_eq!(step(Health::Suspect, 5), (3, 3), "its detector reports for the first time");
        assert_eq!(step(Health::Dead, 5), (2, 2), "the observation is older than the view");
        assert_eq!(step(Health::Alive, 6), (2, 3));
        assert_eq!(step(Health::Alive, 7), (2, 3), "the view has skipped the death");
    }
}
