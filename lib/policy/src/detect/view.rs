//! The view: which servers are alive according to the global fault detector. It is not the Raft
//! membership.
//!
//! - Each change of the view increases its `revision` by one. Nothing else does.
//! - A name belongs to one detector and one server at a time. While they are alive, the reports of
//!   a second detector with the same name, or for the same server, are refused ([`Conflict`]).
//! - The reports of a detector process are applied in the order of their numbers. When a detector
//!   is restarted, reports of its earlier process no longer have an effect. This order does not
//!   depend on clocks, because a clock may step back.

use std::collections::{BTreeMap, VecDeque};

use quorate_api::view::{Health, Origin, Replica, Report, View, Viewed};

use crate::Millis;

/// For each server, the number of earlier detector processes that are remembered.
const SUCCEEDED: usize = 8;

/// A report was refused because another live detector uses the same name. The text names both
/// detectors, and says what to do.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct Conflict(String);

impl Conflict {
    fn new(name: &str, holder: &Viewed, second: &Report) -> Self {
        let place = |server: &str, origin: &Origin| {
            if origin.dir.is_empty() {
                server.to_owned()
            } else {
                format!("{server} in {} on host {}", origin.dir, origin.host)
            }
        };
        Self(format!(
            "the name {name} is already used by the detector {} at {}, which watches {}. A second detector \
             uses it too: {} at {}, for {}. If the second host has a copied configuration, give its detector \
             and server other names (--name). If the second detector \
             replaces the first one, stop the first",
            holder.lfd,
            holder.lfd_url,
            place(&holder.name, &holder.origin),
            second.lfd,
            second.lfd_url,
            place(&second.name, &second.origin),
        ))
    }
}

/// The detector processes that have reported a server.
#[derive(Debug, Default)]
struct Reporters {
    /// The current detector process, and the number of its newest report.
    current: (u64, u64),
    /// The detector processes before it, whose reports no longer have an effect.
    succeeded: VecDeque<u64>,
}

/// Maintains the view from the detectors' reports.
#[derive(Debug, Default)]
pub struct Views {
    view: View,
    /// The detector processes of each server, by its name.
    reporters: BTreeMap<String, Reporters>,
}

impl Views {
    /// The current view.
    pub fn view(&self) -> &View {
        &self.view
    }

    /// Checks whether a report is acceptable. It is if its names are free, or if it comes from the
    /// detector that uses them or from that detector's successor.
    ///
    /// # Errors
    /// [`Conflict`] if another live detector uses one of the names.
    pub fn check(&self, report: &Report) -> Result<(), Conflict> {
        for holder in &self.view.members {
            let name = match () {
                () if holder.name == report.name => &holder.name,
                () if holder.lfd == report.lfd => &holder.lfd,
                () => continue,
            };
            let current = self.reporters.get(&holder.name).map(|reporters| reporters.current.0);
            let same = current == Some(report.order.0) || same_place(holder, report);
            if !same && !gone(holder, report) && !newer_replica(holder, report) {
                return Err(Conflict::new(name, holder, report));
            }
        }
        Ok(())
    }

    /// Applies a report to the view. Returns whether the view has changed.
    ///
    /// # Errors
    /// [`Conflict`] if another live detector uses one of the names. The view then stays as it is.
    pub fn reported(&mut self, report: Report, now: Millis) -> Result<bool, Conflict> {
        let succeeded = |reporters: &Reporters| reporters.succeeded.contains(&report.order.0);
        if self.reporters.get(&report.name).is_some_and(succeeded)
            && self.view.member(&report.name).is_some_and(|holder| same_place(holder, &report))
        {
            // A late report: the detector has been restarted since it was sent.
            return Ok(false);
        }
        self.check(&report)?;
        let reporters = self.reporters.entry(report.name.clone()).or_default();
        if reporters.current.0 != report.order.0 {
            reporters.succeeded.retain(|succeeded| *succeeded != report.order.0);
            if reporters.succeeded.len() == SUCCEEDED {
                reporters.succeeded.pop_front();
            }
            reporters.succeeded.push_back(reporters.current.0);
        } else if report.order.1 < reporters.current.1 {
            return Ok(false);
        }
        reporters.current = report.order;
        let Report { lfd, lfd_url, order: _, name, url, state, incarnation, held, origin, replica } = report;
        let lfd_silent = false;
        let reported = Viewed {
            name,
            lfd,
            lfd_url,
            url,
            state,
            incarnation,
            held,
            lfd_silent,
            since_ms: now,
            origin,
            replica,
        };
        match self.view.members.binary_search_by(|member| member.name.cmp(&reported.name)) {
            Err(place) => self.view.members.insert(place, reported),
            Ok(place) => {
                let known = &mut self.view.members[place];
                let same = reported.state == known.state && reported.incarnation == known.incarnation;
                let reported = Viewed { since_ms: if same { known.since_ms } else { now }, ..reported };
                if *known == reported {
                    return Ok(false);
                }
                *known = reported;
            }
        }
        self.view.revision += 1;
        Ok(true)
    }

