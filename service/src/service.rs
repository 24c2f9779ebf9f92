//! The trait [`Service`].
//!
//! Every replica applies the same commands in the same order. So `apply` may only depend on its
//! arguments, not on a clock, random numbers or I/O. [`Context`] provides the time, ids and the
//! revision.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::context::{Context, Millis, QueryContext};
use crate::needs::{Names, Need};
use crate::refusal::Refusal;
use crate::schemas::Schemas;
use crate::tables::{Tables, View};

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
    /// Whether the primary tries each call before it logs it. After a panic or an endless loop, all servers
    /// then skip that call. With `false`, the primary does less work and calls have no limit on their rows,
    /// but such a bug stops every server.
    const DRY_RUN: bool = true;
    /// Whether the service ships with Quorate. It has no dry run, and checks before it writes.
    #[doc(hidden)]
    const IS_BUILT_IN: bool = false;
    /// Whether [`Self::api_schemas`] leaves no type to trace. The code for that is then not compiled.
    #[doc(hidden)]
    const HAS_ALL_API_SCHEMAS: bool = false;
    /// Whether every command can be decoded after it was encoded. Only debug builds then check that.
    #[doc(hidden)]
    const COMMANDS_ALWAYS_DECODE: bool = false;
    /// Whether commands have lists, and `apply` refuses long ones. A huge one is then not even decoded.
    #[doc(hidden)]
    const LIMITS_LISTS: bool = false;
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
    /// 4,096 commands run without a pause, and all other requests wait for them. After 5 s in one
    /// command, the server counts as stuck.
    ///
    /// # Errors
    /// A [`Refusal`], if the command is not allowed, such as a purchase without enough stock. It is
    /// remembered for retries like a reply. It discards the command's rows and events, unless
    /// [`Self::refusal_keeps_changes`] is true.
    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Self::Command,
    ) -> Result<Self::Reply, Refusal>;

    /// Whether a refused command keeps its rows and events, for example to count failed logins. `version` is
    /// the finalized [`Self::VERSION`]. Like `apply`, the answer may only change with that.
    fn refusal_keeps_changes(&self, _version: u32) -> bool {
        false
    }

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

    /// What HTTP sends for a query. It can say more than an [`Self::Answer`] whose type is released.
    #[doc(hidden)]
    fn http_answer(
        &self,
        tables: &View<'_>,
        context: &QueryContext,
        query: Self::Query,
    ) -> Result<impl Serialize, Refusal> {
        self.query(tables, context, query)
    }

    /// The text for the refusals that [`Refusal::of`] creates with this key. `{name}` stands for the
    /// parameter `name`, and `{name:?}` quotes it. Texts are not part of the state, so a later build
    /// may reword them.
    fn refusal_text(&self, _key: &str) -> Option<&'static str> {
        None
    }

    /// JSON Schemas of the service's types, for `GET /v1/openapi.json`, `quorate call` and the
    /// dashboard. Without a schema, Quorate traces a type's `Deserialize`. That finds names and types,
    /// but no doc comments, defaults or limits.
    // Without `self`, so that a method with this name in another trait does not become ambiguous.
    fn api_schemas() -> Schemas {
        Schemas::new()
    }

    /// The logged time at which `tick` must run next; `None` if nothing is scheduled. Must be fast:
    /// O(log n).
    fn next_deadline(&self, _tables: &View<'_>) -> Option<Millis> {
        None
    }

    /// Like [`Self::next_deadline`], for deadlines on the [uptime](Context::uptime).
    fn next_uptime_deadline(&self, _tables: &View<'_>) -> Option<Millis> {
        None
    }

    /// Does the work that is due at the context's time or uptime, such as expiring rows. Limit the
    /// work per call, and let the next tick do the rest.
    fn tick(&self, _tables: &mut Tables<'_>, _context: &mut Context<'_>) {}

    /// Called when the context's session has ended, because the client closed it, it expired, or its
    /// token ended. Must be as fast as `apply`, because about 1,000 sessions can end at once.
    fn session_ended(&self, _tables: &mut Tables<'_>, _context: &mut Context<'_>) {}

    /// Called once when a restore or a recovery creates a new cluster from these tables. All sessions
    /// have ended by then. End everything else that clients of the old cluster hold, such as leases.
    fn restored(&self, _tables: &mut Tables<'_>, _context: &mut Context<'_>) {}

    /// Called once after [`Self::restored`] if the new cluster is a clone. Its original keeps running, so
    /// pause the work that both would otherwise do.
    fn cloned(&self, _tables: &mut Tables<'_>, _context: &mut Context<'_>) {}

    /// The names that a command concerns, such as the name of a counter. A permission can be limited
    /// to names with a prefix. By default, every command needs a permission for the whole service.
    fn command_names<'a>(&self, _command: &'a Self::Command) -> Names<'a> {
        Names::All
    }

    /// The names that a query reads, like [`Self::command_names`].
    fn query_names<'a>(&self, _query: &'a Self::Query) -> Names<'a> {
        Names::All
    }

    /// Passes each permission that a command needs to `need`. Only for services with a reserved name:
    /// for all others, a permission for the whole service is enough.
    #[doc(hidden)]
    fn command_needs(&self, command: &Self::Command, need: &mut dyn FnMut(Need<'_>)) {
        need(Need::write(Self::NAME, self.command_names(command)));
    }

    /// Like [`Self::command_needs`], for a query.
    #[doc(hidden)]
    fn query_needs(&self, query: &Self::Query, need: &mut dyn FnMut(Need<'_>)) {
        need(Need::read(Self::NAME, self.query_names(query)));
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

    /// Whether a command may exceed `max-state-size`, or the data's share of memory. Commands that do not
    /// grow the state always run. Return true for those that grow it a little, and that clients need
    /// to delete data. Like `apply`, the answer may only change with the service's version.
    fn runs_when_full(&self, _command: &Self::Command) -> bool {
        false
    }

    /// Whether a command only deletes data, or sets when it expires. A cluster that is short of disk
    /// space accepts only such commands, and those of [`Self::runs_when_full`] and
    /// [`Self::passes_overload`]. From cluster version 4, they may also grow a full state, so for a
    /// command that can grow it, the answer may only change with the service's version.
    fn frees_space(&self, _command: &Self::Command) -> bool {
        false
    }

    /// Whether an overloaded server still accepts a command. Return true only for small commands
    /// that keep or release what a client already holds, such as the renewal of a lease. If such a command
    /// also [runs when full](Self::runs_when_full), no limit stops its growth, so the answer for it may
    /// only change with the service's version.
    fn passes_overload(&self, _command: &Self::Command) -> bool {
        false
    }

    /// The part of an encoded command by which a session recognises a retry.
    #[doc(hidden)]
    fn identity<'a>(&self, body: &'a [u8]) -> &'a [u8] {
        body
    }

    /// Whether a session must not store this refusal, so that the command can be sent again with the
    /// same sequence. The command must have changed nothing.
    #[doc(hidden)]
    fn is_transient(&self, _refusal: &Refusal) -> bool {
        false
    }

    /// Whether the grant with this fencing token is held. The machine asks only the services for
    /// locks and for jobs.
    #[doc(hidden)]
    fn holds_fence(&self, _tables: &View<'_>, _token: u64) -> bool {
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
