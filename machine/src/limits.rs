//! Enforces the limits on the size of the state, and on what a principal holds.
//!
//! Some work is too large for one log entry: the first count of the state, and the end of a token's
//! sessions. An entry takes one step of it, and a tick is due until it is done.

use std::sync::Arc;

use quorate_service::tables::draft::{self, Changes, Draft};
use quorate_service::tables::{Damage, Rows, Tables};
use quorate_service::{Context, Refusal};

use crate::bounds::{ROW_OVERHEAD, is_nearly_full, memory_reserve};
use crate::budget::Spender;
use crate::delta::DeltaResult;
use crate::fence::LOCKS_SERVICE;
use crate::marks::{Callback, Running};
use crate::sessions::{self, MAX_SESSIONS, Sender};
use crate::state_size::{self, Count, Growth, Overdraft};
use crate::versions::{VERSION_3, VERSION_4, VERSION_5, VERSION_7};
use crate::{ApplyError, ErasedService, Machine, access, meter, reader, system};

/// Maximum number of sessions that end in one entry, because their tokens have ended.
const ORPHANS_PER_ENTRY: usize = 1_024;

/// A call of a service.
#[derive(Clone, Copy)]
pub(super) struct Call<'a> {
    /// The place of the service in the registry.
    pub(super) place: usize,
    /// The version as which it has to behave.
    pub(super) version: u32,
    pub(super) callback: Callback,
    pub(super) session: u64,
    pub(super) principal: Option<u64>,
    /// The encoded command. Calls without one, such as ticks, cannot be refused.
    pub(super) command: Option<&'a [u8]>,
    /// Whether the command is part of an atomic batch.
    pub(super) is_atomic: bool,
}

impl Call<'_> {
    pub(super) fn running(&self) -> Running {
        Running { place: self.place, callback: self.callback, session: self.session }
    }

    pub(super) fn spender(&self) -> Spender {
        (self.place, self.principal.unwrap_or(0))
    }

    pub(super) fn sender(&self) -> meter::Sender {
        (self.principal.unwrap_or(0), self.session)
    }
}

impl Machine {
    /// Runs `work` on the tables of a service, and returns the result if the call is a command. One that would
    /// take the state beyond its limit is refused, and leaves neither rows nor events. Locks and leases have a
    /// reserve beyond the limit.
    #[inline(always)]
    pub(super) fn call(
        &mut self,
        rows: &mut dyn Rows,
        call: Call<'_>,
        mut work: impl FnMut(&dyn ErasedService, &mut Tables<'_>, &mut Context<'_>) -> Option<DeltaResult>,
    ) -> Result<Option<DeltaResult>, Damage> {
        self.running = Some(call.running());
        let result = if self.guards(self.registry.at(call.place)) {
            self.call_guarded(rows, call, &mut work)?
        } else if self.has_limits() {
            self.call_on_draft(rows, call, work)?
        } else {
            self.call_on(rows, call, work)?.0
        };
        self.running = None;
        Ok(result)
    }

    #[inline]
    fn has_limits(&self) -> bool {
        self.state_size.is_some() || self.full_at.is_some() || self.is_disk_overgrown
    }

    /// Runs `work` on these rows. Also returns its [`Context::allowed_growth`].
    #[inline(always)]
    fn call_on(
        &mut self,
        rows: &mut dyn Rows,
        call: Call<'_>,
        work: impl FnOnce(&dyn ErasedService, &mut Tables<'_>, &mut Context<'_>) -> Option<DeltaResult>,
    ) -> Result<(Option<DeltaResult>, u64), Damage> {
        let service = self.registry.at(call.place);
        let at = self.moment(call.version, call.principal);
        let is_nearly_full = self.is_nearly_full();
        let mut tables =
            Tables::new(rows, &self.scratch, service.name()).at_uptime(at.uptime).with_basis(self.basis());
        let mut context = Context::new(service.name(), at, call.session, &mut self.emitted)
            .with_extra_ids(self.extra_ids)
            .with_skipped_ids(self.skipped_ids)
            .with_max_written(self.meter.limit())
            .with_atomic(call.is_atomic)
            .with_nearly_full(is_nearly_full);
        let result = work(service, &mut tables, &mut context);
        tables.damage().map_or(Ok((result, context.allowed_growth())), Err)
    }

    /// Runs `work` on a draft. Discards that if a limit forbids it, or if a user's service refuses the command.
    #[inline(never)]
    pub(super) fn call_on_draft(
        &mut self,
        rows: &mut dyn Rows,
        call: Call<'_>,
        work: impl FnOnce(&dyn ErasedService, &mut Tables<'_>, &mut Context<'_>) -> Option<DeltaResult>,
    ) -> Result<Option<DeltaResult>, Damage> {
        let events = self.emitted.mark();
        let mut draft = Draft { rows, changes: Changes::new() };
        let (result, allowed_growth) = self.call_on(&mut draft, call, work)?;
        let changes = draft.changes;
        let service = self.registry.at(call.place);
        let is_refused = matches!(result, Some(DeltaResult::Refused(_)));
        if is_refused && self.guards(service) && !service.refusal_keeps_changes(call.version) {
            self.emitted.rewind(events);
        } else if !self.has_limits() {
            draft::commit(rows, &changes)?;
        } else if let Err(full) =
            self.commit_within_limits(rows, call, &changes, allowed_growth.cast_signed())?
        {
            self.emitted.rewind(events);
            return Ok(Some(DeltaResult::Refused(full)));
        }
        Ok(result)
    }