    /// Adds a server that the cluster lists as a member, before any report on it. So a server that is
    /// down from the start can be found dead. This replaces what the view knows under that name.
    /// `lfd_url` is empty if the server has no known detector.
    pub fn expected(&mut self, name: &str, url: &str, (lfd, lfd_url): (&str, &str), now: Millis) {
        self.reporters.remove(name);
        let expected = Viewed {
            name: name.to_owned(),
            lfd: lfd.to_owned(),
            lfd_url: lfd_url.to_owned(),
            url: url.to_owned(),
            state: Health::Suspect,
            incarnation: 0,
            held: false,
            lfd_silent: true,
            since_ms: now,
            origin: Origin::default(),
            replica: None,
        };
        match self.view.members.binary_search_by(|member| member.name.as_str().cmp(name)) {
            Err(place) => self.view.members.insert(place, expected),
            Ok(place) => self.view.members[place] = expected,
        }
        self.view.revision += 1;
    }

    /// Removes the server called `name` from the view. Returns whether the view has changed.
    pub fn forget(&mut self, name: &str) -> bool {
        let Some(place) = self.view.members.iter().position(|member| member.name == name) else {
            return false;
        };
        self.view.members.remove(place);
        self.reporters.remove(name);
        self.view.revision += 1;
        true
    }

    /// Sets the state of the server called `name`, as the global detector itself has found it out
    /// because the local detector is silent. `replica` is what the server has reported, if it
    /// answers. Returns whether the view has changed.
    pub fn judged(&mut self, name: &str, state: Health, replica: Option<Replica>, now: Millis) -> bool {
        let Some(known) = self.view.members.iter_mut().find(|member| member.name == name) else {
            return false;
        };
        let replica = replica.or_else(|| known.replica.clone());
        if known.state == state && known.lfd_silent && known.replica == replica {
            return false;
        }
        if known.state != state {
            (known.state, known.since_ms) = (state, now);
        }
        (known.lfd_silent, known.replica) = (true, replica);
        self.view.revision += 1;
        true
    }
}

/// Whether a report comes from the same host and directory as the detector that uses its names.
/// Then the detector was restarted: there cannot be two, because a detector locks its server's
/// directory.
fn same_place(holder: &Viewed, report: &Report) -> bool {
    let known = &holder.origin;
    let new = &report.origin;
    let same_url = holder.lfd_url == report.lfd_url;
    if known.boot.is_empty() || new.boot.is_empty() {
        // Without `/proc`, a detector does not know its boot id.
        same_url
    } else {
        // A container that was created again has another host name.
        known.boot == new.boot && known.dir == new.dir && (known.host == new.host || same_url)
    }
}

/// Whether the current user of a name has given it up. It has if its detector is silent, and either
/// the server is dead too or the new detector has the same address.
fn gone(holder: &Viewed, report: &Report) -> bool {
    holder.lfd_silent && (holder.state == Health::Dead || holder.lfd_url == report.lfd_url)
}

