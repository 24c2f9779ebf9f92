//! The trait [`Service`], and the types that its methods use.
//!
//! Every replica applies the same commands in the same order. So `apply` may only depend on its
//! arguments, not on a clock, random numbers or I/O. [`Context`] provides the time, ids and the
//! revision.

use std::borrow::Cow;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::events::Emitted;
use crate::refusal::Refusal;
use crate::tables::{Tables, View};

/// A time in milliseconds since the Unix epoch, or a duration in milliseconds.
pub type Millis = u64;

/// A deterministic state machine with typed tables.
///
/// `Command` and `Query` are enums whose variants are the names in URLs:
/// `POST /v1/counter/add {"name":"hits","amount":5}` is `Command::Add { name, amount }`. The log
/// stores variants and fields by position. So append new variants, and never change the fields of
/// an existing one.
pub trait Service: Send + Sync + 'static {
    /// The name of the service, in lower-case letters. It is a segment of URLs and the namespace of
    /// the service's tables.
    const NAME: &'static str;
    /// The version of the service's behaviour, shown in `GET /v1/status`. Increase it whenever the
    /// behaviour of an existing command changes, and keep the old behaviour while
    /// [`Context::version`] is lower.
    const VERSION: u32 = 1;
    /// The commands that `apply` executes.
    type Command: Serialize + DeserializeOwned + Send;
    /// The reply of `apply`. For an enum, the JSON object contains the fields of the variant, so each
    /// command can have its own variant. If the JSON is no object, HTTP sends it in the field `value`.
    type Reply: Serialize + DeserializeOwned + Send;
    /// The queries that `query` answers.
    type Query: Serialize + DeserializeOwned + Send;
    /// The answer of `query`. If its JSON is no object, HTTP sends it in the field `value`.
    type Answer: Serialize + Send;

    /// Applies one command. It should take far less than 50 µs, even with a large state. Up to
    /// 4,096 commands run without a pause, on the thread that also sends heartbeats.
    ///
    /// # Errors
    /// A [`Refusal`], if the command is not allowed, such as a purchase without enough stock. It is
    /// remembered for retries like a reply. Changes to `tables` before a refusal are kept, so check
    /// first, then write.
    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Self::Command,
    ) -> Result<Self::Reply, Refusal>;

    /// Answers a query. The tables do not change while it runs.
    ///
    /// # Errors
    /// A [`Refusal`], if the query cannot be answered.
    fn query(
        &self,
        tables: &View<'_>,
        context: &QueryContext,
        query: Self::Query,
    ) -> Result<Self::Answer, Refusal>;

    /// The text for the refusals that [`Refusal::of`] creates with this key. `{name}` stands for the
    /// parameter `name`, and `{name:?}` quotes it. Texts are not part of the state, so a later build
    /// may reword them.
    fn refusal_text(&self, _key: &str) -> Option<&'static str> {
        None
    }

    /// The logged time at which `tick` must run next; `None` if nothing is scheduled. Must be fast:
    /// O(log n).
    fn next_deadline(&self, _tables: &View<'_>) -> Option<Millis> {
        None
    }

    /// Does the work that is due at the context's time, such as expiring rows. Limit the work per
    /// call, and let the next tick do the rest.
    fn tick(&self, _tables: &mut Tables<'_>, _context: &mut Context<'_>) {}

    /// Called when the context's session has ended, because the client closed it, it expired, or its
    /// token ended. Must be as fast as `apply`, because about 1,000 sessions can end at once.
    fn session_ended(&self, _tables: &mut Tables<'_>, _context: &mut Context<'_>) {}

    /// Called once when a restore or a recovery creates a new cluster from these tables. All sessions
    /// have ended by then. End everything else that clients of the old cluster hold, such as leases.
    fn restored(&self, _tables: &mut Tables<'_>, _context: &mut Context<'_>) {}

    /// The names that a command concerns, such as the name of a counter. A permission can be limited
    /// to names with a prefix. By default, every command needs a permission for the whole service.
    fn command_names<'a>(&self, _command: &'a Self::Command) -> Names<'a> {
        Names::All
    }

    /// The names that a query reads, like [`Self::command_names`].
    fn query_names<'a>(&self, _query: &'a Self::Query) -> Names<'a> {
        Names::All
    }

    /// The names that the events on a topic are about, like [`Self::command_names`].
    fn topic_names<'a>(&self, _topic: &'a str) -> Names<'a> {
        Names::All
    }

    /// For a command that identifies its object by an id: finds the object's name, such as the queue
    /// of a job. A permission for that name then permits the command, so the name of an object must
    /// never change. Called only if the caller lacks the permission for [`Self::command_names`].
    /// `context` belongs to the last applied command.
    fn command_lookup(
        &self,
        _tables: &View<'_>,
        _context: &Context<'_>,
        _command: &Self::Command,
    ) -> Option<Lookup> {
        None
    }

    /// Finds the name of the object that a query reads, like [`Self::command_lookup`].
    fn query_lookup(
        &self,
        _tables: &View<'_>,
        _context: &Context<'_>,
        _query: &Self::Query,
    ) -> Option<Lookup> {
        None
    }

    /// Whether a command may take the state beyond the setting `max-state-size`. Commands that do not
    /// grow the state always run. Return true for those that grow it a little, and that clients need
    /// to delete data. Like `apply`, the answer may only change with the service's version.
    fn runs_when_full(&self, _command: &Self::Command) -> bool {
        false
    }
}

