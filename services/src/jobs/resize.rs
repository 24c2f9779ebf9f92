//! The phases in which the ring of a queue changes.
//!
//! From cluster version 6, a phase does not wait long for a member that may be dead. Such a *silent* member keeps
//! exactly its slots, so it misses no change that concerns it, and only its own keys wait for its lease. If it
//! turns out to be only slow, it takes part in a new resize, and phases wait for it until a resize has
//! included all members.
//!
//! Invariant: [`Ring::pending`] is the number of members that [`is_asked`] accepts.

use std::collections::BTreeMap;

use quorate_service::{Millis, Table};

use super::editor::QueueEditor;
use super::pools::pool;
use super::ring::{Slots, assign};
use super::stored::{EXPIRIES, MEMBERS, Member, Ring, SERVICE, members};
use super::{Phase, RingEvent, VERSION_6};

/// The members that have returned after they were silent.
pub(super) const SLOW: Table<u64, ()> = Table::of(SERVICE, "slow");

/// How long a phase waits for a member that is not known to be slow.
const PATIENCE_MS: Millis = 2_000;
/// What a silent member counts as having acknowledged: every phase to come.
const ALL_PHASES: (u64, Phase) = (u64::MAX, Phase::Resume);

/// How errors name [`Ring::pending`].
pub(super) const PENDING: &str = "the number of workers that a phase waits for";

impl Member {
    /// Whether a phase has passed over it, and it has sent nothing since.
    pub(super) fn is_silent(&self) -> bool {
        self.acknowledged == ALL_PHASES
    }
}

/// Whether the current phase waits for this member.
pub(super) fn is_asked(ring: &Ring, member: &Member) -> bool {
    let takes_part = match ring.phase {
        Phase::Normal => false,
        // A new member has nothing to announce.
        Phase::Announce => member.epoch > 0,
        _ => member.epoch == ring.epoch,
    };
    takes_part && member.acknowledged < (ring.epoch, ring.phase)
}

/// The slots whose jobs a member may claim. In phase 2, a slot that changes its owner is served by
/// nobody.
pub(super) fn usable(ring: &Ring, member: &Member) -> Slots {
    if ring.phase == Phase::Synchronise { member.slots.and(&member.next) } else { member.slots }
}

