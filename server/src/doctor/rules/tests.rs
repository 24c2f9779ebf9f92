//! scripts/scenarios/doctor.sh causes the findings. These tests check exact limits, and the advice.

use quorate_api::cluster::MemberStatus;
use quorate_api::dev::{DevAction, DevCommand, ProcessState};
use quorate_api::nodes::Detectors;

use super::*;

fn findings(change: impl FnOnce(&mut Facts)) -> Vec<Finding> {
    let mut facts = Facts::default();
    (facts.cluster.primary, facts.cluster.settled) = (Some("S1".to_owned()), Some(true));
    facts.version.version = FIRST_RELEASE;
    facts.backups.age_ms = Some(3 * 3_600_000);
    for name in ["S1", "S2", "S3"].map(str::to_owned) {
        facts.cluster.membership.voters.push(name.clone());
        let (revision, state_hash) = (Some(7), Some("a".to_owned()));
        let server = ServerStatus { name, revision, state_hash, ..ServerStatus::default() };
        facts.cluster.servers.push(MemberStatus { server, ..MemberStatus::default() });
    }
    let links = vec![Link { round_trip_us: Some(30_000), clock_offset_ms: Some(510), ..Link::default() }];
    let mut report = Report::default();
    report.checkup = Checkup { managers: Some(1), election_timeout_ms: 150, links, ..Checkup::default() };
    (report.memory_bytes, report.memory_limit_bytes) = (Some(499), Some(1_000));
    (report.state_bytes, report.state_limit_bytes) = (Some(799), Some(1_000));
    report.http_certificate_secs = Some(14 * 24 * 3_600);
    facts.reports.push(report);
    change(&mut facts);
    facts.findings()
}

fn codes(change: impl FnOnce(&mut Report)) -> Vec<String> {
    findings(|facts| change(&mut facts.reports[0])).into_iter().map(|finding| finding.code).collect()
}

/// Returns the text of the only finding.
fn text(change: impl FnOnce(&mut Facts)) -> String {
    let [finding] = <[_; 1]>::try_from(findings(change)).unwrap();
    finding.to_string()
}

#[test]
fn a_finding_appears_only_beyond_its_limit() {
    assert!(codes(|_| ()).is_empty());
    assert!(text(|facts| facts.backups.every_ms = Some(3_600_000)).contains("[no_backup]"));
    assert_eq!(codes(|it| it.checkup.inodes_free = Some(999)), ["low_resources"]);
    assert_eq!(codes(|it| it.checkup.links[0].round_trip_us = Some(31_000)), ["timeouts"]);
    assert_eq!(codes(|it| it.checkup.links[0].round_trip_us = Some(1_000)), ["clock_offset"]);
    assert_eq!(codes(|it| it.memory_bytes = Some(500)), ["low_memory"]);
    assert_eq!(codes(|it| it.state_bytes = Some(800)), ["state_size"]);
    for left in [14 * 24 * 3_600 - 1, 0, -1] {
        assert_eq!(codes(|it| it.http_certificate_secs = Some(left)), ["http_certificate"]);
    }
}

#[test]
fn a_server_that_is_held_down_is_reported_with_its_remedy() {
    let seen = |name: &str, state: &str| {
        serde_json::json!({"name": name, "lfd": "L", "lfd_url": "http://l", "url": "http://s", "state": state,
            "incarnation": 3, "held": true, "lfd_silent": false, "since_ms": 9,
            "origin": {"host": "h", "boot": "b", "dir": "/d"}, "replica": null})
    };
    let members = [seen("S1", "alive"), seen("S2", "alive"), seen("S3", "dead")];
    let view = serde_json::from_value(serde_json::json!({"revision": 7, "members": members})).unwrap();
    let text = text(|facts| facts.cluster.view = Some(view));
    assert!(text.contains("S3 is held down") && text.contains("/v1/launch to http://l"), "{text}");
}

#[test]
fn each_node_needs_its_own_manager() {
    let second_has_none = |facts: &mut Facts| {
        let mut report = facts.reports[0].clone();
        (report.checkup.name, report.checkup.managers) = ("S2".to_owned(), Some(0));
        facts.reports.push(report);
    };
    assert!(findings(second_has_none).is_empty(), "separate servers share a manager");
    let text = text(|facts| {
        second_has_none(facts);
        facts.nodes.push(Node::default());
        facts.nodes[0].detectors = Some(Detectors::default());
    });
    assert!(text.contains("S2: no manager") && text.contains("`quorate node`"), "{text}");
    assert!(!text.contains("quorate rm --listen"), "{text}");
}

#[test]
fn a_dev_cluster_gets_the_commands_that_bring_its_processes_back() {
    let process = |name: &str, state, action: DevAction| {
        let mut process = DevProcess::new(name, "", state);
        process.actions.push(DevCommand::new(action.clone(), format!("dev {} {name}", action.as_str())));
        process
    };
    let advice = |processes| text(|facts| (facts.cluster.primary, facts.dev) = (None, Some(processes)));
    let running = process("RM", ProcessState::Running, DevAction::Kill);
    assert!(advice(vec![running.clone()]).contains("All processes run"));
    let down = process("S2", ProcessState::Down, DevAction::Start);
    let text = advice(vec![running, down, process("S3", ProcessState::Paused, DevAction::Resume)]);
    assert!(text.ends_with("do not run:\n            dev resume S3\n            dev start S2"), "{text}");
}

#[test]
fn a_full_disk_is_reported_once() {
    for is_measured in [false, true] {
        let text = text(|facts| {
            facts.cluster.servers[0].server.disk_low = Some(true);
            if is_measured {
                let checkup = &mut facts.reports[0].checkup;
                (checkup.name, checkup.disk_free) = ("S1".to_owned(), Some(0));
            }
        });
        assert!(text.contains("[low_resources]") && text.matches("S1: ").count() == 1, "{text}");
    }
}

#[test]
fn only_a_server_that_answers_nobody_may_be_removed() {
    let silent = |revision| {
        text(|facts| {
            facts.silent.push("no measurements from S2".to_owned());
            facts.cluster.servers[1].server.revision = revision;
        })
    };
    assert!(!silent(Some(7)).contains("remove"));
    assert!(silent(None).contains("cluster remove"));
}

#[test]
fn only_a_final_verdict_brings_the_advice_to_empty_directories() {
    let advises = |hashes: [Option<&str>; 3], no_majority_at| {
        let text = text(|facts| {
            facts.reports[0].no_majority_at = no_majority_at;
            for (member, hash) in facts.cluster.servers.iter_mut().zip(hashes) {
                member.server.state_hash = hash.map(str::to_owned);
            }
        });
        assert!(text.contains("[hashes_differ]"), "{text}");
        text.contains("empty directories")
    };
    assert!(!advises([Some("a"), Some("b"), Some("a")], None));
    assert!(!advises([Some("a"), Some("b"), None], None));
    assert!(advises([Some("a"), Some("b"), Some("c")], None));
    assert!(advises([Some("a"), None, None], Some(3)));
    let converging = text(|facts| (facts.version.version, facts.reports[0].no_majority_at) = (1, Some(3)));
    assert!(!converging.contains("empty directories"));
}

#[test]
fn no_return_is_offered_to_a_program_from_before_the_conversion() {
    let upgraded_from = |version| {
        text(|facts| (facts.version.version, facts.version.pending) = (version, vec!["more".to_owned()]))
    };
    assert!(!upgraded_from(1).contains("return"));
    assert!(upgraded_from(2).contains("you can return"));
}
