//! The state of one replica in memory: the rows, the machine that changes them, and the last
//! applied log entry.

use std::io;

use bytes::Bytes;
use quorate_machine::delta::{Command, Header, Outcome};
use quorate_machine::panics::{Halt, Panic};
use quorate_machine::{Checkpoint, Machine, Reader, Registry};
use quorate_service::tables::Rows as _;

use super::{DirtyLimits, damaged};
use crate::data_size::DataSize;
use crate::log::LogMark;
use crate::raft_types::{LogId, Payload, StoredMembership};
use crate::ram::Memory;
use crate::rows::{Inventory, OverlaidRows};
use crate::sometimes;
use crate::store::{FlushMeta, Store};

/// The state of one replica as of one log entry.
pub(super) struct Replica {
    machine: Machine,
    rows: OverlaidRows,
    flush_bytes: usize,
    applied: Option<LogId>,
    membership: StoredMembership,
    /// The last entry set a checkpoint, which [`Self::take_checkpoint`] has not seen yet.
    at_checkpoint: bool,
    /// The position of a checkpoint whose rows are frozen, and wait for their flush.
    held: Option<FlushMeta>,
    /// The revision of the snapshot that the rows came from; `None` if this server had them.
    installed: Option<u64>,
}

impl Replica {
    /// Loads the replica from `store`, whose last flush is `meta`, and whose rows have this `inventory`.
    pub(super) fn new(
        registry: Registry,
        store: Box<dyn Store>,
        meta: FlushMeta,
        inventory: Inventory,
        memory: Memory,
    ) -> io::Result<Self> {
        let FlushMeta { applied, membership, revision, time, hash, .. } = meta;
        let rows = OverlaidRows::within(memory, store, hash, inventory);
        let machine = Machine::new(registry, &rows, revision, time).map_err(damaged)?;
        Ok(Self {
            machine,
            rows,
            flush_bytes: DirtyLimits::within(memory).flush,
            applied,
            membership,
            at_checkpoint: false,
            held: None,
            installed: None,
        })
    }

    /// Records that the rows came from a snapshot.
    pub(super) fn installed(self) -> Self {
        Self { installed: Some(self.machine.revision()), ..self }
    }

    /// Applies one committed log entry. Returns an outcome per delta, in order; none for blank and
    /// membership entries. Calls `step` before each delta.
    pub(super) fn apply(
        &mut self,
        log_id: LogId,
        payload: &Payload,
        step: &dyn Fn(),
    ) -> io::Result<Vec<Outcome>> {
        assert!(self.applied.as_ref() < Some(&log_id), "{log_id} is applied after {:?}", self.applied);
        let outcomes = match payload {
            Payload::Blank => {
                self.machine.withdraw_all();
                Vec::new()
            }
            Payload::Membership(membership) => {
                self.membership = StoredMembership::new(Some(log_id), membership.clone());
                Vec::new()
            }
            Payload::Normal(deltas) => {
                let revision = self.machine.revision();
                let time = self.machine.time();
                let outcomes = self.machine.apply_or_halt(&mut self.rows, &deltas.0, step).map_err(halted)?;
                assert_eq!(
                    self.machine.revision(),
                    revision + outcomes.len() as u64,
                    "a delta has no revision of its own"
                );
                assert!(self.machine.time() >= time, "the logged time goes back in {log_id}");
                if let Some(installed) = self.installed {
                    // A retry has the revision of the first attempt.
                    sometimes::RETRY_FROM_SNAPSHOT
                        .reach_if(outcomes.iter().any(|outcome| outcome.revision <= installed));
                }
                if self.machine.had_marks() {
                    self.reader().panics_after(revision).map_err(damaged)?.iter().for_each(log_skipped);
                }
                self.at_checkpoint |= self.machine.at_checkpoint();
                outcomes
            }
        };
        self.rows.cache_reads();
        self.applied = Some(log_id);
        Ok(outcomes)
    }

