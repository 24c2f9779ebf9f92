//! Scenarios with a second location: a change of the destination, or a mirror that lags.

use super::search::Action::{Confirm, CutOff, Replicate, RestoreFrom, Schedule};
use super::search::{NO_OUTAGE, NO_SPLIT, Scenario, UNANSWERED};
use super::world::{FIRST, MIRROR, ORIGINAL, Origin, SECOND};
use super::{Limit, Rule, Without};

const MOVE: Scenario = Scenario {
    name: "moves, and a restore",
    sites: &[(Origin::Original, None), (Origin::Restore, Some(FIRST))],
    mishaps: &[
        Schedule(SECOND),
        Schedule(FIRST),
        RestoreFrom(SECOND),
        CutOff(FIRST),
        CutOff(SECOND),
        Confirm,
    ],
    max_mishaps: 3,
    periods: 0,
    goal: |world| world.is_in_charge(1, SECOND) && !world.sites[ORIGINAL].serves(),
};

const TWO_RESTORES: Scenario = Scenario {
    name: "a move, and a restore from each location",
    sites: &[(Origin::Original, None), (Origin::Restore, Some(FIRST)), (Origin::Restore, Some(SECOND))],
    mishaps: &[Schedule(SECOND), CutOff(FIRST), CutOff(SECOND)],
    max_mishaps: 2,
    periods: 0,
    goal: |world| world.is_in_charge(2, SECOND),
};

const MANUAL: Scenario = Scenario {
    name: "moves, and a manual restore",
    sites: &[(Origin::Original, None), (Origin::Manual, None)],
    mishaps: &[Schedule(SECOND), Schedule(FIRST), CutOff(FIRST), CutOff(SECOND)],
    max_mishaps: 3,
    ..MOVE
};

const RECOVERY: Scenario = Scenario {
    name: "moves, and a recovery",
    sites: &[(Origin::Original, None), (Origin::Recovery, None)],
    mishaps: &[Schedule(SECOND), Schedule(FIRST), CutOff(FIRST)],
    max_mishaps: 3,
    ..MOVE
};

const LAGGING_MIRROR: Scenario = Scenario {
    name: "a restore from a mirror that lags",
    sites: &[(Origin::Original, None), (Origin::Restore, Some(MIRROR))],
    mishaps: &[Replicate, Schedule(SECOND), Schedule(MIRROR), CutOff(FIRST), Confirm],
    max_mishaps: 2,
    periods: 0,
    goal: |world| world.is_in_charge(1, FIRST) && !world.sites[ORIGINAL].serves(),
};

// These cases need longer histories, so their searches have fewer kinds of mishaps.
const MOVE_BACK: Scenario = Scenario { mishaps: &[Schedule(SECOND), Schedule(FIRST), CutOff(FIRST)], ..MOVE };
const STALE_CONFIRMATION: Scenario = Scenario {
    mishaps: &[Schedule(SECOND), RestoreFrom(SECOND), CutOff(SECOND), Confirm],
    max_mishaps: 4,
    ..MOVE
};
const WINNER_MOVES: Scenario = Scenario {
    mishaps: &[Replicate, Schedule(MIRROR), Schedule(SECOND), CutOff(FIRST)],
    max_mishaps: 3,
    ..LAGGING_MIRROR
};

#[test]
fn moves_keep_the_invariants() {
    MOVE.assert_holds();
    MOVE_BACK.assert_holds();
    STALE_CONFIRMATION.assert_holds();
}

#[test]
fn restores_from_both_locations_keep_the_invariants() {
    TWO_RESTORES.assert_holds();
}

#[test]
fn a_manual_restore_keeps_the_invariants() {
    MANUAL.assert_holds();
}

#[test]
fn a_recovery_keeps_the_invariants() {
    RECOVERY.assert_holds();
}

#[test]
fn a_mirror_keeps_the_invariants() {
    LAGGING_MIRROR.assert_holds();
}

#[test]
fn each_rule_is_needed() {
    for (rule, scenario, invariant) in [
        (Rule::OwnerNotesMove, MOVE, NO_SPLIT),
        (Rule::FormerLocationStopsOwner, MOVE, NO_SPLIT),
        (Rule::SuccessorFences, LAGGING_MIRROR, NO_SPLIT),
        (Rule::PeersFollowSchedule, LAGGING_MIRROR, UNANSWERED),
        (Rule::EpochNamesNewLocation, MOVE, NO_SPLIT),
    ] {
        scenario.assert_breaks(Without::Rule(rule), invariant);
    }
}

#[test]
fn each_limit_is_real() {
    for (limit, scenario, invariant) in [
        (Limit::UnnotedMove, MOVE, UNANSWERED),
        (Limit::UnreachableLocation, LAGGING_MIRROR, NO_SPLIT),
        (Limit::SuccessorInEachLocation, TWO_RESTORES, NO_SPLIT),
        (Limit::BothStop, Scenario { max_mishaps: 5, ..MANUAL }, NO_OUTAGE),
        (Limit::WinnerChangesLocation, WINNER_MOVES, NO_OUTAGE),
    ] {
        scenario.assert_breaks(Without::Limit(limit), invariant);
    }
}
