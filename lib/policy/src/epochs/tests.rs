//! The cases that the model leaves out.

use super::server::RENEWAL;
use super::*;

/// Empty peers with `--restore-mode auto`.
pub(super) fn peers(name: &str) -> Challenger {
    Challenger {
        cluster: name.to_owned(),
        names: vec![name.to_owned()],
        purpose: Purpose::Restore { is_doubtful: false },
        confirmation: None,
        asks: false,
        time_ms: 0,
    }
}

fn poll(last: &Epoch, contents: Contents, cluster: &str, server: &Server) -> Step {
    let seen = Observation { location: "here".to_owned(), last: last.clone(), contents };
    Locations::new(cluster, "", "here", &[]).decide(&seen, server)
}

fn owed(last: &Epoch, cluster: &str, server: &Server) -> Option<Epoch> {
    match poll(last, Contents::default(), cluster, server) {
        Step::Create(next) => Some(next),
        Step::Idle | Step::Stop => None,
    }
}

/// The epoch that the primary of this cluster owes.
pub(super) fn answer(last: &Epoch, cluster: &str) -> Option<Epoch> {
    owed(last, cluster, &Server { is_primary: true, ..Server::default() })
}

fn first() -> Epoch {
    answer(&Epoch::assumed("x"), "x").unwrap()
}

/// Decides as if any open challenge had been open for long enough.
fn decide(last: &Epoch, challenger: &Challenger) -> Decision {
    let trail = Trail::new("here", last.clone(), None);
    let mut watch = Stopwatch::default();
    watch.note(&challenger.decide(&trail, None), Duration::ZERO);
    challenger.decide(&trail, watch.waited(SHORT_WAIT, SHORT_WAIT))
}

#[track_caller]
fn next(last: &Epoch, challenger: &Challenger) -> Epoch {
    match decide(last, challenger).action {
        Action::Challenge(next) | Action::Replace(next) => next,
        action => panic!("{action:?}"),
    }
}

#[test]
fn a_cluster_that_never_created_an_epoch_is_not_listed_as_former() {
    let replaced = next(&next(&Epoch::assumed("old"), &peers("new")), &peers("new"));
    assert_eq!((&*replaced.owner, replaced.has_replaced("old")), ("new", false));
}

#[test]
fn only_the_primary_renews_an_epoch_or_changes_the_mode() {
    for is_primary in [true, false] {
        let owner = Server { is_primary, ..Server::default() };
        assert_eq!(owed(&first(), "x", &owner), None);
        let late = Server { time_ms: RENEWAL.as_millis() as u64, ..owner.clone() };
        for changed in [late, Server { asks: true, ..owner }] {
            assert_eq!(owed(&first(), "x", &changed).is_some(), is_primary);
        }
    }
    let challenge = Epoch { asks: true, ..next(&first(), &peers("y")) };
    assert!(owed(&challenge, "x", &Server::default()).unwrap().asks, "a follower with auto keeps the mode");
}

#[test]
fn peers_that_crash_after_their_epoch_need_no_second_confirmation_until_their_cluster_has_run() {
    let site = Challenger { asks: true, confirmation: Some(first().confirmation("here")), ..peers("y") };
    let won = next(&next(&first(), &site), &site);
    let restarted = Challenger { cluster: "z".to_owned(), ..site.clone() };
    assert_eq!(next(&next(&won, &restarted), &restarted).former, ["x", "y"]);
    assert_eq!(decide(&answer(&won, "y").unwrap(), &restarted).action, Action::Ask);
    let after_next_loss = Challenger { names: vec!["other disks".to_owned()], ..restarted };
    assert_eq!(decide(&won, &after_next_loss).action, Action::Ask);
}

#[test]
fn a_cluster_voids_a_confirmation_of_its_own_loss_that_is_left_in_its_settings() {
    let confirmation = Some(first().confirmation("here"));
    let server = Server { confirmation: confirmation.clone(), ..Server::default() };
    let last = owed(&first(), "x", &server).unwrap();
    assert_eq!(owed(&last, "x", &server), None);
    assert_eq!(decide(&last, &Challenger { asks: true, confirmation, ..peers("y") }).action, Action::Ask);
}