impl QueueEditor<'_, '_, '_> {
    pub(super) fn emit_ring_event(&mut self, worker: Option<&str>, what: &str) {
        let Ring { epoch, phase, pending, .. } = self.queue.ring;
        let (worker, what) = (worker.map(str::to_owned), what.to_owned());
        self.context.emit_for(
            SERVICE,
            format!("ring:{}", self.name),
            &RingEvent { epoch, phase, pending, worker, what },
        );
    }

    /// Begins a resize, or asks for another one after the current one.
    pub(super) fn resize(&mut self) {
        self.queue.ring.changed = true;
        self.advance();
    }

    /// Moves the ring to the next phase, and further while no member has to acknowledge.
    pub(super) fn advance(&mut self) {
        loop {
            let ring = self.queue.ring;
            match ring.phase {
                Phase::Normal if ring.changed => self.queue.ring.epoch += 1,
                Phase::Announce if ring.pending == 0 => self.compute_ring(),
                Phase::Synchronise if ring.pending == 0 => self.adopt_ring(),
                Phase::Resume if ring.pending == 0 => self.forget_slow(),
                _ => return,
            }
            self.queue.ring.phase = ring.phase.next();
            self.queue.ring.since_ms = self.context.uptime();
            self.ask_members();
            self.emit_ring_event(None, "phase");
        }
    }

    /// Ends phase 3. Not before all members have taken part, or two slow ones would cause resizes in turn.
    fn forget_slow(&mut self) {
        let rows = self.member_rows();
        if !self.queue.ring.changed && !rows.iter().any(|(_, member)| member.is_silent()) {
            for (id, _) in rows {
                self.discard(&SLOW, &id);
            }
        }
    }

    fn member_rows(&self) -> Vec<(u64, Member)> {
        let ids = members(self.tables, &self.name);
        ids.into_iter().filter_map(|id| Some((id, self.tables.get(&MEMBERS, &id)?))).collect()
    }

    /// Counts the members that a new phase waits for, and lets a tick look at each when it would be silent.
    fn ask_members(&mut self) {
        let mut asked = self.member_rows();
        asked.retain(|(_, member)| is_asked(&self.queue.ring, member));
        self.queue.ring.pending = asked.len() as u32;
        for (id, mut member) in asked {
            if let Some(at) = self.silent_at(id, &member).filter(|at| *at < member.look_ms) {
                self.tables.remove(&EXPIRIES, &(member.look_ms, id));
                self.tables.put(&EXPIRIES, &(at, id), &());
                member.look_ms = at;
                self.tables.put(&MEMBERS, &id, &member);
            }
        }
    }

    /// The uptime at which the current phase passes over a member, if it ever does.
    pub(super) fn silent_at(&self, id: u64, member: &Member) -> Option<Millis> {
        let may_pass = self.context.cluster_version() >= VERSION_6
            && is_asked(&self.queue.ring, member)
            && self.tables.get(&SLOW, &id).is_none();
        may_pass.then_some(self.queue.ring.since_ms + PATIENCE_MS)
    }

    /// Lets the resize continue without a member that the current phase waits for.
    pub(super) fn pass_over(&mut self, id: u64, mut member: Member) {
        member.acknowledged = ALL_PHASES;
        self.tables.put(&MEMBERS, &id, &member);
        self.tables.count_down(PENDING, &mut self.queue.ring.pending, 1);
        self.emit_ring_event(Some(&member.name), "silent");
        self.defer_new_members();
        if self.queue.ring.phase == Phase::Synchronise && member.next != member.slots {
            // The new ring changes its slots, so another one must be computed.
            self.queue.ring.phase = Phase::Normal;
            self.queue.ring.changed = true;
        }
        self.advance();
    }

    /// Begins a resize in which a silent member takes part again.
    pub(super) fn take_in_again(&mut self, id: u64, member: &mut Member) {
        // The running resize does not count on it.
        member.acknowledged = (self.queue.ring.epoch, Phase::Resume);
        self.extend(member);
        self.tables.put(&MEMBERS, &id, member);
        self.tables.put(&SLOW, &id, &());
        self.resize();
        self.save();
        if let Some(changed) = self.tables.get(&MEMBERS, &id) {
            *member = changed;
        }
    }

    /// Ends phase 1: distributes the slots among the current members.
    fn compute_ring(&mut self) {
        let is_on_ring = |id: &u64| !pool(self.tables, *id).is_off_ring;
        let mut rows = self.member_rows();
        rows.retain(|(id, member)| member.epoch > 0 || is_on_ring(id));
        // A member that has returned during this resize learns of the next one only.
        let this = (self.queue.ring.epoch, Phase::Resume);
        let (absent, present): (Vec<_>, Vec<_>) = rows
            .iter()
            .filter(|(id, _)| is_on_ring(id))
            .map(|(_, it)| it)
            .partition(|it| it.acknowledged >= this);
        let kept = |share: Slots| absent.iter().fold(share, |rest, member| rest.without(&member.slots));
        let names = Vec::from_iter(present.iter().map(|member| member.name.clone()));
        let mut shares = BTreeMap::from_iter(names.iter().cloned().zip(assign(&names).into_iter().map(kept)));
        shares.extend(absent.iter().map(|member| (member.name.clone(), member.slots)));
        let absent_has_returned = absent.iter().any(|member| !member.is_silent());
        for (id, mut member) in rows {
            member.next = shares.get(&member.name).copied().unwrap_or_default();
            member.epoch = self.queue.ring.epoch;
            self.tables.put(&MEMBERS, &id, &member);
        }
        self.queue.ring.changed = absent_has_returned;
        self.queue.ring.sync = self.context.revision();
    }

    /// Ends phase 2: the new slots take effect.
    fn adopt_ring(&mut self) {
        for (id, mut member) in self.member_rows() {
            if member.epoch == self.queue.ring.epoch {
                member.slots = member.next;
                self.tables.put(&MEMBERS, &id, &member);
            }
        }
    }
}
