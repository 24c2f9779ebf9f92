//! Reads the state of a replica at one revision.

use std::collections::BTreeMap;
use std::ops::Bound;

use quorate_service::events::Emitted;
use quorate_service::tables::{Basis, Damage, PrimaryClocks, Rows, Scratch, View};
use quorate_service::{Context, Event, Lookup, Millis, Position, QueryContext, Refusal, Waits};

use super::access::{self, Act, Authority, JoinToken, Principal};
use super::contain::{CallError, MAX_WORK, contain, work_limit};
use super::marks::{Callback, Cause};
use super::provenance::Provenance;
use super::registry::BadRequest;
use super::session_row::Session;
use super::versions::{VERSION_5, Versions};
use super::{
    ApplyError, Checkpoint, Compacted, ErasedService, EventFilter, KeyClock, Machine, Predecessor, Registry,
    SessionInfo, Settings, Slew, absences, archive, backups, checkpoints, detectors, events, removals,
    sessions, settings, system,
};

/// The service that removes expired counters and registers.
const KEYS_SERVICE: &str = "quorate-keys";

/// A view of one replica's state at one revision.
pub struct Reader<'a> {
    machine: &'a Machine,
    rows: &'a dyn Rows,
}

impl<'a> Reader<'a> {
    pub(super) fn new(machine: &'a Machine, rows: &'a dyn Rows) -> Self {
        Self { machine, rows }
    }