#[test]
fn a_location_that_the_owner_has_left_needs_a_confirmation_until_it_returns() {
    let left = first().left(&Server::default(), "there");
    let challenged = next(&left, &Challenger { confirmation: Some(left.confirmation("here")), ..peers("y") });
    for last in [&left, &challenged] {
        assert_eq!(decide(last, &peers("z")).action, Action::Ask);
    }
    assert_eq!(next(&answer(&left, "x").unwrap(), &peers("z")).kind, Kind::Challenge);
}

#[test]
fn an_old_backup_does_not_lead_to_a_location_that_the_owner_has_left() {
    let mut trail = Trail::new("here", first(), Some("old"));
    trail.add(trail.unread().unwrap(), Some(first().read_in("old").left(&Server::default(), "here")));
    assert_eq!((trail.unread(), &*peers("y").decide(&trail, None).location), (None, "here"));
}

#[test]
fn a_record_stops_only_a_cluster_that_has_written_there_and_that_no_epoch_names() {
    for (last, has_own_folders, stops) in
        [(Epoch::assumed("x"), true, true), (Epoch::assumed("x"), false, false), (first(), true, false)]
    {
        let contents = Contents { has_own_folders, ancestor: None, recorded_successor: Some("y".to_owned()) };
        assert_eq!(poll(&last, contents, "x", &Server::default()) == Step::Stop, stops, "{last:?}");
    }
}

#[test]
fn an_empty_mount_point_is_no_fence() {
    let unfenced = vec!["here".to_owned()];
    let server = Server { replaced: vec!["x".to_owned()], unfenced: unfenced.clone(), ..Server::default() };
    let mut locations = Locations::new("y", "", "here", &unfenced);
    let settle = |locations: &mut Locations, last| {
        let mut seen = Observation { location: "here".to_owned(), last, contents: Contents::default() };
        while let Step::Create(next) = locations.decide(&seen, &server) {
            seen.last = next;
        }
        seen.last
    };
    let own = settle(&mut locations, Epoch::assumed("y"));
    assert!(!locations.has_fenced(&unfenced));
    locations.move_to("there");
    settle(&mut locations, own);
    assert!(!locations.has_fenced(&unfenced));
    assert!(settle(&mut locations, first()).has_replaced("x") && locations.has_fenced(&unfenced));
}

#[test]
fn an_epoch_stays_small_however_many_sites_are_answered() {
    let mut last = first();
    for site in 0..300 {
        last = answer(&next(&last, &peers(&site.to_string())), "x").unwrap();
    }
    assert_eq!((last.refused.len(), &*last.refused[127]), (128, "299"));
}

#[test]
fn an_answer_restarts_the_stopwatch_and_a_second_challenger_does_not() {
    let at = Duration::from_secs;
    let waiting = |last: &Epoch, name| peers(name).decide(&Trail::new("here", last.clone(), None), None);
    let opened = next(&first(), &peers("y"));
    let joined = next(&opened, &peers("z"));
    let mut watch = Stopwatch::default();
    watch.note(&waiting(&opened, "y"), at(1));
    watch.note(&waiting(&joined, "y"), at(5));
    assert_eq!([6, 7].map(|now| watch.waited(SHORT_WAIT, at(now)).is_some()), [false, true]);
    watch.note(&waiting(&next(&answer(&joined, "x").unwrap(), &peers("w")), "w"), at(8));
    assert_eq!(watch.waited(SHORT_WAIT, at(9)), None);
}

#[test]
fn a_confirmation_needs_a_whole_id_and_an_epoch() {
    let id = "0f".repeat(16);
    assert_eq!(
        format!("{}:7", id.to_uppercase()).parse(),
        Ok(Confirmation { cluster: id.clone(), number: 7 })
    );
    for text in ["", "ID", "ID:", "0f0f:7", "ID:-1", "ID:7:8", "ID:18446744073709551616"] {
        assert!(text.replace("ID", &id).parse::<Confirmation>().is_err(), "{text}");
    }
}