    /// Whether the data is close to its share of the memory, or to `max-state-size`.
    fn is_nearly_full(&self) -> bool {
        let counted = self.state_size.as_ref().zip(self.max_state_size);
        self.is_memory_nearly_full
            || self.versions.cluster >= VERSION_5
                && counted.is_some_and(|(count, limit)| is_nearly_full(count.bytes, limit))
    }

    /// Writes the `changes` of a call, unless a limit forbids their growth.
    #[inline(never)]
    fn commit_within_limits(
        &mut self,
        rows: &mut dyn Rows,
        call: Call<'_>,
        changes: &Changes,
        allowed_growth: i64,
    ) -> Result<Result<(), Box<Refusal>>, Damage> {
        let service = self.registry.at(call.place);
        let growth = Growth::of(rows, changes, self.state_size.as_ref())?;
        let bytes = self.state_size.as_ref().map_or(0, |count| count.bytes);
        let exceeded = self.max_state_size.filter(|limit| bytes.saturating_add_signed(growth.total) > *limit);
        let reached = exceeded.into_iter().chain(self.full_at).min();
        let uses_reserve = growth.of_locks != 0 && self.versions.cluster >= VERSION_4;
        let mut overdraft = self.overdraft;
        if uses_reserve {
            // Locks from before the state was full free more than the reserve has given.
            overdraft.of_locks =
                reached.map_or(0, |_| overdraft.of_locks.saturating_add_signed(growth.of_locks));
        }
        if self.full_at.is_some() {
            overdraft.memory = overdraft.memory.saturating_add_signed(growth.memory);
        }
        let fits_reserve = uses_reserve
            && service.name() == LOCKS_SERVICE
            && reached.is_some_and(|limit| overdraft.of_locks <= state_size::reserve(limit));
        if let Some(body) = call.command
            && !fits_reserve
        {
            let may_grow = || {
                service.runs_when_full(body)
                    || self.versions.cluster >= VERSION_4 && service.frees_space(body)
            };
            if let Some(limit) = exceeded
                && growth.total > allowed_growth
                && !may_grow()
            {
                return Ok(Err(state_size::refusal(bytes, limit).into()));
            }
            // A command cannot grow the data for ever if it adds no row, or only changes what a client holds.
            let is_bounded =
                || growth.memory < ROW_OVERHEAD as i64 + allowed_growth || service.passes_overload(body);
            let has_room = |limit| overdraft.memory <= memory_reserve(limit) || is_bounded();
            if let Some(limit) = self
                .full_at
                .filter(|limit| growth.memory > allowed_growth && !(may_grow() && has_room(*limit)))
            {
                return Ok(Err(self.memory_refusal(limit).into()));
            }
            // Locks pass, because the primary already limits the new ones during a shortage.
            if self.is_disk_overgrown && service.name() != LOCKS_SERVICE && !is_bounded() {
                return Ok(Err(state_size::disk_refusal().into()));
            }
        }
        self.commit_counted(rows, changes, &growth)?;
        self.store_overdraft(rows, overdraft)?;
        Ok(Ok(()))
    }

    /// The memory can be full although the rows are far from their share. Deleting them would not help then.
    fn memory_refusal(&self, limit: u64) -> Refusal {
        if self.versions.cluster >= VERSION_7 && !self.is_memory_nearly_full {
            state_size::wasted_memory_refusal(limit)
        } else {
            state_size::memory_refusal(limit)
        }
    }

    /// Writes `changes` that belong to no service. They get no reserve: returns a refusal if they would
    /// grow a full state.
    pub(super) fn commit_data(
        &mut self,
        rows: &mut dyn Rows,
        changes: &Changes,
    ) -> Result<Option<Refusal>, Damage> {
        let growth = Growth::of(rows, changes, self.state_size.as_ref())?;
        let bytes = self.state_size.as_ref().map_or(0, |count| count.bytes);
        let exceeded = self.max_state_size.filter(|limit| bytes.saturating_add_signed(growth.total) > *limit);
        let refusal = match (exceeded, self.full_at) {
            _ if growth.total <= 0 => None,
            (Some(limit), _) => Some(state_size::refusal(bytes, limit)),
            (None, Some(limit)) => Some(self.memory_refusal(limit)),
            (None, None) => self.is_disk_overgrown.then(state_size::disk_refusal),
        };
        if refusal.is_none() {
            self.commit_counted(rows, changes, &growth)?;
        }
        Ok(refusal)
    }

