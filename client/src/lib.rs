#![doc = include_str!("../README.md")]
//!
//! # How the client works
//!
//! A [`Client`] is cheap to clone, and can have any number of requests in flight. It retries each
//! request on all servers until the deadline, with the same session and sequence, so that a command
//! is applied only once. If a request fails, [`Error`] says whether the command may have been
//! applied.
//!
//! If many commands are in flight, the client combines those that wait into one HTTP request. Each
//! keeps its own reply, error and time limit. Commands in flight at the same time can be applied in
//! any order.
//!
//! This crate knows a cluster only through its HTTP API. It must not depend on the server, Raft,
//! storage or the command line, so a program that uses it builds none of them.
//!
//! Caveats:
//!
//! - Without a session ([`SessionMode::Off`]), a command whose reply was lost is not retried. Its
//!   outcome is unknown.
//! - If the session has expired, the outcome of the command that finds this out is unknown, even if
//!   it was only sent once. Later commands use a new session.
//! - A client works with one cluster. If its addresses belong to several, or another cluster
//!   replaces its own, every request fails, and [`Error::is_wrong_cluster`] returns true.
//! - Only one client at a time can use a named session, because two clients would use the same
//!   sequences.

mod access;
mod admin;
mod atomic;
mod background;
mod bare;
mod builder;
mod chat;
mod cluster;
mod commands;
mod directory;
mod error;
mod events;
mod exchange;
mod fence;
mod group;
mod hooks;
mod inherited;
mod jobs;
mod keys;
mod kv;
mod limits;
mod local;
mod locks;
mod long_poll;
mod members;
mod membership;
mod pin;
mod pipeline;
mod probe;
mod problem;
mod request;
mod retry;
mod schedules;
mod servers;
mod services;
mod session;
mod sse;
mod survey;
mod task;
mod ticket;
mod token;
mod transfer;
mod transport;
mod typed;
mod waiting;
mod watch;
mod worker;

#[cfg(test)]
mod tests;

use std::ops::Deref;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use quorate_api::batch::Outcome;
use quorate_api::problem::{Problem, code};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::Instant;

/// The types of the HTTP API, which replies about the cluster contain.
pub use quorate_api as api;
pub use quorate_api::batch::{Command as BatchCommand, FailedCommand};
pub use quorate_api::cluster::{ClusterStatus, MemberStatus, Membership};
pub use quorate_api::copies::Copies;
pub use quorate_api::log::{LogPage, LoggedDelta};
pub use quorate_api::watch::{Event, Position};
#[cfg(feature = "tls")]
pub use quorate_tls::rustls;

pub use background::Background;
pub use builder::{BuildError, ClientBuilder, DEFAULT_SERVERS, DEFAULT_SESSION_TTL, DEFAULT_TIMEOUT};
pub use chat::{Chat, ChatAccount, ChatEvent, ChatEvents, ChatLine, ChatLogin, ChatSaid};
pub use cluster::MembershipChange;
pub use error::{AttemptEnd, Error, ErrorKind, Failure, Refused, TRIED_KEPT, Tried};
pub use events::ClusterEventReader;
pub use exchange::{CacheStats, Exchange, Ordered, Orders, OrdersQuery, Stock};
pub use group::Group;
pub use hooks::{Call, Hooks};
pub use jobs::{JobList, JobResult, JobState, Jobs, NewJob, Purged, RingView, Submitted};
pub use kv::{
    KeyChanges, KeyValues, Kv, KvEntry, KvFollow, KvList, KvMirror, KvParts, KvWaited, PrefixDeletion,
};
pub use local::{LocalReply, LocalRequest};
pub use locks::{
    ClaimState, DEFAULT_TTL, Election, Forced, Holder, Lease, LeaseKeys, LeaseLock, LeaseLocks, LeaseRow,
    LeaseRows, LeaseTimes, LockGuard, LockOptions, LockRow, LockRows, LockState, Locks, Waiter,
};
pub use members::{MemberChange, MemberEvent, MemberWatch};
pub use pipeline::{
    Executed, KvRead, KvWritten, Pending, Pipeline, PipelineCounter, PipelineKv, PipelineRegister,
};
pub use schedules::Schedules;
pub use services::{
    Counter, CounterReply, CounterRow, CounterRows, CounterValue, ListQuery, Register, RegisterReply,
    RegisterRow, RegisterRows, RegisterText,
};
pub use session::SessionMode;
pub use ticket::WINDOW;
pub use typed::{Typed, TypedWatch};
pub use watch::Watch;
pub use worker::{Attempt, DEFAULT_LEASE, Failed, Stop, Tally, Task, Worker, WorkerEvent};

