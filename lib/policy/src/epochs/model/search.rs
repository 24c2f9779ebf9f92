//! Searches all orders of the [sites](super::sites)' steps, of faults, and of a person's acts.
//!
//! A world is *at rest* if no site has anything left to do. What holds at rest holds for good, until the
//! next fault or act.

use std::sync::Arc;

use stateright::{Model, Property};

use super::location::Location;
use super::sites::Turn;
use super::world::{
    FIRST, Id, Link, MIRROR, ORIGINAL, Origin, PLACES, Phase, Place, SITES, Site, World, id_of, name,
};
use super::{Limit, Rule, Without, assert_breaks, assert_holds};
use crate::epochs::server::RENEWAL;
use crate::epochs::{Epoch, Kind, Locations};

pub(super) const NO_SPLIT: &str = "at rest, at most one cluster serves";
pub(super) const NO_OUTAGE: &str = "at rest, a cluster serves if all links are up";
pub(super) const UNANSWERED: &str = "a cluster that answers is not replaced";
pub(super) const PERMITTED: &str = "under `ask`, after an answer, or for old disks, only a person replaces";
pub(super) const NEWEST: &str = "a restore returns the owner's state";
pub(super) const NO_DUEL: &str = "the sites do not create epochs without end";

const MAX_EPOCHS: u64 = 20;
/// The age at which a lifecycle rule deletes an epoch, in periods of the renewal. S3's minimum is one day.
const LIFETIME: u32 = 2;

/// The sites, and what can happen to them.
#[derive(Clone, Copy)]
pub(super) struct Scenario {
    pub(super) name: &'static str,
    /// The origin of each site, and its `--restore-from`. The original backs up to the first location.
    pub(super) sites: &'static [(Origin, Option<Place>)],
    /// The faults and acts that can hit each site.
    pub(super) mishaps: &'static [Action],
    /// The most mishaps in one history.
    pub(super) max_mishaps: u8,
    /// How many periods of the renewal can pass.
    pub(super) periods: u32,
    /// Some state must have this property. That shows that the search gets to what the scenario is about.
    pub(super) goal: fn(&World) -> bool,
}

impl Scenario {
    #[track_caller]
    pub(super) fn assert_holds(self) {
        assert_holds(self.name, Search { scenario: self, without: Without::Nothing });
    }

    #[track_caller]
    pub(super) fn assert_breaks(self, without: Without, invariant: &'static str) {
        assert_breaks(without, invariant, Search { scenario: self, without });
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    // The sites take these steps by themselves.
    Poll(Place),
    Challenge,
    Create,
    EndWait,

    // These can happen at any time, or never.
    Start,
    BackUp,
    Reconnect,
    /// Twelve hours pass at rest, and a lifecycle rule deletes old epochs.
    Sleep,

    // The mishaps.
    CutOff(Place),
    DenyWrites(Place),
    Elect,
    RestartPeers,
    Confirm,
    Schedule(Place),
    RestoreFrom(Place),
    /// The mirror catches up with the first location.
    Replicate,
}

pub(super) struct Search {
    scenario: Scenario,
    without: Without,
}

impl Search {
    fn steps(site: &Site) -> Vec<Action> {
        if site.pending.is_some() {
            return vec![Action::Create];
        }
        let polls = (0..PLACES).filter(|place| site.serves() && site.polls(*place)).map(Action::Poll);
        let mut steps = Vec::from_iter(polls);
        if site.is_challenging() {
            steps.extend([Action::Challenge, Action::EndWait]);
        }
        steps
    }

    fn is_idle(&self, world: &World, at: Id) -> bool {
        Self::steps(&world.sites[at]).into_iter().all(|step| self.next_state(world, (at, step)).is_none())
    }

    fn is_at_rest(&self, world: &World) -> bool {
        world.sites.iter().all(|site| site.pending.is_none()) && (0..SITES).all(|at| self.is_idle(world, at))
    }

    /// Whether the action is worth a try. [`Self::apply`] may still find that it changes nothing.
    fn is_possible(&self, world: &World, at: Id, action: Action) -> bool {
        let site = &world.sites[at];
        let is_waiting = site.phase == Phase::Challenging && site.pending.is_none();
        match action {
            Action::Poll(_) | Action::Challenge | Action::Create | Action::EndWait => true,
            Action::Start => site.phase == Phase::Off,
            Action::BackUp | Action::Elect => site.serves() && site.pending.is_none(),
            Action::Reconnect => site.links != [Link::Up; PLACES],
            Action::Sleep => at == ORIGINAL && world.clock < self.scenario.periods,
            Action::CutOff(place) => {
                !matches!(site.phase, Phase::Off | Phase::Replaced) && site.links[place] == Link::Up
            }
            Action::DenyWrites(place) => site.phase == Phase::Challenging && site.links[place] == Link::Up,
            Action::RestartPeers => is_waiting,
            // Nobody is asked while a challenge is open.
            Action::Confirm => {
                let mut open =
                    world.locations.iter().flat_map(|it| &it.last).filter(|it| it.kind == Kind::Challenge);
                is_waiting && !open.any(|last| last.challengers.iter().any(|it| id_of(it) == at))
            }
            Action::RestoreFrom(_) => is_waiting && site.origin != Origin::Recovery,
            Action::Schedule(to) => {
                site.serves()
                    && site.request.is_none()
                    && site.pending.is_none()
                    && site.links[to] == Link::Up
            }
            Action::Replicate => at == ORIGINAL,
        }
    }

