//! Searches all orders of the [callers](super::callers)' steps, of faults, and of a person's acts.
//!
//! A world is *at rest* if no caller has anything left to do. What holds at rest holds for good, until the
//! next fault or act.

use std::sync::Arc;

use stateright::{Model, Property};

use super::callers::Caller;
use super::location::{Line, Location};
use super::world::{
    FIRST, Id, Known, Link, MIRROR, Memory, ORIGINAL, Origin, PLACES, Phase, Place, SITES, Site, World,
    id_of, name,
};
use super::{Limit, Rule, Without, assert_breaks, assert_holds};
use crate::epochs::{Epoch, Kind, RENEWAL};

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
    /// The origin of each site, and its `--restore-from`. The original backs up to the first home.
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
    // The callers take these steps by themselves.
    Look,
    Leave(Place),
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
    GiveWord,
    /// `cluster set replaces`.
    Confirm,
    MoveFolders,
    Schedule(Place),
    RestoreFrom(Place),
    /// The mirror catches up with the first home.
    Replicate,
}

pub(super) struct Search {
    scenario: Scenario,
    without: Without,
}

impl Search {
    fn steps(site: &Site) -> impl Iterator<Item = Action> {
        let leaving = site.known.as_ref().filter(|_| site.serves()).map(|known| known.leaving);
        let former = (0..PLACES).filter(move |place| leaving.is_some_and(|leaving| leaving[*place]));
        let is_idle = site.pending.is_none();
        let reads = [Action::Look, Action::EndWait].into_iter().chain(former.map(Action::Leave));
        reads.filter(move |_| is_idle).chain((!is_idle).then_some(Action::Create))
    }

    fn is_idle(&self, world: &World, at: Id) -> bool {
        Self::steps(&world.sites[at]).all(|step| self.next_state(world, (at, step)).is_none())
    }

    fn is_at_rest(&self, world: &World) -> bool {
        world.sites.iter().all(|site| site.pending.is_none()) && (0..SITES).all(|at| self.is_idle(world, at))
    }

    /// Whether the action is worth a try. [`Self::apply`] may still find that it changes nothing.
    fn is_possible(&self, world: &World, at: Id, action: Action) -> bool {
        let site = &world.sites[at];
        let is_on = !matches!(site.phase, Phase::Off | Phase::Refused);
        let are_peers = site.phase == Phase::Challenging && site.origin != Origin::Recovery;
        match action {
            Action::Look | Action::Leave(_) | Action::Create | Action::EndWait => true,
            Action::Start => site.phase == Phase::Off,
            Action::BackUp | Action::Elect => site.serves() && site.pending.is_none(),
            Action::Reconnect => site.links != [Link::Up; PLACES],
            Action::Sleep => at == ORIGINAL && world.clock < self.scenario.periods,
            Action::CutOff(place) => is_on && site.links[place] == Link::Up,
            Action::DenyWrites(place) => site.phase == Phase::Challenging && site.links[place] == Link::Up,
            Action::RestartPeers | Action::RestoreFrom(_) => are_peers && site.pending.is_none(),
            Action::GiveWord => site.pending.is_none() && (are_peers || site.known.is_some()),
            Action::Confirm => site.serves() && site.parent.is_some(),
            Action::MoveFolders => site.phase == Phase::Replaced,
            Action::Schedule(_) => site.serves() && (site.known.is_some() || site.home().is_none()),
            Action::Replicate => at == ORIGINAL,
        }
    }