use commands::Commands;
use error::History;
use group::Duplicates;
use inherited::InheritedFence;
use locks::SharedLeases;
use problem::Received;
use request::{Answer, Path, Repeat, Request};
use servers::Route;
use session::Sessions;
use ticket::Ticket;
use transport::Transport;

/// Internals that the program `quorate` uses. They may change at any time.
#[doc(hidden)]
pub mod internals {
    pub use crate::error::{PEER_PORT, finds_nobody};
    pub use crate::inherited::{FENCE_VARIABLE, FENCES_VARIABLE, InheritedFence};
    pub use crate::pin::{Pin, is_cluster_id};
    pub use crate::problem::{Received, means_wrong_address};
    pub use crate::servers::{is_loopback, parse as parse_server};
    pub use crate::sse::events;
    pub use crate::survey::check_servers;
    pub use crate::token::CredentialSource;
    pub use crate::transport::Execute;
}

/// The result of a request.
pub type Result<T, E = Error> = std::result::Result<T, E>;

/// A client of a cluster. Clones share the session and the connections.
#[derive(Debug, Clone)]
pub struct Client {
    inner: Arc<Inner>,
    timeout: Duration,
    /// A limit that the caller has set includes look-ups of names.
    is_default_timeout: bool,
    group: Option<Group>,
    /// The name of the only server that gets requests. Never set together with `group`.
    node: Option<Arc<str>>,
    copies: Option<Copies>,
    fences: Vec<u64>,
    /// Whether commands are renewals, which are sent alone and before others.
    is_urgent: bool,
}

#[derive(Debug)]
struct Inner {
    transport: Arc<Transport>,
    sessions: Sessions,
    duplicates: Duplicates,
    leases: SharedLeases,
    renewals: locks::Renewals,
    /// Each open long poll holds a clone.
    polls: Arc<()>,
    /// Outermost first.
    inherited: Vec<InheritedFence>,
    /// The inherited token that no longer counts, because its attempt has completed its job.
    completed_job: OnceLock<u64>,
}

impl Drop for Inner {
    fn drop(&mut self) {
        self.transport.release();
    }
}

/// The answer to commands, and their numbers in the session.
struct Sent {
    ticket: Option<Arc<Ticket>>,
    answer: Answer,
}

/// A reply or an answer. It dereferences to its data.
#[derive(Debug, Clone)]
pub struct Reply<T> {
    /// The parsed reply.
    pub data: T,
    /// The body of the HTTP response, as it was received.
    pub body: String,
    /// The address of the server that answered.
    pub server: String,
    /// How many times the request was sent.
    pub attempts: u32,
}

impl<T> Deref for Reply<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.data
    }
}

/// How fresh the answer to a query must be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReadLevel {
    /// The answer reflects every command that was acknowledged before the query was sent.
    #[default]
    Linearizable,
    /// The same guarantee, as long as the servers' clocks run at about the same speed. Saves a
    /// round trip between the servers.
    Lease,
    /// Any server may answer from its own state.
    Stale {
        /// The maximum age of the answer. `None`: no limit.
        max_age: Option<Duration>,
    },
}

impl ReadLevel {
    fn add_to(self, query: &mut Vec<(&str, String)>) {
        let name = match self {
            Self::Linearizable => "linearizable",
            Self::Lease => "lease",
            Self::Stale { .. } => "stale",
        };
        query.push(("read", name.to_owned()));
        if let Self::Stale { max_age: Some(max_age) } = self {
            query.push(("max_age_ms", max_age.as_millis().to_string()));
        }
    }
}