    fn apply(&self, world: &mut World, at: Id, action: Action) -> Option<()> {
        let site = &mut world.sites[at];
        match action {
            Action::Poll(place) => self.turn(world, at).poll(place)?,
            Action::Challenge => {
                let were_peers = site.phase == Phase::Challenging && site.origin == Origin::Restore;
                self.turn(world, at).challenge()?;
                if were_peers && world.sites[at].serves() && Self::has_ignored_original(world, at) {
                    world.broken = Some(UNANSWERED);
                }
            }
            Action::Create => self.create(world, at)?,
            Action::EndWait => self.end_wait(world, at)?,
            Action::Start if site.origin == Origin::Manual => {
                site.parent = Some(world.locations[FIRST].head()?);
                self.turn(world, at).serve(Vec::new(), Vec::new())?;
            }
            Action::Start => site.phase = Phase::Challenging,
            Action::BackUp => self.turn(world, at).back_up()?,
            Action::Reconnect => site.links = Default::default(),
            Action::Sleep => self.sleep(world)?,
            Action::CutOff(place) => site.links[place] = Link::Down,
            Action::DenyWrites(place) => site.links[place] = Link::ReadOnly,
            Action::Elect => self.turn(world, at).elect()?,
            Action::RestartPeers => site.forget_challenge(),
            Action::Confirm => {
                let place = site.challenged?;
                let last = world.locations[place].last.as_ref().filter(|last| last.owner != name(at))?;
                site.confirmation = Some(last.confirmation(name(place)));
                site.forget_challenge();
            }
            Action::Schedule(place) => site.request = Some(place),
            Action::RestoreFrom(place) => {
                site.restore_from = Some(place);
                site.forget_challenge();
            }
            Action::Replicate => {
                // Replication ends when somebody writes to the mirror.
                let is_used = |site: &Site| site.challenged == Some(MIRROR) || site.polls(MIRROR);
                let is_written = world
                    .sites
                    .iter()
                    .any(|site| is_used(site) || site.restore_from == Some(MIRROR) && site.serves());
                world.locations[MIRROR] = world.locations[FIRST].clone();
                return (!is_written).then_some(());
            }
        }
        Some(())
    }

    /// Whether the original answers in the location of the restored schedule, which the site can read.
    fn has_ignored_original(world: &World, at: Id) -> bool {
        let site = &world.sites[at];
        site.schedule.is_some_and(|to| {
            world.locations[to].last.as_ref().is_some_and(|last| !last.has_left())
                && site.links[to] == Link::Up
                && world.is_in_charge(ORIGINAL, to)
                && world.sites[ORIGINAL].current() == Some(to)
        })
    }

