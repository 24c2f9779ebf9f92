//! Applies a committed entry, delta by delta.
//!
//! An entry first sets the clocks and the limits that the primary has logged with it, so no replica reads its
//! own clock or its free memory. Then each delta gets the next revision, and passes these steps. A step
//! that fails gives the delta its outcome, and the entry continues.
//!
//! 1. Its author's permissions must be unchanged since the server checked them.
//! 2. Its session must admit it. A sequence that the session knows gets the stored outcome.
//! 3. An idempotency key that has a stored reply gets that.
//! 4. Its fencing token, if it has one, must be held.
//! 5. Its service runs the command, and the session stores the outcome.
//!
//! For example, a client loses the reply to an add, and sends it again. The log then has both deltas:
//!
//! ```text
//! revision 41  session 7, sequence 3  counter add 5   runs, and stores the reply 12
//! revision 42  session 7, sequence 3  counter add 5   returns the stored reply 12
//! ```
//!
//! A refusal is an outcome like any other. An [`ApplyError`] is not: a damaged row or an unreadable command
//! would make this replica differ from the others, so the server stops.

mod enclosed;

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use quorate_service::codec;
use quorate_service::tables::{Damage, Rows, Tables};
use quorate_service::{Context, Moment, POSTPONED, Refusal};

use super::access::{self, AccessCommand};
use super::bounds::Bounds;
use super::budget::{self, Budget};
use super::limits::Call;
use super::marks::{self, Callback};
use super::meter::{Meter, MeteredRows, Usage};
use super::panics;
use super::replies::{self, Admission};
use super::sessions::{self, SessionCommand, SessionReply};
use super::system::{self, SystemCommand, SystemReply};
use super::uptime::Clocks;
use super::versions::{FIRST_RELEASE, ServiceVersion, VERSION_3, VERSION_4, VERSION_7};
use super::{
    ApplyError, ErasedService, Machine, Registry, checkpoints, events, fence, idempotency, state_size,
};
use crate::delta::{
    ACCESS_SERVICE, BATCH_SERVICE, Delta, DeltaResult, EntryReader, Header, MAX_DELTAS_PER_ENTRY, Outcome,
    SESSION_SERVICE, SYSTEM_SERVICE,
};
use crate::envelope::{self, Envelope, Form, Part};

/// What a delta's service stands for. Most deltas have the service of the one before them, so they
/// share the look-up.
#[derive(Debug, Clone, Copy)]
struct Resolved<'a> {
    name: &'a str,
    target: Target,
    /// `None` if the service must not run yet.
    finalized: Option<ServiceVersion>,
    /// The seed for the hashes of its commands.
    seed: u64,
}

impl Resolved<'_> {
    /// Whether an encoded command is newer than the cluster's version.
    fn lacks(&self, body: &[u8]) -> bool {
        self.finalized.is_none_or(|finalized| finalized.lacks(body))
    }
}

/// What executes a command.
#[derive(Debug, Clone, Copy)]
enum Target {
    Session,
    System,
    Access,
    Envelope,
    /// The service at this place in the registry, and the version as which it has to behave.
    Service {
        place: usize,
        version: u32,
    },
    Unknown,
}

/// The meter counts stored replies from this size on. An entry full of shorter ones takes little memory.
const LONG_REPLY: usize = 512;

fn reply_size(result: &DeltaResult) -> usize {
    match result {
        DeltaResult::Reply(reply) => reply.len(),
        DeltaResult::Refused(refusal) => refusal.current.as_ref().map_or(0, |json| json.len()),
        _ => 0,
    }
}

impl Machine {
    /// Applies a committed log entry, encoded by [`encode_entry`](crate::delta::encode_entry).
    /// Returns an outcome per delta, in order.
    ///
    /// # Errors
    /// [`ApplyError`]. The entry may then be half applied, so the state must not be used any more.
    pub fn apply(&mut self, rows: &mut dyn Rows, entry: &[u8]) -> Result<Vec<Outcome>, ApplyError> {
        self.apply_in_steps(rows, entry, &|| ())
    }

