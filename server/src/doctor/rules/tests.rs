//! scripts/scenarios/doctor.sh causes the findings. These tests check exact limits, and the advice.

use quorate_api::checkup::Link;
use quorate_api::cluster::{AbsentServer, MemberStatus};
use quorate_api::dev::{DevAction, DevCommand, DevProcess, ProcessState};
use quorate_api::nodes::{Detectors, Node};
use quorate_api::status::ServerStatus;
use quorate_api::view::{Health, Viewed};
use quorate_cluster::transport::tls::WITHOUT_DATA;
use serde_json::json;

use super::*;
use crate::doctor::Silence;

const NAMES: [&str; 3] = ["S1", "S2", "S3"];

fn findings(change: impl FnOnce(&mut Facts)) -> Vec<Finding> {
    let mut facts = Facts::default();
    (facts.cluster.primary, facts.cluster.settled) = (Some("S1".to_owned()), Some(true));
    facts.version.version = OLDEST_SERVED;
    facts.backups.age_ms = Some(3 * 3_600_000);
    for name in NAMES.map(str::to_owned) {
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
    (report.data_memory_bytes, report.data_memory_limit_bytes) = (Some(799), Some(1_000));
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
fn a_node_that_has_not_published_its_detectors_gets_the_commands_for_nodes() {
    let with_name = |name: Option<&str>| {
        let all = findings(|facts| {
            facts.backups.age_ms = None;
            (facts.data, facts.server) = (Some("d1".into()), name.map(str::to_owned));
        });
        all.into_iter().find(|finding| finding.code == "no_backup").unwrap().fix
    };
    assert!(with_name(Some("S1")).contains("--to DEST --data d1`"));
    assert!(with_name(None).contains("--to DEST`"), "the directory of a separate server has no node");
}

#[test]
fn a_finding_appears_only_beyond_its_limit() {
    assert!(codes(|_| ()).is_empty());
    assert!(text(|facts| facts.backups.every_ms = Some(3_600_000)).contains("[no_backup]"));
    assert_eq!(codes(|it| it.checkup.inodes_free = Some(999)), ["low_resources"]);
    assert_eq!(codes(|it| it.checkup.links[0].round_trip_us = Some(1_001_000)), ["timeouts"]);
    assert_eq!(codes(|it| it.checkup.links[0].round_trip_us = Some(600_000)), [""; 0]);
    assert_eq!(codes(|it| it.checkup.links[0].round_trip_us = Some(1_000)), ["clock_offset"]);
    assert_eq!(codes(|it| it.memory_bytes = Some(500)), ["low_memory"]);
    assert_eq!(codes(|it| it.health_causes = vec!["slow_reads".to_owned()]), ["unhealthy"]);
    assert!(codes(|it| it.health_causes = vec!["witness".to_owned()]).is_empty());
    assert_eq!(codes(|it| it.state_bytes = Some(800)), ["state_size"]);
    assert_eq!(codes(|it| it.data_memory_bytes = Some(800)), ["data_memory"]);
    for left in [14 * 24 * 3_600 - 1, 0, -1] {
        assert_eq!(codes(|it| it.http_certificate_secs = Some(left)), ["http_certificate"]);
    }
}

/// Returns the only finding of three nodes that are not settled, as S1 sees them.
fn among_nodes(change: impl FnOnce(&mut Facts)) -> Finding {
    let [finding] = <[_; 1]>::try_from(all_among_nodes(change)).unwrap();
    finding
}

fn all_among_nodes(change: impl FnOnce(&mut Facts)) -> Vec<Finding> {
    findings(|facts| {
        let seen = |name: &str| {
            json!({"name": name, "lfd": "L", "lfd_url": "http://l", "url": "http://s", "state": "alive",
                "incarnation": 3, "held": false, "lfd_silent": false, "since_ms": 9,
                "origin": {"host": "h", "boot": "b", "dir": format!("/{name}")}})
        };
        facts.cluster.view =
            serde_json::from_value(json!({"revision": 7, "members": NAMES.map(seen)})).unwrap();
        facts.nodes.push(Node::default());
        facts.nodes[0].detectors = Some(Detectors::default());
        let report = |name: &str| {
            let mut report = facts.reports[0].clone();
            let others = NAMES.into_iter().filter(|other| *other != name);
            report.checkup.links = others.map(|to| Link { name: to.to_owned(), ..Link::default() }).collect();
            report.checkup.name = name.to_owned();
            report
        };
        facts.reports = NAMES.map(report).into();
        (facts.server, facts.cluster.settled) = (Some("S1".to_owned()), Some(false));
        facts.cluster.settings.insert("target-size".to_owned(), "3".to_owned());
        change(facts);
    })
}

fn seen(facts: &mut Facts, server: usize) -> &mut Viewed {
    &mut facts.cluster.view.as_mut().unwrap().members[server]
}

fn cut_off(facts: &mut Facts, server: usize) {
    for Checkup { name, links, .. } in facts.reports.iter_mut().map(|report| &mut report.checkup) {
        for link in links.iter_mut().filter(|link| [&**name, &*link.name].contains(&NAMES[server])) {
            link.error = Some("timed out".to_owned());
        }
    }
}

fn crash(facts: &mut Facts, server: usize) {
    cut_off(facts, server);
    facts.reports.retain(|report| report.checkup.name != NAMES[server]);
    let member = &mut facts.cluster.servers[server];
    (member.server.revision, member.reason) = (None, Some("timed out".to_owned()));
    seen(facts, server).state = Health::Dead;
}

fn power_off(facts: &mut Facts, server: usize) {
    crash(facts, server);
    seen(facts, server).lfd_silent = true;
}

#[test]
fn each_fault_of_a_machine_gives_one_finding_with_its_name_and_its_command() {
    let check = |code: &str, command: &str, fault: fn(&mut Facts)| {
        let found = among_nodes(fault);
        assert!(found.code == code && found.title.contains("S3") && !found.title.contains("S2"), "{found}");
        assert!(found.commands[0].starts_with(command), "{found}");
        found.fix.contains("`quorate cluster remove S3 --data /S1`")
    };
    assert!(check("unreachable", "quorate node --data /S3", |facts| power_off(facts, 2)));
    let offers_removal = [
        check("unreachable", "quorate node --data /S3", |facts| {
            power_off(facts, 2);
            (facts.cluster.primary, facts.manager_error) = (Some("S3".to_owned()), Some("silent".to_owned()));
        }),
        check("unreachable", "df -h /S3", |facts| crash(facts, 2)),
        check("unreachable", "rm /S3/held", |facts| {
            crash(facts, 2);
            seen(facts, 2).held = true;
        }),
        check("unreachable", "nc -vz -w 2 ::1 9001", |facts| {
            cut_off(facts, 2);
            facts.cluster.servers[2].server.peer = Some("[::1]:9001".to_owned());
        }),
        check("no_detector", "quorate node --data /S3", |facts| {
            (seen(facts, 2).lfd_silent, facts.reports[2].checkup.managers) = (true, None);
        }),
        check("low_resources", "df -h /S3", |facts| {
            let (checkup, error) = (&mut facts.reports[2].checkup, Some("no space".to_owned()));
            (checkup.disk_free, checkup.disk_reserve, checkup.certificate_secs) = (Some(0), 1, Some(1));
            (checkup.disk_error, checkup.backup_error) = (error.clone(), error.clone());
            facts.cluster.servers[2].reason = error;
        }),
    ];
    assert!(!offers_removal.contains(&true), "{offers_removal:?}");
}

/// Puts a disk of another cluster into a machine.
fn swap_disk(facts: &mut Facts, server: usize) {
    crash(facts, server);
    let seen = seen(facts, server);
    let replica = json!({"node_id": 3, "cluster_id": "other", "standing": "member"});
    (seen.state, seen.replica) = (Health::Alive, serde_json::from_value(replica).unwrap());
}

#[test]
fn disks_of_another_cluster_are_one_finding_that_does_not_blame_the_network() {
    for (servers, code) in [(&[2][..], "unreachable"), (&[1, 2], "no_primary")] {
        let found = among_nodes(|facts| {
            servers.iter().for_each(|server| swap_disk(facts, *server));
            facts.cluster.primary.take_if(|_| servers.len() > 1);
        });
        assert!(found.code == code && found.fix.contains("choose the cluster to keep"), "{found}");
        assert!(found.evidence.contains(&"S3 has a replica of cluster other".to_owned()), "{found}");
        assert!(found.commands.is_empty() && !found.fix.contains("network"), "{found}");
    }
}

#[test]
fn a_failed_look_up_is_the_cause_only_of_what_it_breaks() {
    for (error, code, severity) in [
        (None, "dns", Severity::Warning),
        (Some("s3:9001: cannot resolve s3: no name server has answered"), "dns", Severity::Error),
        (Some("timed out"), "unreachable", Severity::Error),
    ] {
        let found = among_nodes(|facts| {
            facts.reports[1].dns_errors.insert("S3".to_owned(), "no such name".to_owned());
            facts.reports[1].checkup.links[1].error = error.map(str::to_owned);
        });
        assert_eq!((&*found.code, found.severity), (code, severity));
    }
}

#[test]
fn a_full_state_is_one_error() {
    let found = among_nodes(|facts| {
        (facts.reports[0].state_bytes, facts.cluster.missing) = (Some(1_330), vec![STATE_FULL.to_owned()]);
    });
    assert_eq!((&*found.code, found.severity), ("state_size", Severity::Error));
}

fn refuse_a_snapshot(facts: &mut Facts) {
    let (member, checkup) = (&mut facts.cluster.servers[2], &mut facts.reports[2].checkup);
    (member.server.revision, member.reason) = (Some(1), Some("behind".to_owned()));
    (checkup.disk_free, checkup.disk_reserve) = (Some(300 << 20), 256 << 20);
}

#[test]
fn a_joining_server_without_room_for_a_snapshot_is_one_finding() {
    let found = among_nodes(|facts| {
        refuse_a_snapshot(facts);
        facts.cluster.membership.voters = vec!["S1".to_owned()];
        facts.cluster.settings.clear();
        facts.cluster.view.as_mut().unwrap().members.pop();
    });
    assert_eq!((&*found.code, found.severity), ("low_resources", Severity::Error));
}

#[test]
fn a_primary_that_waits_for_faulty_voters_is_no_finding_and_no_fix_needs_a_commit() {
    let found = all_among_nodes(|facts| {
        refuse_a_snapshot(facts);
        power_off(facts, 1);
        facts.cluster.servers[0].reason = Some("cannot commit".to_owned());
    });
    assert_eq!(Vec::from_iter(found.iter().map(|found| &found.code)), ["unreachable", "low_resources"]);
    assert!(!found[0].fix.contains("`quorate"), "{}", found[0]);
}

#[test]
fn a_voter_without_room_stops_the_writes_only_if_the_majority_needs_it() {
    let fill: fn(&mut Facts) = |facts| facts.cluster.servers[2].server.disk_low = Some(true);
    let title = |kind: Kind| kind.about(&["S3"], [String::new()]).unwrap().title;
    for (fault, spared, needed) in [
        (fill, finding::FULL_DISK, finding::NO_ROOM_TO_WRITE),
        (refuse_a_snapshot, finding::NO_ROOM_TO_CATCH_UP, finding::NO_ROOM_TO_COMMIT),
    ] {
        assert_eq!(among_nodes(fault).title, title(spared));
        let found = all_among_nodes(|facts| {
            fault(facts);
            power_off(facts, 1);
        });
        assert_eq!(found[1].title, title(needed));
    }
}

#[test]
fn the_command_for_a_lack_of_inodes_shows_them() {
    let found = among_nodes(|facts| {
        let checkup = &mut facts.reports[2].checkup;
        (checkup.disk_free, checkup.inodes_free) = (Some(1 << 40), Some(0));
    });
    assert_eq!(found.commands, ["df -h --output=avail,iavail /S3  # on S3"]);
}

#[test]
fn a_lost_majority_is_one_finding_whose_commands_need_no_majority() {
    let outage = |second: fn(&mut Facts, usize), primary: Option<&str>| {
        let found = among_nodes(|facts| {
            second(facts, 1);
            power_off(facts, 2);
            (facts.cluster.primary, facts.backups.age_ms) = (primary.map(str::to_owned), None);
        });
        assert!(found.code == "no_primary" && found.title.contains("S2 and S3"), "{found}");
        assert!(found.commands.len() == 2 && !found.fix.contains("remove") && !found.fix.contains("token"));
        found.fix.contains("recover plan")
    };
    assert!(outage(power_off, None) && outage(power_off, Some("S1")));
    assert!(!outage(crash, None), "two machines are up");
}

#[test]
fn a_voter_is_not_the_only_survivor_while_a_learner_has_data() {
    let advice = |has_learner: bool| {
        let found = all_among_nodes(|facts| {
            (1..3).for_each(|server| power_off(facts, server));
            for link in &mut facts.reports[0].checkup.links {
                link.error = Some(WITHOUT_DATA.to_owned());
            }
            (facts.cluster.primary, facts.backups.age_ms) = (None, None);
            let mut learner = facts.cluster.servers[0].clone();
            (learner.server.name, learner.voter) = ("S4".to_owned(), Some(false));
            facts.cluster.servers.extend(has_learner.then_some(learner));
        });
        found.into_iter().find(|finding| finding.code == "no_primary").unwrap().fix
    };
    assert!(advice(false).contains("Only S1 has data"), "{}", advice(false));
    assert!(advice(true).contains("recover plan"), "{}", advice(true));
}

#[test]
fn a_machine_that_was_replaced_is_a_warning_until_it_is_retired() {
    let found = among_nodes(|facts| {
        facts.absent.push(AbsentServer::default());
        (facts.absent[0].name, facts.cluster.settled) = ("S4".to_owned(), Some(true));
    });
    assert!(found.severity == Severity::Warning && found.fix.contains("cluster remove S4"), "{found}");
}

#[test]
fn a_separate_server_that_is_held_down_is_started_through_its_detector() {
    let found = among_nodes(|facts| {
        crash(facts, 2);
        (seen(facts, 2).held, facts.nodes) = (true, Vec::new());
    });
    assert!(found.fix.contains("/v1/launch to http://l"), "{found}");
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
    assert!(text.contains("S2: no manager") && text.contains("quorate node"), "{text}");
    assert!(!text.contains("quorate rm --listen"), "{text}");
}

#[test]
fn a_dev_cluster_gets_the_commands_that_bring_its_processes_back() {
    let process = |name: &str, state, action: DevAction| {
        let mut process = DevProcess::new(name, "", state);
        process.actions.push(DevCommand::new(action.clone(), format!("dev {} {name}", action.as_str())));
        process
    };
    let advice = |processes| {
        among_nodes(|facts| {
            crash(facts, 1);
            facts.dev = Some(processes);
        })
        .to_string()
    };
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
        assert!(text.contains("set-aside/node-*"), "an old replica may be what fills the disk: {text}");
    }
}

#[test]
fn only_a_server_that_answers_nobody_may_be_removed() {
    let silent = |revision| {
        text(|facts| {
            facts.silent.push(Silence { server: "S2".to_owned(), evidence: "no measurements".to_owned() });
            facts.cluster.servers[1].server.revision = revision;
        })
    };
    assert!(!silent(Some(7)).contains("remove"));
    assert!(silent(None).contains("cluster remove"));
}

#[test]
fn a_member_without_a_checkup_gets_a_test_of_its_client_port() {
    let advice = text(|facts| {
        facts.silent.push(Silence { server: "S2".to_owned(), evidence: "no measurements".to_owned() });
        facts.cluster.servers[1].server.url = Some("https://db2:8001".to_owned());
    });
    assert!(advice.contains("nc -vz -w 2 db2 8001"), "{advice}");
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
    let converging =
        findings(|facts| (facts.version.version, facts.reports[0].no_majority_at) = (1, Some(3)));
    let codes = Vec::from_iter(converging.iter().map(|finding| finding.code.as_str()));
    assert_eq!(codes, ["hashes_differ", "not_finalized"]);
    assert!(!converging[0].to_string().contains("empty directories"));
}

#[test]
fn no_return_is_offered_to_a_cluster_that_serves_no_clients() {
    let upgraded_from = |version| {
        text(|facts| (facts.version.version, facts.version.pending) = (version, vec!["more".to_owned()]))
    };
    assert!(upgraded_from(6).contains("serves no clients") && !upgraded_from(6).contains("return"));
    assert!(upgraded_from(7).contains("you can return"));
}

#[test]
fn a_witness_beside_four_voters_is_reported() {
    let said = text(|facts| {
        facts.cluster.membership.voters.push("S4".to_owned());
        facts.cluster.settings.insert("target-size".to_owned(), "4".to_owned());
        facts.cluster.servers[2].server.role = Some(Role::Witness);
    });
    assert!(said.contains("idle_witness"), "{said}");
}

#[test]
fn damaged_tables_are_an_error_and_no_slow_disk() {
    let [found] = &findings(|facts| facts.reports[0].damage = Some("a checksum fails".to_owned()))[..] else {
        panic!("not one finding")
    };
    assert_eq!((&*found.code, &found.severity), ("damaged", &Severity::Error));
}

#[test]
fn wasted_memory_needs_a_restart_and_no_deletion() {
    for is_wasted in [true, false] {
        let all = findings(|facts| {
            facts.cluster.missing.push(MEMORY_FULL.to_owned());
            facts.reports[0].memory_bytes = Some(950);
            facts.reports[0].memory_is_wasted = is_wasted;
        });
        assert_eq!(all[0].code, "data_memory");
        assert_eq!(
            all.iter().any(|found| found.fix.to_lowercase().contains("delete")),
            !is_wasted,
            "{all:?}"
        );
    }
}
