//! Exhaustive models of the epochs. They supply reads, creates and faults to the product's pure functions.
//!
//! | module | searches |
//! |---|---|
//! | [`one_location`] | restores, recoveries, the return to old disks, late objects and expiry |
//! | [`moves`] | changes of the destination, and a mirror that lags |
//! | [`timers`] | the race between the owner's polls and a challenger's wait |
//! | [`writer`] | old and running copies of a cluster's disks |
//!
//! The first two are scenarios of one [`search`], which has no timers. It relies on the result of
//! [`timers`]: no wait ends while the owner can answer.
//!
//! Each model must keep its invariants, and must break one without a [`Rule`] or a [`Limit`]. To see the
//! numbers of states and the traces, run the tests with `--nocapture`.

#![expect(clippy::print_stdout, reason = "the numbers of states and the traces are results")]

mod location;
mod moves;
mod one_location;
mod search;
mod sites;
mod timers;
mod world;
mod writer;

use std::fmt::Debug;
use std::hash::Hash;

use stateright::{Checker as _, HasDiscoveries, Model};

/// A rule of the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    OwnerAnswers,
    FormerOwnerStops,
    ChallengerWaits,
    LaterEpochVoidsConfirmation,
    OneChallengeEach,
    OwnerPublishesAsk,
    OwnerRenews,
    SuccessorFences,
    ReaderFollowsEpochs,
    RewindIsRecorded,

    OwnerNotesMove,
    FormerLocationStopsOwner,
    PeersFollowSchedule,
    EpochNamesNewLocation,

    WaitOutlastsPolls,
    WaitBeginsAtChallenge,
    WaitIsLongAfterOutage,

    WriterTakesEpoch,
    WriterIsFromOwnHistory,
    ObjectsEndWithTerm,
    ClaimFollowsRead,
    AnswerKeepsWriter,
}

/// A case in which an invariant does not hold. A model excuses only the cases that are named here, and
/// operations/restore.md and design/identity.md state each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Limit {
    /// A cluster that cannot answer is replaced: it is cut off, too slow, or has booted without its volumes.
    CannotAnswer,
    /// A replaced cluster serves until its successor has reached one of its locations, and it has read that.
    UnreachableLocation,
    /// A cluster can be replaced in a former destination until it has noted its move there.
    UnnotedMove,
    /// A manual restore serves beside old disks until it owns the location.
    ManualRestore,
    /// A cluster of release 0.5.0 or earlier neither answers nor stops.
    OldRelease,
    /// If the store ignores `If-None-Match`, two sites can win.
    IgnoredCondition,
    /// Exact copies run beside their original. Each can finish an upload after the other has taken the epoch.
    ExactCopies,
    /// The last epoch expires while its owner is away. With it go `ask` and the former owners.
    ExpiryWithoutOwner,
    /// A cluster with two locations gets a successor in each. Neither reads the epochs of the other.
    SuccessorInEachLocation,
    /// A cluster owns one location and is replaced in another. If its rival fares alike, neither serves.
    BothStop,
    /// Peers miss the reply to their last epoch, and then find another location. None serves until a person acts.
    WinnerChangesLocation,
    /// Clients can write before a new primary has logged its token, so old disks prolong the last writer's term.
    WritesBeforeToken,
    /// A history that has dropped terms accepts any unknown writer whose objects are older than the rest.
    TruncatedHistory,
}

/// What one search leaves out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Without {
    Nothing,
    Rule(Rule),
    Limit(Limit),
}

impl Without {
    fn lacks(self, rule: Rule) -> bool {
        self == Self::Rule(rule)
    }

    fn excuses(self, limit: Limit) -> bool {
        self != Self::Limit(limit)
    }
}

/// Visits all states, and checks all properties.
#[track_caller]
fn assert_holds<M>(name: &str, model: M)
where
    M: Model<State: Debug + Hash + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq>,
    M: Send + Sync + 'static,
{
    let properties = model.properties();
    let checker = model.checker().finish_when(HasDiscoveries::AnyFailures).spawn_bfs().join();
    println!("{name}: {} states", checker.unique_state_count());
    for property in properties {
        let trace = checker.discovery(property.name).map(stateright::Path::into_actions);
        let is_goal = property.expectation == stateright::Expectation::Sometimes;
        assert_eq!(trace.is_some(), is_goal, "{name}: {}: {trace:?}", property.name);
    }
}

/// Searches until the `invariant` fails.
#[track_caller]
fn assert_breaks<M>(without: Without, invariant: &'static str, model: M)
where
    M: Model<State: Debug + Hash + Clone + PartialEq + Send + Sync, Action: Debug + Clone + PartialEq>,
    M: Send + Sync + 'static,
{
    let checker = model.checker().finish_when(HasDiscoveries::AnyOf([invariant].into())).spawn_bfs().join();
    let Some(path) = checker.discovery(invariant) else { panic!("without {without:?}, still: {invariant}") };
    println!("without {without:?}: {:?}", path.into_actions());
}