    /// Like [`Self::apply`], and calls `step` before each delta, so that a long entry shows progress.
    ///
    /// # Errors
    /// As [`Self::apply`].
    pub fn apply_in_steps(
        &mut self,
        rows: &mut dyn Rows,
        entry: &[u8],
        step: &dyn Fn(),
    ) -> Result<Vec<Outcome>, ApplyError> {
        let outcomes = self.apply_entry(rows, entry, step);
        self.note_failure(outcomes)
    }

    fn apply_entry(
        &mut self,
        rows: &mut dyn Rows,
        entry: &[u8],
        step: &dyn Fn(),
    ) -> Result<Vec<Outcome>, ApplyError> {
        self.check_build()?;
        self.at_checkpoint = false;
        self.budget = Budget::default();
        self.in_flight.land(entry);
        let deltas = EntryReader::new(entry).map_err(ApplyError::Entry)?;
        let is_void = deltas.dry_run().is_some_and(|marks| marks.revision != self.revision);
        self.guard.begin(deltas.dry_run().map(|marks| marks.failed.clone()).unwrap_or_default());
        let Header { time, uptime, key_clock, bounds } = deltas.header();
        let Bounds { entry_bytes, full_at, limits_replies, is_disk_overgrown, is_nearly_full, room } =
            bounds.unwrap_or(Bounds::NONE);
        self.meter = Meter::new(entry_bytes).with_room(room);
        self.full_at = full_at;
        self.limits_replies = limits_replies;
        self.is_disk_overgrown = is_disk_overgrown;
        self.is_memory_nearly_full = is_nearly_full;
        // An entry without deltas has no revision of its own, so it must not change the rows.
        if deltas.left() > 0 {
            self.advance_clocks(rows, time, uptime)?;
            self.advance_key_clock(rows, key_clock.unwrap_or(self.key_clock))?;
            self.renew_reserve(rows)?;
        }
        let mut outcomes = Vec::with_capacity(deltas.left().min(MAX_DELTAS_PER_ENTRY));
        let mut last: Option<Resolved<'_>> = None;
        for delta in deltas {
            step();
            let delta = delta.map_err(ApplyError::Entry)?;
            // A system command can change the versions.
            let same =
                last.filter(|last| last.name == delta.service && !matches!(last.target, Target::System));
            let service = last.insert(same.unwrap_or_else(|| self.resolve(delta.service)));
            self.revision += 1;
            outcomes.push(if is_void {
                Outcome { revision: self.revision, result: panics::void() }
            } else if service.lacks(delta.body) {
                Outcome { revision: self.revision, result: too_new(&delta) }
            } else {
                self.apply_delta(rows, &delta, service.target, service.seed, step)?
            });
            if self.guard.has_skipped() {
                self.record_skipped(rows, Some(&delta))?;
            }
        }
        self.close_session(rows)?;
        self.continue_upkeep(rows)?;
        self.store_events(rows)?;
        Ok(outcomes)
    }