/// The result of one command in a batch: its reply as JSON, or its refusal.
pub type BatchResult = std::result::Result<Value, Box<Refused>>;

impl Client {
    /// Returns a builder, which configures a client.
    pub fn builder() -> ClientBuilder {
        ClientBuilder::default()
    }

    /// Returns a handle on the same client with another time limit for its requests.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// let patient = client.with_timeout(Duration::from_secs(60));
    /// patient.counter("hits").add(1).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { timeout, is_default_timeout: false, ..self.clone() }
    }

    /// Returns a handle on the same client that sends each command to all servers at once. So a
    /// server that hangs or dies delays no command. Each command is still applied once. This
    /// requires a session: without one, commands through this handle fail.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::Group;
    ///
    /// let reply = client.group(Group::First).counter("hits").add(1).await?;
    /// println!("{} answered first: {}", reply.server, reply.value);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn group(&self, group: Group) -> Self {
        Self { group: Some(group), node: None, ..self.clone() }
    }

    /// Returns a handle on the same client that sends its requests to the server with this name, and to
    /// no other. If that server is down or serves no clients, they fail. The cluster still replicates
    /// each command. The client may ask any server for the address, and for its session.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::ReadLevel;
    ///
    /// let own = client.node("S2").counter("hits").get(ReadLevel::Stale { max_age: None }).await?;
    /// println!("S2 has {} at revision {}", own.value, own.revision);
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn node(&self, name: &str) -> Self {
        Self { node: Some(name.into()), group: None, ..self.clone() }
    }

    /// Returns a handle on the same client whose commands and batches succeed only when this many voters
    /// have them on disk, instead of a majority.
    ///
    /// If there are too few copies at the time limit, the error is [`Error::Unknown`] with the code
    /// `too_few_copies`, although the command was applied. The cluster refuses a number below a majority
    /// or above the number of voters.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::Copies;
    ///
    /// client.with_copies(Copies::All).counter("hits").add(1).await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_copies(&self, copies: Copies) -> Self {
        Self { copies: Some(copies), ..self.clone() }
    }

    /// The number of duplicate replies to commands that were sent through [`Client::group`].
    pub fn duplicates(&self) -> u64 {
        self.inner.duplicates.count()
    }

    /// Waits until all duplicate replies have arrived, at most for a second.
    pub async fn settle_duplicates(&self) {
        self.inner.duplicates.settle().await;
    }

    /// The id of the cluster that this client works with: the one that answered first, or that of
    /// [`ClientBuilder::cluster`]. `None` before the first answer.
    pub fn cluster_id(&self) -> Option<&str> {
        self.inner.transport.cluster_id()
    }

    /// The name of the session, if it has one ([`SessionMode::Named`]).
    pub fn session_name(&self) -> Option<&str> {
        self.inner.sessions.name()
    }

    /// Sends a command to a service. It is applied exactly once, even if it has to be retried.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::Reply;
    /// use serde_json::{Value, json};
    ///
    /// let body = json!({"name": "hits", "amount": 5});
    /// let reply: Reply<Value> = client.command("counter", "add", &body).await?;
    /// println!("{}", reply.data["value"]);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn command<T: DeserializeOwned>(
        &self,
        service: &str,
        command: &str,
        body: &(impl Serialize + ?Sized),
    ) -> Result<Reply<T>> {
        let single = Commands::Single { service, command, fields: encode(body)? };
        decode(self.send(&single).await?.answer, true)
    }

    /// Sends a renewal or a release. It must be idempotent, because it has no session, whose window may be
    /// full. It waits behind no other request, and is sent alone, so that it passes a server's overload.
    pub(crate) async fn urgent_command<T: DeserializeOwned>(
        &self,
        service: &str,
        command: &str,
        body: &(impl Serialize + ?Sized),
    ) -> Result<Reply<T>> {
        let request = Request::post(Path::service(service, command), encode(body)?, Repeat::Harmless);
        decode(self.call(&Request { is_urgent: true, ..request }, self.deadline()).await?, true)
    }

    /// Sends up to [`WINDOW`] commands as one log entry. The results have the same order as the
    /// commands. If one command is refused, the others are still applied, unlike in [`Client::atomic`].
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::BatchCommand;
    /// use serde_json::json;
    ///
    /// let add = BatchCommand::new("counter", "add", json!({"name": "hits", "amount": 1}));
    /// let set = BatchCommand::new("register", "set", json!({"name": "last", "text": "ada"}));
    /// for result in client.batch(&[add, set]).await?.data {
    ///     match result {
    ///         Ok(reply) => println!("{reply}"),
    ///         Err(refused) => println!("refused: {refused}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn batch(&self, commands: &[BatchCommand]) -> Result<Reply<Vec<BatchResult>>> {
        let Sent { ticket, answer } = self.send(&Commands::Batch(commands)).await?;
        let reply: Reply<Vec<Outcome<Value>>> = decode(answer, true)?;
        let results: Vec<BatchResult> = reply.data.into_iter().map(batch_result).collect();
        let problems = results.iter().filter_map(|result| result.as_ref().err());
        if let Some(refused) = problems.into_iter().find(|refused| refused.is_of_session()) {
            // The session does not know whether the batch was applied, so this must not be reported
            // as a refusal.
            if let Some(ticket) = &ticket {
                ticket.session_lost();
            }
            let mut history = History::default();
            history.add(&reply.server, refused.detail.clone(), Some(refused.code.clone()));
            return Err(history.fail(
                true,
                format!("the session cannot tell whether the batch was applied ({})", refused.code),
            ));
        }
        Ok(Reply { data: results, body: reply.body, server: reply.server, attempts: reply.attempts })
    }

    /// Sends a query to a service. Queries change nothing.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// use quorate_client::{ReadLevel, Reply};
    /// use serde_json::Value;
    ///
    /// // Any server may answer, if its state is at most 2 s old.
    /// let stale = ReadLevel::Stale { max_age: Some(Duration::from_secs(2)) };
    /// let params = [("name", "hits")];
    /// let answer: Reply<Value> = client.query("counter", "get", &params, stale).await?;
    /// println!("{} on {}", answer.data["value"], answer.server);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn query<T: DeserializeOwned>(
        &self,
        service: &str,
        query: &str,
        params: &[(&str, &str)],
        level: ReadLevel,
    ) -> Result<Reply<T>> {
        let mut pairs: Vec<(&str, String)> =
            params.iter().map(|(key, value)| (*key, (*value).to_owned())).collect();
        level.add_to(&mut pairs);
        decode(self.call(&Request::get(Path::service(service, query), pairs), self.deadline()).await?, false)
    }

    /// Closes the session and the connections, and ends the client's own tasks. Wait for the replies of
    /// all commands first: the outcome of commands in flight becomes unknown.
    ///
    /// Guards, leases, watches and workers continue until you drop them. A later request connects
    /// again, and a later command opens a new session.
    ///
    /// # Errors
    /// If no server answers. The session then expires by itself; the rest is released in any case.
    pub async fn close(&self) -> Result<()> {
        let closed = self.inner.sessions.close(&self.inner.transport, self.deadline()).await;
        self.inner.transport.release();
        closed
    }

    /// Waits for the first look-up of the servers' names, unless the time limit includes it. Returns how
    /// long that took.
    async fn await_names(&self) -> Duration {
        if !self.is_default_timeout || self.cluster_id().is_some() {
            return Duration::ZERO;
        }
        Box::pin(self.inner.transport.await_names()).await
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.timeout
    }

    /// Every command of a service takes this way, unless it is [urgent](Self::urgent_command).
    async fn send(&self, commands: &Commands<'_>) -> Result<Sent> {
        self.await_names().await;
        if self.inner.inherited.is_empty() {
            return self.send_fenced(commands, &self.fences, self.deadline()).await;
        }
        // Boxed, so that it takes no memory in other clients.
        Box::pin(self.send_inheriting(commands, self.deadline())).await
    }

    async fn send_fenced(&self, commands: &Commands<'_>, fences: &[u64], deadline: Instant) -> Result<Sent> {
        let (request, count) = (commands.request(fences)?, commands.sequences());
        let ticket = self.inner.sessions.ticket(&self.inner.transport, count, deadline).await?.map(Arc::new);
        let repeat = if ticket.is_some() { Repeat::Harmless } else { Repeat::Harmful };
        let request = Request {
            ticket: ticket.as_deref(),
            copies: self.copies,
            repeat,
            is_urgent: self.is_urgent,
            ..request
        };
        let answer = match (self.group, &ticket) {
            (None, _) => self.call(&Request { combine: !self.is_urgent, ..request }, deadline).await?,
            (Some(group), Some(ticket)) => group::call(&self.inner, group, request, ticket, deadline).await?,
            (Some(_), None) => {
                return Err(bad_request("a command to a group of servers needs a session".to_owned()));
            }
        };
        Ok(Sent { ticket, answer })
    }

    /// Returns the servers that a request through this handle may use.
    async fn route(&self, deadline: Instant) -> Result<Route> {
        let transport = &self.inner.transport;
        transport.check_servers(deadline).await?;
        match &self.node {
            // Boxed, so that it takes no memory in other requests.
            Some(name) => Ok(Route::named(Box::pin(transport.address_of(name, deadline)).await?)),
            None => Ok(transport.servers.route()),
        }
    }

    async fn call(&self, request: &Request<'_>, deadline: Instant) -> Result<Answer> {
        let deadline = deadline + self.await_names().await;
        let route = self.route(deadline).await?;
        let result = self.inner.transport.call_along(request, deadline, route).await;
        match &self.node {
            Some(name) => result.map_err(|error| error.at_named_server(name)),
            None => result,
        }
    }

    async fn get<T: DeserializeOwned>(
        &self,
        path: &'static str,
        query: Vec<(&str, String)>,
    ) -> Result<Reply<T>> {
        let answer = self.call(&Request::get(path, query), self.deadline()).await?;
        decode(answer, false)
    }
}

