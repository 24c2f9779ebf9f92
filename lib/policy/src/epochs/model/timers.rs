//! Shows in discrete time that no wait ends while the owner can answer.
//!
//! The owner has one server, which is the slowest case. It repeats `follow_current_location` of
//! `server/src/backups/poll.rs`: it sleeps for [`POLL`], and then reads, asks its quorum, and creates. The
//! challengers are as fast as possible: they poll at any instant, and their requests take no time.

use std::time::Duration;

use stateright::{Model, Property};

use super::{Limit, Rule, Without, assert_breaks, assert_holds};
use crate::epochs::tests::{answer, peers};
use crate::epochs::{self, Epoch, Kind, LONG_WAIT, POLL, SHORT_WAIT, Stopwatch, Trail};

const ANSWERED: &str = "an owner that can answer is not replaced";

#[derive(Clone, Copy)]
struct Timers {
    tick: Duration,
    wait: Duration,
    /// The longest time that the owner needs for one round, without its sleep.
    round: Duration,
    challengers: usize,
    without: Without,
}

const ONE_CHALLENGER: Timers = Timers {
    tick: Duration::from_millis(250),
    wait: SHORT_WAIT,
    round: Duration::from_millis(1750),
    challengers: 1,
    without: Without::Nothing,
};

/// The second challenger can take the number of the owner's answer, and so cost it one round.
const TWO_CHALLENGERS: Timers =
    Timers { round: Duration::from_millis(1250), challengers: 2, ..ONE_CHALLENGER };

const THREE_CHALLENGERS: Timers = Timers {
    tick: Duration::from_millis(500),
    round: Duration::from_millis(500),
    challengers: 3,
    ..ONE_CHALLENGER
};

/// The owner's read and its create can each hang for their time limit of 20 s.
const AFTER_OUTAGE: Timers =
    Timers { tick: POLL, wait: LONG_WAIT, round: Duration::from_secs(44), ..ONE_CHALLENGER };

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    now: Duration,
    /// All epochs; the first has the number 1.
    epochs: Vec<Epoch>,
    /// The number of the last epoch that the owner has read.
    known: usize,
    owner: Owner,
    /// The time at which the owner's sleep ends, or by which its round does.
    deadline: Duration,
    /// The stopwatch of each challenger that has begun.
    watches: Vec<Stopwatch<Duration>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
enum Owner {
    Sleeping,
    Reading,
    /// It has read, and will create this epoch.
    Finishing(Option<Epoch>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Tick,
    OwnerWakes,
    OwnerReads,
    OwnerFinishes,
    ChallengerPolls(usize),
}

impl World {
    fn last(&self) -> &Epoch {
        self.epochs.last().unwrap()
    }

    /// `Epochs::last_since`, which in S3 stops at the first new challenge.
    fn read(&mut self) -> Option<Epoch> {
        self.known = self.epochs.len().min(self.known + 1);
        answer(&self.epochs[self.known - 1], "owner")
    }
}

impl Timers {
    fn poll_as_challenger(&self, world: &mut World, at: usize) {
        world.watches.resize(world.watches.len().max(at + 1), Stopwatch::default());
        let wait = match self.without {
            Without::Rule(Rule::WaitOutlastsPolls) => 2 * POLL,
            Without::Rule(Rule::WaitIsLongAfterOutage) => SHORT_WAIT,
            _ => self.wait,
        };
        let began = if self.without.lacks(Rule::WaitBeginsAtChallenge) { Duration::ZERO } else { world.now };
        // The second round begins the wait in the instant of the challenge.
        for _ in 0..2 {
            let trail = Trail::new("", world.last().clone(), None);
            let decision = peers(&at.to_string()).decide(&trail, world.watches[at].waited(wait, world.now));
            world.watches[at].note(&decision, began);
            if let epochs::Action::Challenge(next) | epochs::Action::Replace(next) = decision.action {
                world.epochs.push(next);
            }
        }
    }

    #[track_caller]
    fn assert_breaks(self, without: Without) {
        assert_breaks(without, ANSWERED, Self { without, ..self });
    }
}

impl Model for Timers {
    type State = World;
    type Action = Action;

    fn init_states(&self) -> Vec<World> {
        vec![World {
            now: Duration::ZERO,
            epochs: Vec::from_iter(answer(&Epoch::assumed("owner"), "owner")),
            known: 1,
            owner: Owner::Reading,
            deadline: self.round,
            watches: Vec::new(),
        }]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Action>) {
        let is_open = world.last().kind == Kind::Challenge;
        // One challenge is enough, and it begins in the owner's first period: all later ones are alike.
        if !is_open && (world.epochs.len() > 1 || world.now > self.round + POLL) {
            return;
        }
        actions.extend((world.now < world.deadline).then_some(Action::Tick));
        actions.extend(match world.owner {
            Owner::Sleeping => (world.now == world.deadline).then_some(Action::OwnerWakes),
            Owner::Reading => Some(Action::OwnerReads),
            Owner::Finishing(_) => Some(Action::OwnerFinishes),
        });
        actions.extend((0..self.challengers.min(world.watches.len() + 1)).map(Action::ChallengerPolls));
    }

    fn next_state(&self, before: &World, action: Action) -> Option<World> {
        let mut world = before.clone();
        match action {
            Action::Tick => world.now += self.tick,
            Action::OwnerWakes => {
                world.owner = Owner::Reading;
                world.deadline = world.now + self.round;
            }
            Action::OwnerReads => world.owner = Owner::Finishing(world.read()),
            Action::OwnerFinishes => {
                if let Owner::Finishing(Some(next)) = std::mem::replace(&mut world.owner, Owner::Sleeping) {
                    // A create returns the epoch with that number, even if a challenger created it.
                    world.known += 1;
                    if world.known > world.epochs.len() {
                        world.epochs.push(next);
                    } else {
                        world.owner = Owner::Reading;
                        world.deadline = world.now + self.round;
                        return Some(world);
                    }
                }
                world.deadline = world.now + POLL;
            }
            Action::ChallengerPolls(at) => self.poll_as_challenger(&mut world, at),
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ANSWERED, |_, world: &World| world.last().kind != Kind::Replaced),
            Property::sometimes("the owner answers all", |timers: &Self, world: &World| {
                world.last().refused.len() == timers.challengers
            }),
        ]
    }
}

#[test]
fn no_wait_ends_while_the_owner_can_answer() {
    assert_holds("timers, one challenger", ONE_CHALLENGER);
    assert_holds("timers, two challengers", TWO_CHALLENGERS);
    assert_holds("timers, three challengers", THREE_CHALLENGERS);
    assert_holds("timers, after an outage", AFTER_OUTAGE);
}

#[test]
fn each_rule_is_needed() {
    ONE_CHALLENGER.assert_breaks(Without::Rule(Rule::WaitOutlastsPolls));
    ONE_CHALLENGER.assert_breaks(Without::Rule(Rule::WaitBeginsAtChallenge));
    AFTER_OUTAGE.assert_breaks(Without::Rule(Rule::WaitIsLongAfterOutage));
}

#[test]
fn each_limit_is_real() {
    for timers in [ONE_CHALLENGER, TWO_CHALLENGERS] {
        Timers { round: timers.round + timers.tick, ..timers }
            .assert_breaks(Without::Limit(Limit::CannotAnswer));
    }
}
