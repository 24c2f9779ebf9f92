//! Shows that the scheduled objects in a location come from one history of a cluster.
//!
//! A person copies all disks at some revision. The copy starts later, instead of the original or beside it.
//! Both mirror `server/src/backups/writer.rs`. Neither remembers a conflict, because a copy may overtake the
//! backups before it first reaches them.

use stateright::{Model, Property};

use super::{Limit, Rule, Without, assert_breaks, assert_holds};
use crate::epochs::{Epoch, History, Kind, Server, WriterTerm};

const ONE_HISTORY: &str = "the objects come from one history";
const QUIET: &str = "a cluster without a running copy finds no conflict";

const ORIGINAL: usize = 0;
const COPY: usize = 1;

/// While a location has no object, two running copies can take it from each other without end.
const MAX_EPOCHS: u64 = 5;

#[derive(Clone, Copy)]
struct Writers {
    /// Whether the original goes on after its copy has started.
    run_together: bool,
    /// How many terms a state keeps.
    kept: usize,
    max_revision: u64,
    without: Without,
}

const OLD_DISKS: Writers =
    Writers { run_together: false, kept: 2, max_revision: 5, without: Without::Nothing };
const EXACT_COPIES: Writers = Writers { run_together: true, max_revision: 3, ..OLD_DISKS };

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct World {
    last: Epoch,
    disks: [Disks; 2],
    /// The last revision that the copy shares with the original.
    fork: Option<u64>,
    /// The last revision of the objects that each has written.
    ends: [Option<u64>; 2],
    has_false_conflict: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Disks {
    runs: bool,
    revision: u64,
    /// All terms, also those that the state has dropped.
    terms: Vec<WriterTerm>,
    /// The revision of its last recorded upload.
    backed_up: Option<u64>,
    /// Whether its present primary has logged a token.
    has_token: bool,
    /// A former primary can still finish its upload.
    upload: Option<Upload>,
    pending: Option<Epoch>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Upload {
    revision: u64,
    is_claimed: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Write,
    BeginTerm,
    ReadContents,
    Claim,
    Create,
    FinishUpload,
    /// The cluster logs how far its uploads have got.
    Record,
    CopyDisks,
    StartCopy,
    /// Empty peers challenge the cluster, and it answers.
    Answer,
    /// The cluster gets another destination.
    Leave,
}

impl Writers {
    fn history(&self, disks: &Disks) -> History {
        let terms = disks.terms[disks.terms.len().saturating_sub(self.kept)..].to_vec();
        History { is_truncated: terms.len() == self.kept, terms, backed_up: disks.backed_up }
    }

    fn includes(&self, history: &History, writer: Option<WriterTerm>, end: Option<u64>) -> bool {
        let is_own = writer.is_none_or(|writer| history.terms.contains(&writer));
        match self.without {
            Without::Rule(Rule::WriterIsFromOwnHistory) if !is_own => true,
            Without::Rule(Rule::ObjectsEndWithTerm) if is_own => true,
            _ => history.includes(writer, end),
        }
    }

    /// `check_not_behind`, and then `become_writer`.
    fn claim(&self, world: &mut World, at: usize) -> Option<()> {
        let end = world.ends.into_iter().max().flatten();
        let has_copy = world.disks[COPY].runs;
        let disks = &mut world.disks[at];
        let history = self.history(disks);
        let writer = world.last.writer;
        if end > Some(disks.revision) || !self.includes(&history, writer, end) {
            world.has_false_conflict |= !has_copy;
            return Some(());
        }
        let has_diverged = world.ends[1 - at] > world.fork;
        let has_outlived = history.is_truncated && end < Some(history.terms[0].begun);
        if has_diverged && has_outlived && self.without.excuses(Limit::TruncatedHistory) {
            return None;
        }
        if writer == history.current() || self.without.lacks(Rule::WriterTakesEpoch) {
            disks.upload.as_mut()?.is_claimed = true;
        } else {
            disks.pending = Some(world.last.written_by(&Server::default(), history.current()));
        }
        Some(())
    }

    fn create(&self, world: &mut World, at: usize) -> Option<()> {
        let next = world.disks[at].pending.take()?;
        if next.number > world.last.number {
            world.last = next;
        }
        Some(())
    }

    fn answer(&self, world: &mut World) {
        world.last = world.last.challenged(&["peers".to_owned()], 0).alive(&Server::default());
        world.last.writer.take_if(|_| self.without.lacks(Rule::AnswerKeepsWriter));
    }

    /// Whether the other disks have a create or a claimed upload under way.
    fn would_race(world: &World, at: usize) -> bool {
        let is_busy = |disks: &Disks| disks.pending.is_some() || disks.upload.is_some_and(|it| it.is_claimed);
        is_busy(&world.disks[1 - at])
    }

    #[track_caller]
    fn assert_breaks(self, without: Without, invariant: &'static str) {
        assert_breaks(without, invariant, Self { without, ..self });
    }
}

impl Model for Writers {
    type State = World;
    type Action = (usize, Action);

    fn init_states(&self) -> Vec<World> {
        let mut world =
            World { last: Epoch::assumed("cluster").alive(&Server::default()), ..World::default() };
        world.disks[ORIGINAL].runs = true;
        vec![world]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Self::Action>) {
        for (at, disks) in world.disks.iter().enumerate().filter(|(_, disks)| disks.runs) {
            let has_room = disks.revision < self.max_revision;
            let may_write = disks.has_token || !self.without.excuses(Limit::WritesBeforeToken);
            let is_claimed = disks.upload.map(|upload| upload.is_claimed);
            let is_race = Self::would_race(world, at) && self.without.excuses(Limit::ExactCopies);
            let possible = [
                (Action::Write, has_room && may_write),
                (Action::BeginTerm, has_room),
                (Action::ReadContents, disks.has_token && is_claimed.is_none()),
                (Action::Claim, is_claimed == Some(false) && disks.pending.is_none() && !is_race),
                (Action::Create, disks.pending.is_some() && world.last.number < MAX_EPOCHS),
                (Action::FinishUpload, is_claimed == Some(true)),
                (Action::Record, disks.backed_up < world.ends[at]),
                (Action::CopyDisks, world.fork.is_none()),
                (Action::StartCopy, world.fork.is_some() && !world.disks[COPY].runs),
                (Action::Answer, !self.run_together && world.last.refused.is_empty()),
                (Action::Leave, at == ORIGINAL && world.last.kind != Kind::Left),
            ];
            actions.extend(possible.into_iter().filter(|(_, is)| *is).map(|(action, _)| (at, action)));
        }
    }

    fn next_state(&self, before: &World, (at, action): Self::Action) -> Option<World> {
        let mut world = before.clone();
        let disks = &mut world.disks[at];
        match action {
            Action::Write => disks.revision += 1,
            Action::BeginTerm => {
                disks.revision += 1;
                disks.terms.push(WriterTerm { token: at as u64, begun: disks.revision });
                disks.has_token = true;
            }
            Action::ReadContents => {
                disks.upload = Some(Upload { revision: disks.revision, is_claimed: false })
            }
            Action::Claim => self.claim(&mut world, at)?,
            Action::Create => self.create(&mut world, at)?,
            Action::FinishUpload => {
                let read = disks.upload.take()?.revision;
                let revision = if self.without.lacks(Rule::ClaimFollowsRead) { disks.revision } else { read };
                world.ends[at] = world.ends[at].max(Some(revision));
            }
            Action::Record => disks.backed_up = world.ends[at],
            Action::CopyDisks => {
                world.fork = Some(disks.revision);
                let terms = disks.terms.clone();
                world.disks[COPY] =
                    Disks { revision: disks.revision, terms, backed_up: disks.backed_up, ..Disks::default() };
            }
            Action::StartCopy => {
                if !self.run_together {
                    *disks = Disks::default();
                }
                world.disks[COPY].runs = true;
            }
            Action::Answer => self.answer(&mut world),
            Action::Leave => {
                world.last = world.last.left(&Server::default(), "elsewhere");
                disks.upload = None;
                disks.has_token = false;
                // Its later writes go elsewhere.
                disks.revision = self.max_revision;
            }
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(ONE_HISTORY, |_, world: &World| {
                world.fork.is_none() || world.ends.iter().any(|end| *end <= world.fork)
            }),
            Property::always(QUIET, |_, world: &World| !world.has_false_conflict),
            Property::sometimes("a copy that has all objects continues them", |_, world: &World| {
                world.ends[ORIGINAL].is_some() && world.ends[COPY] > world.fork
            }),
        ]
    }
}

#[test]
fn old_disks_keep_the_invariants() {
    assert_holds("one writer, old disks", OLD_DISKS);
}

#[test]
fn exact_copies_keep_the_invariants() {
    assert_holds("one writer, exact copies", EXACT_COPIES);
}

#[test]
fn each_rule_is_needed() {
    for (rule, invariant) in [
        (Rule::WriterTakesEpoch, ONE_HISTORY),
        (Rule::WriterIsFromOwnHistory, ONE_HISTORY),
        (Rule::ObjectsEndWithTerm, ONE_HISTORY),
        (Rule::AnswerKeepsWriter, ONE_HISTORY),
        (Rule::ClaimFollowsRead, QUIET),
    ] {
        OLD_DISKS.assert_breaks(Without::Rule(rule), invariant);
    }
}

#[test]
fn each_limit_is_real() {
    EXACT_COPIES.assert_breaks(Without::Limit(Limit::ExactCopies), ONE_HISTORY);
    for gap in [Limit::WritesBeforeToken, Limit::TruncatedHistory] {
        OLD_DISKS.assert_breaks(Without::Limit(gap), ONE_HISTORY);
    }
}
