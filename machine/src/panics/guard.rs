//! Numbers the calls of users' services in an entry, and skips those that have a mark.
//!
//! Invariants:
//! - A call that fails in a dry run leaves the fork as if it had been skipped. So one pass finds all marks.
//! - The number of a call depends only on the deltas before it. So a shortened entry keeps its marks.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_service::tables::{Damage, Rows, Tables};
use quorate_service::{Context, Millis};
use serde::{Deserialize, Serialize};

use super::cause::{CallError, Cause, MAX_WORK, contain};
use super::{Callback, Running};
use crate::delta::DeltaResult;
use crate::limits::Call;
use crate::versions::VERSION_7;
use crate::{ErasedService, Machine, Reader, sometimes};

/// After this many failed calls, an entry postpones the remaining commands of their service. An endless
/// loop takes far longer than a panic, so one of them is enough.
const MAX_FAILURES: u32 = 8;
/// The work that a call may do after an endless loop of its service in the same entry. The end of a session
/// cannot be postponed, and a thousand of them may follow.
const WORK_AFTER_RUNAWAY: u64 = MAX_WORK / 256;

/// What a dry run has found. It is part of the entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Marks {
    /// The revision before the entry in the dry run. At any other, the marks prove nothing, and the entry
    /// is [void](super::is_void).
    pub revision: u64,
    /// The calls that have failed, in order.
    pub failed: Vec<Mark>,
}

/// A call that every replica skips.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mark {
    /// Its number among the entry's calls of users' services, from 0.
    pub call: u32,
    /// What went wrong in the dry run.
    pub cause: Cause,
}

/// The failed calls of one service in the current entry.
#[derive(Default)]
struct Failures {
    count: u32,
    has_runaway: bool,
}

/// The calls of users' services in the current entry.
#[derive(Default)]
pub(crate) struct Guard {
    /// Whether a failed call gets a mark. Otherwise it halts the machine.
    pub(super) is_dry_run: bool,
    pub(super) marks: Vec<Mark>,
    /// The number of the next call.
    calls: u32,
    /// By the place of the service in the registry.
    failures: BTreeMap<usize, Failures>,
    /// The skipped calls of the current delta. An atomic batch would discard their rows, so they are written
    /// after it.
    pub(super) unrecorded: Vec<(Running, Cause)>,
}

impl Guard {
    /// Begins an entry with these marks.
    pub(crate) fn begin(&mut self, marks: Vec<Mark>) {
        *self = Self { is_dry_run: self.is_dry_run, marks, ..Self::default() };
    }

    /// Whether the commands of the service at `place` must wait for a later entry.
    #[inline]
    pub(crate) fn postpones(&self, place: usize) -> bool {
        self.failures.get(&place).is_some_and(|it| it.has_runaway || it.count >= MAX_FAILURES)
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
        let failures = self.failures.entry(call.place).or_default();
        failures.count += 1;
        failures.has_runaway |= cause == Cause::Runaway;
        self.unrecorded.push((call, cause));
    }

    fn max_work(&self, place: usize) -> u64 {
        let has_runaway = self.failures.get(&place).is_some_and(|it| it.has_runaway);
        if has_runaway { WORK_AFTER_RUNAWAY } else { MAX_WORK }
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
        let refusal = cause.refusal(self.registry.at(call.place).name());
        self.guard.skip(call.running(), cause);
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
        let max_work = self.guard.max_work(call.place);
        let events = self.emitted.mark();
        let limited = |service: &dyn ErasedService, tables: &mut Tables<'_>, context: &mut Context<'_>| {
            if service.has_dry_run() {
                tables.limit_work(max_work);
                context.limit_events(max_work);
            }
            work(service, tables, context)
        };
        let result = contain(&*service, || self.call_on_draft(rows, call, limited));
        if result.is_err() {
            self.emitted.rewind(events);
        }
        result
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
    /// The deadline that `callback` of a service returns. A user's service that fails in it has none. Instead, a
    /// tick is due to record the failure, and another one when the callback may be tried again.
    pub(crate) fn deadline_of(
        &self,
        service: &dyn ErasedService,
        callback: Callback,
    ) -> Result<Option<Millis>, Damage> {
        if let Some(end) = self.paused_until(service, callback)? {
            return Ok(Some(end));
        }
        let is_recorded = service.has_dry_run() && self.versions().cluster >= VERSION_7;
        match self.try_deadline(service, callback) {
            Ok(deadline) => Ok(deadline),
            Err(CallError::Failed(_)) => Ok(is_recorded.then(|| callback.clock(self.time(), self.uptime()))),
            Err(CallError::Damage(damage)) => Err(damage),
        }
    }

    fn try_deadline(
        &self,
        service: &dyn ErasedService,
        callback: Callback,
    ) -> Result<Option<Millis>, CallError> {
        let ask = || {
            self.view(service.name(), |view| {
                if service.has_dry_run() {
                    view.limit_work(MAX_WORK);
                }
                if callback == Callback::NextDeadline {
                    service.next_deadline(view)
                } else {
                    service.next_uptime_deadline(view)
                }
            })
        };
        if service.is_built_in() { ask().map_err(CallError::Damage) } else { contain(service, ask) }
    }
}