    fn resolve<'a>(&self, name: &'a str) -> Resolved<'a> {
        let finalized = self.versions.of(name);
        let target = match name {
            SESSION_SERVICE => Target::Session,
            SYSTEM_SERVICE => Target::System,
            ACCESS_SERVICE => Target::Access,
            BATCH_SERVICE => Target::Envelope,
            name => {
                self.registry.place_of(name).zip(finalized).map_or(Target::Unknown, |(place, finalized)| {
                    Target::Service {
                        place,
                        version: finalized.version.min(self.registry.at(place).version()),
                    }
                })
            }
        };
        Resolved { name, target, finalized, seed: replies::hash_seed(name) }
    }

    fn apply_delta(
        &mut self,
        rows: &mut dyn Rows,
        delta: &Delta<'_>,
        target: Target,
        seed: u64,
        step: &dyn Fn(),
    ) -> Result<Outcome, ApplyError> {
        let principal = delta.author.principal;
        if principal != 0 && delta.author.checked != self.permissions {
            return Ok(Outcome { revision: self.revision, result: DeltaResult::PermissionsChanged });
        }
        // Commands of the built-in services ignore their session, because they can close it. All of
        // them can be repeated safely.
        let built_in = matches!(target, Target::Session | Target::System | Target::Access);
        if built_in {
            self.settle_sessions(rows)?;
        }
        let uses_session = delta.session != 0 && !built_in;
        // To other principals, a session does not exist.
        if principal != 0
            && uses_session
            && self.owners.of(delta.session) != principal
            && !self.is_shared_with(rows, delta.session, principal)?
        {
            return Ok(Outcome { revision: self.revision, result: DeltaResult::SessionExpired });
        }
        if !uses_session || delta.sequence == 0 {
            return self.run_once(rows, delta, target, step);
        }
        // The session keeps the hash and the result of a marked request as if it had no key.
        let form = if matches!(target, Target::Envelope) { Form::of(delta.body) } else { None };
        let hash = match form {
            Some(form) => self.hash_without_key(delta, form)?,
            None => self.command_hash(target, seed, delta.body, delta.fence),
        };
        let mut tables = Tables::new(rows, &self.scratch, sessions::NAMESPACE);
        let admission = self.sessions.admit(&mut tables, delta, hash, self.revision, self.clocks);
        intact(tables)?;
        match admission.map_err(ApplyError::Replies)? {
            Admission::Answer(mut outcome) => {
                // A short repeat can have a long reply.
                let reply = reply_size(&outcome.result);
                if reply >= LONG_REPLY {
                    let sender = (principal, delta.session);
                    if self.meter.postpones(sender) {
                        return Ok(Outcome {
                            revision: self.revision,
                            result: DeltaResult::withheld_reply(),
                        });
                    }
                    self.meter.charge(sender, Usage { rows: 0, events: 0, reply });
                }
                if let Some(form) = form {
                    outcome.result = form.wrap_result(outcome.result);
                    self.store_key_of_retry(rows, delta, &outcome)?;
                }
                if let DeltaResult::Refused(refusal) = &mut outcome.result {
                    let service = self.refusing_service(delta, target, refusal);
                    let text = |key: &str| refusal_text(key).or_else(|| service?.refusal_text(key));
                    **refusal = refusal.clone().rendered(text);
                }
                Ok(outcome)
            }
            Admission::Apply if self.limits_replies && self.exceeds_quota(rows, delta)? => {
                Ok(Outcome { revision: self.revision, result: DeltaResult::SessionFull })
            }
            Admission::Apply => {
                let outcome = self.run_once(rows, delta, target, step)?;
                let is_transient = match &outcome.result {
                    DeltaResult::Refused(refusal) => {
                        let service = self.refusing_service(delta, target, refusal);
                        refusal.code == POSTPONED
                            || service.is_some_and(|service| service.is_transient(refusal))
                    }
                    DeltaResult::Unsupported(_) => true,
                    _ => false,
                };
                if !is_transient {
                    let unwrapped = form.map(|form| Outcome {
                        revision: outcome.revision,
                        result: form.unwrap_result(&outcome.result),
                    });
                    let kept = unwrapped.as_ref().unwrap_or(&outcome);
                    self.sessions.remember(delta, hash, kept, self.versions.cluster < FIRST_RELEASE);
                }
                Ok(outcome)
            }
        }
    }

    /// The hash by which a session recognises a retry.
    #[inline]
    fn command_hash(&self, target: Target, seed: u64, body: &[u8], fence: Option<u64>) -> u64 {
        let identity = match target {
            Target::Service { place, .. } => self.registry.at(place).identity(body),
            _ => body,
        };
        replies::command_hash(identity, seed, fence)
    }

    #[inline(never)]
    fn hash_without_key(&self, delta: &Delta<'_>, form: Form) -> Result<u64, ApplyError> {
        let envelope = Envelope::open(delta.service, delta.body).ok_or_else(|| unsupported(delta))?;
        let command = form.without_key(&envelope);
        let Resolved { target, seed, .. } = self.resolve(&command.service);
        Ok(self.command_hash(target, seed, &command.body, command.fence))
    }

    #[cold]
    fn is_shared_with(&self, rows: &mut dyn Rows, session: u64, principal: u64) -> Result<bool, Damage> {
        self.change(rows, sessions::NAMESPACE, |tables| sessions::users(tables, session).contains(&principal))
    }

    #[cold]
    fn exceeds_quota(&self, rows: &mut dyn Rows, delta: &Delta<'_>) -> Result<bool, Damage> {
        let is_shared =
            self.change(rows, sessions::NAMESPACE, |tables| sessions::is_shared(tables, delta.session))?;
        Ok(self.sessions.exceeds_quota(delta, is_shared))
    }

    /// The service that knows the text of a delta's refusal, unless the machine itself does.
    fn refusing_service(
        &self,
        delta: &Delta<'_>,
        target: Target,
        refusal: &Refusal,
    ) -> Option<&dyn ErasedService> {
        let place = match target {
            Target::Service { place, .. } => place,
            _ => self.registry.place_of(enclosed::refusing_service(delta, refusal)?)?,
        };
        Some(self.registry.at(place))
    }

    /// Writes changed sessions to their rows.
    pub(super) fn settle_sessions(&mut self, rows: &mut dyn Rows) -> Result<(), ApplyError> {
        let mut tables = Tables::new(rows, &self.scratch, sessions::NAMESPACE);
        let settled = self.sessions.settle(&mut tables);
        intact(tables)?;
        settled.map_err(ApplyError::Replies)
    }

    fn close_session(&mut self, rows: &mut dyn Rows) -> Result<(), ApplyError> {
        let mut tables = Tables::new(rows, &self.scratch, sessions::NAMESPACE);
        let closed = self.sessions.end_entry(&mut tables);
        intact(tables)?;
        closed.map_err(ApplyError::Replies)
    }

    /// Like [`Self::run`], unless the delta repeats an idempotency key.
    #[inline(always)]
    fn run_once(
        &mut self,
        rows: &mut dyn Rows,
        delta: &Delta<'_>,
        target: Target,
        step: &dyn Fn(),
    ) -> Result<Outcome, ApplyError> {
        if matches!(target, Target::Envelope)
            && envelope::has_key(delta.body)
            && let Some(outcome) = self.repeat(rows, delta)?
        {
            return Ok(outcome);
        }
        Ok(Outcome { revision: self.revision, result: self.run(rows, delta, target, step)? })
    }

    /// Executes the command of a delta if its fence allows it, without checking its session.
    fn run(
        &mut self,
        rows: &mut dyn Rows,
        delta: &Delta<'_>,
        target: Target,
        step: &dyn Fn(),
    ) -> Result<DeltaResult, ApplyError> {
        if let Some(token) = delta.fence
            && !self.holds_fence(rows, token)?
        {
            return Ok(DeltaResult::Refused(fence::refusal(token).into()));
        }
        match target {
            Target::Session => {
                let Ok(command) = codec::decode(delta.body) else {
                    return Err(unsupported(delta));
                };
                let closed = match command {
                    SessionCommand::Close { session } => Some(session),
                    SessionCommand::Open { .. }
                    | SessionCommand::OpenShared { .. }
                    | SessionCommand::KeepAlive { .. } => None,
                };
                if closed.is_some() && self.guard.postpones_session_ends() {
                    return Ok(DeltaResult::Refused(budget::refusal().into()));
                }
                let sender = self.sender(rows, delta.author.principal)?;
                let mut tables = Tables::new(rows, &self.scratch, sessions::NAMESPACE);
                let result = sessions::apply(&mut tables, command, sender, self.clocks, self.id_base);
                intact(tables)?;
                if let Ok(SessionReply { session, created: true, .. }) = result {
                    Arc::make_mut(&mut self.owners).opened(session, sender.principal);
                }
                if let Some(session) = closed
                    && result.is_ok()
                {
                    self.session_ended(rows, session)?;
                }
                Ok(encoded(result))
            }
            Target::System => {
                let Ok(command) = codec::decode(delta.body) else {
                    return Err(unsupported(delta));
                };
                if command == SystemCommand::Tick {
                    let before = rows.hash();
                    self.tick(rows)?;
                    self.tick_did_work = rows.hash() != before;
                }
                let checkpoint = command == SystemCommand::Checkpoint;
                let changes_copies = matches!(
                    command,
                    SystemCommand::Set { .. }
                        | SystemCommand::SetIdBase { .. }
                        | SystemCommand::Init { .. }
                        | SystemCommand::Finalize(_)
                        | SystemCommand::Slew(_)
                );
                let at = system::At { revision: self.revision, time: self.time(), hash: rows.hash() };
                let result =
                    self.change(rows, system::NAMESPACE, |tables| system::apply(tables, command, at))?;
                self.at_checkpoint |= checkpoint;
                if let Ok(SystemReply::Checkpoint(number)) = result {
                    let stores_texts = self.versions.cluster < FIRST_RELEASE;
                    let hash = stores_texts.then(|| checkpoints::data_hash(rows)).transpose()?;
                    self.data_hash = hash.map(|hash| (number, hash));
                }
                if changes_copies {
                    let old = self.versions.clone();
                    self.read_system(rows)?;
                    self.forget_mended(rows, &old)?;
                    self.check_build()?;
                    self.follow_size_limit(rows)?;
                }
                Ok(encoded(result))
            }
            Target::Access => {
                let Ok(command) = codec::decode::<AccessCommand>(delta.body) else {
                    return Err(unsupported(delta));
                };
                let at = self.access_at(delta.author.principal);
                let result = self.change_access(rows, |tables| access::apply(tables, command, &at))?;
                if self.versions.cluster >= VERSION_7 {
                    self.end_orphans(rows)?;
                }
                Ok(encoded(result))
            }
            Target::Service { place, version } => self.run_service(rows, call_for(delta, place, version)),
            Target::Envelope => self.run_envelope(rows, delta, step),
            Target::Unknown => Err(unsupported(delta)),
        }
    }

    /// Changes the tables of a built-in service.
    pub(super) fn change<R>(
        &self,
        rows: &mut dyn Rows,
        namespace: &'static str,
        change: impl FnOnce(&mut Tables<'_>) -> R,
    ) -> Result<R, Damage> {
        let mut tables = Tables::new(rows, &self.scratch, namespace);
        let result = change(&mut tables);
        intact(tables).map(|()| result)
    }

    /// Changes the tables of the service `access`, and then reads the revision of the permissions.
    pub(super) fn change_access<R>(
        &mut self,
        rows: &mut dyn Rows,
        change: impl FnOnce(&mut Tables<'_>) -> R,
    ) -> Result<R, Damage> {
        let mut tables = Tables::new(rows, &self.scratch, access::NAMESPACE);
        let result = change(&mut tables);
        let permissions = access::permissions(&tables);
        intact(tables)?;
        if std::mem::replace(&mut self.permissions, permissions) != permissions {
            self.find_former_owners(rows)?;
        }
        Ok(result)
    }

    pub(super) fn access_at(&self, principal: u64) -> access::At {
        access::At {
            revision: self.revision,
            time: self.time(),
            principal,
            is_version_3: self.versions.cluster >= VERSION_3,
            is_version_4: self.versions.cluster >= VERSION_4,
            is_version_7: self.versions.cluster >= VERSION_7,
        }
    }

    /// Whether the entry has no room for this call.
    #[inline]
    fn postpones(&mut self, call: &Call<'_>) -> bool {
        let has_spent_too_much = self.budget.postpones(call.spender());
        if has_spent_too_much && self.versions.cluster >= VERSION_7 {
            self.budget.postpone_all_of(call.sender());
        }
        has_spent_too_much
            || self.budget.postpones_all_of(call.sender())
            || self.meter.postpones(call.sender())
    }

    /// Runs a command that is not part of an atomic batch, if the entry has room for it.
    #[inline(always)]
    fn run_service(&mut self, rows: &mut dyn Rows, call: Call<'_>) -> Result<DeltaResult, ApplyError> {
        if self.postpones(&call) {
            return Ok(DeltaResult::Refused(budget::refusal().into()));
        }
        let result = self.run_command(rows, call)?;
        if self.emitted.is_much() {
            self.store_events(rows)?;
        }
        Ok(result)
    }

    /// Runs a command, and charges its work and its memory to the entry. Without inlining, each add would copy
    /// its call and its result twice more.
    #[inline(always)]
    fn run_command(&mut self, rows: &mut dyn Rows, call: Call<'_>) -> Result<DeltaResult, ApplyError> {
        let mut spent = 0;
        let apply = |service: &dyn ErasedService, tables: &mut Tables<'_>, context: &mut Context<'_>| {
            let result = service.apply(tables, context, call.command?).ok()?;
            spent = context.spent();
            // A refusal is large, so it is boxed before the result is passed on.
            Some(result.map_or_else(|refusal| DeltaResult::Refused(refusal.into()), DeltaResult::Reply))
        };
        let mut rows = MeteredRows::new(rows);
        let events = self.emitted.bytes();
        let result = self.call(&mut rows, call, apply)?;
        self.budget.spend(call.spender(), spent);
        let reply = result.as_ref().map_or(0, reply_size);
        let usage = Usage { rows: rows.written(), events: self.emitted.bytes() - events, reply };
        let has_only_read = usage.rows == 0 && usage.events == 0;
        self.meter.charge(call.sender(), usage);
        if self.limits_replies && has_only_read && call.session != 0 && reply > replies::READ_QUOTA_BYTES {
            return Ok(DeltaResult::Refused(state_size::reply_refusal().into()));
        }
        result.ok_or_else(|| ApplyError::Unsupported(self.registry.at(call.place).name().to_owned()))
    }

    /// The revision, clocks and id base of the current delta.
    pub(super) fn moment(&self, service_version: u32, principal: Option<u64>) -> Moment {
        let Self { revision, clocks: Clocks { time, uptime }, id_base, .. } = *self;
        let cluster_version = self.versions.cluster;
        let lead = self.slew.lead(time);
        Moment { revision, time, lead, uptime, id_base, cluster_version, service_version, principal }
    }

    /// The version as which a service has to behave; `None` if it must not run yet.
    pub(super) fn version_of(&self, service: &dyn ErasedService) -> Option<u32> {
        Some(self.versions.of(service.name())?.version.min(service.version()))
    }

    /// Calls each service that may run.
    pub(super) fn each_service(
        &mut self,
        rows: &mut dyn Rows,
        session: u64,
        callback: Callback,
    ) -> Result<(), ApplyError> {
        for place in 0..self.registry.iter().count() {
            let service = self.registry.at(place);
            let Some(version) = self.version_of(service) else { continue };
            if callback == Callback::Tick && self.reader(rows).paused_until(service, callback)?.is_some() {
                continue;
            }
            let call =
                Call { place, version, callback, session, principal: None, command: None, is_atomic: false };
            self.call(rows, call, |service, tables, context| {
                match callback {
                    Callback::Tick => service.tick(tables, context),
                    Callback::SessionEnded => service.session_ended(tables, context),
                    Callback::Restored => service.restored(tables, context),
                    Callback::Cloned => service.cloned(tables, context),
                    Callback::Apply | Callback::NextDeadline | Callback::NextUptimeDeadline => {
                        unreachable!("{callback:?} has a result")
                    }
                }
                None
            })?;
        }
        Ok(())
    }

    fn tick(&mut self, rows: &mut dyn Rows) -> Result<(), ApplyError> {
        let uptime = self.uptime();
        for due @ (_, session) in
            self.change(rows, sessions::NAMESPACE, |tables| sessions::due(tables, uptime))?
        {
            if self.guard.postpones_session_ends() {
                break;
            }
            if self.change(rows, sessions::NAMESPACE, |tables| sessions::expire(tables, due, uptime))? {
                self.session_ended(rows, session)?;
            }
        }
        if self.permissions != 0 {
            let at = self.access_at(0);
            self.change_access(rows, |tables| access::tick(tables, &at))?;
        }
        if self.versions.cluster >= VERSION_7 {
            self.end_orphans(rows)?;
        }
        self.sweep_keys(rows)?;
        self.check_deadlines(rows)?;
        self.each_service(rows, 0, Callback::Tick)
    }

    /// Notifies all services of the end of a session.
    pub(super) fn session_ended(&mut self, rows: &mut dyn Rows, session: u64) -> Result<(), ApplyError> {
        self.sessions.ended(session);
        Arc::make_mut(&mut self.owners).ended(session);
        self.each_service(rows, session, Callback::SessionEnded)
    }

    /// Stores the events emitted since the last call.
    fn store_events(&mut self, rows: &mut dyn Rows) -> Result<(), Damage> {
        let mut tables = Tables::new(rows, &self.scratch, events::NAMESPACE);
        self.events.store(&mut tables, &mut self.emitted);
        let retention = if self.is_memory_nearly_full { self.retention.shortest() } else { self.retention };
        self.events.evict(&mut tables, retention, self.clocks.uptime);
        intact(tables)
    }
}

/// The call that runs a delta's command in the service at `place`.
fn call_for<'a>(delta: &Delta<'a>, place: usize, version: u32) -> Call<'a> {
    let principal = Some(delta.author.principal).filter(|principal| *principal != 0);
    Call {
        place,
        version,
        callback: Callback::Apply,
        session: delta.session,
        principal,
        command: Some(delta.body),
        is_atomic: false,
    }
}

