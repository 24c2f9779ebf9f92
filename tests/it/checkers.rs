//! The checkers of the harness accept good histories, and reject bad ones.

use quorate_harness::checkers::{Guarded, Tally};
use quorate_harness::linearizable::{Action, Step, is_linearizable};

fn add_5(called: u64, returned: u64, found: i64) -> Step<i64> {
    Step { action: Action::Update(i64::wrapping_add, 5), ..get(called, returned, found) }
}

fn get(called: u64, returned: u64, found: i64) -> Step<i64> {
    Step { called, returned: Some(returned), found: Some(found), action: Action::Read }
}

#[test]
fn one_order_must_explain_all_replies() {
    assert!(is_linearizable(&[add_5(0, 9, 5), add_5(1, 8, 0), get(2, 7, 5)]));
    assert!(!is_linearizable(&[add_5(0, 1, 0), get(2, 3, 0)]), "an add is lost");
    assert!(!is_linearizable(&[add_5(0, 1, 0), get(2, 3, 10)]), "an add is applied twice");
    assert!(!is_linearizable(&[add_5(0, 9, 0), add_5(0, 9, 0)]), "two adds get the same reply");
    assert!(!is_linearizable(&[add_5(0, 9, 0), get(1, 2, 5), get(3, 4, 0)]), "a read goes back in time");
}

#[test]
fn an_unknown_write_takes_effect_at_most_once() {
    let unknown = Step { returned: None, found: None, ..add_5(0, 0, 0) };
    assert_eq!([0, 5, 10].map(|value| is_linearizable(&[unknown, get(8, 9, value)])), [true, true, false]);
}

#[test]
fn a_tally_skips_one_value_for_each_unknown_add() {
    let passes = |replies: [i64; 3]| {
        let mut tally = Tally::default();
        tally.unknown += 1;
        replies.into_iter().all(|reply| tally.check(1, reply).is_ok())
    };
    assert_eq!([[1, 2, 3], [1, 3, 4], [1, 3, 5], [1, 2, 2]].map(passes), [true, true, false, false]);
}

#[test]
fn holders_do_not_overlap_and_fences_grow() {
    let passes = |last| {
        let mut resource = Guarded::default();
        ["enter 1", "work 1", "enter 2", last].into_iter().all(|line| resource.check(line).is_ok())
    };
    assert_eq!(["work 2", "enter 3", "work 1", "enter 2"].map(passes), [true, true, false, false]);
}