    fn apply(&self, world: &mut World, at: Id, action: Action) -> Option<()> {
        let site = &mut world.sites[at];
        match action {
            Action::Look => self.caller(world, at).look()?,
            Action::Leave(former) => self.caller(world, at).leave(former)?,
            Action::Create => self.create(world, at)?,
            Action::EndWait => self.end_wait(world, at)?,
            Action::Start if site.origin == Origin::Manual => {
                site.parent = Some(world.locations[FIRST].head()?);
                site.phase = Phase::Serving;
                site.excuse = Some(Limit::ManualRestore);
            }
            Action::Start => site.phase = Phase::Challenging,
            Action::BackUp => self.caller(world, at).back_up()?,
            Action::Reconnect => site.links = Default::default(),
            Action::Sleep => self.sleep(world)?,
            Action::CutOff(place) => site.links[place] = Link::Down,
            Action::DenyWrites(place) => site.links[place] = Link::ReadOnly,
            Action::Elect => self.caller(world, at).elect()?,
            Action::RestartPeers => site.memory = Memory::default(),
            Action::GiveWord => {
                let place = site.place()?;
                let last = world.locations[place].last.as_ref().filter(|last| last.owner != name(at))?;
                site.word = Some((last.word(), place));
                site.memory = Memory::default();
            }
            Action::Confirm => site.is_confirmed = true,
            Action::MoveFolders => {
                let place = site.place()?;
                let owner =
                    world.owner(place).filter(|it| *it != at && world.locations[place].has_folder(*it))?;
                world.locations[place].lines[owner] = Line::default();
                world.facts[place].is_vacated = true;
            }
            Action::Schedule(place) => site.schedule = Some(place),
            Action::RestoreFrom(place) => {
                site.restore_from = Some(place);
                site.memory = Memory::default();
            }
            Action::Replicate => {
                // Replication ends when somebody uses the mirror as a home.
                let is_used = |site: &Site| site.place() == Some(MIRROR) || site.schedule == Some(MIRROR);
                world.locations[MIRROR] = world.locations[FIRST].clone();
                return (!world.sites.iter().any(is_used)).then_some(());
            }
        }
        Some(())
    }

