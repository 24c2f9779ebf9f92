use quorate_api::dev::ProcessState;
use quorate_api::events::{ClusterEvent, EventKind};
use quorate_api::lfd::HealthChange;
use quorate_api::view::Health;
use serde_json::{from_value, json};

use super::sample::{Sample, Server};
use super::screen::render;
use super::story::Story;
use crate::dev::name::Name;

fn server(name: Name) -> Server {
    let status = json!({
        "role": "backup", "state": "alive", "revision": 12_345_678, "state_hash": "c".repeat(32),
        "flushed": 12_345_000, "checkpoint": {"number": 7, "revision": 12_345_000, "state_hash": ""},
    });
    let lfd = json!({
        "name": "", "gfd": "", "restart": "always", "heartbeats": 345_600, "answered": 345_600,
        "gfd_heartbeat": 345_600, "gfd_silent_ms": 1,
        "server": {"lfd": "", "lfd_url": "", "order": [0, 0], "name": "", "url": "", "state": "alive",
                   "incarnation": 1, "held": false},
    });
    Server {
        name,
        process: ProcessState::Running,
        status: from_value(status).unwrap(),
        counter: Some(12_000_000),
        lfd: from_value(lfd).unwrap(),
    }
}

/// The largest cluster, after a busy day.
fn sample(time_ms: u64) -> Sample {
    let cluster = from_value(json!({"cluster_id": "a", "mode": "active"})).unwrap();
    let servers = Name::all().filter(|name| name.is_server()).map(server).collect();
    Sample { time_ms, is_managed: true, cluster, servers, ..Sample::default() }
}

fn event(time_ms: u64, kind: EventKind) -> ClusterEvent {
    ClusterEvent::new(time_ms.to_string(), time_ms, kind, "S1".to_owned(), "why ".repeat(30))
}

fn advance(story: &mut Story, sample: Sample) -> Vec<String> {
    story.advance(sample).into_iter().map(|line| line.text).collect()
}

#[test]
fn a_quiet_cluster_prints_only_its_pulse() {
    let mut story = Story::default();
    story.advance(sample(10_000));
    let minute = (1..=240).flat_map(|poll| advance(&mut story, sample(10_000 + poll * 250)));
    let lines = Vec::from_iter(minute);
    assert_eq!(lines.len(), 12, "{lines:?}");
    assert!(lines.iter().all(|line| line.contains("S9 345600/345600")), "{lines:?}");
}

#[test]
fn a_change_of_membership_names_the_heartbeat_before_it_if_that_fits() {
    let mut sample = sample(100);
    sample.servers[0].lfd.as_mut().unwrap().changes = vec![
        HealthChange::new(10, Health::Dead, 41, false),
        HealthChange::new(30, Health::Alive, 77, false),
        HealthChange::new(60, Health::Dead, 99, true),
    ];
    sample.events = vec![
        event(20, EventKind::Replaced),
        event(40, EventKind::Promoted),
        event(50, EventKind::Demoted),
        event(70, EventKind::Removed),
    ];
    let lines = advance(&mut Story::default(), sample);
    let heartbeat = |kind: &str| {
        let line = lines.iter().find(|line| line.contains(kind)).unwrap();
        line.split(' ').find_map(|word| word.parse::<u64>().ok())
    };
    assert_eq!(
        ["replaced", "promoted", "demoted", "removed"].map(heartbeat),
        [Some(42), Some(77), None, Some(99)]
    );
}

#[test]
fn an_outage_repeats_no_event_and_a_new_cluster_loses_none() {
    let mut story = Story::default();
    let mut elections =
        |sample| advance(&mut story, sample).iter().filter(|line| line.contains("elected")).count();
    let mut led = Sample { events: vec![event(1, EventKind::Elected)], ..sample(2) };
    assert_eq!([led.clone(), Sample::default(), led.clone()].map(&mut elections), [1, 0, 0]);
    led.cluster.as_mut().unwrap().cluster_id = Some("b".to_owned());
    assert_eq!(elections(led), 1);
}

#[test]
fn the_screen_fits_each_size_and_shows_users_text_as_text() {
    let mut sample = sample(100);
    sample.events = (1..60).map(|time| event(time, EventKind::Elected)).collect();
    sample.delta =
        from_value(json!({"service": "register", "command": "\u{9b}2J\u{202e}漢".repeat(99)})).unwrap();
    let mut story = Story::default();
    assert!(advance(&mut story, sample).iter().all(|line| line.is_ascii() && line.len() <= 200));
    for (columns, rows) in [(80, 23), (40, 60), (1, 1), (0, 99), (65_535, 65_535)] {
        let lines = render(&story, columns, rows);
        assert!(
            lines.len() <= rows && lines.iter().all(|line| line.chars().count() <= columns),
            "{lines:#?}"
        );
    }
    let lines = render(&story, 80, 23);
    assert_eq!(lines.iter().filter(|line| line.ends_with(" 12345000")).count(), 11, "{lines:#?}");
}