    fn turn<'a>(&self, world: &'a mut World, at: Id) -> Turn<'a> {
        Turn { world, at, without: self.without }
    }

    fn create(&self, world: &mut World, at: Id) -> Option<()> {
        let (place, next) = world.sites[at].pending.take()?;
        let last = world.locations[place].last.clone();
        let number = last.as_ref().map_or(0, |last| last.number);
        if next.number > number {
            if let Some(last) = last
                && next.kind != Kind::Challenge
            {
                self.check_epoch(world, at, place, &last, &next);
            }
            world.locations[place].last = Some(next);
        } else if next.number == number && !self.without.excuses(Limit::IgnoredCondition) {
            // Two creators can then both find the number free, and both read their own object back.
            world.locations[place].last = Some(next);
        }
        Some(())
    }

    /// Checks an epoch that is no challenge against the facts, and updates them.
    fn check_epoch(&self, world: &mut World, at: Id, place: Place, last: &Epoch, next: &Epoch) {
        if next.kind == Kind::Replaced {
            world.broken = world.broken.or(self.broken_by_replacement(world, at, place, last));
        }
        let facts = &mut world.facts[place];
        if last.kind == Kind::Challenge {
            for challenger in &last.challengers {
                facts.was_answered[id_of(challenger)] = true;
            }
        }
        facts.was_answered[at] = false;
        facts.was_silent = false;
    }

    fn broken_by_replacement(
        &self,
        world: &World,
        at: Id,
        place: Place,
        last: &Epoch,
    ) -> Option<&'static str> {
        let site = &world.sites[at];
        let owner = id_of(&last.owner);
        let facts = &world.facts[place];
        let has_person =
            matches!(site.origin, Origin::Recovery) && owner == ORIGINAL || site.request.is_some();
        if site.serves() && site.replaced[owner] {
            let was_asked = has_person || site.confirmation.is_some();
            return (world.sites[owner].asks && site.parent == Some(owner) && !was_asked)
                .then_some(PERMITTED);
        }
        let is_confirmed = site.confirmation == Some(last.confirmation(name(place)));
        let needs_person = world.sites[owner].asks || site.origin == Origin::Recovery;
        if !facts.was_silent {
            Some(UNANSWERED)
        } else if !is_confirmed && (facts.was_answered[at] && !site.serves() || needs_person && !has_person) {
            Some(PERMITTED)
        } else {
            None
        }
    }

    /// A wait ends only if the owner cannot answer, or has nothing left to do.
    fn end_wait(&self, world: &mut World, at: Id) -> Option<()> {
        let place = world.sites[at].challenged?;
        let last = world.locations[place].last.clone().filter(|last| last.kind == Kind::Challenge)?;
        if !last.challengers.iter().any(|challenger| id_of(challenger) == at) {
            return None;
        }
        let owner = id_of(&last.owner);
        let site = &world.sites[owner];
        let limit = if site.links[place] == Link::Up {
            (site.current() != Some(place)).then_some(Limit::UnnotedMove)
        } else {
            Some(Limit::CannotAnswer)
        };
        // A replacement in a location that the owner does not poll cannot stop it. `NO_SPLIT` judges that.
        let is_absent = !site.serves() || !site.polls(place);
        let has_ignored =
            || site.pending.is_none() && self.next_state(world, (owner, Action::Poll(place))).is_none();
        if !is_absent && limit.is_none() && !has_ignored() {
            return None;
        }
        world.facts[place].was_silent |= is_absent || limit.is_some_and(|limit| self.without.excuses(limit));
        world.sites[at].has_waited = true;
        Some(())
    }

    fn sleep(&self, world: &mut World) -> Option<()> {
        if !self.is_at_rest(world) {
            return None;
        }
        world.clock += 1;
        let expiry_ms = |last: &Epoch| u128::from(last.time_ms) + (RENEWAL * LIFETIME).as_millis();
        let now_ms = (RENEWAL * world.clock).as_millis();
        for (place, location) in world.locations.iter_mut().enumerate() {
            let Some(last) = location.last.take_if(|last| expiry_ms(last) <= now_ms) else { continue };
            let owner = &world.sites[id_of(&last.owner)];
            let is_away = !owner.serves() || owner.links[place] != Link::Up;
            let is_expected = owner.polls(place) || owner.phase == Phase::Challenging;
            if is_away && is_expected && self.without.excuses(Limit::ExpiryWithoutOwner) {
                return None;
            }
            if !owner.polls(place) {
                // The backups in a former location are older than its last epoch.
                *location = Location::default();
            }
        }
        Some(())
    }

    /// Whether both sites serve, and no limit lets them.
    fn are_rivals(&self, world: &World, pair: [Id; 2]) -> bool {
        let sites = pair.map(|at| &world.sites[at]);
        let is_taken = |location: &Location| {
            location.has_folder(ORIGINAL)
                && location.last.as_ref().is_some_and(|it| it.has_replaced(name(ORIGINAL)))
        };
        let is_rehearsal =
            |at: Id| world.sites[at].origin == Origin::Manual && !world.locations.iter().any(is_taken);
        let is_blind =
            |site: &Site| (0..PLACES).any(|place| site.polls(place) && site.links[place] != Link::Up);
        let has_won_elsewhere = |at: Id| (0..PLACES).any(|place| world.owner(place) == Some(at));
        let is_blind_recovery = |at: Id| world.sites[at].origin == Origin::Recovery && !has_won_elsewhere(at);
        let are_successors = !pair.contains(&ORIGINAL)
            && (pair.into_iter().all(has_won_elsewhere) || pair.into_iter().any(is_blind_recovery));
        let limits = [
            (Limit::UnreachableLocation, sites.into_iter().any(is_blind)),
            (Limit::ManualRestore, pair.into_iter().any(is_rehearsal)),
            (Limit::OldRelease, sites.iter().any(|site| site.origin == Origin::OldRelease)),
            (Limit::SuccessorInEachLocation, are_successors),
        ];
        sites.iter().all(|site| site.serves())
            && !limits.into_iter().any(|(limit, applies)| applies && self.without.excuses(limit))
    }

    /// Whether a person knows what to do about an outage, or a limit excuses it.
    fn explains_outage(&self, world: &World, at: Id) -> bool {
        let site = &world.sites[at];
        let mut epochs = world.locations.iter().flat_map(|location| &location.last);
        let is_idle_owner = epochs.any(|last| last.owner == name(at) && last.kind != Kind::Left);
        let limit = match site.phase {
            Phase::Replaced if is_idle_owner => Some(Limit::BothStop),
            Phase::Challenging if is_idle_owner => Some(Limit::WinnerChangesLocation),
            _ => None,
        };
        site.links != [Link::Up; PLACES] || limit.is_some_and(|limit| self.without.excuses(limit))
    }

    fn restores_newest(&self, world: &World, place: Place) -> bool {
        let Some(owner) = world.owner(place) else { return true };
        let mut location = world.locations[place].clone();
        if self.without.lacks(Rule::ReaderFollowsEpochs) {
            location.last = None;
        }
        if location.lines[owner].backup.is_some() {
            return location.head() == Some(owner);
        }
        let site = &world.sites[owner];
        let has_rewound = site.origin == Origin::Rewind && site.serves() && site.restore_from == Some(place);
        !has_rewound
            || location.head().is_none_or(|head| Some(head) != site.parent || location.is_rewound(head))
    }

    fn initial(&self, asks: bool) -> World {
        let mut world = World::default();
        for (site, (origin, restore_from)) in world.sites.iter_mut().zip(self.scenario.sites) {
            site.origin = *origin;
            site.restore_from = *restore_from;
            if *origin == Origin::Recovery {
                site.parent = Some(ORIGINAL);
                site.schedule = Some(FIRST);
            }
        }
        let original = &mut world.sites[ORIGINAL];
        original.phase = Phase::Serving;
        original.schedule = Some(FIRST);
        if original.origin == Origin::Original {
            original.asks = asks;
            let epoch = Epoch::assumed(name(ORIGINAL)).alive(&self.turn(&mut world, ORIGINAL).server());
            let epoch = epoch.read_in(name(FIRST));
            let locations =
                Locations { epoch: epoch.clone(), ..Locations::new(name(ORIGINAL), "", name(FIRST), &[]) };
            world.locations[FIRST].last = Some(Arc::new(epoch));
            world.sites[ORIGINAL].locations = Some(Arc::new(locations));
        }
        world.locations[FIRST].add_backup(ORIGINAL, FIRST);
        if self.scenario.mishaps.contains(&Action::Replicate) {
            world.locations[MIRROR] = world.locations[FIRST].clone();
        }
        world
    }
}

