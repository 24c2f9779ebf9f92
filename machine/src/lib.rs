//! The replicated state machine: applies log entries to the rows of one replica.
//!
//! This crate is internal to Quorate, and its API can change in any release.
//!
//! An entry contains [deltas](delta): commands with their session, their sequence and the primary's
//! time. Sessions make retries harmless, and services execute the commands. This crate uses no
//! disk, clock, network or Raft. The caller supplies the rows ([`Rows`]) and the entries: the same
//! entries in the same order on every replica.
//!
//! ```
//! use quorate_machine::delta::{Command, encode_entry};
//! use quorate_machine::{Machine, Registry, SystemCommand};
//! use quorate_service::codec;
//! use quorate_service::tables::MemRows;
//!
//! let mut rows = MemRows::default();
//! let mut machine = Machine::new(Registry::new(), &rows, 0, 0).unwrap();
//! let command = SystemCommand::Set { name: "target-size".to_owned(), value: "5".to_owned() };
//! let entry = encode_entry(1_000, &[Command::sessionless("system", codec::encode(&command))]);
//! machine.apply(&mut rows, &entry).unwrap();
//! assert_eq!(machine.reader(&rows).settings().unwrap().target_size(), 5);
//! ```
//!
//! Invariants:
//! - Every delta gets its own revision, even if it is a retry or is refused.
//! - The logged time and the uptime never go backwards, even if those of an entry do.
//! - The same entries in the same order give the same rows, and thus the same hash, on every
//!   replica.

pub mod absences;
pub mod access;
mod apply;
pub mod archive;
pub mod backups;
pub mod bounds;
mod budget;
mod checkpoints;
mod contain;
pub mod delta;
pub mod detectors;
pub mod envelope;
mod events;
mod fence;
mod idempotency;
mod last_events;
mod limits;
mod marks;
mod meter;
pub mod number;
mod owners;
pub mod panics;
pub mod provenance;
mod reader;
pub mod registry;
mod removals;
mod replies;
mod reply_index;
mod reply_rows;
pub mod script;
pub mod secrets;
mod session_row;
mod sessions;
mod settings;
mod slew;
pub mod sometimes;
pub mod span;
mod state_size;
mod succession;
mod system;
mod uptime;
pub mod versions;

use std::sync::Arc;

use quorate_service::Millis;
use quorate_service::codec::CodecError;
use quorate_service::events::Emitted;
use quorate_service::tables::{Damage, Rows, Scratch};
pub use quorate_service::{Position, Waits};

pub use self::apply::{passes_low_disk, passes_overload, supports};
use self::bounds::Bounds;
use self::budget::Budget;
pub use self::checkpoints::{Checkpoint, Interval};
pub use self::events::{Compacted, MAX_EVENTS, NAMESPACE as EVENTS_NAMESPACE};
pub use self::fence::LOCKS_SERVICE;
pub use self::last_events::EventFilter;
use self::marks::Running;
use self::meter::Meter;
use self::owners::Owners;
use self::panics::{Guard, InFlight};
pub use self::reader::{QueryError, Reader};
pub use self::registry::{BadRequest, ErasedService, Registry};
use self::replies::Live;
pub use self::replies::{MAX_REPLIES, MAX_REPLY_BYTES};
pub use self::sessions::{
    DEFAULT_TTL, MAX_SESSIONS, RESERVED_SESSIONS, SessionCommand, SessionInfo, SessionReply, TTL_BOUNDS,
};
pub use self::settings::{
    BACKUP_CONFLICT, BACKUP_CONTINUOUS, BACKUP_KEEP, BACKUP_SCHEDULE, CLUSTER_NAME, FENCE_ORIGINAL,
    LIMIT_BY_MEMORY, REPLACES, Settings, Share,
};
pub use self::slew::Slew;
pub use self::succession::{GAP, Succession};
pub use self::system::{FIRST_NODE_ID, Predecessor, SystemCommand, SystemReply, id_base};
use self::uptime::Clocks;
pub use self::uptime::KeyClock;
use self::versions::Versions;

