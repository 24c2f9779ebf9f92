//! Numbers the calls of users' services in an entry, and skips those that have a mark.
//!
//! Invariants:
//! - A call that fails in a dry run leaves the fork as if it had been skipped. So one pass finds all marks.
//! - The number of a call depends only on the deltas before it. So a shortened entry keeps its marks.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_service::tables::{Damage, PrimaryClocks, Rows, Tables, View};
use quorate_service::{Context, Millis};

use crate::contain::{CallError, MAX_WORK, contain, work_limit};
use crate::delta::DeltaResult;
use crate::limits::Call;
use crate::marks::{Callback, Cause, Mark, Running};
use crate::versions::VERSION_7;
use crate::{ApplyError, ErasedService, Machine, Reader, budget, sometimes};

/// After this many failed calls of a service in one entry, each sender that adds another must wait for a later entry.
const MAX_FAILURES: u32 = 256;
/// The work that a command may do after another of its service has looped in the same entry. One that needs more
/// is postponed.
const WORK_AFTER_RUNAWAY: u64 = MAX_WORK / 256;
/// A restore cannot postpone the end of a session. After this many endless loops, it gives each further one
/// [`WORK_AFTER_RUNAWAY`], or it could take hours.
const MAX_RUNAWAYS_IN_RESTORE: u32 = 64;

/// The failed calls of one callback in the current entry.
#[derive(Default)]
struct Failures {
    count: u32,
    runaways: u32,
}

/// The calls of users' services in the current entry.
#[derive(Default)]
pub(crate) struct Guard {
    /// Whether a failed call gets a mark. Otherwise it halts the machine.
    pub(super) is_dry_run: bool,
    pub(super) marks: Vec<Mark>,
    /// The number of the next call.
    calls: u32,
    /// By the place of the service in the registry, and the callback.
    failures: BTreeMap<(usize, Callback), Failures>,
    /// The skipped calls of the current delta. An atomic batch would discard their rows, so they are written
    /// after it.
    pub(super) unrecorded: Vec<(Running, Cause)>,
}

impl Guard {
    /// Begins an entry with these marks.
    pub(crate) fn begin(&mut self, marks: Vec<Mark>) {
        *self = Self { is_dry_run: self.is_dry_run, marks, ..Self::default() };
    }

    /// Whether the current delta has skipped a call.
    #[inline]
    pub(crate) fn has_skipped(&self) -> bool {
        !self.unrecorded.is_empty()
    }

    /// Counts a call, and returns the cause in its mark.
    fn next_call(&mut self) -> Option<Cause> {
        let index = self.marks.binary_search_by_key(&self.calls, |mark| mark.call);
        self.calls += 1;
        index.ok().map(|index| self.marks[index].cause.clone())
    }

    /// Marks the last call.
    fn mark(&mut self, cause: Cause) -> Cause {
        self.marks.push(Mark { call: self.calls - 1, cause: cause.clone() });
        cause
    }

    fn skip(&mut self, call: Running, cause: Cause) {
        sometimes::SKIPPED_CALL.reach();
        let failures = self.failures.entry((call.place, call.callback)).or_default();
        failures.count += 1;
        failures.runaways += u32::from(cause == Cause::Runaway);
        self.unrecorded.push((call, cause));
    }

    /// Whether further sessions must end in a later entry, because a `session_ended` has looped in this one.
    pub(crate) fn postpones_session_ends(&self) -> bool {
        self.failures.iter().any(|((_, callback), it)| *callback == Callback::SessionEnded && it.runaways > 0)
    }

    /// Whether the call gets only [`WORK_AFTER_RUNAWAY`].
    fn has_low_limit(&self, call: &Call<'_>) -> bool {
        let most = if call.command.is_some() { 1 } else { MAX_RUNAWAYS_IN_RESTORE };
        self.failures.get(&(call.place, call.callback)).is_some_and(|it| it.runaways >= most)
    }
}

/// Calls a method of a service, and returns the result if that is `apply`.
type Work<'a> = dyn FnMut(&dyn ErasedService, &mut Tables<'_>, &mut Context<'_>) -> Option<DeltaResult> + 'a;

impl Machine {
    /// Whether the calls of this service are numbered, and run on a draft.
    #[inline]
    pub(crate) fn guards(&self, service: &dyn ErasedService) -> bool {
        !service.is_built_in() && self.versions.cluster >= VERSION_7
    }

    /// Like [`Self::call`] for a user's service. A call with a mark changes nothing, and returns the refusal
    /// `panicked`.
    #[inline(never)]
    pub(crate) fn call_guarded(
        &mut self,
        rows: &mut dyn Rows,
        call: Call<'_>,
        work: &mut Work<'_>,
    ) -> Result<Option<DeltaResult>, Damage> {
        let cause = match self.guard.next_call() {
            Some(cause) => cause,
            None if !self.guard.is_dry_run => return self.call_on_draft(rows, call, work),
            None => match self.try_call(rows, call, work) {
                Ok(result) => return Ok(result),
                Err(CallError::Failed(cause)) => self.guard.mark(cause),
                Err(CallError::Damage(damage)) => return Err(damage),
            },
        };
        let is_command = call.command.is_some();
        if is_command && cause == Cause::Runaway && self.guard.has_low_limit(&call) {
            self.budget.postpone_all_of(call.sender());
            return Ok(Some(DeltaResult::Refused(budget::refusal().into())));
        }
        let refusal = cause.refusal(self.registry.at(call.place).name());
        self.guard.skip(call.running(), cause);
        if is_command && self.guard.failures[&(call.place, call.callback)].count >= MAX_FAILURES {
            self.budget.postpone_all_of(call.sender());
        }
        Ok(Some(DeltaResult::Refused(refusal.into())))
    }