/// Whether a report is for a newer replica with the same name. Node ids are never reused, so the
/// replica with the greater id is the newer one. A replica that has joined the cluster counts as
/// newer than one that has not.
fn newer_replica(holder: &Viewed, report: &Report) -> bool {
    if holder.name != report.name {
        return false;
    }
    match (&holder.replica, &report.replica) {
        (None, Some(_)) => true,
        (Some(known), Some(new)) => known.cluster_id == new.cluster_id && known.node_id < new.node_id,
        (_, None) => false,
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::view::Standing;

    use super::*;
    use crate::NodeId;

    fn report(name: &str, state: Health, incarnation: u64, number: u64) -> Report {
        Report {
            lfd: format!("LFD-{name}"),
            lfd_url: format!("http://lfd-{name}"),
            order: (1, number),
            name: name.to_owned(),
            url: "http://server".to_owned(),
            state,
            incarnation,
            held: false,
            origin: origin("host1", name),
            replica: None,
        }
    }

    fn origin(host: &str, dir: &str) -> Origin {
        Origin { host: host.to_owned(), boot: format!("boot of {host}"), dir: format!("/{dir}") }
    }

    fn node(node_id: NodeId) -> Option<Replica> {
        Some(Replica { node_id, cluster_id: "c".to_owned(), standing: Standing::Member })
    }

    /// A report with the same names from another host.
    fn copy(of: &Report) -> Report {
        Report {
            lfd_url: "http://copy".to_owned(),
            order: (77, 1),
            origin: origin("host2", &of.name),
            ..of.clone()
        }
    }

    #[test]
    fn only_a_change_increases_the_revision() {
        let mut views = Views::default();
        assert_eq!(views.reported(report("S2", Health::Alive, 1, 1), 10), Ok(true));
        assert_eq!(views.reported(report("S1", Health::Alive, 1, 1), 11), Ok(true));
        assert_eq!(views.reported(report("S1", Health::Alive, 1, 2), 12), Ok(false));
        let view = views.view();
        assert_eq!((view.revision, view.alive().collect::<Vec<_>>()), (2, vec!["S1", "S2"]));
        assert_eq!(view.member("S1").unwrap().since_ms, 11);
        assert_eq!(views.reported(report("S1", Health::Dead, 1, 3), 13), Ok(true));
        assert_eq!((views.view().revision, views.view().alive().count()), (3, 1));
        assert_eq!(views.view().member("S1").unwrap().since_ms, 13);
    }

    #[test]
    fn a_late_report_changes_nothing() {
        let mut views = Views::default();
        assert_eq!(views.reported(report("S1", Health::Dead, 5, 9), 1), Ok(true));
        assert_eq!(views.reported(report("S1", Health::Alive, 5, 8), 2), Ok(false), "an earlier report");
        assert_eq!(views.reported(report("S1", Health::Alive, 6, 11), 4), Ok(true));
        // A detector that was restarted numbers its reports from 0 again.
        let again = Report { order: (2, 0), ..report("S1", Health::Suspect, 6, 0) };
        assert_eq!(views.reported(again, 5), Ok(true));
        assert_eq!(views.reported(report("S1", Health::Alive, 6, 12), 6), Ok(false));
        assert_eq!(views.view().member("S1").unwrap().state, Health::Suspect);
    }

    /// After a clock has stepped back, a new detector process may have smaller numbers than the one
    /// before.
    #[test]
    fn reports_are_accepted_after_a_clock_has_stepped_back() {
        let mut views = Views::default();
        let before = Report { order: (9_000, 0), ..report("S1", Health::Alive, 9_000, 0) };
        assert_eq!(views.reported(before, 1), Ok(true));
        let after = Report { order: (1_000, 0), ..report("S1", Health::Dead, 0, 0) };
        assert_eq!(views.reported(after, 2), Ok(true));
        let launched = Report { order: (1_000, 1), ..report("S1", Health::Alive, 1_001, 0) };
        assert_eq!(views.reported(launched, 3), Ok(true));
        let member = views.view().member("S1").unwrap();
        assert_eq!((member.state, member.incarnation), (Health::Alive, 1_001));
    }

    #[test]
    fn the_global_detector_sets_the_state_while_the_local_one_is_silent() {
        let mut views = Views::default();
        assert!(!views.judged("S1", Health::Dead, None, 1), "an unknown server");
        views.reported(report("S1", Health::Alive, 1, 1), 1).unwrap();
        assert!(views.judged("S1", Health::Dead, None, 2) && !views.judged("S1", Health::Dead, None, 3));
        let member = views.view().member("S1").unwrap();
        assert_eq!((views.view().revision, member.since_ms, member.lfd_silent), (2, 2, true));
        // The local detector is back, but has not launched the server yet.
        assert_eq!(views.reported(report("S1", Health::Dead, 1, 2), 4), Ok(true));
        let member = views.view().member("S1").unwrap();
        assert_eq!((views.view().revision, member.since_ms, member.lfd_silent), (3, 2, false));
        // The local detector is silent, but the server is alive.
        views.reported(report("S1", Health::Alive, 1, 3), 5).unwrap();
        assert!(views.judged("S1", Health::Alive, node(3), 6));
        assert!(!views.judged("S1", Health::Alive, None, 7), "the last known replica is kept");
        let member = views.view().member("S1").unwrap();
        assert_eq!((member.since_ms, &member.replica), (5, &node(3)));
    }

    #[test]
    fn a_second_detector_with_the_same_name_is_refused_while_the_first_is_alive() {
        let mut views = Views::default();
        let first = report("S1", Health::Alive, 1, 1);
        views.reported(first.clone(), 1).unwrap();
        let before = views.view().clone();
        let both = copy(&first);
        let same_server = Report { lfd: "LFD9".to_owned(), ..copy(&first) };
        let same_lfd = Report { name: "S9".to_owned(), ..copy(&first) };
        // On the same host, for another directory.
        let beside = Report { origin: origin("host1", "other"), ..copy(&first) };
        for second in [both.clone(), same_server, same_lfd, beside] {
            let conflict = views.reported(second, 2).unwrap_err().to_string();
            assert!(conflict.contains("http://lfd-S1") && conflict.contains("http://copy"), "{conflict}");
            assert_eq!(*views.view(), before);
        }
        // The first detector is silent, but its server is alive, so the name is still in use.
        views.judged("S1", Health::Alive, None, 3);
        assert!(views.reported(both.clone(), 4).is_err());
        views.judged("S1", Health::Dead, None, 5);
        assert_eq!(views.reported(both, 6), Ok(true), "the first one is gone");
        assert_eq!(views.view().member("S1").unwrap().lfd_url, "http://copy");
        assert!(views.reported(first.clone(), 7).is_err(), "the second one now uses the name");
        views.judged("S1", Health::Dead, None, 8);
        assert_eq!(views.reported(first, 9), Ok(true), "the second one is gone");
    }

    #[test]
    fn a_detector_that_was_restarted_takes_over_at_once() {
        let mut views = Views::default();
        let first = report("S1", Health::Alive, 1, 1);
        views.reported(first.clone(), 1).unwrap();
        let elsewhere = Report { order: (2, 0), lfd_url: "http://moved".to_owned(), ..first.clone() };
        assert_eq!(views.reported(elsewhere.clone(), 2), Ok(true), "the same place, at another port");
        let renamed = Report { order: (3, 0), lfd: "LFD7".to_owned(), ..elsewhere.clone() };
        assert_eq!(views.reported(renamed, 3), Ok(true));
        let mut container = Report { order: (4, 0), ..elsewhere.clone() };
        container.origin.host = "f00d".to_owned();
        assert_eq!(views.reported(container, 4), Ok(true), "the same address, with another host name");
        // After a reboot, the boot id differs. The report is accepted once the earlier detector is
        // silent.
        let mut rebooted = Report { order: (5, 0), ..elsewhere };
        rebooted.origin.boot = "another".to_owned();
        assert!(views.reported(rebooted.clone(), 5).is_err());
        views.judged("S1", Health::Alive, None, 6);
        assert_eq!(views.reported(rebooted, 7), Ok(true), "only one detector can have this address");
        // A detector that does not know its boot id.
        let old = Report { order: (6, 0), origin: Origin::default(), ..first };
        assert!(views.reported(old.clone(), 8).is_err());
        assert!(views.reported(Report { lfd_url: "http://moved".to_owned(), ..old }, 8).is_ok());
    }

    /// After a restart of the global detector, a copy of a server that never joined may report
    /// first.
    #[test]
    fn a_newer_replica_takes_over_the_name_of_an_older_one() {
        let mut views = Views::default();
        let real = Report { replica: node(3), ..report("S1", Health::Alive, 1, 1) };
        views.reported(copy(&report("S1", Health::Dead, 0, 0)), 1).unwrap();
        assert_eq!(views.reported(real.clone(), 2), Ok(true));
        assert!(
            views.reported(Report { order: (78, 0), ..copy(&report("S1", Health::Dead, 0, 0)) }, 3).is_err()
        );
        let with = |replica: Option<Replica>, n: u64| Report { order: (n, 0), replica, ..copy(&real) };
        assert!(views.reported(with(node(2), 79), 4).is_err(), "an older replica");
        assert!(views.reported(with(node(3), 80), 4).is_err(), "a copied disk");
        let mut foreign = node(9);
        foreign.as_mut().unwrap().cluster_id = "another".to_owned();
        assert!(views.reported(with(foreign, 81), 4).is_err());
        assert_eq!(views.reported(with(node(4), 82), 5), Ok(true));
    }

    #[test]
    fn an_expected_server_can_be_found_dead_without_a_report_and_be_forgotten() {
        let mut views = Views::default();
        views.expected("S1", "http://S1", ("LFD-S1", "http://lfd-S1"), 0);
        assert_eq!(views.view().alive().count(), 1, "nothing is known against it yet");
        assert!(views.judged("S1", Health::Dead, None, 1));
        assert_eq!(views.view().alive().count(), 0);
        assert_eq!(views.reported(report("S1", Health::Alive, 7, 1), 2), Ok(true));
        assert!(!views.view().members[0].lfd_silent);
        assert!(views.forget("S1") && !views.forget("S1"));
        assert_eq!(*views.view(), View { revision: 4, members: Vec::new() });
    }
}
