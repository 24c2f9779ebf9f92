//! What a service knows about a command or a query besides its fields: clocks, ids and the sender.

use std::borrow::Cow;

use serde::Serialize;

use crate::events::{BLOCK_BYTES, Emitted};
use crate::runaway::Runaway;

/// The first cluster version in which events may be packed.
const PACKS_SINCE: u32 = 3;

/// A time in milliseconds since the Unix epoch, or a duration in milliseconds.
pub type Millis = u64;

/// The code of the refusal for a command that its log entry has no room for. See [`Context::spend`].
#[doc(hidden)]
pub const POSTPONED: &str = "quorate_postponed";

/// The revision, clocks, id base and principal of a delta. Equal on all replicas.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default)]
pub struct Moment {
    pub revision: u64,
    pub time: Millis,
    /// How far `time` is ahead of the wall clocks.
    pub lead: Millis,
    pub uptime: Millis,
    /// All ids of this cluster are above this number.
    pub id_base: u64,
    pub cluster_version: u32,
    pub service_version: u32,
    pub principal: Option<u64>,
}

/// The context of a command: revision, time, session and ids. Equal on all replicas.
pub struct Context<'a> {
    service: &'static str,
    at: Moment,
    session: u64,
    spent: usize,
    allowed_growth: u64,
    max_written: usize,
    /// See [`Self::limit_events`].
    max_blocks: usize,
    has_too_many_events: bool,
    extra_ids: u64,
    skipped_ids: u64,
    is_atomic: bool,
    is_nearly_full: bool,
    pub(crate) emitted: &'a mut Emitted,
}

/// The context of a query.
#[derive(Debug, Clone, Copy)]
pub struct QueryContext {
    /// The revision of the tables.
    pub revision: u64,
    /// The logged time at that revision, in milliseconds since the Unix epoch.
    pub time: Millis,
}

impl<'a> Context<'a> {
    /// Creates a context for `service`. `emitted` collects the published events.
    #[doc(hidden)]
    pub fn new(service: &'static str, at: Moment, session: u64, emitted: &'a mut Emitted) -> Self {
        Self {
            service,
            at,
            session,
            spent: 0,
            allowed_growth: 0,
            max_written: usize::MAX,
            max_blocks: usize::MAX,
            has_too_many_events: false,
            extra_ids: 0,
            skipped_ids: 0,
            is_atomic: false,
            is_nearly_full: false,
            emitted,
        }
    }

    /// Sets how many commands have shared the revision of an earlier one, in atomic batches.
    #[doc(hidden)]
    #[must_use]
    pub fn with_extra_ids(self, extra_ids: u64) -> Self {
        Self { extra_ids, ..self }
    }