    /// The rows of all namespaces, as they are stored.
    pub fn rows(&self) -> &'a dyn Rows {
        self.rows
    }

    /// See [`Machine::key_time`].
    pub fn key_time(&self) -> Millis {
        self.machine.key_time()
    }

    /// The revision: the number of deltas applied so far.
    pub fn revision(&self) -> u64 {
        self.machine.revision
    }

    pub(super) fn registry(&self) -> &Registry {
        &self.machine.registry
    }

    /// The logged time.
    pub fn time(&self) -> Millis {
        self.machine.time()
    }

    /// The last span in which the logged time was ahead of the wall clocks.
    pub fn slew(&self) -> Slew {
        self.machine.slew
    }

    /// The logged time without its lead over the wall clocks.
    pub fn wall_time(&self) -> Millis {
        self.time().saturating_sub(self.slew().lead(self.time()))
    }

    /// The logged uptime.
    pub fn uptime(&self) -> Millis {
        self.machine.uptime()
    }

    /// The logged clock of the keys.
    pub fn key_clock(&self) -> KeyClock {
        self.machine.key_clock
    }

    /// What a view of this state knows besides its rows.
    #[doc(hidden)]
    pub fn basis(&self) -> Basis {
        self.machine.basis()
    }

    /// The logged time at which a tick is due; `None` if no deadline is on that clock.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn next_deadline(&self) -> Result<Option<Millis>, Damage> {
        if self.machine.has_upkeep() {
            return Ok(Some(self.time()));
        }
        let is_secured = self.permissions() != 0;
        let tokens = if is_secured { self.view(access::NAMESPACE, access::next_deadline)? } else { None };
        self.earliest(tokens, Callback::NextDeadline, None)
    }

    /// The uptime at which a tick is due; `None` if no deadline is on that clock.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn next_uptime_deadline(&self) -> Result<Option<Millis>, Damage> {
        self.earliest(self.own_uptime_deadline()?, Callback::NextUptimeDeadline, None)
    }

    /// The uptime at which the next session or idempotency key expires.
    fn own_uptime_deadline(&self) -> Result<Option<Millis>, Damage> {
        let sessions = self.view(sessions::NAMESPACE, sessions::next_deadline)?;
        let keys = self.oldest_idempotency_key()?.map(|(stored, ttl)| stored + ttl);
        Ok(sessions.into_iter().chain(keys).min())
    }

    /// If the next tick would only remove expired keys: how long ago the first of them has expired.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn expiry_backlog(&self) -> Result<Option<Millis>, Damage> {
        let of_others =
            self.earliest(self.own_uptime_deadline()?, Callback::NextUptimeDeadline, Some(KEYS_SERVICE))?;
        let is_due = |deadline: Option<Millis>, now| deadline.is_some_and(|deadline| deadline <= now);
        if is_due(of_others, self.uptime()) || is_due(self.next_deadline()?, self.time()) {
            return Ok(None);
        }
        Ok(self.next_uptime_deadline()?.and_then(|deadline| self.uptime().checked_sub(deadline)))
    }

    /// Whether ticks get work done. A faulty service can have a deadline that no tick removes.
    pub fn ticks_make_progress(&self) -> bool {
        self.machine.tick_did_work || self.machine.has_upkeep()
    }

    /// The earliest of `next` and the deadlines of the services that may run, `except` one.
    fn earliest(
        &self,
        mut next: Option<Millis>,
        callback: Callback,
        except: Option<&str>,
    ) -> Result<Option<Millis>, Damage> {
        for service in self.machine.registry.iter() {
            if self.versions().of(service.name()).is_some() && except != Some(service.name()) {
                next = next.into_iter().chain(self.deadline_of(&**service, callback)?).min();
            }
        }
        Ok(next)
    }

    /// The versions that the cluster has finalized.
    pub fn versions(&self) -> &Versions {
        &self.machine.versions
    }

    /// Checks that this build supports these versions.
    ///
    /// # Errors
    /// [`ApplyError::TooOld`].
    pub fn check_build(&self) -> Result<(), ApplyError> {
        self.machine.check_build()
    }

    /// The state from which a restore or a recovery created this cluster, if one did.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn predecessor(&self) -> Result<Option<Predecessor>, Damage> {
        self.view(system::NAMESPACE, |view| view.get(&system::PREDECESSOR, &()))
    }

    /// Whether this cluster is a successor or a copy of another one.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn provenance(&self) -> Result<Provenance, Damage> {
        self.view(system::NAMESPACE, |view| Provenance::read(view))
    }

    /// The hash of each caller's current token, by its name.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn token_hashes(&self) -> Result<BTreeMap<String, [u8; 32]>, Damage> {
        self.view(access::NAMESPACE, access::token_hashes)
    }

    /// The newest scheduled backup run. Its number is 0 if there was none.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn backup_run(&self) -> Result<backups::Run, Damage> {
        self.view(system::NAMESPACE, |view| backups::run(view))
    }

    /// The token and the first revision of the last primaries that could write backups, oldest first.
    ///
    /// # Errors
    /// If the row cannot be read.
    pub fn writer_terms(&self) -> Result<Vec<(u64, u64)>, Damage> {
        self.view(system::NAMESPACE, |view| backups::writer_terms(view))
    }

    /// The newest verified backup, if there is one.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn last_backup(&self) -> Result<Option<backups::Record>, Damage> {
        self.view(system::NAMESPACE, |view| backups::last(view))
    }

    /// The destination of the archive, if the cluster keeps one.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn archive_destination(&self) -> Result<Option<String>, Damage> {
        self.view(system::NAMESPACE, |view| settings::archive_destination(view))
    }

    /// How far the archive reaches; `None` if the cluster keeps none, or has not begun it yet.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn archive_end(&self) -> Result<Option<archive::End>, Damage> {
        self.view(system::NAMESPACE, |view| {
            settings::archive_destination(view).and_then(|_| archive::end(view))
        })
    }

    /// The addresses of the nodes' detectors, by node id. They may include former members.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn detectors(&self) -> Result<BTreeMap<u64, detectors::Addresses>, Damage> {
        self.view(system::NAMESPACE, |view| detectors::all(view))
    }

    /// The servers that have neither returned nor been retired, by name.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn absences(&self) -> Result<BTreeMap<String, absences::Absence>, Damage> {
        self.view(system::NAMESPACE, |view| absences::all(view))
    }

    /// Whether a person has removed the replica `node_id` of the server `name` for good.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn is_removed_for_good(&self, name: &str, node_id: u64) -> Result<bool, Damage> {
        self.view(system::NAMESPACE, |view| removals::contains(view, &name.to_owned(), node_id))
    }

    /// The cluster's settings.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn settings(&self) -> Result<Settings, Damage> {
        self.view(system::NAMESPACE, Settings::read)
    }

    /// The revision of the permissions: it increases whenever a token stops working. 0 if the cluster
    /// has no authority, so that everybody may do everything.
    pub fn permissions(&self) -> u64 {
        self.machine.permissions
    }

    /// The cluster's certificate authority, if it has one.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn authority(&self) -> Result<Option<Authority>, Damage> {
        self.view(access::NAMESPACE, access::authority)
    }

    /// The principal of the token whose secret has this hash; `None` if there is none.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn principal(&self, hash: &[u8; 32]) -> Result<Option<Principal>, Damage> {
        self.view(access::NAMESPACE, |view| access::principal(view, hash))
    }

    /// When the token for new servers whose secret has this hash expires; `None` if there is none.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn server_token_expiry(&self, hash: &[u8; 32]) -> Result<Option<Millis>, Damage> {
        self.view(access::NAMESPACE, |view| access::server_token_expiry(view, hash))
    }

    /// All tokens with which servers can join.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn join_tokens(&self) -> Result<Vec<JoinToken>, Damage> {
        self.view(access::NAMESPACE, |view| access::join_tokens(view))
    }

    /// The node id that [`AdmitServer`](access::AccessCommand::AdmitServer) gave to this request, if the
    /// request may still be repeated.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn admitted(&self, request: &[u8; 32]) -> Result<Option<u64>, Damage> {
        self.view(access::NAMESPACE, |view| access::admitted(view, request, self.time()))
    }

    /// Whether this node has ever been a member. Only secured clusters record that.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn has_joined(&self, node_id: u64) -> Result<bool, Damage> {
        self.view(access::NAMESPACE, |view| access::has_joined(view, node_id))
    }

    /// The principal with this id, unless its token has ended.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn principal_by_id(&self, id: u64) -> Result<Option<Principal>, Damage> {
        self.view(access::NAMESPACE, |view| access::principal_by_id(view, id))
    }

    /// All principals, in the order of their creation.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn principals(&self) -> Result<Vec<Principal>, Damage> {
        self.view(access::NAMESPACE, access::principals)
    }

    /// The name of the principal with this id. The names of the last 1,000 that have ended are
    /// known, too.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn principal_name(&self, id: u64) -> Result<Option<String>, Damage> {
        self.view(access::NAMESPACE, |view| access::name_of(view, id))
    }

    /// The last administrative acts, oldest first.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn acts(&self) -> Result<Vec<Act>, Damage> {
        self.view(access::NAMESPACE, access::acts)
    }

    /// The name of a session; `None` if the session does not exist or has no name.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn session_name(&self, session: u64) -> Result<Option<String>, Damage> {
        self.view(sessions::NAMESPACE, |view| sessions::name(view, session))
    }

    /// The number of open sessions.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn session_count(&self) -> Result<u64, Damage> {
        self.view(sessions::NAMESPACE, sessions::count)
    }

    /// The number of sessions by the id of their principal.
    pub fn session_owners(&self) -> BTreeMap<u64, usize> {
        self.machine.owners.held().iter().map(|(principal, sessions)| (*principal, sessions.len())).collect()
    }

    /// The numbers of up to `limit` sessions after `after`, in order: those of these principals, or
    /// all.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn session_ids(&self, owners: Option<&[u64]>, after: u64, limit: usize) -> Result<Vec<u64>, Damage> {
        let Some(owners) = owners else {
            return self.view(sessions::NAMESPACE, |view| sessions::ids(view, after, limit));
        };
        let held = owners.iter().filter_map(|owner| self.machine.owners.held().get(owner));
        let later = (Bound::Excluded(after), Bound::Unbounded);
        let mut ids: Vec<u64> = held.flat_map(|ids| ids.range(later).take(limit)).copied().collect();
        ids.sort_unstable();
        ids.truncate(limit);
        Ok(ids)
    }

    /// The session with this number, if it is open.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn session(&self, session: u64) -> Result<Option<SessionInfo>, Damage> {
        let row = match self.machine.sessions.unsettled(session) {
            Some(newer) => Some(newer.clone()),
            None => self.view(sessions::NAMESPACE, |view| Session::read(view, session))?,
        };
        let owner = self.machine.owners.of(session);
        Ok(row.map(|row| SessionInfo {
            session,
            name: row.name,
            owner,
            ttl_ms: row.ttl_ms,
            last_used: row.last_used,
        }))
    }

    /// The size of the services' rows, in bytes. `None` while the setting `max-state-size` is off. In
    /// the first seconds after it was set, this may be only a part of the size.
    pub fn state_size(&self) -> Option<u64> {
        self.machine.state_size.as_ref().map(|count| count.bytes)
    }

    /// Whether the primary may refuse growth when the rows fill their share of the memory.
    pub fn is_limited_by_memory(&self) -> bool {
        self.machine.limit_by_memory && self.versions().cluster >= VERSION_5
    }

    /// The number of the last checkpoint, and the hash at it of all rows but those of sessions and
    /// checkpoints. Only in cluster version 1, and only if this process has applied that checkpoint.
    pub fn data_hash(&self) -> Option<(u64, u128)> {
        self.machine.data_hash
    }

    /// Passes the tables of a service to `read`, which finds the name behind an id.
    ///
    /// # Errors
    /// [`CallError`].
    pub fn look_up(
        &self,
        service: &dyn ErasedService,
        read: impl FnOnce(&View<'_>, &Context<'_>) -> Option<Lookup>,
    ) -> Result<Option<Lookup>, CallError> {
        let Some(version) = self.machine.version_of(service) else { return Ok(None) };
        let mut nothing = Emitted::default();
        let context = Context::new(service.name(), self.machine.moment(version, None), 0, &mut nothing)
            .with_extra_ids(self.machine.extra_ids);
        Ok(self.read_service(service, PrimaryClocks::default(), |view| read(view, &context))?.0)
    }

    /// Like [`Self::view_at`], for code of the `service` that may have a bug.
    pub(super) fn read_service<R>(
        &self,
        service: &dyn ErasedService,
        primary: PrimaryClocks,
        read: impl FnOnce(&View<'_>) -> R,
    ) -> Result<(R, Waits), CallError> {
        let limited = |view: &View<'_>| {
            if !service.is_built_in() {
                view.limit_work(work_limit(service, MAX_WORK));
            }
            let result = read(view);
            view.resume_failure();
            result
        };
        contain(service, || self.view_at(service.name(), primary, limited))
    }

    /// The last checkpoints, oldest first.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn checkpoints(&self) -> Result<Vec<Checkpoint>, Damage> {
        self.view(system::NAMESPACE, checkpoints::read)
    }

    /// Runs a query of a service. The answer is JSON text.
    ///
    /// # Errors
    /// [`QueryError`].
    pub fn query(&self, service: &str, name: &str, params: &str) -> Result<Vec<u8>, QueryError> {
        self.ask(service, name, params, None).0
    }

    /// Like [`Self::query`], with the primary's clocks. Also returns what the answer or
    /// the refusal waits for.
    pub fn ask(
        &self,
        service: &str,
        name: &str,
        params: &str,
        primary: impl Into<PrimaryClocks>,
    ) -> (Result<Vec<u8>, QueryError>, Waits) {
        let Some(service) = self.machine.registry.get(service) else {
            return (Err(QueryError::UnknownService), Waits::default());
        };
        let context = QueryContext { revision: self.revision(), time: self.time() };
        match self
            .read_service(&**service, primary.into(), |view| service.query(view, &context, name, params))
        {
            Ok((Ok(answer), waits)) => (answer.map_err(QueryError::from), waits),
            Ok((Err(bad), _)) => (Err(bad.into()), Waits::default()),
            Err(error) => (Err(error.into()), Waits::default()),
        }
    }

    /// Returns up to `limit` events after `after` that `wanted` accepts, and the position for the
    /// next call.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read; [`Compacted`] if events after `after` were already
    /// removed.
    #[expect(clippy::type_complexity, reason = "callers handle the two errors at different places")]
    pub fn events(
        &self,
        after: Position,
        limit: usize,
        wanted: impl Fn(&Event) -> bool,
    ) -> Result<Result<(Vec<(Position, Event)>, Position), Compacted>, Damage> {
        self.view(events::NAMESPACE, |view| self.machine.events.read(view, after, limit, |_, _| true, wanted))
    }

    /// Like [`Self::events`], but `wanted` gets only the service and the topic, which is faster.
    ///
    /// # Errors
    /// Those of [`Self::events`].
    #[expect(clippy::type_complexity, reason = "callers handle the two errors at different places")]
    pub fn events_by_topic(
        &self,
        after: Position,
        limit: usize,
        wanted: impl Fn(&str, &str) -> bool,
    ) -> Result<Result<(Vec<(Position, Event)>, Position), Compacted>, Damage> {
        self.view(events::NAMESPACE, |view| self.machine.events.read(view, after, limit, wanted, |_| true))
    }

    /// Whether there may be events after `after` that `filter` accepts. If not, a watch misses
    /// nothing when it continues at the current revision, even if [`Self::events`] would fail
    /// because events of other topics were removed.
    pub fn may_have_events(&self, after: Position, filter: &EventFilter) -> bool {
        let services = self.machine.registry.iter().map(|service| service.name());
        self.machine.events.last.may_follow(after, filter, services)
    }

    /// Reads the tables of the service called `namespace`.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read. The node must then stop.
    pub fn view<R>(&self, namespace: &'static str, read: impl FnOnce(&View<'_>) -> R) -> Result<R, Damage> {
        self.view_at(namespace, None, read).map(|(result, _)| result)
    }

    /// Like [`Self::view`], with the primary's clocks. Also returns what the result waits
    /// for.
    ///
    /// # Errors
    /// As [`Self::view`].
    pub fn view_at<R>(
        &self,
        namespace: &'static str,
        primary: impl Into<PrimaryClocks>,
        read: impl FnOnce(&View<'_>) -> R,
    ) -> Result<(R, Waits), Damage> {
        let view = View::new(self.rows, &self.machine.scratch, namespace);
        let view = view.at_uptime(self.uptime(), primary).with_basis(self.basis());
        checked(view, |view| (read(view), view.take_waits()))
    }
}