fn batch_result(outcome: Outcome<Value>) -> BatchResult {
    match outcome {
        Outcome::Reply(reply) => Ok(reply),
        Outcome::Refused { refused } => {
            let mut received = Received::from_json(refused);
            if received.problem.code.is_empty() {
                received.problem.code = code::REFUSED.into();
            }
            Err(Box::new(Refused::new(409, received)))
        }
    }
}

fn encode(body: &(impl Serialize + ?Sized)) -> Result<Bytes> {
    serde_json::to_vec(body)
        .map(Bytes::from)
        .map_err(|error| bad_request(format!("the fields cannot be written as JSON: {error}")))
}

/// The error for an invalid request, which is not sent.
fn bad_request(detail: String) -> Error {
    let problem = Problem { code: code::BAD_REQUEST.into(), detail, ..Problem::default() };
    Error::Refused(Box::new(Refused::new(400, Received { problem, body: Value::Null })))
}

/// A refusal that the client gives in a service's place.
fn refusal(refusal: &str, detail: String) -> Error {
    let refusal = Some(refusal.to_owned());
    let problem = Problem { code: code::REFUSED.into(), detail, refusal, ..Problem::default() };
    Error::Refused(Box::new(Refused::new(409, Received::of(problem))))
}

/// The error for a reply that cannot be parsed. `changes` says whether the request was a command.
fn unreadable_reply(server: &str, cause: String, changes: bool) -> Error {
    let mut history = History::default();
    history.add(server, cause, None);
    let summary = "the reply cannot be parsed; check that the expected type fits the reply, and that this is a \
                   Quorate server of the same version as the client";
    if changes { history.fail(true, summary.to_owned()) } else { history.fail_query(summary.to_owned()) }
}

fn decode<T: DeserializeOwned>(answer: Answer, changes: bool) -> Result<Reply<T>> {
    let data = bare::from_body(&answer.body)
        .map_err(|error| unreadable_reply(&answer.server, format!("unexpected reply: {error}"), changes))?;
    let body = String::from_utf8_lossy(&answer.body).into_owned();
    Ok(Reply { data, body, server: answer.server, attempts: answer.attempts })
}
