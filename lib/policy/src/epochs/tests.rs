//! The cases that the model leaves out.

use super::*;

fn peers(name: &str) -> Party {
    let names = vec![name.to_owned()];
    Party { cluster: name.to_owned(), names, mandate: Mandate::Automatic, ..Party::default() }
}

fn server(name: &str, is_primary: bool) -> Party {
    Party { server: Some(Server { is_primary, lost: None }), ..peers(name) }
}

#[track_caller]
fn next(last: &Epoch, party: &Party) -> Epoch {
    match decide(last, party, Some(last.settled)) {
        Step::Create(next) => next,
        step => panic!("{step:?}"),
    }
}

#[test]
fn a_cluster_that_never_created_an_epoch_is_not_listed_as_former() {
    let replaced = next(&next(&Epoch::assumed("old"), &peers("new")), &peers("new"));
    assert_eq!((&*replaced.owner, replaced.has_replaced("old")), ("new", false));
}

#[test]
fn only_the_primary_renews_an_epoch_or_changes_the_mode() {
    let first = next(&Epoch::assumed("x"), &server("x", false));
    for is_primary in [true, false] {
        let owner = server("x", is_primary);
        assert_eq!(decide(&first, &owner, None), Step::Own);
        let late = Party { time_ms: RENEWAL.as_millis() as u64, ..owner.clone() };
        for changed in [late, Party { asks: true, ..owner }] {
            assert_eq!(decide(&first, &changed, None) != Step::Own, is_primary);
        }
    }
    let challenge = Epoch { asks: true, ..next(&first, &peers("y")) };
    assert!(next(&challenge, &server("x", false)).asks, "a follower with the bare flag keeps the mode");
}

#[test]
fn peers_that_crash_after_their_victory_challenge_again_with_the_same_word() {
    let first = next(&Epoch::assumed("x"), &server("x", true));
    let site = Party { asks: true, word: Some(first.word()), ..peers("y") };
    let won = next(&next(&first, &site), &site);
    let restarted = Party { cluster: "z".to_owned(), ..site.clone() };
    assert_eq!(next(&next(&won, &restarted), &restarted).former, ["x", "y"]);
    let after_next_loss = Party { names: vec!["other disks".to_owned()], ..restarted };
    assert_eq!(decide(&won, &after_next_loss, None), Step::Ask(won.word()));
}

#[test]
fn a_home_that_the_owner_has_left_needs_a_word_until_it_returns() {
    let owner = server("x", true);
    let left = next(&Epoch::assumed("x"), &owner).left(&owner);
    let challenged = next(&left, &Party { word: Some(left.word()), ..peers("y") });
    for last in [&left, &challenged] {
        assert_eq!(decide(last, &peers("z"), None), Step::Ask(left.word()));
    }
    assert_eq!(next(&next(&left, &owner), &peers("z")).kind, Kind::Challenge);
}

#[test]
fn an_epoch_stays_small_however_many_sites_are_answered() {
    let mut last = next(&Epoch::assumed("x"), &server("x", true));
    for site in 0..300 {
        last = next(&next(&last, &peers(&site.to_string())), &server("x", true));
    }
    assert_eq!((last.refused.len(), &*last.refused[127]), (128, "299"));
}

#[test]
fn an_answer_restarts_the_stopwatch_and_a_second_challenger_does_not() {
    let at = Duration::from_secs;
    let first = next(&Epoch::assumed("x"), &peers("y"));
    let second = next(&first, &peers("z"));
    let mut watch = Stopwatch::default();
    watch.note(&first, at(1));
    watch.note(&second, at(5));
    assert_eq!([6, 7].map(|now| watch.waited(SHORT_WAIT, at(now))), [None, Some(0)]);
    watch.note(&next(&next(&second, &server("x", true)), &peers("w")), at(8));
    assert_eq!(watch.waited(SHORT_WAIT, at(9)), None);
}

#[test]
fn a_word_needs_a_whole_id_and_an_epoch() {
    let id = "0f".repeat(16);
    assert_eq!(format!("{}:0", id.to_uppercase()).parse(), Ok(Epoch::assumed(&id).word()));
    for text in ["", "ID", "ID:", "0f0f:7", "ID:-1", "ID:7:8", "ID:18446744073709551616"] {
        assert!(text.replace("ID", &id).parse::<Word>().is_err(), "{text}");
    }
}
