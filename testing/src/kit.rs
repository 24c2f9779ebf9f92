//! Calls a single service like its clients do.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;

use quorate_machine::delta::{Command, DeltaResult, Outcome, SESSION_SERVICE, SYSTEM_SERVICE};
use quorate_machine::{Registry, SessionCommand, SessionReply, SystemCommand, TTL_BOUNDS};
use quorate_service::tables::{MemRows, Scratch, View, row_hash};
use quorate_service::{Millis, QueryContext, Refusal, Service, codec};
use serde::de::DeserializeOwned;

use crate::replicas::at_version;
use crate::{Replicas, rules};

/// Number of replies that a session keeps for retries. The kit acknowledges older ones.
const KEPT: u64 = 100;
/// The initial time of a kit: 2023-11-14, in milliseconds since the Unix epoch.
pub(crate) const START: Millis = 1_700_000_000_000;

/// A session of a client with a [`Kit`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Session(u64);

/// A service on two replicas. Their clocks only advance when the test calls [`Kit::advance`] or
/// [`Kit::outage`].
///
/// For each call, the kit checks that both replicas agree, that the encoded command can be decoded
/// again, and that the reply can be written as JSON. As on a server, a refusal discards the command's rows
/// and events. A panic fails the test, except at an [older version](Kit::at_version), where the call is skipped.
pub struct Kit<S> {
    service: Arc<S>,
    replicas: Replicas,
    time: Millis,
    calls: Vec<(Command, Outcome)>,
}

impl<S: Service> Kit<S> {
    /// Creates the replicas with empty tables.
    pub fn new(service: S) -> Self {
        Self::at_version(service, S::VERSION)
    }

    /// Like [`Self::new`], during an upgrade: [`Context::version`](quorate_service::Context::version)
    /// is `version` until [`Self::finalize`].
    pub fn at_version(service: S, version: u32) -> Self {
        let service = Arc::new(service);
        let registry = Registry::new().with_shared(Arc::clone(&service) as _);
        let versions = at_version(&registry, S::NAME, version);
        let mut replicas = Replicas::with_versions(registry, &versions);
        // As in a new cluster, the uptime begins at 0.
        replicas.outage(START);
        Self { service, replicas, time: START, calls: Vec::new() }
    }

    /// Finalizes the upgrade to the service's [`VERSION`](Service::VERSION).
    pub fn finalize(&mut self) {
        let finalize = SystemCommand::Finalize(self.replicas.registry().versions().clone());
        self.send(&Command::sessionless(SYSTEM_SERVICE, codec::encode(&finalize)));
    }

    /// Opens a session. It ends with [`Self::end`], or after a day without a call.
    pub fn session(&mut self) -> Session {
        let open = SessionCommand::Open { name: None, ttl_ms: Some(TTL_BOUNDS.1) };
        Session(self.built_in::<SessionReply>(SESSION_SERVICE, codec::encode(&open)).session)
    }

    /// Closes a session.
    pub fn end(&mut self, session: Session) {
        let close = SessionCommand::Close { session: session.0 };
        self.built_in::<SessionReply>(SESSION_SERVICE, codec::encode(&close));
    }

    /// Sends a command, and returns the reply.
    ///
    /// # Errors
    /// The service's refusal.
    ///
    /// # Panics
    /// If a check fails, or the session has ended.
    pub fn call(&mut self, session: Session, command: &S::Command) -> Result<S::Reply, Refusal> {
        let body = codec::encode(command);
        rules::check_command::<S>(&body).unwrap_or_else(|breach| panic!("{}", breach.detail));
        let sequence = self.last_call(session).map_or(0, |(last, _)| last.sequence) + 1;
        let acked = sequence.saturating_sub(KEPT);
        let delta = Command { session: session.0, sequence, acked, ..Command::sessionless(S::NAME, body) };
        let before = self.hash();
        let outcome = self.send(&delta);
        rules::check_result(&*self.service, &outcome.result, before != self.hash())
            .unwrap_or_else(|breach| panic!("{}", breach.detail));
        self.calls.push((delta, outcome.clone()));
        reply(outcome)
    }

    /// Sends the session's last command again, like a client that received no reply.
    ///
    /// # Errors
    /// The service's refusal, as for the first call.
    ///
    /// # Panics
    /// If the session has not sent a command, or the outcome differs from the first one.
    pub fn retry_last(&mut self, session: Session) -> Result<S::Reply, Refusal> {
        let (delta, first) = self.last_call(session).expect("the session has sent a command").clone();
        self.retry(&delta, &first);
        reply(first)
    }

    /// Sends a query.
    ///
    /// # Errors
    /// The service's refusal.
    pub fn ask(&self, query: S::Query) -> Result<S::Answer, Refusal> {
        let scratch = Scratch::default();
        let view = View::new(self.replicas.rows(), &scratch, S::NAME).at_uptime(self.uptime(), None);
        let view = view.with_basis(self.replicas.reader().basis());
        let context = QueryContext { revision: self.replicas.reader().revision(), time: self.time };
        let answer = self.service.query(&view, &context, query);
        assert_eq!(view.damage(), None, "a row cannot be read");
        if let Ok(Err(error)) = answer.as_ref().map(serde_json::to_vec) {
            panic!("a server could not send the answer: not representable as JSON: {error}");
        }
        answer.map_err(|refusal| refusal.rendered(|key| self.service.refusal_text(key)))
    }

