//! Each check rejects what it is meant to find.

use quorate_api::status::ServerStatus;

use super::diagnosis::{Sight, Symptom};
use super::*;
use crate::schedule::{Kind, Severity};
use crate::timeline::{Failure, OPEN, Record, Span, Trouble};

const SECOND: Duration = Duration::from_secs(1);

/// These machines are down from second 10 to second 100.
fn outage(machines: &[&str]) -> Record {
    let (trouble, cause, begin, end) = (Trouble::Away, Kind::Kill, 10 * SECOND, 100 * SECOND);
    let failures = machines.iter().map(|name| Failure {
        machine: name.to_string(),
        trouble,
        cause,
        begin,
        end,
        back: OPEN,
    });
    Record { failures: failures.collect(), ..Record::default() }
}

#[test]
fn a_healthy_majority_must_commit_and_keep_its_primary() {
    let is_stuck = |down, at: u32| liveness::is_stuck(&outage(down), 3, at * SECOND);
    assert_eq!([24, 26].map(|at| is_stuck(&["S1"], at)), [false, true]);
    assert_eq!([99, 114, 116].map(|at| is_stuck(&["S1", "S2"], at)), [false, false, true]);
    let may_elect =
        |at: u32| liveness::excuse_for_election(&outage(&["S1"]), &(at * SECOND..at * SECOND)).is_some();
    assert_eq!([9, 11, 104, 106].map(may_elect), [false, true, true, false]);
}

#[test]
fn in_the_hard_drill_each_fault_has_its_own_limit_for_a_pause() {
    let limit = |faults: &[(Kind, &str)]| {
        let span = |&(kind, names): &(Kind, &str)| {
            let machines = names.split(' ').map(str::to_owned).collect();
            Span { kind, severity: Severity::Mild, machines, begin: SECOND, end: OPEN }
        };
        let record = Record { spans: faults.iter().map(span).collect(), is_hard: true, ..Record::default() };
        liveness::pause_limit(&record, 3).as_millis()
    };
    assert_eq!([limit(&[]), limit(&[(Kind::Kill, "S1")])], [2_500, 2_500]);
    assert_eq!(limit(&[(Kind::SlowLink, "S1"), (Kind::Kill, "S1")]), 10_500);
    assert_eq!(limit(&[(Kind::SlowLink, "S1"), (Kind::Pause, "S2")]), 15_000);
    assert_eq!(limit(&[(Kind::Wipe, "S1"), (Kind::Kill, "S2")]), 45_000);
}

#[test]
fn a_full_disk_explains_elections_until_its_server_is_back() {
    let mut record = outage(&["S1"]);
    record.failures[0].trouble = Trouble::DiskFull;
    for (machine, at) in [("S1", 99), ("S2", 101), ("S1", 110), ("S1", 112)] {
        record.answered(machine, at * SECOND);
    }
    let may_elect = |at: u32| liveness::excuse_for_election(&record, &(at * SECOND..at * SECOND)).is_some();
    assert_eq!([114, 116].map(may_elect), [true, false]);
}

#[test]
fn replicas_must_agree_and_keep_their_votes() {
    let (mut replicas, names) = (Replicas::default(), ["S1", "S2"].map(String::from));
    for (name, term, is_valid) in [("S1", Some(1), true), ("S2", Some(2), true), ("S1", Some(2), false)] {
        let mut server = ServerStatus { name: name.to_owned(), term, revision: term, ..Default::default() };
        (server.role, server.state_hash) = (Some(Role::Primary), Some(name.to_owned()));
        assert_eq!(replicas.check_primary(&server, SECOND..SECOND).is_ok(), is_valid);
        assert_eq!(replicas.check_hashes(&server).is_ok(), is_valid);
    }
    assert_eq!(replicas.elections.len(), 1);
    assert!(replicas::check_voters(&outage(&["S1"]), &names, &names[1..], 20 * SECOND).is_err());
}

#[test]
fn a_full_disk_explains_an_exit_but_no_damage() {
    assert_eq!(logs::broken_rule("server exited", &[Trouble::DiskFull]), None);
    assert_eq!(logs::broken_rule("server exited", &[Trouble::Away]), Some("server ended"));
    assert_eq!(logs::broken_rule("state is damaged", &[Trouble::DiskFull]), Some("damaged files"));
}

#[test]
fn a_damaged_log_explains_only_a_rejoin_because_of_that_log() {
    let rejoin = |part| format!("part of this replica is lost cause=S1/{part} is damaged");
    let rule = |line: &str| logs::broken_rule(line, &[Trouble::Away, Trouble::DamagedLog]);
    assert_eq!(rule(&rejoin("log")), None);
    assert_eq!(logs::broken_rule(&rejoin("log"), &[Trouble::Away]), Some("damaged files"));
    assert_eq!(rule(&rejoin("state")), Some("damaged files"));
    assert_eq!(rule("server fenced"), Some("lost replica"));
    assert_eq!(rule("server exited"), Some("server ended"));
}

#[test]
fn only_a_damaged_log_explains_a_hand_over_for_the_archive() {
    let line = "the log lacks entries for the archive, handing the lead over";
    assert!(logs::explains_election(line, &[Trouble::DamagedLog]));
    assert!(!logs::explains_election(line, &[Trouble::Away]));
    assert!(!logs::explains_election("leader elected", &[Trouble::DamagedLog]));
}

#[test]
fn a_peak_is_no_growth() {
    assert!(growth::has_grown(&[10, 16, 17, 18], 5) && !growth::has_grown(&[10, 99, 15, 99], 5));
}

#[test]
fn silence_shows_neither_a_fault_nor_health() {
    let sight = Sight { metrics: [("S1".to_owned(), String::new())].into(), ..Sight::default() };
    assert_eq!(sight.shows(Symptom::Unreachable, "S1"), [false; 3]);
    for symptom in [Symptom::FullDisk, Symptom::SlowDisk(None), Symptom::Dns] {
        assert_eq!(sight.shows(symptom, "S1")[1..], [false; 2]);
    }
    assert!(!sight.shows(Symptom::BadLink, "S1")[2]);
    assert_eq!(sight.is_clean("S1"), [false, true, false]);
}