/// Reads rows of one namespace. Fails if any of them is damaged.
pub(super) fn view<R>(
    rows: &dyn Rows,
    scratch: &Scratch,
    namespace: &'static str,
    read: impl FnOnce(&View<'_>) -> R,
) -> Result<R, Damage> {
    checked(View::new(rows, scratch, namespace), read)
}

fn checked<R>(view: View<'_>, read: impl FnOnce(&View<'_>) -> R) -> Result<R, Damage> {
    let result = read(&view);
    match view.damage() {
        None => Ok(result),
        Some(damage) => Err(damage),
    }
}

/// Why a query failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum QueryError {
    /// There is no service with this name.
    #[error("no such service")]
    UnknownService,
    /// There is no such query, or a parameter is invalid.
    #[error(transparent)]
    BadRequest(#[from] BadRequest),
    /// The service refused the query.
    #[error("{}", .0.detail)]
    Refused(Refusal),
    /// The service has a bug.
    #[error("the service panicked in a query: {0}")]
    Failed(Cause),
    /// A row cannot be read. The node must stop.
    #[error(transparent)]
    Damage(#[from] Damage),
}

impl From<CallError> for QueryError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Failed(cause) => Self::Failed(cause),
            CallError::Damage(damage) => Self::Damage(damage),
        }
    }
}

impl From<Refusal> for QueryError {
    fn from(refusal: Refusal) -> Self {
        Self::Refused(refusal)
    }
}