    /// Advances the time and the uptime by `time` milliseconds, and runs the service's
    /// [`tick`](Service::tick).
    pub fn advance(&mut self, time: Millis) {
        self.time += time;
        let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
        self.send(&tick);
    }

    /// Like [`Self::advance`] while the cluster cannot commit: the time passes, but the uptime does
    /// not.
    pub fn outage(&mut self, time: Millis) {
        self.replicas.outage(time);
        self.advance(time);
    }

    /// The [uptime](quorate_service::Context::uptime) in milliseconds. It begins at 0.
    pub fn uptime(&self) -> Millis {
        self.replicas.reader().uptime()
    }

    /// The events that the service has published on a topic, oldest first.
    pub fn events<E: DeserializeOwned>(&self, topic: &str) -> Vec<E> {
        let page = self.replicas.reader().events((0, 0), usize::MAX, |event| event.topic == topic);
        let (events, _) = page.expect("events can be read").unwrap_or_default();
        let read = |data: &str| serde_json::from_str(data).expect("an event of this type");
        events.iter().map(|(_, event)| read(&event.data)).collect()
    }

    /// Repeats all commands whose replies are not acknowledged, then compares the replicas and
    /// reopens them.
    ///
    /// # Panics
    /// If a retry changes a row, or its outcome differs from the first one, or if the replicas
    /// differ.
    pub fn check(&mut self) {
        for (delta, first) in self.calls.clone() {
            let last = self.last_call(Session(delta.session)).map_or(0, |(last, _)| last.acked);
            if delta.sequence > last {
                self.retry(&delta, &first);
            }
        }
        self.replicas.reopen();
    }

    /// Compares the encoded commands, replies and rows so far with those in the file `path`. Logs
    /// and snapshots contain these bytes, so later versions of the service must be able to read
    /// them. Set `UPDATE_GOLDENFILES=1` in the environment to write the file.
    ///
    /// # Panics
    /// If the bytes differ, or the file does not exist.
    pub fn pins(&self, path: impl AsRef<Path>) {
        let (path, mut pins) = (path.as_ref(), String::new());
        let mut line =
            |what: &str, bytes: &[u8]| writeln!(pins, "{what} {}", bytes.escape_ascii()).expect("a String");
        for (delta, outcome) in &self.calls {
            line("command", &delta.body);
            match &outcome.result {
                DeltaResult::Reply(reply) => line("reply  ", reply),
                DeltaResult::Refused(refusal) => {
                    let Refusal { code, status, current, reason, .. } = &**refusal;
                    line("refusal", &codec::encode(&(code, status, current, reason)));
                }
                other => line("result ", &codec::encode(other)),
            }
        }
        for (key, value) in own_rows(self.replicas.rows(), S::NAME) {
            line("row    ", key);
            line("     = ", value);
        }
        if is_updating() {
            std::fs::write(path, &pins).expect("the file can be written");
        }
        let before = std::fs::read_to_string(path)
            .unwrap_or_else(|e| panic!("{}: {e}; write it with UPDATE_GOLDENFILES=1", path.display()));
        assert_eq!(
            before,
            pins,
            "the stored bytes differ from those in {}. If you only changed the test, write the file again \
             with UPDATE_GOLDENFILES=1. If you changed a stored type, existing clusters cannot read their data",
            path.display()
        );
    }

    fn last_call(&self, session: Session) -> Option<&(Command, Outcome)> {
        self.calls.iter().rfind(|(delta, _)| delta.session == session.0)
    }

    fn retry(&mut self, delta: &Command, first: &Outcome) {
        let before = self.hash();
        let outcome = self.send(delta);
        // An ended session has no replies to compare.
        if outcome.result != DeltaResult::SessionExpired {
            assert_eq!(outcome, *first, "the outcome of a retry differs from the first one");
        }
        assert_eq!(before, self.hash(), "a retry changed rows");
    }

    fn built_in<R: DeserializeOwned>(&mut self, service: &'static str, command: Vec<u8>) -> R {
        match self.send(&Command::sessionless(service, command)).result {
            DeltaResult::Reply(reply) => codec::decode(&reply).expect("a reply of a built-in service"),
            other => panic!("{other:?}"),
        }
    }

    fn send(&mut self, delta: &Command) -> Outcome {
        self.replicas.apply(self.time, std::slice::from_ref(delta)).remove(0)
    }

    /// The hash of the service's own rows.
    fn hash(&self) -> u128 {
        own_hash(self.replicas.rows(), S::NAME)
    }
}

/// The hash of the rows of one service.
pub(crate) fn own_hash(rows: &MemRows, service: &'static str) -> u128 {
    own_rows(rows, service).fold(0, |sum, (key, value)| sum.wrapping_add(row_hash(key, value)))
}

/// Whether the user wants golden files to be written.
pub(crate) fn is_updating() -> bool {
    std::env::var_os("UPDATE_GOLDENFILES").is_some_and(|update| update == "1")
}

fn own_rows<'a>(rows: &'a MemRows, service: &'static str) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    rows.iter().filter(move |(key, _)| {
        key.strip_prefix(service.as_bytes()).is_some_and(|rest| rest.starts_with(b"\0"))
    })
}

fn reply<R: DeserializeOwned>(outcome: Outcome) -> Result<R, Refusal> {
    match outcome.result {
        DeltaResult::Reply(reply) => {
            Ok(codec::decode(&reply).expect("the reply cannot be decoded after it was encoded"))
        }
        DeltaResult::Refused(refusal) => Err(*refusal),
        other => panic!("{other:?}"),
    }
}
