//! Tries an entry on the primary before it is logged.
//!
//! The entry must meet the state that it will meet in the log, and earlier entries may still be in flight.
//! Waiting for them would cost a round trip for each entry. So a *fork* of the machine runs ahead of the real
//! one, and keeps its changes in a draft over the real rows. With the entries 7 and 8 in flight, the fork has
//! applied both, and tries 9, while the real rows are as of 6. When they reach 7, the draft already hides each row
//! that changes.
//!
//! Invariants:
//! - The fork has applied every entry that the real machine has, in the same order. Otherwise it is dropped.
//! - If another entry gets between them, or one is not logged, the later ones meet another revision than in
//!   their dry run. They are then *void* on every replica, and the primary proposes their commands again.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use quorate_service::tables::draft::{Changes, Draft};
use quorate_service::tables::{Rows, Scratch};
use quorate_service::{Refusal, codec};

use super::{Guard, Halt, Marks};
use crate::budget::Budget;
use crate::delta::{
    ACCESS_SERVICE, Command, DeltaResult, Header, Outcome, SESSION_SERVICE, SYSTEM_SERVICE,
    encode_entry_with, encode_marked_entry,
};
use crate::meter::{Meter, MeteredRows};
use crate::versions::VERSION_7;
use crate::{Machine, Registry, SessionCommand, SystemCommand, envelope, events, sometimes};

/// A fork is replaced when it has written this many bytes, and as many again as the entries in flight had
/// taken when it began. So its draft stays small, and it rarely repeats their work.
const FORK_BYTES: usize = 2 << 20;
/// The code of the refusal for the deltas of a void entry. No client gets it.
const VOID: &str = "quorate_void";

/// The entries that this primary has proposed and not yet applied. Empty without a user's service.
#[derive(Default)]
pub(crate) struct InFlight {
    /// Each with its number of deltas.
    entries: VecDeque<(Bytes, u64)>,
    fork: Option<Box<Fork>>,
}

struct Fork {
    machine: Machine,
    changes: Changes,
    /// How many of the entries in flight it has applied.
    ahead: usize,
    written: usize,
    max_written: usize,
}

impl InFlight {
    /// Notes that the real machine applies `entry`.
    #[inline]
    pub(crate) fn land(&mut self, entry: &[u8]) {
        let position = self.entries.iter().position(|(proposed, _)| proposed == entry);
        // The log lacks the entries before it.
        self.entries.drain(..position.map_or(0, |position| position + 1));
        match &mut self.fork {
            Some(fork) if position == Some(0) && fork.ahead > 0 => fork.ahead -= 1,
            _ => self.fork = None,
        }
    }
}

impl Fork {
    fn apply(&mut self, rows: &dyn Rows, entry: &[u8], step: &dyn Fn()) -> Result<(), Halt> {
        let mut draft = Draft { rows, changes: std::mem::take(&mut self.changes) };
        let mut metered = MeteredRows::new(&mut draft);
        self.machine.apply_or_halt(&mut metered, entry, step)?;
        self.written += metered.written();
        self.changes = draft.changes;
        self.ahead += 1;
        Ok(())
    }
}

