//! Applies the commands in an [`Envelope`]. An atomic batch runs on a draft of the rows.
//!
//! Invariants:
//! - A refused atomic batch leaves the rows, the events and the machine's copies of rows unchanged. The
//!   exception is a single command whose service keeps the changes of its refusals.
//! - The commands of a batch share a revision, but each has its own `Context::new_id`.

use quorate_service::tables::Rows;
use quorate_service::tables::draft::{self, Changes, Draft};
use quorate_service::{Refusal, codec};

use super::{Target, call_for, too_new, unsupported};
use crate::delta::{Delta, DeltaResult};
use crate::envelope::{self, Envelope, Form, Part};
use crate::idempotency::{Identity, Urgency};
use crate::limits::Call;
use crate::{ApplyError, Machine, Registry, budget, fence, system};

/// Maximum number of rows that an atomic batch changes. A scan has to step over those in the draft.
const MAX_ROWS: usize = 32_768;
/// Maximum size of an atomic batch's replies and of the work that its services report, in bytes. Unlike
/// an entry, it cannot postpone its later commands.
const MAX_BYTES: usize = 4 << 20;

const TOO_LARGE_CODE: &str = "batch_too_large";
/// The keys of the refusals. Their texts are not part of the state.
const TOO_LARGE: &str = "batch_too_large.atomic";
const KEEPS_CHANGES: &str = "not_atomic.keeps_changes";
const BEYOND_MEMORY: &str = "batch_too_large.memory";

impl Machine {
    /// Executes an envelope if its fences allow it. Calls `step` before each command of a batch.
    #[inline(never)]
    pub(super) fn run_envelope(
        &mut self,
        rows: &mut dyn Rows,
        delta: &Delta<'_>,
        step: &dyn Fn(),
    ) -> Result<DeltaResult, ApplyError> {
        let envelope = Envelope::open(delta.service, delta.body).ok_or_else(|| unsupported(delta))?;
        // A single command behaves the same with a key that a proxy has added.
        let is_atomic =
            !matches!(envelope, Envelope::Fenced { .. }) && Form::of(delta.body) != Some(Form::Command);
        let mut calls = Vec::with_capacity(envelope.parts().len());
        for part in envelope.parts() {
            let part = Delta { service: part.service, body: part.body, ..*delta };
            let service = self.resolve(part.service);
            if service.lacks(part.body) {
                return Ok(too_new(&part));
            }
            let Target::Service { place, version } = service.target else { return Err(unsupported(&part)) };
            calls.push(Call { is_atomic, ..call_for(&part, place, version) });
        }
        for &token in envelope.fences() {
            if !self.holds_fence(rows, token)? {
                return Ok(DeltaResult::Refused(fence::refusal(token).into()));
            }
        }
        match envelope {
            Envelope::Atomic { .. } => self.run_atomic(rows, &calls, None, step),
            Envelope::Idempotent { parts, key, .. } => {
                let identity = Identity::new(delta.author.principal, &parts, key);
                self.run_atomic(rows, &calls, Some((&identity, &parts)), step)
            }
            Envelope::Fenced { .. } => self.run_service(rows, calls[0]),
        }
    }

    fn run_atomic(
        &mut self,
        rows: &mut dyn Rows,
        calls: &[Call<'_>],
        key: Option<(&Identity<'_>, &[Part<'_>])>,
        step: &dyn Fn(),
    ) -> Result<DeltaResult, ApplyError> {
        if calls.iter().any(|call| self.postpones(call)) {
            return Ok(DeltaResult::Refused(budget::refusal().into()));
        }
        // Its refusal would undo the others, and so would evade a count of failed logins.
        let keeping = calls.iter().position(|call| self.keeps_refusal(call));
        if let (Some(index), 2..) = (keeping, calls.len()) {
            let refusal = Refusal::of(KEEPS_CHANGES).with_status(400).rendered(refusal_text);
            return Ok(DeltaResult::Refused(envelope::refusal_at(index, refusal).into()));
        }
        let mark = self.emitted.mark();
        let state_size = self.state_size.clone();
        let extra_ids = self.extra_ids;
        let overdraft = self.overdraft;
        let mut draft = Draft { rows: &*rows, changes: Changes::new() };
        let mut result = self.run_on_draft(&mut draft, calls, step)?;
        let is_kept = keeping.is_some()
            && matches!(&result, DeltaResult::Refused(refusal) if refusal.code != TOO_LARGE_CODE);
        if let (Some((identity, parts)), DeltaResult::Reply(reply)) = (key, &result) {
            let urgency = |registry: &Registry| Urgency::of(registry, parts);
            if let Some(full) = self.store_key(&mut draft, identity, self.revision, reply, urgency)? {
                result = DeltaResult::Refused(full.into());
            }
        }
        let changes = draft.changes;
        if is_kept || matches!(result, DeltaResult::Reply(_)) {
            draft::commit(rows, &changes)?;
            self.change(rows, system::NAMESPACE, |tables| {
                tables.put(&system::EXTRA_IDS, &(), &self.extra_ids)
            })?;
            if self.emitted.is_much() {
                self.store_events(rows)?;
            }
        } else {
            self.emitted.rewind(mark);
            (self.state_size, self.extra_ids) = (state_size, extra_ids);
            self.overdraft = overdraft;
        }
        Ok(result)
    }