    /// See [`Machine::propose`].
    pub(super) fn propose<'a>(
        &mut self,
        header: Header,
        commands: impl Iterator<Item = &'a Command> + Clone,
        step: &dyn Fn(),
    ) -> io::Result<Bytes> {
        let entry = self.machine.propose(&mut self.rows, header, commands, step).map_err(halted)?;
        self.rows.cache_reads();
        Ok(entry)
    }

    /// See [`Machine::withdraw`].
    pub(super) fn withdraw(&mut self, entry: &[u8]) {
        self.machine.withdraw(entry);
    }

    /// Collects the events of the next entries, until [`Self::take_events`].
    pub(super) fn collect_events(&mut self) {
        self.machine.collect_events();
    }

    /// The collected events, as encoded blocks; `None` if none were collected.
    pub(super) fn take_events(&mut self) -> Option<Vec<Vec<u8>>> {
        self.machine.take_events()
    }

    /// Fails after an error of [`Self::apply`], because the state may then be half changed.
    pub(super) fn usable(&self) -> io::Result<()> {
        self.machine.usable().map_err(damaged)
    }

    pub(super) fn reader(&self) -> Reader<'_> {
        self.machine.reader(&self.rows)
    }

    pub(super) fn rows(&self) -> &OverlaidRows {
        &self.rows
    }

    pub(super) fn size(&self) -> DataSize {
        self.rows.size()
    }

    /// For flushes and counts. Only the machine may change rows.
    pub(super) fn rows_mut(&mut self) -> &mut OverlaidRows {
        &mut self.rows
    }

    pub(super) fn applied(&self) -> Option<&LogId> {
        self.applied.as_ref()
    }

    pub(super) fn membership(&self) -> &StoredMembership {
        &self.membership
    }

    pub(super) fn checkpoints(&self) -> io::Result<Vec<Checkpoint>> {
        self.reader().checkpoints().map_err(damaged)
    }

    /// Computes the hash of all rows.
    pub(super) fn hash(&mut self) -> io::Result<u128> {
        self.machine.settle(&mut self.rows).map_err(damaged)?;
        Ok(self.rows.hash())
    }

    /// Returns whether the last entry set a checkpoint. If so, freezes the rows, so that the next flush
    /// is exactly of its revision. If a flush is running or due, the checkpoint gets none of its own:
    /// to wait for that would stop all writes.
    pub(super) fn take_checkpoint(&mut self) -> io::Result<bool> {
        let at_checkpoint = std::mem::take(&mut self.at_checkpoint);
        if at_checkpoint && !self.rows.is_frozen() {
            self.held = Some(self.freeze()?);
        }
        Ok(at_checkpoint)
    }

    /// Whether a checkpoint is waiting for its flush, or many bytes are dirty and no flush is running.
    pub(super) fn wants_flush(&self) -> bool {
        let is_large = !self.rows.is_frozen() && self.rows.dirty_bytes() >= self.flush_bytes;
        self.held.is_some() || is_large
    }

    /// Takes the position of the checkpoint that is waiting for its flush.
    pub(super) fn take_held(&mut self) -> Option<FlushMeta> {
        self.held.take()
    }

    /// Freezes the dirty rows for a flush, and returns their position. The flush sets the log mark.
    pub(super) fn freeze(&mut self) -> io::Result<FlushMeta> {
        let meta = FlushMeta {
            hash: self.hash()?,
            applied: self.applied,
            membership: self.membership.clone(),
            revision: self.machine.revision(),
            time: self.machine.time(),
            mark: LogMark::default(),
        };
        self.rows.freeze();
        Ok(meta)
    }
}

fn log_skipped(panic: &Panic) {
    tracing::error!(
        service = panic.service,
        revision = panic.revision,
        during = panic.during,
        cause = %panic.cause,
        fix = "`quorate cluster panics` prints the call",
        "service panicked in a dry run, call skipped"
    );
}

/// Converts the error of an entry. The panic of a service says nothing about the disk, and stays a value
/// that [`DiskError::panic`](crate::node_disk::DiskError::panic) finds.
fn halted(halt: Halt) -> io::Error {
    match halt {
        Halt::Error(error) => damaged(error),
        Halt::Panic(panic) => {
            tracing::error!(
                service = panic.service,
                revision = panic.revision,
                during = panic.during,
                cause = %panic.cause,
                fix = "`doctor --offline DIR` prints the command. Fix the service, and start that build",
                "service panicked"
            );
            io::Error::other(*panic)
        }
    }
}