/// The texts of the refusals that the machine gives to commands of services.
fn refusal_text(key: &str) -> Option<&'static str> {
    [
        state_size::refusal_text,
        fence::refusal_text,
        enclosed::refusal_text,
        idempotency::refusal_text,
        marks::refusal_text,
    ]
    .into_iter()
    .find_map(|text| text(key))
}

fn encoded<R: serde::Serialize>(result: Result<R, Refusal>) -> DeltaResult {
    match result {
        Ok(reply) => DeltaResult::Reply(codec::encode(&reply)[..].into()),
        Err(refusal) => DeltaResult::Refused(refusal.into()),
    }
}

fn too_new(delta: &Delta<'_>) -> DeltaResult {
    DeltaResult::Unsupported(format!(
        "this command of the service {:?} is newer than the cluster's version: nothing was done. Upgrade all \
         servers, and then run `quorate cluster upgrade finalize`",
        delta.service
    ))
}

fn unsupported(delta: &Delta<'_>) -> ApplyError {
    ApplyError::Unsupported(delta.service.to_owned())
}

/// Whether this build can apply the command. Check commands from other servers before they are
/// logged.
pub fn supports(registry: &Registry, service: &str, body: &[u8]) -> bool {
    match service {
        SESSION_SERVICE => codec::decode::<SessionCommand>(body).is_ok(),
        SYSTEM_SERVICE => codec::decode::<SystemCommand>(body).is_ok(),
        ACCESS_SERVICE => codec::decode::<AccessCommand>(body).is_ok(),
        name => all_services(registry, name, body, |service, body| service.knows(body)),
    }
}