    /// Sets [`Self::skipped_ids`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_skipped_ids(self, skipped_ids: u64) -> Self {
        Self { skipped_ids, ..self }
    }

    /// During a restore: how far the base of the ids has just jumped.
    #[doc(hidden)]
    pub fn skipped_ids(&self) -> u64 {
        self.skipped_ids
    }

    /// Sets [`Self::max_written`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_max_written(self, max_written: usize) -> Self {
        Self { max_written, ..self }
    }

    /// Sets [`Self::is_atomic`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_atomic(self, is_atomic: bool) -> Self {
        Self { is_atomic, ..self }
    }

    /// Sets [`Self::is_nearly_full`].
    #[doc(hidden)]
    #[must_use]
    pub fn with_nearly_full(self, is_nearly_full: bool) -> Self {
        Self { is_nearly_full, ..self }
    }

    /// This context, as if its revision were lower `by` that much. Only for [`restored`](crate::Service::restored):
    /// no command has used the revisions that a restore skips, so they give further [ids](Self::new_id).
    #[doc(hidden)]
    pub fn earlier(&mut self, by: u64) -> Context<'_> {
        let at = Moment { revision: self.at.revision - by, ..self.at };
        Context { at, emitted: self.emitted, ..*self }
    }

    /// The revision of the current command. The commands of an atomic batch share one, so use
    /// [`Self::new_id`] for a number that must be unique.
    pub fn revision(&self) -> u64 {
        self.at.revision
    }

    /// The logged time, in milliseconds since the Unix epoch. It never goes backwards.
    pub fn time(&self) -> Millis {
        self.at.time
    }

    /// The time to compare with a Unix time from a client. It is [`Self::time`], unless a wrong clock has
    /// moved that ahead. It is equal on all replicas, but it can go back.
    pub fn wall_time(&self) -> Millis {
        self.at.time.saturating_sub(self.at.lead)
    }

    /// The logged uptime, in milliseconds: a clock that stops while the cluster cannot commit. It
    /// never goes backwards, and never runs faster than real time. Use it for deadlines that clients
    /// must renew. It has no fixed origin, so do not compare it with [`Self::time`].
    ///
    /// Until cluster version 3 is finalized, it follows the logged time.
    pub fn uptime(&self) -> Millis {
        self.at.uptime
    }

    /// An id for a new object, such as a fencing token. It is larger than the ids of all earlier
    /// commands, and below 2^53. Other clusters almost certainly use different ids, because each
    /// cluster's ids begin at a random number.
    pub fn new_id(&self) -> u64 {
        self.id(self.at.revision + self.extra_ids)
    }

    /// The id of object `number` (from 1), for services that count their objects themselves.
    pub fn id(&self, number: u64) -> u64 {
        self.at.id_base + number
    }

    /// The [`VERSION`](crate::Service::VERSION) that the cluster has finalized. During an upgrade, it is
    /// still that of the old build.
    pub fn version(&self) -> u32 {
        self.at.service_version
    }

    /// The cluster version: the version of Quorate's own behaviour that the cluster has finalized.
    pub fn cluster_version(&self) -> u32 {
        self.at.cluster_version
    }

    /// The session that sent the command; 0 for a command without a session.
    pub fn session(&self) -> u64 {
        self.session
    }

    /// The id of the token that sent the command. It stays the same when the token is rotated, and no
    /// other token gets it. `None` if the cluster is not secured, or if no client sent a command.
    pub fn principal(&self) -> Option<u64> {
        self.at.principal
    }

    /// Whether the command is part of an atomic batch, which its refusal undoes.
    #[doc(hidden)]
    pub fn is_atomic(&self) -> bool {
        self.is_atomic
    }

    /// Whether the cluster will soon refuse new data. Always false before cluster version 5.
    #[doc(hidden)]
    pub fn is_nearly_full(&self) -> bool {
        self.is_nearly_full
    }

    /// Charges the log entry for work, in bytes that were read or written. When its budget is spent,
    /// the machine refuses further commands of this service and principal with [`POSTPONED`].
    #[doc(hidden)]
    pub fn spend(&mut self, bytes: usize) {
        self.spent += bytes;
    }

    /// Lets the command grow a full state by `bytes`, for bookkeeping that its sender has not asked for.
    #[doc(hidden)]
    pub fn allow_growth(&mut self, bytes: u64) {
        self.allowed_growth += bytes;
    }

    /// The sum of what was passed to [`Self::allow_growth`].
    #[doc(hidden)]
    pub fn allowed_growth(&self) -> u64 {
        self.allowed_growth
    }

    /// How many bytes one command may write. The machine counts them only when the command has ended, so
    /// one that could write far more must check this itself.
    #[doc(hidden)]
    pub fn max_written(&self) -> usize {
        self.max_written
    }

    /// The sum of what was passed to [`Self::spend`].
    #[doc(hidden)]
    pub fn spent(&self) -> usize {
        self.spent
    }

    /// Makes [`Self::emit`] unwind with [`Runaway`] once the call's events have about this many bytes.
    #[doc(hidden)]
    pub fn limit_events(&mut self, bytes: u64) {
        self.max_blocks = self.emitted.blocks() + 1 + bytes as usize / BLOCK_BYTES;
    }

    /// Unwinds if the call has exceeded [`Self::limit_events`], also if the service has caught that before.
    #[doc(hidden)]
    pub fn resume_failure(&self) {
        if self.has_too_many_events && !std::thread::panicking() {
            Runaway::unwind();
        }
    }

    /// Publishes `event` on `topic`. Watches receive events in order. Control characters in the
    /// topic are replaced by spaces.
    pub fn emit(&mut self, topic: impl AsRef<str>, event: &impl Serialize) {
        self.emitted.push(self.at.revision, self.service, &printable(topic.as_ref()), event);
        self.has_too_many_events |= self.emitted.blocks() > self.max_blocks;
        self.resume_failure();
    }

    /// Like [`Self::emit`], but faster: the event is stored in binary. Watches get the same JSON if it
    /// consists of structs, options, texts, booleans and integers of up to 64 bits.
    #[doc(hidden)]
    pub fn emit_packed(&mut self, topic: impl AsRef<str>, event: &impl Serialize) {
        self.emit_for(self.service, topic, event);
    }

    /// Like [`Self::emit_packed`], for a change of a table that belongs to the service `owner`.
    #[doc(hidden)]
    pub fn emit_for(&mut self, owner: &'static str, topic: impl AsRef<str>, event: &impl Serialize) {
        let topic = printable(topic.as_ref());
        if self.at.cluster_version >= PACKS_SINCE {
            self.emitted.push_packed(self.at.revision, owner, &topic, event);
        } else {
            self.emitted.push(self.at.revision, owner, &topic, event);
        }
    }
}

/// Replaces control characters by spaces. Copies nothing in the common case without any.
#[inline]
fn printable(topic: &str) -> Cow<'_, str> {
    if topic.bytes().any(|byte| byte.is_ascii_control()) {
        Cow::Owned(topic.replace(char::is_control, " "))
    } else {
        Cow::Borrowed(topic)
    }
}