/// Why a committed entry could not be applied. The node must stop, or its state would differ from
/// the other replicas'.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ApplyError {
    /// A row could not be read or written.
    #[error(transparent)]
    Damage(#[from] Damage),
    /// The entry does not decode.
    #[error("a committed log entry cannot be read: {0}")]
    Entry(CodecError),
    /// This build does not know the command. It cannot be skipped, because other replicas apply it.
    #[error(
        "the log contains a command of service {0:?} that this build does not know, so the cluster runs a \
         newer version. Start this server with that version; its data stays unchanged"
    )]
    Unsupported(String),
    /// The cluster has finalized versions that this build does not support.
    #[error(
        "this program is too old for the cluster's data: it lacks {0}. An upgrade cannot be undone once it \
         is finalized. Use the same program as the cluster's other servers"
    )]
    TooOld(String),
    /// The replies that a session keeps do not decode.
    #[error("the replies that a session keeps cannot be read: {0}")]
    Replies(CodecError),
}

/// An entry has failed, and may be half applied.
///
/// A reader can get this error and stop the server before the failed call returns. So it repeats the cause.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the state is unusable, because an entry could not be applied: {0}")]
pub struct Unusable(String);

/// Applies log entries to the rows of one replica. The caller owns the rows, and must always pass
/// the same ones.
pub struct Machine {
    registry: Registry,
    revision: u64,
    clocks: Clocks,
    key_clock: KeyClock,
    /// See [`Basis::restored_at`](quorate_service::tables::Basis::restored_at).
    restored_at: Option<u64>,
    /// A copy of its row.
    slew: Slew,
    /// The ids of sessions, members, jobs and fencing tokens are above this number. A copy of its
    /// row.
    id_base: u64,
    /// How far new ids are ahead of the revision. A copy of its row.
    extra_ids: u64,
    /// How far [`Self::succeed`] has just moved the base of the ids.
    skipped_ids: u64,
    /// The finalized versions. A copy of their row.
    versions: Versions,
    /// What this build lacks to run these versions.
    lacks: Vec<String>,
    /// The revision of the permissions; 0 without an authority. A copy of its row.
    permissions: u64,
    /// A fork shares them until one of the two changes them.
    owners: Arc<Owners>,
    /// A copy of the setting `principal-share`.
    share: Share,
    /// A copy of the setting `max-state-size`.
    max_state_size: Option<u64>,
    /// The size of the state, if it has a limit. A copy of its row.
    state_size: Option<state_size::Count>,
    /// A copy of its rows.
    overdraft: state_size::Overdraft,
    /// A copy of the setting `limit-by-memory`.
    limit_by_memory: bool,
    /// [`Bounds::full_at`] of the current entry.
    full_at: Option<u64>,
    /// [`Bounds::limits_replies`] of the current entry.
    limits_replies: bool,
    /// [`Bounds::is_disk_overgrown`] of the current entry.
    is_disk_overgrown: bool,
    /// [`Bounds::is_nearly_full`] of the current entry.
    is_memory_nearly_full: bool,
    /// See [`Reader::data_hash`].
    data_hash: Option<(u64, u128)>,
    events: events::Kept,
    /// A copy of the settings for events.
    retention: events::Retention,
    /// The events of the current entry; empty between entries.
    emitted: Emitted,
    budget: Budget,
    meter: Meter,
    sessions: Live,
    scratch: Scratch,
    /// Whether the last tick has changed a row.
    tick_did_work: bool,
    at_checkpoint: bool,
    running: Option<Running>,
    guard: Guard,
    in_flight: InFlight,
    unusable: Option<Unusable>,
}