/// What an id stands for. See [`Service::command_lookup`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Lookup {
    /// The object exists, and has this name.
    Name(String),
    /// There is no such object, and none will ever get this id. A permission for any name of the
    /// service is enough to learn that.
    Gone,
    /// There is no such object, but a later one may get this id. A command then needs the permission
    /// for the whole service.
    Unissued,
}

/// The names within a service for which a caller needs a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Names<'a> {
    /// Any names: only a permission for the whole service is enough.
    All,
    /// One name, or all names that begin with it.
    Prefix(&'a str),
    /// Each of these names.
    Each(&'a [String]),
    /// No particular name: a permission for any name of the service is enough. Use it for what
    /// everybody may know, and for commands that depend on an earlier one of the same session:
    /// nobody else can use that session. The log shows such commands only to callers with a permission
    /// for the whole service.
    Any,
}

/// The revision, time and id base of a delta. Equal on all replicas.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, Default)]
pub struct Moment {
    pub revision: u64,
    pub time: Millis,
    /// All ids of this cluster are above this number.
    pub id_base: u64,
    pub cluster_version: u32,
    pub service_version: u32,
}

/// The context of a command: revision, time, session and ids. Equal on all replicas.
pub struct Context<'a> {
    service: &'static str,
    at: Moment,
    session: u64,
    emitted: &'a mut Emitted,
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
        Self { service, at, session, emitted }
    }

    /// The revision of the current command.
    pub fn revision(&self) -> u64 {
        self.at.revision
    }

    /// The logged time, in milliseconds since the Unix epoch. It never goes backwards.
    pub fn time(&self) -> Millis {
        self.at.time
    }

    /// An id for a new object, such as a fencing token. It is larger than the ids of all earlier
    /// commands, and below 2^53. Other clusters almost certainly use different ids, because each
    /// cluster's ids begin at a random number.
    pub fn new_id(&self) -> u64 {
        self.id(self.at.revision)
    }

    /// The id of object `number` (from 1), for services that count their objects themselves.
    pub fn id(&self, number: u64) -> u64 {
        self.at.id_base + number
    }

    /// The [`Service::VERSION`] that the cluster has finalized. During an upgrade, it is still that of
    /// the old build.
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

    /// Publishes `event` on `topic`. Watches receive events in order. Control characters in the
    /// topic are replaced by spaces.
    pub fn emit(&mut self, topic: impl AsRef<str>, event: &impl Serialize) {
        self.emit_for(self.service, topic, event);
    }

    /// Like [`Self::emit`], for a change of a table that belongs to the service `owner`.
    #[doc(hidden)]
    pub fn emit_for(&mut self, owner: &'static str, topic: impl AsRef<str>, event: &impl Serialize) {
        let topic = topic.as_ref();
        // Avoids a copy in the common case without control characters.
        let topic = match topic.bytes().any(|byte| byte.is_ascii_control()) {
            false => Cow::Borrowed(topic),
            true => Cow::Owned(topic.replace(char::is_control, " ")),
        };
        self.emitted.push(self.at.revision, owner, &topic, event);
    }
}