    /// Runs a call in a dry run.
    fn try_call(
        &mut self,
        rows: &mut dyn Rows,
        call: Call<'_>,
        work: &mut Work<'_>,
    ) -> Result<Option<DeltaResult>, CallError> {
        let service = Arc::clone(self.registry.shared_at(call.place));
        let most = if self.guard.has_low_limit(&call) { WORK_AFTER_RUNAWAY } else { MAX_WORK };
        let max_work = work_limit(&*service, most);
        let events = self.emitted.mark();
        let limited = |service: &dyn ErasedService, tables: &mut Tables<'_>, context: &mut Context<'_>| {
            tables.limit_work(max_work);
            // A short event takes about four times its bytes in memory.
            context.limit_events(max_work / 4);
            let result = work(service, tables, context);
            tables.resume_failure();
            context.resume_failure();
            result
        };
        let result = contain(&*service, || self.call_on_draft(rows, call, limited));
        if result.is_err() {
            self.emitted.rewind(events);
        }
        result
    }

    /// Ends the sessions in the first state of a new cluster, and skips each `session_ended` that fails. One server
    /// computes that state, and the others copy it, so it needs no marks.
    pub(crate) fn end_sessions_of_predecessor(
        &mut self,
        rows: &mut dyn Rows,
        sessions: Vec<u64>,
    ) -> Result<(), ApplyError> {
        self.guard = Guard { is_dry_run: true, ..Guard::default() };
        for session in sessions {
            self.session_ended(rows, session)?;
        }
        self.record_skipped(rows, None)?;
        self.guard = Guard::default();
        Ok(())
    }

    /// Only the primary asks a service for its deadlines. If that fails, it logs a tick. The dry run of that tick
    /// asks again, so that every replica counts the failure.
    pub(crate) fn check_deadlines(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        for place in 0..self.registry.iter().count() {
            let service = self.registry.at(place);
            if !self.guards(service) || self.version_of(service).is_none() {
                continue;
            }
            for callback in [Callback::NextDeadline, Callback::NextUptimeDeadline] {
                self.check_deadline(rows, Running { place, callback, session: 0 })?;
            }
        }
        Ok(())
    }

    fn check_deadline(&mut self, rows: &dyn Rows, call: Running) -> Result<(), Damage> {
        let service = self.registry.at(call.place);
        if self.reader(rows).paused_until(service, call.callback)?.is_some() {
            return Ok(());
        }
        let cause = match self.guard.next_call() {
            Some(cause) => cause,
            None if !self.guard.is_dry_run => return Ok(()),
            None => match self.reader(rows).try_deadline(service, call.callback) {
                Ok(_) => return Ok(()),
                Err(CallError::Failed(cause)) => self.guard.mark(cause),
                Err(CallError::Damage(damage)) => return Err(damage),
            },
        };
        self.guard.skip(call, cause);
        Ok(())
    }
}

impl Reader<'_> {
    /// The deadline that `callback` of a service returns. One that fails in a service with a dry run is none.
    /// Instead, a tick is due to record the failure, and another one when the callback may be tried again.
    pub(crate) fn deadline_of(
        &self,
        service: &dyn ErasedService,
        callback: Callback,
    ) -> Result<Option<Millis>, Damage> {
        if !service.has_dry_run() || self.versions().cluster < VERSION_7 {
            return self.view(service.name(), |view| ask_deadline(service, callback, view));
        }
        // No deadline can be met while the ticks rest.
        if let Some(end) = self.paused_until(service, Callback::Tick)? {
            return Ok((callback == Callback::NextUptimeDeadline).then_some(end));
        }
        if let Some(end) = self.paused_until(service, callback)? {
            return Ok(Some(end));
        }
        match self.try_deadline(service, callback) {
            Ok(deadline) => Ok(deadline),
            Err(CallError::Failed(_)) => Ok(Some(callback.clock(self.time(), self.uptime()))),
            Err(CallError::Damage(damage)) => Err(damage),
        }
    }

    /// Asks a user's service for one of its two deadlines.
    ///
    /// # Errors
    /// [`CallError`].
    pub fn try_deadline(
        &self,
        service: &dyn ErasedService,
        callback: Callback,
    ) -> Result<Option<Millis>, CallError> {
        Ok(self
            .read_service(service, PrimaryClocks::default(), |view| ask_deadline(service, callback, view))?
            .0)
    }
}

fn ask_deadline(service: &dyn ErasedService, callback: Callback, view: &View<'_>) -> Option<Millis> {
    if callback == Callback::NextDeadline {
        service.next_deadline(view)
    } else {
        service.next_uptime_deadline(view)
    }
}