impl Model for Search {
    type State = World;
    type Action = (Id, Action);

    /// The original has `--restore-mode ask` or `auto`. The other sites have `auto`.
    fn init_states(&self) -> Vec<World> {
        vec![self.initial(false), self.initial(true)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Self::Action>) {
        let Scenario { sites, mishaps, max_mishaps, .. } = self.scenario;
        for at in 0..sites.len() {
            let free = [Action::Start, Action::BackUp, Action::Reconnect, Action::Sleep];
            let mishaps = if world.mishaps < max_mishaps { mishaps } else { &[] };
            let all = Self::steps(&world.sites[at]).into_iter().chain(free).chain(mishaps.iter().copied());
            actions.extend(all.filter(|it| self.is_possible(world, at, *it)).map(|it| (at, it)));
        }
    }

    fn next_state(&self, before: &World, (at, action): Self::Action) -> Option<World> {
        let mut world = before.clone();
        self.apply(&mut world, at, action).filter(|()| world != *before)?;
        world.mishaps += u8::from(self.scenario.mishaps.contains(&action));
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_SPLIT, |search: &Self, world: &World| {
                ![[0, 1], [0, 2], [1, 2]].into_iter().any(|pair| search.are_rivals(world, pair))
                    || !search.is_at_rest(world)
            }),
            Property::always(NO_OUTAGE, |search: &Self, world: &World| {
                (0..SITES).any(|at| world.sites[at].serves() || search.explains_outage(world, at))
                    || !search.is_at_rest(world)
            }),
            Property::always(UNANSWERED, |_, world: &World| world.broken != Some(UNANSWERED)),
            Property::always(PERMITTED, |_, world: &World| world.broken != Some(PERMITTED)),
            Property::always(NEWEST, |search: &Self, world: &World| {
                (0..PLACES).all(|place| search.restores_newest(world, place))
            }),
            Property::always(NO_DUEL, |_, world: &World| {
                world.locations.iter().flat_map(|it| &it.last).all(|last| last.number < MAX_EPOCHS)
            }),
            Property::sometimes("the goal is reached", |search: &Self, world: &World| {
                (search.scenario.goal)(world)
            }),
        ]
    }
}
