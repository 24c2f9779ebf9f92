//! Scenarios with one location.

use super::search::Action::{Confirm, CutOff, DenyWrites, Elect, RestartPeers, Schedule};
use super::search::{NEWEST, NO_SPLIT, PERMITTED, Scenario, UNANSWERED};
use super::world::{FIRST, Id, ORIGINAL, Origin, World, name};
use super::{Limit, Rule, Without};

const RESTORE: Scenario = Scenario {
    name: "a restore",
    sites: &[(Origin::Original, None), (Origin::Restore, Some(FIRST))],
    mishaps: &[CutOff(FIRST), DenyWrites(FIRST), Elect, Confirm, RestartPeers],
    max_mishaps: 4,
    periods: 0,
    goal: |world| world.sites[ORIGINAL].asks && world.is_in_charge(1, FIRST),
};

const TWO_RESTORES: Scenario = Scenario {
    name: "two sites restore, one with --at",
    sites: &[(Origin::Original, None), (Origin::Restore, Some(FIRST)), (Origin::Rewind, Some(FIRST))],
    mishaps: &[CutOff(FIRST), DenyWrites(FIRST), Confirm, RestartPeers],
    max_mishaps: 2,
    periods: 0,
    goal: |world| world.is_in_charge(2, FIRST) && has_replaced(world, 1),
};

const MANUAL: Scenario = Scenario {
    name: "a manual restore",
    sites: &[(Origin::Original, None), (Origin::Manual, None)],
    mishaps: &[CutOff(FIRST), Schedule(FIRST)],
    max_mishaps: 5,
    periods: 0,
    goal: |world| world.is_in_charge(1, FIRST),
};

const REHEARSAL: Scenario = Scenario {
    name: "a manual restore with the flags of its original",
    sites: &[(Origin::Original, None), (Origin::Manual, Some(FIRST))],
    ..MANUAL
};

const RECOVERY: Scenario = Scenario {
    name: "a recovery beside a restore, or a return to old disks after it",
    sites: &[(Origin::Original, None), (Origin::Recovery, None), (Origin::Restore, Some(FIRST))],
    mishaps: &[CutOff(FIRST), Confirm],
    max_mishaps: 2,
    periods: 0,
    goal: |world| world.is_in_charge(1, FIRST) && has_replaced(world, 2),
};

const EXPIRY: Scenario = Scenario {
    name: "a lifecycle rule",
    mishaps: &[CutOff(FIRST), Confirm],
    max_mishaps: 3,
    periods: 3,
    goal: |world| world.clock == 3 && world.sites[ORIGINAL].asks && world.is_in_charge(1, FIRST),
    ..RESTORE
};

const OLD_RELEASE: Scenario = Scenario {
    name: "an original of release 0.5.0",
    sites: &[(Origin::OldRelease, None), (Origin::Restore, Some(FIRST)), (Origin::Restore, Some(FIRST))],
    mishaps: &[CutOff(FIRST)],
    max_mishaps: 1,
    periods: 0,
    goal: |world| world.is_in_charge(2, FIRST) && has_replaced(world, 1),
};

fn has_replaced(world: &World, cluster: Id) -> bool {
    world.locations[FIRST].last.as_ref().is_some_and(|last| last.has_replaced(name(cluster)))
}

#[test]
fn restores_keep_the_invariants() {
    RESTORE.assert_holds();
    TWO_RESTORES.assert_holds();
    OLD_RELEASE.assert_holds();
}

#[test]
fn manual_restores_keep_the_invariants() {
    MANUAL.assert_holds();
    REHEARSAL.assert_holds();
}

#[test]
fn a_recovery_keeps_the_invariants() {
    RECOVERY.assert_holds();
}

#[test]
fn expiry_keeps_the_invariants() {
    EXPIRY.assert_holds();
}

#[test]
fn each_rule_is_needed() {
    for (rule, scenario, invariant) in [
        (Rule::OwnerAnswers, RESTORE, UNANSWERED),
        (Rule::FormerOwnerStops, RESTORE, NO_SPLIT),
        (Rule::ChallengerWaits, RESTORE, UNANSWERED),
        (Rule::LaterEpochVoidsConfirmation, RESTORE, PERMITTED),
        (Rule::OneChallengeEach, RESTORE, PERMITTED),
        (Rule::OwnerPublishesAsk, RESTORE, PERMITTED),
        (Rule::OwnerRenews, EXPIRY, PERMITTED),
        (Rule::SuccessorFences, RECOVERY, NO_SPLIT),
        (Rule::ReaderFollowsEpochs, RESTORE, NEWEST),
        (Rule::RewindIsRecorded, TWO_RESTORES, NEWEST),
    ] {
        scenario.assert_breaks(Without::Rule(rule), invariant);
    }
}

#[test]
fn each_limit_is_real() {
    for (limit, scenario, invariant) in [
        (Limit::CannotAnswer, RESTORE, UNANSWERED),
        (Limit::UnreachableLocation, RESTORE, NO_SPLIT),
        (Limit::ManualRestore, MANUAL, NO_SPLIT),
        (Limit::OldRelease, OLD_RELEASE, NO_SPLIT),
        (Limit::IgnoredCondition, TWO_RESTORES, NO_SPLIT),
        (Limit::ExpiryWithoutOwner, EXPIRY, PERMITTED),
        (Limit::ExpiryWithoutOwner, EXPIRY, NO_SPLIT),
    ] {
        scenario.assert_breaks(Without::Limit(limit), invariant);
    }
}
