//! Searches all orders of events for an original and two other sites that share one home.
//!
//! A read and the create that follows it are separate steps. Sites lose their power or their link, a person
//! gives words, moves folders away or restores by hand, and the owner renews its epoch. The one assumption
//! about time is that no wait ends while the owner serves and reaches its home.

use stateright::{Checker as _, Model, Property};

use super::*;

const SITES: usize = 3;
const MAX_EPOCHS: u64 = 6;
/// The number of faults and of a person's acts in one history.
const MISHAPS: u8 = 3;

const NO_SPLIT: &str = "of the clusters that have owned the home and know its last epoch, one serves";
const UNANSWERED: &str = "a cluster that answers is not replaced";
const PERMITTED: &str = "under `ask`, or after an answer, only a current word replaces a cluster";

/// A rule that a search can leave out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Rule {
    CreateIsConditional,
    OwnerAnswers,
    FormerOwnerStops,
    ChallengerWaits,
    LaterEpochVoidsWord,
    OneChallengeEach,
    OwnerPublishesAsk,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
struct Site {
    serves: bool,
    /// It has no power, or no link to the home.
    is_cut_off: bool,
    /// Its disks have the mark of a replaced cluster.
    is_marked: bool,
    word: Option<Word>,
    /// The owner whose folders a person has moved away for it.
    moved: Option<String>,
    waited: Option<u64>,
    /// The epoch that it has decided to create.
    pending: Option<Epoch>,
    /// The rest is known only to the checks.
    has_owned: bool,
    is_current: bool,
    was_answered: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct World {
    last: Epoch,
    sites: [Site; SITES],
    /// Whether the original has `--restore-mode ask`. The others have the bare flag.
    asks: bool,
    /// Whether the owner was unable to answer at the end of a wait for the open challenge.
    was_silent: bool,
    mishaps: u8,
    broken: Option<&'static str>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Action {
    Read,
    Create,
    EndWait,
    Reconnect,
    CutOff,
    Renew,
    GiveWord,
    MoveFolders,
    /// A manual restore, or peers that cannot write to the home.
    ServeAtOnce,
}

struct Epochs {
    without: Option<Rule>,
}

impl World {
    fn owner(&self) -> usize {
        self.last.owner.parse().unwrap()
    }

    fn party(&self, at: usize) -> Party {
        let site = &self.sites[at];
        let mandate = match site.is_marked {
            true if site.moved.as_ref() == Some(&self.last.owner) => Mandate::Person,
            true => Mandate::None,
            false => Mandate::Automatic,
        };
        Party {
            cluster: at.to_string(),
            names: vec![at.to_string()],
            mandate,
            word: site.word.clone(),
            asks: self.asks && at == 0,
            server: site.serves.then_some(Server { is_primary: true, lost: None }),
            ..Party::default()
        }
    }
}

impl Epochs {
    fn lacks(&self, rule: Rule) -> bool {
        self.without == Some(rule)
    }

    fn read(&self, world: &mut World, at: usize) {
        let mut last = world.last.clone();
        let mut party = world.party(at);
        let site = &mut world.sites[at];
        match self.without {
            Some(Rule::FormerOwnerStops) => last.former.clear(),
            Some(Rule::ChallengerWaits) => site.waited = Some(last.settled),
            Some(Rule::LaterEpochVoidsWord) => party.word = party.word.map(|_| last.word()),
            Some(Rule::OneChallengeEach) => last.refused.clear(),
            Some(Rule::OwnerPublishesAsk) if at > 0 => last.asks = false,
            _ => {}
        }
        site.is_current = true;
        match decide(&last, &party, site.waited) {
            Step::Create(next) if next.kind == Kind::Alive && self.lacks(Rule::OwnerAnswers) => {}
            Step::Create(next) => site.pending = Some(next),
            Step::Own => (site.serves, site.has_owned, site.is_marked) = (true, true, false),
            Step::Stop => (site.serves, site.is_marked) = (false, true),
            Step::Wait | Step::Ask(_) => {}
        }
    }

    fn create(&self, world: &mut World, at: usize, next: Epoch) {
        if next.number <= world.last.number && !self.lacks(Rule::CreateIsConditional) {
            return;
        }
        if next.kind == Kind::Replaced {
            let site = &world.sites[at];
            let has_word = site.word == Some(world.last.word());
            let is_bound = world.asks && world.owner() == 0 && site.moved.is_none();
            if !(world.was_silent || site.serves && has_word) {
                world.broken = Some(UNANSWERED);
            }
            if !has_word && (site.was_answered || is_bound) {
                world.broken = Some(PERMITTED);
            }
        }
        if next.kind != Kind::Challenge {
            for name in world.last.challengers.iter().filter(|_| world.last.kind == Kind::Challenge) {
                world.sites[name.parse::<usize>().unwrap()].was_answered = true;
            }
            world.sites[at].was_answered = false;
            world.was_silent = false;
        }
        world.sites.iter_mut().for_each(|site| site.is_current = false);
        world.last = next;
    }
}

impl Model for Epochs {
    type State = World;
    type Action = (usize, Action);