impl Machine {
    /// Encodes the next entry of a primary, after a dry run if it can reach a user's code. The entries must
    /// enter the log in the order of these calls. Calls `step` before each delta.
    ///
    /// # Errors
    /// [`Halt`] if a replica could not apply the entry. The state stays unchanged.
    pub fn propose<'a>(
        &mut self,
        rows: &mut dyn Rows,
        header: Header,
        commands: impl Iterator<Item = &'a Command> + Clone,
        step: &dyn Fn(),
    ) -> Result<Bytes, Halt> {
        let needs_dry_run = self.versions.cluster >= VERSION_7
            && self.registry.has_dry_runs()
            && commands.clone().any(|command| can_reach_users_code(&self.registry, command));
        let entry = if needs_dry_run {
            self.dry_run(rows, header, commands.clone(), step)?
        } else {
            encode_entry_with(header, commands.clone())
        };
        self.in_flight.entries.push_back((entry.clone(), commands.count() as u64));
        Ok(entry)
    }

    /// Forgets a proposed entry that the log has not taken.
    pub fn withdraw(&mut self, entry: &[u8]) {
        if let Some(position) = self.in_flight.entries.iter().rposition(|(proposed, _)| proposed == entry) {
            self.in_flight.entries.remove(position);
            self.in_flight.fork = None;
        }
    }

    /// Forgets all proposed entries, because a new term begins.
    pub fn withdraw_all(&mut self) {
        self.in_flight = InFlight::default();
    }

    fn dry_run<'a>(
        &mut self,
        rows: &mut dyn Rows,
        header: Header,
        commands: impl Iterator<Item = &'a Command> + Clone,
        step: &dyn Fn(),
    ) -> Result<Bytes, Halt> {
        let mut fork = self.fork_after_all_entries(rows, step)?;
        let mut marks = Marks { revision: fork.machine.revision, failed: Vec::new() };
        let mut entry = encode_marked_entry(header, Some(&marks), commands.clone());
        fork.machine.guard.is_dry_run = true;
        fork.apply(rows, &entry, step)?;
        marks.failed = std::mem::take(&mut fork.machine.guard).marks;
        if !marks.failed.is_empty() {
            entry = encode_marked_entry(header, Some(&marks), commands);
        }
        if fork.written <= fork.max_written {
            self.in_flight.fork = Some(fork);
        }
        Ok(entry)
    }

    /// Takes the fork or creates one, and lets it apply the entries in flight.
    fn fork_after_all_entries(&mut self, rows: &mut dyn Rows, step: &dyn Fn()) -> Result<Box<Fork>, Halt> {
        let is_new = self.in_flight.fork.is_none();
        let mut fork = match self.in_flight.fork.take() {
            Some(fork) => fork,
            None => {
                self.settle(rows)?;
                let machine = self.fork();
                Box::new(Fork {
                    machine,
                    changes: Changes::new(),
                    ahead: 0,
                    written: 0,
                    max_written: FORK_BYTES,
                })
            }
        };
        while let Some((entry, _)) = self.in_flight.entries.get(fork.ahead) {
            fork.apply(rows, entry, step)?;
        }
        if is_new {
            fork.max_written += 2 * fork.written;
        }
        let deltas: u64 = self.in_flight.entries.iter().map(|(_, deltas)| deltas).sum();
        assert_eq!(fork.machine.revision, self.revision + deltas, "the fork has applied other entries");
        Ok(fork)
    }

    /// A copy that stores no events. The sessions must be settled.
    fn fork(&self) -> Self {
        Self {
            registry: self.registry.clone(),
            versions: self.versions.clone(),
            lacks: self.lacks.clone(),
            owners: Arc::clone(&self.owners),
            state_size: self.state_size.clone(),
            events: events::Kept::discarding(),
            emitted: Default::default(),
            budget: Budget::default(),
            meter: Meter::new(0),
            sessions: Default::default(),
            scratch: Scratch::default(),
            guard: Guard::default(),
            in_flight: InFlight::default(),
            unusable: self.unusable.clone(),
            ..*self
        }
    }
}

/// Whether a command can call a service that has a dry run. Sessions end when they are closed, in a tick, and with
/// their token.
fn can_reach_users_code(registry: &Registry, Command { service, body, .. }: &Command) -> bool {
    match &**service {
        SYSTEM_SERVICE => matches!(codec::decode(body), Ok(SystemCommand::Tick)),
        SESSION_SERVICE => matches!(codec::decode(body), Ok(SessionCommand::Close { .. })),
        ACCESS_SERVICE => true,
        name => !envelope::all_parts(name, body, |part| {
            !registry.get(part.service).is_some_and(|service| service.has_dry_run())
        }),
    }
}

/// The result of each delta in a void entry.
pub(crate) fn void() -> DeltaResult {
    sometimes::VOID_ENTRY.reach();
    let text = "the log has changed since the dry run of this command: nothing was done. Send it again";
    DeltaResult::Refused(Refusal::new(VOID, text).with_status(503).into())
}

/// Whether these are the outcomes of an entry that has applied nothing, because its dry run met another state.
pub fn is_void(outcomes: &[Outcome]) -> bool {
    matches!(outcomes.first(), Some(Outcome { result: DeltaResult::Refused(refusal), .. }) if refusal.code == VOID)
}
