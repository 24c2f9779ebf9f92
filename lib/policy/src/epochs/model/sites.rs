//! The reads and the creates of a site. The product's functions make every decision.
//!
//! A read and the create that follows it are separate steps. Checks that only forbid a step are left out, such as
//! the peers' other evidence, and the refusal to replace writes that a restore did not see.

use std::sync::Arc;
use std::time::Duration;

use super::location::Record;
use super::world::{Id, Link, ORIGINAL, Origin, Phase, Place, Site, World, id_of, name, nonce};
use super::{Rule, Without};
use crate::epochs::server::RENEWAL;
use crate::epochs::{
    Action, Challenger, Epoch, Kind, Locations, Observation, Purpose, SHORT_WAIT, Server, Step, Trail,
};

/// One site that takes a step. A method returns `None` if the site cannot take that step now.
pub(super) struct Turn<'a> {
    pub(super) world: &'a mut World,
    pub(super) at: Id,
    pub(super) without: Without,
}

impl Turn<'_> {
    fn site(&mut self) -> &mut Site {
        &mut self.world.sites[self.at]
    }

    /// A server reads one of its locations.
    pub(super) fn poll(&mut self, place: Place) -> Option<()> {
        let mut locations = Locations::clone(self.site().locations.as_ref()?);
        let is_current = locations.current == name(place);
        let assumed = if is_current { locations.epoch.clone() } else { Epoch::assumed(name(self.at)) };
        let mut seen = self.observe(place, self.at, &assumed)?;
        let mut server = self.server();
        match self.without {
            Without::Rule(Rule::OwnerRenews) => seen.last.time_ms = server.time_ms,
            Without::Rule(Rule::SuccessorFences) => server.replaced.clear(),
            Without::Rule(Rule::FormerLocationStopsOwner) if !is_current => seen.last.former.clear(),
            _ => {}
        }
        match locations.decide(&seen, &server) {
            Step::Create(next) if next.kind == Kind::Alive && self.without.lacks(Rule::OwnerAnswers) => {}
            Step::Create(next) if next.kind == Kind::Left && self.without.lacks(Rule::OwnerNotesMove) => {
                locations.former.clear();
            }
            Step::Create(next) => self.send(place, next),
            Step::Stop if !self.without.lacks(Rule::FormerOwnerStops) => self.site().phase = Phase::Replaced,
            Step::Idle | Step::Stop => {}
        }
        self.site().locations = Some(Arc::new(locations));
        Some(())
    }

    /// Peers, a survivor, or a cluster that a person has given a new schedule, take one step of their challenge.
    pub(super) fn challenge(&mut self) -> Option<()> {
        let site = self.world.sites[self.at].clone();
        let (purpose, trail) = match (site.request, site.origin) {
            (Some(to), _) => {
                let seen = self.observe(to, self.at, &Epoch::assumed(name(self.at)))?;
                let purpose = Purpose::BackUp { replaced: self.server().replaced };
                (purpose, Trail::new(name(to), seen.epoch_for(name(self.at)), None))
            }
            (None, Origin::Recovery) => {
                let lost = name(ORIGINAL);
                let Some(seen) = self.observe(site.schedule?, ORIGINAL, &Epoch::assumed(lost)) else {
                    return self.serve(vec![ORIGINAL], vec![site.schedule?]);
                };
                (
                    Purpose::Recover { lost: lost.to_owned() },
                    self.trail(site.schedule?, seen.epoch_for(lost), None),
                )
            }
            (None, _) => (Purpose::Restore { is_doubtful: false }, self.trail_of_backups()?),
        };
        let challenger = Challenger {
            cluster: name(self.at).to_owned(),
            names: vec![if site.serves() { name(self.at) } else { nonce(self.at) }.to_owned()],
            purpose,
            confirmation: match self.without {
                Without::Rule(Rule::LaterEpochVoidsConfirmation) => {
                    site.confirmation.as_ref().map(|_| trail.end().1.confirmation(trail.end().0))
                }
                _ if site.serves() => None,
                _ => site.confirmation.clone(),
            },
            asks: site.asks,
            time_ms: self.time_ms(),
        };
        let has_waited = site.has_waited || self.without.lacks(Rule::ChallengerWaits);
        let now = if has_waited { SHORT_WAIT } else { Duration::ZERO };
        let decision = challenger.decide(&trail, site.watch.waited(SHORT_WAIT, now));
        let place = id_of(&decision.location);
        self.site().watch.note(&decision, Duration::ZERO);
        self.site().has_waited &= self.site().watch == site.watch;
        self.site().challenged = Some(place);
        let clusters = decision.replaced().iter().map(|id| id_of(id)).chain(self.site().parent).collect();
        let places = trail.locations().map(|location| id_of(location)).collect();
        match (decision.action, site.request) {
            (Action::Challenge(next) | Action::Replace(next), _) => self.send(place, next),
            (Action::Wait, _) => {}
            (Action::Own | Action::Skip, Some(to)) => self.schedule(to),
            (Action::Own | Action::Skip, None) => self.serve(clusters, places)?,
            (Action::Ask, _) => self.site().request = None,
        }
        Some(())
    }

    fn trail_of_backups(&mut self) -> Option<Trail> {
        let source = self.site().restore_from?;
        let parent = self.world.locations[source].head()?;
        let mut scheduled_to = self.world.locations[source].lines[parent].backup;
        (self.site().parent, self.site().schedule) = (Some(parent), scheduled_to);
        // The probe of the source.
        if self.site().links[source] != Link::Up {
            return None;
        }
        let mut last = self.read(source, &Epoch::assumed(name(parent)))?;
        if self.without.lacks(Rule::PeersFollowSchedule) {
            scheduled_to = None;
            last.location = None;
        }
        Some(self.trail(source, last, scheduled_to))
    }

    fn trail(&self, first: Place, last: Epoch, scheduled_to: Option<Place>) -> Trail {
        let mut trail = Trail::new(name(first), last, scheduled_to.map(name));
        while let Some(location) = trail.unread() {
            let last = self.read(id_of(&location), &Epoch::default());
            trail.add(location, last);
        }
        trail
    }

    /// A new cluster starts. It has `replaced` these clusters, and must fence them in the `unfenced` places.
    pub(super) fn serve(&mut self, replaced: Vec<Id>, unfenced: Vec<Place>) -> Option<()> {
        let id = name(self.at);
        let inherited = if replaced.is_empty() { None } else { self.site().parent };
        let inherited = inherited.map(|parent| self.world.sites[parent].replaced).unwrap_or_default();
        let site = self.site();
        site.phase = Phase::Serving;
        site.replaced = std::array::from_fn(|other| inherited[other] || replaced.contains(&other));
        site.forget_challenge();
        site.unfenced = Vec::from_iter(unfenced.into_iter().map(|place| name(place).to_owned()));
        let current = site.schedule.or(site.restore_from);
        site.locations =
            current.map(|current| Arc::new(Locations::new(id, "", name(current), &site.unfenced)));
        if let (Some(source), Origin::Restore | Origin::Rewind) = (site.restore_from, site.origin) {
            self.record(source);
        }
        Some(())
    }

    fn schedule(&mut self, to: Place) {
        let id = name(self.at);
        let site = self.site();
        site.schedule = Some(to);
        site.forget_challenge();
        let first = || Arc::new(Locations::new(id, "", name(to), &[]));
        Arc::make_mut(site.locations.get_or_insert_with(first)).move_to(name(to));
    }

    /// A scheduled backup. It relies on the last poll, so it can be a former owner's late object.
    pub(super) fn back_up(&mut self) -> Option<()> {
        let site = self.site();
        site.locations.as_ref().filter(|it| it.is_owner() && it.epoch.kind != Kind::Assumed)?;
        let to = site.schedule.filter(|to| site.links[*to] == Link::Up)?;
        self.record(to);
        self.world.locations[to].add_backup(self.at, to);
        Some(())
    }

    /// The epoch of a new primary, which voids confirmations as any other.
    pub(super) fn elect(&mut self) -> Option<()> {
        let locations = self.site().locations.clone().filter(|locations| locations.is_owner())?;
        self.send(id_of(&locations.current), locations.epoch.written_by(&self.server(), None));
        Some(())
    }

    fn record(&mut self, place: Place) {
        let Some(parent) = self.site().parent else { return };
        let is_rewind = self.site().origin == Origin::Rewind && !self.without.lacks(Rule::RewindIsRecorded);
        let replaces = self.world.locations[place].head().unwrap_or(parent);
        let record = Record { replaces, has_grown: false, is_rewind };
        self.world.locations[place].lines[self.at].record.get_or_insert(record);
    }

    fn observe(&self, place: Place, cluster: Id, assumed: &Epoch) -> Option<Observation> {
        let ancestors =
            std::iter::successors(self.world.sites[cluster].parent, |it| self.world.sites[*it].parent);
        let contents = self.world.locations[place].contents(cluster, ancestors);
        Some(Observation { location: name(place).to_owned(), last: self.read(place, assumed)?, contents })
    }

    fn read(&self, place: Place, assumed: &Epoch) -> Option<Epoch> {
        if self.world.sites[self.at].links[place] == Link::Down {
            return None;
        }
        let mut last = self.world.locations[place].last_or(assumed);
        match self.without {
            Without::Rule(Rule::OneChallengeEach) => last.refused.clear(),
            Without::Rule(Rule::OwnerPublishesAsk) if last.owner != name(self.at) => last.asks = false,
            Without::Rule(Rule::EpochNamesNewLocation) => last.moved_to = None,
            _ => {}
        }
        Some(last)
    }

    fn send(&mut self, place: Place, next: Epoch) {
        if self.site().links[place] == Link::Up {
            self.site().pending = Some((place, Arc::new(next)));
        }
    }

    pub(super) fn server(&self) -> Server {
        let site = &self.world.sites[self.at];
        let replaced = (0..site.replaced.len()).filter(|other| site.replaced[*other]);
        Server {
            replaced: replaced.map(|other| name(other).to_owned()).collect(),
            unfenced: site.unfenced.clone(),
            is_primary: true,
            asks: site.asks,
            confirmation: None,
            time_ms: self.time_ms(),
        }
    }

    fn time_ms(&self) -> u64 {
        (RENEWAL * self.world.clock).as_millis() as u64
    }
}