impl Machine {
    /// Creates the machine for `rows`, which are as of `revision` and the logged `time`.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn new(registry: Registry, rows: &dyn Rows, revision: u64, time: Millis) -> Result<Self, Damage> {
        let scratch = Scratch::default();
        let events = reader::view(rows, &scratch, events::NAMESPACE, events::Kept::find)?;
        let permissions = reader::view(rows, &scratch, access::NAMESPACE, |view| access::permissions(view))?;
        let owners = reader::view(rows, &scratch, sessions::NAMESPACE, Owners::read)?;
        let clocks = reader::view(rows, &scratch, system::NAMESPACE, |view| Clocks::read(view, time))?;
        let key_clock = reader::view(rows, &scratch, system::NAMESPACE, KeyClock::read)?;
        let mut machine = Self {
            registry,
            revision,
            clocks,
            key_clock,
            restored_at: None,
            slew: Slew::default(),
            id_base: 0,
            extra_ids: 0,
            skipped_ids: 0,
            versions: Versions::default(),
            lacks: Vec::new(),
            permissions,
            owners: Arc::new(owners),
            share: Share::default(),
            max_state_size: None,
            state_size: None,
            overdraft: state_size::Overdraft::default(),
            limit_by_memory: false,
            full_at: None,
            limits_replies: false,
            is_memory_nearly_full: false,
            is_disk_overgrown: false,
            data_hash: None,
            events,
            retention: events::Retention::default(),
            emitted: Emitted::default(),
            budget: Budget::default(),
            meter: Meter::new(Bounds::NONE.entry_bytes),
            sessions: Live::default(),
            scratch,
            tick_did_work: false,
            at_checkpoint: false,
            running: None,
            guard: Guard::default(),
            in_flight: InFlight::default(),
            unusable: None,
        };
        machine.read_system(rows)?;
        machine.find_former_owners(rows)?;
        Ok(machine)
    }

    /// Updates the copies of the system's rows.
    fn read_system(&mut self, rows: &dyn Rows) -> Result<(), Damage> {
        reader::view(rows, &self.scratch, system::NAMESPACE, |view| {
            (self.id_base, self.versions) = (system::read_id_base(view), Versions::read(view));
            self.extra_ids = view.get(&system::EXTRA_IDS, &()).unwrap_or(0);
            self.restored_at = view.get(&system::RESTORED_AT, &());
            self.slew = view.get(&slew::LAST, &()).unwrap_or_default();
            let settings = Settings::read(view);
            (self.share, self.max_state_size) = (settings.principal_share(), settings.max_state_size());
            self.retention = events::Retention::of(&settings, self.versions.cluster);
            self.state_size = state_size::Count::read(view);
            self.overdraft = state_size::Overdraft::read(view);
            self.limit_by_memory = settings.limit_by_memory();
        })?;
        self.lacks = self.versions.beyond(self.registry.versions());
        Ok(())
    }

    fn check_build(&self) -> Result<(), ApplyError> {
        if self.lacks.is_empty() { Ok(()) } else { Err(ApplyError::TooOld(self.lacks.join(", "))) }
    }

    /// The revision: the number of deltas applied so far.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The logged time.
    pub fn time(&self) -> Millis {
        self.clocks.time
    }

    /// The logged uptime.
    pub fn uptime(&self) -> Millis {
        self.clocks.uptime
    }

    /// The registered services.
    pub fn registry(&self) -> &Registry {
        &self.registry
    }

    /// A reader for the state at this revision.
    pub fn reader<'a>(&'a self, rows: &'a dyn Rows) -> Reader<'a> {
        Reader::new(self, rows)
    }

    /// Writes pending changes of sessions to the rows. Call this before you hash the rows or write
    /// them to disk.
    ///
    /// # Errors
    /// [`ApplyError`]. The state must then not be used any more.
    pub fn settle(&mut self, rows: &mut dyn Rows) -> Result<(), ApplyError> {
        let settled = self.settle_sessions(rows);
        self.note_failure(settled)
    }

    /// From now on, collects the events of applied entries, until [`Self::take_events`].
    pub fn collect_events(&mut self) {
        self.events.collect();
    }

    /// Returns the collected events as encoded blocks, which [`quorate_service::events::stored`]
    /// reads, and stops collecting. `None` if no events were collected.
    pub fn take_events(&mut self) -> Option<Vec<Vec<u8>>> {
        self.events.take_collected()
    }

    /// Whether the last entry set a checkpoint.
    pub fn at_checkpoint(&self) -> bool {
        self.at_checkpoint
    }

    /// Whether the state may be used.
    ///
    /// # Errors
    /// [`Unusable`] after an [`ApplyError`], because an entry may be half applied. If that state
    /// were written to disk, the entry would later be applied to it again.
    pub fn usable(&self) -> Result<(), Unusable> {
        self.unusable.clone().map_or(Ok(()), Err)
    }

    fn note_failure<R>(&mut self, result: Result<R, ApplyError>) -> Result<R, ApplyError> {
        result.inspect_err(|error| self.unusable = Some(Unusable(error.to_string())))
    }
}