    /// Whether the call's service keeps the changes of its refusals.
    fn keeps_refusal(&self, call: &Call<'_>) -> bool {
        let service = self.registry.at(call.place);
        self.guards(service) && service.refusal_keeps_changes(call.version)
    }

    /// Runs the commands of an atomic batch until one is refused.
    fn run_on_draft(
        &mut self,
        draft: &mut Draft<'_>,
        calls: &[Call<'_>],
        step: &dyn Fn(),
    ) -> Result<DeltaResult, ApplyError> {
        let mut replies = Vec::with_capacity(calls.len());
        let mut reply_bytes = 0;
        let spent = self.budget.total();
        let metered = self.meter.total();
        for (index, call) in calls.iter().enumerate() {
            step();
            self.extra_ids += u64::from(index > 0);
            let refused = |refusal| DeltaResult::Refused(envelope::refusal_at(index, refusal).into());
            let reply = match self.run_command(draft, *call)? {
                DeltaResult::Reply(reply) => reply,
                postponed if postponed.is_postponed() => return Ok(postponed),
                DeltaResult::Refused(refusal) => return Ok(refused(*refusal)),
                other => return Ok(other),
            };
            reply_bytes += reply.len();
            if draft.changes.len() > MAX_ROWS || reply_bytes + (self.budget.total() - spent) > MAX_BYTES {
                return Ok(refused(too_large()));
            }
            if self.meter.total() - metered > self.meter.limit() {
                return Ok(refused(beyond_memory(self.meter.limit())));
            }
            replies.push(reply);
        }
        Ok(DeltaResult::Reply(codec::encode(&replies)[..].into()))
    }
}

/// The name of the service whose command in the envelope `delta` got this refusal.
pub(super) fn refusing_service<'a>(delta: &Delta<'a>, refusal: &Refusal) -> Option<&'a str> {
    match Envelope::open(delta.service, delta.body)? {
        Envelope::Atomic { parts, .. } | Envelope::Idempotent { parts, .. } => {
            parts.get(envelope::split_refusal(refusal)?.0).map(|part| part.service)
        }
        Envelope::Fenced { part, .. } => Some(part.service),
    }
}

fn too_large() -> Refusal {
    Refusal::of(TOO_LARGE)
        .with("rows", MAX_ROWS)
        .with("bytes", MAX_BYTES)
        .with_status(413)
        .rendered(refusal_text)
}

fn beyond_memory(limit: usize) -> Refusal {
    Refusal::of(BEYOND_MEMORY).with("bytes", limit).with_status(413).rendered(refusal_text)
}

pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    match key {
        TOO_LARGE => Some(
            "an atomic batch may change {rows} rows and return {bytes} bytes, and this command takes it beyond \
             that: nothing was changed. Split the batch",
        ),
        BEYOND_MEMORY => Some(
            "with the memory of these servers, an atomic batch may write {bytes} bytes, and this command takes \
             it beyond that: nothing was changed. Split the batch. A new TTL writes the whole value again",
        ),
        KEEPS_CHANGES => Some(
            "this command's service keeps the changes of its refusals, so it cannot share an atomic batch: nothing \
             was changed. Send it alone",
        ),
        _ => None,
    }
}