    fn caller<'a>(&self, world: &'a mut World, at: Id) -> Caller<'a> {
        Caller { world, at, without: self.without }
    }

    fn create(&self, world: &mut World, at: Id) -> Option<()> {
        let (place, next) = world.sites[at].pending.take()?;
        let last = world.locations[place].last.clone();
        let number = last.as_ref().map_or(0, |last| last.number);
        let is_free = next.number > number;
        // If the store ignores the condition, two creators can both find the number free, and both read
        // their own object back.
        let is_tie = next.number == number && !self.without.excuses(Limit::IgnoredCondition);
        if is_free {
            self.observe(world, at, place, last.as_deref(), &next);
        }
        if is_free || is_tie {
            world.locations[place].last = Some(Arc::clone(&next));
        }
        self.caller(world, at).finish_create(place, &next, is_free || is_tie);
        Some(())
    }

    /// Checks an epoch against the facts, and updates them.
    fn observe(&self, world: &mut World, at: Id, place: Place, last: Option<&Epoch>, next: &Epoch) {
        if next.kind == Kind::Challenge {
            return;
        }
        let Some(last) = last else { return };
        if next.kind == Kind::Replaced {
            world.broken = world.broken.or(self.broken_by_replacement(world, at, place, last));
            world.sites[at].excuse = self.excuse_of_successor(world, at, place, id_of(&last.owner));
            world.facts[place].is_vacated = false;
        }
        let facts = &mut world.facts[place];
        for challenger in last.challengers.iter().filter(|_| last.kind == Kind::Challenge) {
            let site = id_of(challenger);
            // A cluster does not inherit the try of its peers.
            facts.was_answered[site] |=
                challenger == name(site) || world.sites[site].phase == Phase::Challenging;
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
        let has_word = site.word.as_ref().is_some_and(|(word, given_for)| {
            if *given_for == place {
                *word == last.word()
            } else {
                last.accepts(word) && self.without.excuses(Limit::WordFitsOtherHome)
            }
        });
        if site.serves() && (has_word || site.is_confirmed && site.parent == Some(owner)) {
            return None;
        }
        let is_recovery = site.origin == Origin::Recovery && site.phase == Phase::Challenging;
        let has_person = is_recovery || site.is_confirmed || facts.is_vacated;
        let needs_person = world.sites[owner].asks || site.phase == Phase::Replaced;
        if !facts.was_silent {
            Some(UNANSWERED)
        } else if !has_word && (facts.was_answered[at] || needs_person && !has_person) {
            Some(PERMITTED)
        } else {
            None
        }
    }

    /// Why the site may serve beside another cluster, after it has replaced `owner` in this location.
    fn excuse_of_successor(&self, world: &World, at: Id, place: Place, owner: Id) -> Option<Limit> {
        let site = &world.sites[at];
        let replaced = &world.sites[owner];
        let has_successor_elsewhere = (0..PLACES).filter(|other| *other != place).any(|other| {
            let last = world.locations[other].last.as_ref();
            last.is_some_and(|last| last.has_replaced(name(owner)) && last.owner != name(at))
        });
        if replaced.origin == Origin::OldRelease {
            Some(Limit::OldRelease)
        } else if has_successor_elsewhere {
            Some(Limit::SuccessorInEachHome)
        } else if !replaced.watches(place) {
            let has_word = site.word.is_some() || site.is_confirmed;
            site.excuse.or(has_word.then_some(Limit::WordInFormerHome))
        } else {
            replaced.excuse
        }
    }

    /// A wait ends only if the owner cannot answer, or has nothing left to do.
    fn end_wait(&self, world: &mut World, at: Id) -> Option<()> {
        let place = world.sites[at].place()?;
        let last = world.locations[place].last.clone().filter(|last| last.kind == Kind::Challenge)?;
        if !last.challengers.iter().any(|challenger| id_of(challenger) == at) {
            return None;
        }
        let owner = id_of(&last.owner);
        let site = &world.sites[owner];
        let limit = if site.origin == Origin::OldRelease {
            Some(Limit::OldRelease)
        } else if site.links[place] != Link::Up {
            Some(Limit::CannotAnswer)
        } else {
            (site.home() != Some(place) || site.place() != Some(place)).then_some(Limit::UnnotedMove)
        };
        // A replacement in a location that the owner does not watch cannot stop it. `NO_SPLIT` judges that.
        let is_absent = !site.serves() || !site.watches(place);
        if !is_absent && limit.is_none() && !self.has_ignored(world, owner) {
            return None;
        }
        let facts = &mut world.facts[place];
        facts.was_silent |= is_absent || limit.is_some_and(|limit| self.without.excuses(limit));
        let lacks_record = matches!(site.origin, Origin::Restore | Origin::Rewind)
            && last.has_folder
            && !world.locations[place].has_folder(owner);
        facts.is_vacated |= lacks_record
            && world.sites[at].phase == Phase::Replaced
            && self.without.excuses(Limit::RecordFollowsEpoch);
        world.sites[at].memory.waited = Some(last.settled);
        Some(())
    }

    fn has_ignored(&self, world: &World, owner: Id) -> bool {
        world.sites[owner].pending.is_none() && self.next_state(world, (owner, Action::Look)).is_none()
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
            if is_away && owner.watches(place) && self.without.excuses(Limit::ExpiryWithoutOwner) {
                return None;
            }
            if !owner.watches(place) {
                // The backups in a former home are older than its last epoch.
                *location = Location::default();
            }
        }
        Some(())
    }

    /// Whether the site serves, and no limit lets it serve beside another cluster.
    fn is_rival(&self, site: &Site) -> bool {
        let is_blind = (0..PLACES).any(|place| site.watches(place) && site.links[place] == Link::Down);
        let limits = match site.home() {
            None => [Some(Limit::NoHome), None],
            Some(_) => [site.excuse, is_blind.then_some(Limit::UnreadableHome)],
        };
        site.serves() && !limits.into_iter().flatten().any(|limit| self.without.excuses(limit))
    }

    fn explains_outage(&self, world: &World, at: Id) -> bool {
        let site = &world.sites[at];
        let mut epochs = world.locations.iter().flat_map(|location| &location.last);
        let is_idle_owner = epochs.any(|last| last.owner == name(at) && last.kind != Kind::Left);
        let limit = match site.phase {
            Phase::Replaced if is_idle_owner => Some(Limit::BothStop),
            Phase::Challenging
                if is_idle_owner && site.place().and_then(|it| world.owner(it)) != Some(at) =>
            {
                Some(Limit::WinnerChangesHome)
            }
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
            || world.facts[place].is_vacated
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
            original.memory.has_folder = true;
            let party = self.caller(&mut world, ORIGINAL).server();
            let epoch = Arc::new(Epoch::assumed(name(ORIGINAL)).alive(&party));
            world.locations[FIRST].last = Some(Arc::clone(&epoch));
            world.sites[ORIGINAL].known = Some(Known { home: FIRST, epoch, leaving: Default::default() });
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

    /// The original has `--restore-mode ask`, or not. The other sites have the bare flag.
    fn init_states(&self) -> Vec<World> {
        vec![self.initial(false), self.initial(true)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Self::Action>) {
        let Scenario { sites, mishaps, max_mishaps, .. } = self.scenario;
        for at in 0..sites.len() {
            let free = [Action::Start, Action::BackUp, Action::Reconnect, Action::Sleep];
            let mishaps = mishaps.iter().copied().filter(|_| world.mishaps < max_mishaps);
            let all = Self::steps(&world.sites[at]).chain(free).chain(mishaps);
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
                world.sites.iter().filter(|site| search.is_rival(site)).count() <= 1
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