    fn init_states(&self) -> Vec<World> {
        let start = |asks| {
            let last = Epoch::assumed("0");
            let sites = Default::default();
            let mut world = World { last, sites, asks, was_silent: false, mishaps: MISHAPS, broken: None };
            world.sites[0] = Site { serves: true, has_owned: true, ..Site::default() };
            world.last = world.last.alive(&world.party(0));
            world
        };
        vec![start(false), start(true)]
    }

    fn actions(&self, world: &World, actions: &mut Vec<Self::Action>) {
        for (at, site) in world.sites.iter().enumerate() {
            let is_owner = at == world.owner();
            let can_read = !site.is_cut_off && site.pending.is_none();
            let has_mishap = world.mishaps > 0;
            let possible = [
                (Action::Read, can_read),
                // A request can arrive long after its sender was cut off.
                (Action::Create, site.pending.as_ref().is_some_and(|next| next.number <= MAX_EPOCHS)),
                (Action::EndWait, world.last.kind == Kind::Challenge && !is_owner),
                (Action::Reconnect, site.is_cut_off),
                (Action::CutOff, has_mishap && is_owner && !site.is_cut_off),
                (Action::Renew, has_mishap && is_owner && site.serves && can_read),
                (Action::GiveWord, has_mishap && !is_owner),
                (Action::MoveFolders, has_mishap && site.is_marked),
                (Action::ServeAtOnce, has_mishap && at == 2 && !site.serves && !site.is_marked),
            ];
            actions.extend(possible.into_iter().filter(|(_, is)| *is).map(|(action, _)| (at, action)));
        }
    }

    fn next_state(&self, before: &World, (at, action): Self::Action) -> Option<World> {
        let mut world = before.clone();
        let site = &mut world.sites[at];
        match action {
            Action::Read => self.read(&mut world, at),
            Action::Create => {
                let next = site.pending.take()?;
                self.create(&mut world, at, next);
            }
            Action::EndWait => {
                let owner = &before.sites[before.owner()];
                let is_silent = owner.is_cut_off || !owner.serves;
                let has_ignored = owner.is_current && owner.pending.is_none();
                site.waited = Some(Some(before.last.settled).filter(|_| is_silent || has_ignored)?);
                world.was_silent |= is_silent;
            }
            Action::Reconnect => site.is_cut_off = false,
            Action::CutOff => site.is_cut_off = true,
            Action::Renew => site.pending = Some(before.last.alive(&before.party(at))),
            Action::GiveWord => site.word = Some(before.last.word()),
            Action::MoveFolders => site.moved = Some(before.last.owner.clone()),
            Action::ServeAtOnce => site.serves = true,
        }
        if world.sites[at].serves != before.sites[at].serves {
            // A new process has yet to look.
            world.sites[at].is_current = false;
        }
        if !matches!(action, Action::Read | Action::Create | Action::EndWait | Action::Reconnect) {
            world.mishaps -= 1;
        }
        Some(world)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![
            Property::always(NO_SPLIT, |_, world: &World| {
                world.sites.iter().filter(|site| site.serves && site.has_owned && site.is_current).count()
                    <= 1
            }),
            Property::always(UNANSWERED, |_, world: &World| world.broken != Some(UNANSWERED)),
            Property::always(PERMITTED, |_, world: &World| world.broken != Some(PERMITTED)),
            Property::sometimes("a word restores under `ask`", |_, world: &World| {
                world.asks && world.sites[1].serves
            }),
            Property::sometimes("old disks return without a word", |_, world: &World| {
                world.owner() == 0 && world.last.has_replaced("1") && world.sites[0].word.is_none()
            }),
        ]
    }
}

#[test]
#[expect(clippy::print_stdout, reason = "the number of states is a result")]
fn all_rules_together_keep_the_invariants() {
    let checker = Epochs { without: None }.checker().threads(2).spawn_bfs().join();
    println!("{} states", checker.unique_state_count());
    checker.assert_properties();
}

#[test]
fn each_rule_is_needed() {
    for (rule, invariant) in [
        (Rule::CreateIsConditional, NO_SPLIT),
        (Rule::FormerOwnerStops, NO_SPLIT),
        (Rule::OwnerAnswers, UNANSWERED),
        (Rule::ChallengerWaits, UNANSWERED),
        (Rule::LaterEpochVoidsWord, PERMITTED),
        (Rule::OneChallengeEach, PERMITTED),
        (Rule::OwnerPublishesAsk, PERMITTED),
    ] {
        let search = Epochs { without: Some(rule) }.checker();
        let checker =
            search.finish_when(stateright::HasDiscoveries::AnyOf([invariant].into())).spawn_bfs().join();
        assert!(checker.discovery(invariant).is_some(), "{rule:?}");
    }
}