/// Whether an overloaded server must still accept the command: it is a tick, it administers the
/// cluster, or it keeps or releases what a client holds.
pub fn passes_overload(registry: &Registry, service: &str, body: &[u8]) -> bool {
    match service {
        SESSION_SERVICE => {
            matches!(codec::decode(body), Ok(SessionCommand::KeepAlive { .. } | SessionCommand::Close { .. }))
        }
        ACCESS_SERVICE => true,
        // A checkpoint makes all servers flush.
        SYSTEM_SERVICE => !matches!(codec::decode(body), Ok(SystemCommand::Checkpoint)),
        name => all_services(registry, name, body, |service, body| service.passes_overload(body)),
    }
}

/// Whether a cluster that is short of disk space must still accept the command: it frees space, keeps
/// or releases what a client holds, or administers the cluster. A delete may need a new session.
pub fn passes_low_disk(registry: &Registry, service: &str, body: &[u8]) -> bool {
    match service {
        SESSION_SERVICE | ACCESS_SERVICE | SYSTEM_SERVICE => true,
        name => all_services(registry, name, body, |service, body| {
            service.frees_space(body) || service.runs_when_full(body) || service.passes_overload(body)
        }),
    }
}

/// Whether a command, or each one in its envelope, is for a registered service and passes `test`. A test that
/// panics has failed.
fn all_services(
    registry: &Registry,
    service: &str,
    body: &[u8],
    test: impl Fn(&dyn ErasedService, &[u8]) -> bool,
) -> bool {
    envelope::all_parts(service, body, |Part { service, body }| {
        let passes = || registry.get(service).is_some_and(|service| test(&**service, body));
        catch_unwind(AssertUnwindSafe(passes)).unwrap_or(false)
    })
}

fn intact(tables: Tables<'_>) -> Result<(), Damage> {
    tables.damage().map_or(Ok(()), Err)
}