    /// Writes `changes` that belong to no service, whatever the limits are.
    pub(super) fn commit_unlimited(&mut self, rows: &mut dyn Rows, changes: &Changes) -> Result<(), Damage> {
        let growth = Growth::of(rows, changes, self.state_size.as_ref())?;
        self.commit_counted(rows, changes, &growth)
    }

    fn commit_counted(
        &mut self,
        rows: &mut dyn Rows,
        changes: &Changes,
        growth: &Growth,
    ) -> Result<(), Damage> {
        draft::commit(rows, changes)?;
        if let Some(count) = self.state_size.as_mut()
            && growth.counted != 0
        {
            count.add(growth)?;
            self.store_state_size(rows)?;
        }
        Ok(())
    }

    /// Gives each reserve back if its limit no longer applies.
    pub(super) fn renew_reserve(&mut self, rows: &mut dyn Rows) -> Result<(), Damage> {
        if self.full_at.is_some() {
            return Ok(());
        }
        let of_locks = if self.state_size.is_some() { self.overdraft.of_locks } else { 0 };
        self.store_overdraft(rows, Overdraft { of_locks, memory: 0 })
    }

    fn store_overdraft(&mut self, rows: &mut dyn Rows, overdraft: Overdraft) -> Result<(), Damage> {
        if std::mem::replace(&mut self.overdraft, overdraft) == overdraft {
            return Ok(());
        }
        self.change(rows, system::NAMESPACE, |tables| overdraft.write(tables))
    }

    /// Begins or ends the count of the state, after the setting `max-state-size` may have changed.
    pub(super) fn follow_size_limit(&mut self, rows: &mut dyn Rows) -> Result<(), Damage> {
        if self.state_size.is_some() == self.max_state_size.is_some() {
            return Ok(());
        }
        self.state_size = self.max_state_size.map(|_| Count::begin(self.versions.cluster));
        self.renew_reserve(rows)?;
        self.store_state_size(rows)
    }

    fn store_state_size(&self, rows: &mut dyn Rows) -> Result<(), Damage> {
        self.change(rows, system::NAMESPACE, |tables| Count::write(self.state_size.as_ref(), tables))
    }

    /// How many sessions a principal may have.
    pub(super) fn sender(&self, rows: &dyn Rows, principal: u64) -> Result<Sender, Damage> {
        if self.versions.cluster < VERSION_3 || self.permissions == 0 {
            return Ok(Sender { principal, is_admin: false, exhausted_share: None });
        }
        let found = reader::view(rows, &self.scratch, access::NAMESPACE, |view| {
            access::principal_by_id(view, principal)
        })?;
        // In a secured cluster, only servers act without a principal.
        let is_admin = principal == 0 || found.is_some_and(|found| found.is_admin());
        let held = self.owners.held().get(&principal).map_or(0, |sessions| sessions.len());
        let share = self.share.of(MAX_SESSIONS as usize);
        Ok(Sender { principal, is_admin, exhausted_share: (!is_admin && held >= share).then_some(share) })
    }

    pub(super) fn find_former_owners(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        reader::view(rows, &self.scratch, access::NAMESPACE, |view| {
            Arc::make_mut(&mut self.owners).find_former(|id| access::principal_by_id(view, id).is_some());
        })
    }

    /// Whether [`Self::continue_upkeep`] or [`Self::end_orphans`] has work.
    pub(super) fn has_upkeep(&self) -> bool {
        self.has_orphans() || self.state_size.as_ref().is_some_and(|count| !count.is_complete())
    }

    fn has_orphans(&self) -> bool {
        self.versions.cluster >= VERSION_3 && self.owners.orphans().next().is_some()
    }

    pub(super) fn continue_upkeep(&mut self, rows: &mut dyn Rows) -> Result<(), ApplyError> {
        if let Some(count) = self.state_size.as_mut().filter(|count| !count.is_complete()) {
            count.step(rows)?;
            self.store_state_size(rows)?;
        }
        if self.versions.cluster < VERSION_7 {
            self.end_orphans(rows)?;
        }
        Ok(())
    }

    /// Ends sessions whose tokens have ended. This calls users' services, so from cluster version 7 on, only
    /// ticks and the commands of `access` do it. Other entries then need no dry run.
    pub(super) fn end_orphans(&mut self, rows: &mut dyn Rows) -> Result<(), ApplyError> {
        if !self.has_orphans() {
            return Ok(());
        }
        self.settle_sessions(rows)?;
        for session in Vec::from_iter(self.owners.orphans().take(ORPHANS_PER_ENTRY - self.budget.orphans)) {
            if self.guard.postpones_session_ends() {
                break;
            }
            self.budget.orphans += 1;
            if self.change(rows, sessions::NAMESPACE, |tables| sessions::end_orphan(tables, session))? {
                self.session_ended(rows, session)?;
            } else {
                Arc::make_mut(&mut self.owners).ended(session);
            }
        }
        Ok(())
    }
}
