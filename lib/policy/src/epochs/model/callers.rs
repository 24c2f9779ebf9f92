//! What the callers of [`decide`] do around it. Each method names the code that it mirrors.
//!
//! A read and the create that follows it are separate steps. Checks that only forbid a step are left out,
//! such as the peers' other evidence and the refusal to replace writes that a restore did not see.

use std::sync::Arc;

use super::location::Record;
use super::world::{Id, Known, Link, Memory, ORIGINAL, Origin, Phase, Place, World, id_of, name, nonce};
use super::{Limit, Rule, Without};
use crate::epochs::{Epoch, Kind, Mandate, Party, RENEWAL, Server, Step, decide};

/// One site that takes a step. A method returns `None` if the site cannot take that step now.
pub(super) struct Caller<'a> {
    pub(super) world: &'a mut World,
    pub(super) at: Id,
    pub(super) without: Without,
}

impl Caller<'_> {
    /// Reads the home, and decides.
    pub(super) fn look(&mut self) -> Option<()> {
        let site = &self.world.sites[self.at];
        match (site.phase, site.origin) {
            (Phase::Off | Phase::Refused, _) | (_, Origin::OldRelease) => None,
            (Phase::Challenging, Origin::Recovery) => self.recover(),
            (Phase::Challenging, _) => self.challenge(),
            (Phase::Serving, _) => self.take_step(),
            (Phase::Replaced, _) => self.return_to_disks(),
        }
    }

    /// `take_step` in `server/src/backups/home.rs`.
    fn take_step(&mut self) -> Option<()> {
        let id = name(self.at);
        let site = &self.world.sites[self.at];
        let home = site.home()?;
        let Some(known) = site.known.as_ref().filter(|known| known.home == home) else {
            self.move_home(home);
            return Some(());
        };
        let mut last = self.read(home, &known.epoch)?;
        if last.owner != id || !last.can_answer {
            last = self.world.locations[home].with_record(last, self.at);
        }
        if last.kind == Kind::Assumed && !last.has_replaced(id) && last.owner != id {
            last = Epoch::assumed(id).assumed_at(last.number);
        }
        let mut party = self.server();
        if last.owner != id && self.are_folders_moved(home, &last) {
            party.mandate = Mandate::Person;
        }
        // `may_take`: a rehearsal may have the flags of its original.
        let may_rehearse = site.origin == Origin::Manual && !site.is_confirmed && site.schedule.is_none();
        match self.decide(&last, party) {
            Step::Create(next) if next.kind == Kind::Alive && self.without.lacks(Rule::OwnerAnswers) => {}
            Step::Create(next) if may_rehearse && last.owner != id && next.kind != Kind::Replaced => {}
            Step::Create(next) => self.send(home, next),
            Step::Own | Step::Wait | Step::Ask(_) | Step::Stop => {}
        }
        self.remember(home, last)
    }

    /// `move_home` in `server/src/backups/moves.rs`.
    fn move_home(&mut self, home: Place) {
        let site = &mut self.world.sites[self.at];
        let mut epoch = Epoch::assumed(name(self.at));
        let mut leaving = <[bool; _]>::default();
        if let Some(old) = &site.known {
            if old.is_owner(self.at) {
                epoch = Epoch { has_folder: false, ..old.epoch.assumed_at(0) };
            }
            leaving = old.leaving;
            leaving[old.home] = true;
            leaving[home] = false;
        }
        site.known = Some(Known { home, epoch: Arc::new(epoch), leaving });
        site.memory = Memory::default();
    }

    /// `leave` in `server/src/backups/moves.rs`. The next attempt sees the result of a create.
    pub(super) fn leave(&mut self, former: Place) -> Option<()> {
        let id = name(self.at);
        let last = self.read(former, &Epoch::assumed(id)).filter(|last| last.kind != Kind::Assumed)?;
        let party = Party { has_folder: false, ..self.server() };
        let is_unused = last.former.is_empty() && !self.world.locations[former].has_folder(self.at);
        if let Step::Create(next @ Epoch { kind: Kind::Replaced, .. }) = decide(&last, &party, None) {
            self.send(former, next);
        } else if last.owner == id {
            if last.kind == Kind::Left || is_unused || self.without.lacks(Rule::OwnerNotesMove) {
                self.world.sites[self.at].known.as_mut()?.leaving[former] = false;
            } else {
                self.send(former, last.left(&party));
            }
        } else if last.has_replaced(id) && !self.without.lacks(Rule::FormerHomeStopsOwner) {
            self.world.sites[self.at].known.as_mut()?.leaving[former] = false;
            self.remember(former, last);
        }
        Some(())
    }

    /// `look` in `server/src/backups/way_back.rs`. Disks that only a record has stopped stay stopped.
    fn return_to_disks(&mut self) -> Option<()> {
        let id = name(self.at);
        let Known { home, epoch, .. } = self.world.sites[self.at].known.clone()?;
        let mut last = self.read(home, &epoch).filter(|_| epoch.kind != Kind::Assumed)?;
        if last.number < epoch.number || last.owner != epoch.owner && !last.has_replaced(&epoch.owner) {
            return None;
        }
        if last.owner != id && !last.has_replaced(id) {
            last.former.insert(0, id.to_owned());
        }
        let mandate = if self.are_folders_moved(home, &last) { Mandate::Person } else { Mandate::None };
        let mut party = self.party(id, mandate);
        party.word.take_if(|word| !last.accepts(word));
        match self.decide(&last, party) {
            Step::Create(next) => self.send(home, next),
            Step::Own => self.serve(),
            Step::Wait | Step::Ask(_) | Step::Stop => {}
        }
        self.remember(home, last)
    }

    /// `challenge` and `find_home` in `cluster/src/node/bootstrap/challenge.rs`.
    fn challenge(&mut self) -> Option<()> {
        let source = self.world.sites[self.at].restore_from?;
        let parent = self.world.locations[source].head()?;
        let assumed = Epoch::assumed(name(parent));
        let scheduled_to = self.world.locations[source].lines[parent].backup?;
        let (mut home, mut last) = (source, self.read(source, &assumed)?);
        let there = self.read(scheduled_to, &assumed);
        let excuse = there.is_none().then_some(Limit::UnwritableHome);
        if let Some(there) = there.filter(|there| there.kind != Kind::Assumed)
            && !self.without.lacks(Rule::PeersFollowSchedule)
        {
            (home, last) = (scheduled_to, there);
        }

        let site = &mut self.world.sites[self.at];
        if site.parent.replace(parent) != Some(parent) {
            site.memory = Memory::default();
        }
        site.schedule = Some(scheduled_to);
        site.excuse = site.excuse.filter(|_| last.owner == name(self.at)).or(excuse);
        match site.memory.seen.replace((home, last.word())) {
            Some((before, _)) if before != home => site.memory.waited = None,
            Some((_, word)) if word != last.word() => site.memory.has_tried = true,
            _ => {}
        }
        let mandate = if site.memory.has_tried { Mandate::None } else { Mandate::Automatic };
        let is_writable = site.links[home] == Link::Up;
        let party = Party { has_folder: home == source, ..self.party(nonce(self.at), mandate) };
        match self.decide(&last, party) {
            Step::Own => self.bootstrap(last.has_folder)?,
            Step::Create(next) if next.kind == Kind::Challenge && !is_writable => {
                self.world.sites[self.at].excuse = Some(Limit::UnwritableHome);
                self.bootstrap(false)?;
            }
            Step::Create(next) => self.send(home, next),
            Step::Wait => {}
            Step::Ask(_) | Step::Stop => self.world.sites[self.at].memory.has_tried = true,
        }
        Some(())
    }

    /// `Victory::claim` in the same file.
    fn bootstrap(&mut self, has_folder: bool) -> Option<()> {
        let site = &self.world.sites[self.at];
        if has_folder || site.origin == Origin::Rewind {
            self.record(site.restore_from.filter(|source| site.links[*source] == Link::Up)?);
        }
        self.serve();
        Some(())
    }

    /// `hold` in `src/program/cli/node/recovery/challenge.rs`.
    fn recover(&mut self) -> Option<()> {
        let lost = name(ORIGINAL);
        let home = self.world.sites[self.at].home()?;
        let Some(last) = self.read(home, &Epoch::assumed(lost)) else {
            return self.serve_without_epoch(Some(Limit::UnwritableHome));
        };
        let has_left = last.kind == Kind::Left && !self.without.lacks(Rule::RecoveryHeedsMove);
        if last.has_replaced(lost) || has_left {
            self.world.sites[self.at].phase = Phase::Refused;
            return Some(());
        }
        if last.owner != lost || !last.can_answer || self.without.lacks(Rule::RecoveryChallenges) {
            return self.serve_without_epoch(None);
        }
        let site = &mut self.world.sites[self.at];
        site.memory.seen = Some((home, last.word()));
        let is_writable = site.links[home] == Link::Up;
        match self.decide(&last, Party { word: None, ..self.party(nonce(self.at), Mandate::Person) }) {
            Step::Create(_) if !is_writable => self.serve_without_epoch(Some(Limit::UnwritableHome))?,
            Step::Create(next) => self.send(home, next),
            Step::Wait => {}
            Step::Own | Step::Ask(_) | Step::Stop => self.world.sites[self.at].phase = Phase::Refused,
        }
        Some(())
    }

    /// What follows a create in each caller. `is_created` is false if the number was taken.
    pub(super) fn finish_create(&mut self, place: Place, epoch: &Epoch, is_created: bool) -> Option<()> {
        let site = &self.world.sites[self.at];
        let is_replacement = epoch.kind == Kind::Replaced;
        let knows_success = is_created && site.links[place] != Link::Down;
        match (site.phase, site.origin) {
            (Phase::Challenging, Origin::Recovery) if is_replacement && is_created => {
                self.serve_without_epoch(site.excuse)
            }
            (Phase::Challenging, Origin::Recovery) if is_replacement && site.links[place] == Link::Down => {
                self.serve_without_epoch(Some(Limit::UnwritableHome))
            }
            (Phase::Challenging, Origin::Recovery) if is_replacement => {
                self.world.sites[self.at].phase = Phase::Refused;
                Some(())
            }
            (Phase::Challenging, _) if is_replacement && knows_success => self.bootstrap(epoch.has_folder),
            (Phase::Serving, _) if knows_success && site.place() == Some(place) => {
                if is_replacement && site.schedule.is_none() {
                    self.record(place);
                }
                self.remember(place, epoch.clone())
            }
            _ => None,
        }
    }

    /// A scheduled backup. It relies on the last look, so it can be a former owner's late object.
    pub(super) fn back_up(&mut self) -> Option<()> {
        let site = &mut self.world.sites[self.at];
        let known =
            site.known.as_ref().filter(|it| it.is_owner(self.at) && it.epoch.kind != Kind::Assumed)?;
        let home = site.schedule.filter(|to| *to == known.home && site.links[*to] == Link::Up)?;
        site.memory.has_folder = true;
        self.record(home);
        self.world.locations[home].add_backup(self.at, home);
        Some(())
    }

    /// The epoch of a new primary, which voids words as any other.
    pub(super) fn elect(&mut self) -> Option<()> {
        let Known { home, epoch, .. } = self.world.sites[self.at].known.clone()?;
        (epoch.owner == name(self.at)).then(|| self.send(home, epoch.alive(&self.server())))
    }

    /// `take_over` in `server/src/backups/lineage.rs`.
    fn record(&mut self, place: Place) {
        let site = &self.world.sites[self.at];
        let Some(parent) = site.parent else { return };
        let is_rewind = site.origin == Origin::Rewind && !self.without.lacks(Rule::RewindIsRecorded);
        let replaces = self.world.locations[place].head().unwrap_or(parent);
        let record = Record { replaces, has_grown: false, is_rewind };
        self.world.locations[place].lines[self.at].record.get_or_insert(record);
    }

    fn serve(&mut self) {
        let site = &mut self.world.sites[self.at];
        if site.phase == Phase::Challenging {
            // A new cluster has a new name, and so one more try.
            self.world.facts.iter_mut().for_each(|facts| facts.was_answered[self.at] = false);
        }
        site.phase = Phase::Serving;
        site.memory = Memory::default();
        // `first_look` notes the home before the first client, even if it cannot read it.
        if let (None, Some(home)) = (&site.known, site.home()) {
            self.move_home(home);
        }
    }

    fn serve_without_epoch(&mut self, excuse: Option<Limit>) -> Option<()> {
        self.world.sites[self.at].excuse = excuse;
        self.serve();
        Some(())
    }

    /// `remember` in `server/src/backups/home.rs`.
    fn remember(&mut self, home: Place, epoch: Epoch) -> Option<()> {
        let site = &mut self.world.sites[self.at];
        if site.serves() && epoch.has_replaced(name(self.at)) && !self.without.lacks(Rule::FormerOwnerStops) {
            site.phase = Phase::Replaced;
            site.memory = Memory::default();
        }
        let known = site.known.as_mut()?;
        known.home = home;
        known.epoch = Arc::new(epoch);
        Some(())
    }

    fn read(&self, place: Place, assumed: &Epoch) -> Option<Epoch> {
        let is_readable = self.world.sites[self.at].links[place] != Link::Down;
        is_readable.then(|| self.world.locations[place].last_or(assumed))
    }

    fn send(&mut self, place: Place, next: Epoch) {
        let site = &mut self.world.sites[self.at];
        if site.links[place] == Link::Up {
            site.pending = Some((place, Arc::new(next)));
        }
    }

    /// `are_folders_moved` in `server/src/backups/way_back.rs`.
    fn are_folders_moved(&self, home: Place, last: &Epoch) -> bool {
        let location = &self.world.locations[home];
        (last.has_folder || self.without.lacks(Rule::OnlyKnownFolderCountsAsMoved))
            && !location.has_folder(id_of(&last.owner))
            && location.has_folder(self.at)
    }

    fn party(&self, own_name: &str, mandate: Mandate) -> Party {
        let site = &self.world.sites[self.at];
        Party {
            cluster: name(self.at).to_owned(),
            names: vec![own_name.to_owned()],
            mandate,
            word: site.word.clone().map(|(word, _)| word),
            asks: site.asks,
            has_folder: false,
            time_ms: (RENEWAL * self.world.clock).as_millis() as u64,
            server: None,
        }
    }

    /// `party` in `server/src/backups/home.rs`.
    pub(super) fn server(&self) -> Party {
        let site = &self.world.sites[self.at];
        let lost = site.parent.filter(|_| site.is_confirmed).map(|parent| name(parent).to_owned());
        let mandate = if lost.is_some() { Mandate::Person } else { Mandate::Automatic };
        Party {
            has_folder: site.memory.has_folder,
            server: Some(Server { is_primary: true, lost }),
            ..self.party(name(self.at), mandate)
        }
    }

    /// Calls [`decide`]. To leave a rule out, it hides what that rule reads.
    fn decide(&self, last: &Epoch, mut party: Party) -> Step {
        let mut waited = self.world.sites[self.at].memory.waited;
        let Without::Rule(rule) = self.without else { return decide(last, &party, waited) };
        let mut last = last.clone();
        match rule {
            Rule::ChallengerWaits => waited = Some(last.settled),
            Rule::LaterEpochVoidsWord => party.word = party.word.map(|_| last.word()),
            Rule::OneChallengeEach => last.refused.clear(),
            Rule::OwnerPublishesAsk if last.owner != party.cluster => last.asks = false,
            Rule::OwnerRenews => last.time_ms = party.time_ms,
            _ => {}
        }
        decide(&last, &party, waited)
    }
}
