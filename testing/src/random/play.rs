//! Plays one case on one server, notes what each step gives, and writes the steps as a golden script.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_machine::delta::{Command, DeltaResult, Header, SESSION_SERVICE, SYSTEM_SERVICE};
use quorate_machine::panics::{CallError, Callback, Cause, Halt};
use quorate_machine::versions::Versions;
use quorate_machine::{
    QueryError, Registry, SessionCommand, SessionReply, SystemCommand, TTL_BOUNDS, script,
};
use quorate_service::tables::{MemRows, row_hash};
use quorate_service::{Event, Millis, Position, Refusal, Service, codec};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::case::{Case, Step};
use super::{Failure, State, quiet};
use crate::kit::{START, own_hash};
use crate::replicas::{Replica, at_version};
use crate::rules::{self, Breach, Rule};

type Invariant<S> = dyn Fn(&State<'_, S>);

/// The service under test.
pub(super) struct Subject<S> {
    pub(super) service: Box<dyn Fn() -> S>,
    pub(super) invariant: Box<Invariant<S>>,
}

/// Whether a server takes the steps [`Step::Snapshot`] and [`Step::Restart`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Restarts {
    Do,
    Skip,
}

/// What one step gave. Recordings store this type.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Seen {
    /// What clients see: the reply, the refusal or the answer, and then the events.
    pub(super) shown: Vec<Value>,
    /// The hash of what servers store: the encoded reply, and the service's rows.
    pub(super) stored: u64,
}

impl Seen {
    /// Says how this differs from what `others` have seen.
    pub(super) fn contrast(&self, who: &str, other: &Self, others: &str) -> String {
        if self.shown == other.shown {
            format!("{who} and {others} store different bytes")
        } else {
            format!("{who} gives {}, and {others} gives {}", json!(self.shown), json!(other.shown))
        }
    }
}

/// The course of a case.
#[derive(Debug, Default)]
pub(super) struct Trace {
    seed: u64,
    /// One for each step.
    pub(super) seen: Vec<Seen>,
    lines: Vec<String>,
    /// The number of lines at the end of each step.
    ends: Vec<usize>,
}

impl Trace {
    /// The failure for a breach in the step with this index.
    pub(super) fn failure(&self, step: usize, breach: Breach) -> Failure {
        Failure::new(self.seed, breach, &self.lines[..self.ends[step]])
    }
}

impl<S: Service> Subject<S> {
    /// Plays the steps of a case, and checks the rules and the invariant after each.
    pub(super) fn play(&self, case: &Case, restarts: Restarts) -> Result<Trace, Failure> {
        let mut server = Server::new(self, case, restarts);
        for step in &case.steps {
            let taken = quiet::catch(|| server.take(step).and_then(|seen| server.check().map(|()| seen)));
            match taken.unwrap_or_else(|panic| Err(Rule::NeverPanic.broken(panic))) {
                Ok(seen) => server.trace.seen.push(seen),
                Err(breach) => return Err(Failure::new(case.seed, breach, &server.trace.lines)),
            }
            server.trace.ends.push(server.trace.lines.len());
        }
        Ok(server.trace)
    }

    /// A new instance of the service, as at the start of a server.
    fn start(&self) -> (Arc<S>, Registry) {
        let service = Arc::new((self.service)());
        (Arc::clone(&service), Registry::new().with_shared(service))
    }
}

/// The rows of a server at one revision.
struct Snapshot {
    rows: MemRows,
    revision: u64,
    time: Millis,
}

struct Server<'a, S> {
    subject: &'a Subject<S>,
    restarts: Restarts,
    service: Arc<S>,
    replica: Replica,
    snapshot: Snapshot,
    /// The entries after the snapshot.
    log: Vec<Vec<u8>>,
    time: Millis,
    uptime: Millis,
    is_upgrading: bool,
    /// The last command of each client that has a session.
    clients: BTreeMap<u8, Command>,
    /// The session that the script has selected.
    selected: u64,
    events: Vec<Event>,
    /// The position after those events.
    position: Position,
    trace: Trace,
}

impl<'a, S: Service> Server<'a, S> {
    fn new(subject: &'a Subject<S>, case: &Case, restarts: Restarts) -> Self {
        let (service, registry) = subject.start();
        let versions =
            Versions { cluster: case.cluster_version, ..at_version(&registry, S::NAME, case.version) };
        let replica = Replica::new(registry, &versions);
        let is_upgrading = case.version < S::VERSION;
        let mut lines = Vec::from_iter(is_upgrading.then(|| format!("VERSION {} {}", S::NAME, case.version)));
        // As in a new cluster, the uptime begins at 0.
        lines.push(format!("OUTAGE {START}"));
        Self {
            subject,
            restarts,
            service,
            snapshot: Snapshot { rows: replica.rows.clone(), revision: 0, time: 0 },
            replica,
            log: Vec::new(),
            time: START,
            uptime: 0,
            is_upgrading,
            clients: BTreeMap::new(),
            selected: 0,
            events: Vec::new(),
            position: (0, 0),
            trace: Trace { seed: case.seed, lines, ..Trace::default() },
        }
    }

    fn take(&mut self, step: &Step) -> Result<Seen, Breach> {
        let mut seen = Seen::default();
        match *step {
            Step::Call(client, ref body) => seen = self.call(client, body)?,
            Step::Ask(ref url) => seen.shown.push(self.ask(url)?),
            Step::Retry(client) => {
                if let Some(command) = self.clients.get(&client).cloned() {
                    seen = self.send(&command)?;
                }
            }
            Step::Close(client) => {
                if let Some(Command { session, .. }) = self.clients.remove(&client) {
                    self.write(format!("CLOSE {session}"));
                    self.built_in(SESSION_SERVICE, &SessionCommand::Close { session })?;
                }
            }
            Step::Tick(length) => {
                self.time += length;
                self.uptime += length;
                self.write(format!("TIME {}", self.time));
                self.tick()?;
            }
            Step::Outage(length) => {
                self.time += length;
                self.write(format!("OUTAGE {length}"));
                self.tick()?;
            }
            Step::Snapshot if self.restarts == Restarts::Do => {
                self.write("SNAPSHOT");
                self.replica.hash();
                let Replica { machine, rows } = &self.replica;
                self.snapshot =
                    Snapshot { rows: rows.clone(), revision: machine.revision(), time: machine.time() };
                self.log.clear();
                self.restart()?;
            }
            Step::Restart if self.restarts == Restarts::Do => {
                self.write("RESTART");
                self.restart()?;
            }
            Step::Finalize if self.is_upgrading => {
                self.is_upgrading = false;
                self.write("FINALIZE");
                let versions = self.replica.machine.registry().versions().clone();
                self.built_in(SYSTEM_SERVICE, &SystemCommand::Finalize(versions))?;
            }
            Step::Snapshot | Step::Restart | Step::Finalize => {}
        }
        seen.shown.extend(self.new_events());
        seen.stored = seen.stored.wrapping_add(self.own_hash() as u64);
        Ok(seen)
    }

    /// Sends a new command. A client first opens its session.
    fn call(&mut self, client: u8, body: &[u8]) -> Result<Seen, Breach> {
        rules::check_command::<S>(body)?;
        let mut command = Command::sessionless(S::NAME, body.to_vec());
        if client != 0 {
            (command.session, command.sequence) = match self.clients.get(&client) {
                Some(last) => (last.session, last.sequence + 1),
                None => (self.open_session()?, 1),
            };
            self.clients.insert(client, command.clone());
        }
        self.send(&command)
    }

    fn open_session(&mut self) -> Result<u64, Breach> {
        let ttl = TTL_BOUNDS.1;
        self.write(format!("OPEN {ttl}"));
        match self.built_in(SESSION_SERVICE, &SessionCommand::Open { name: None, ttl_ms: Some(ttl) })? {
            DeltaResult::Reply(reply) => {
                Ok(codec::decode::<SessionReply>(&reply).expect("a session").session)
            }
            other => unreachable!("a session cannot be opened: {other:?}"),
        }
    }

    fn send(&mut self, command: &Command) -> Result<Seen, Breach> {
        if std::mem::replace(&mut self.selected, command.session) != command.session {
            self.write(format!("SESSION {}", command.session));
        }
        if command.sequence != 0 {
            self.write(format!("SEQUENCE {}", command.sequence));
        }
        self.write(match script::request(self.replica.machine.registry(), S::NAME, &command.body) {
            Some(request) => request.to_string(),
            None => format!("POST {}, with the bytes {}", S::NAME, command.body.escape_ascii()),
        });
        let before = self.own_hash();
        let result = self.apply(command)?;
        let json = rules::check_result(&*self.service, &result, before != self.own_hash())?;
        Ok(match result {
            DeltaResult::Reply(reply) => Seen {
                shown: vec![serde_json::from_slice(&json).unwrap_or_default()],
                stored: row_hash(b"reply", &reply) as u64,
            },
            DeltaResult::Refused(refusal) => {
                // Servers store the reason, and not the text.
                let Refusal { status, current, reason, .. } = *refusal;
                Seen {
                    shown: vec![json!({ "status": status, "refusal": reason, "current": current })],
                    stored: 0,
                }
            }
            other => {
                // The session has expired, so its client opens a new one.
                debug_assert_eq!(other, DeltaResult::SessionExpired);
                self.clients.retain(|_, last| last.session != command.session);
                Seen::default()
            }
        })
    }

    fn ask(&mut self, url: &str) -> Result<Value, Breach> {
        self.write(format!("GET {}/{url}", S::NAME));
        let (name, params) = url.split_once('?').unwrap_or((url, ""));
        match self.replica.reader().query(S::NAME, name, params) {
            Ok(json) => Ok(serde_json::from_slice(&json).unwrap_or_default()),
            Err(QueryError::Refused(refusal)) => Ok(json!({ "refusal": refusal.code })),
            Err(ref error @ QueryError::Failed(ref cause)) => Err(failed(cause, error)),
            Err(error) => {
                Err(Rule::Serializable.broken(format_args!("a server cannot answer the query: {error}")))
            }
        }
    }

    fn tick(&mut self) -> Result<(), Breach> {
        self.write("TICK");
        self.built_in(SYSTEM_SERVICE, &SystemCommand::Tick).map(drop)
    }

    fn restart(&mut self) -> Result<(), Breach> {
        let Snapshot { rows, revision, time } = &self.snapshot;
        let (service, registry) = self.subject.start();
        self.service = service;
        self.replica = Replica::open(registry, rows.clone(), *revision, *time);
        self.log.iter().try_for_each(|entry| apply(&mut self.replica, entry).map(drop))
    }

    fn built_in(&mut self, service: &'static str, command: &impl Serialize) -> Result<DeltaResult, Breach> {
        self.apply(&Command::sessionless(service, codec::encode(command)))
    }

    fn apply(&mut self, command: &Command) -> Result<DeltaResult, Breach> {
        let revision = self.replica.machine.revision();
        let header = Header { time: self.time, uptime: Some(self.uptime), ..Header::default() };
        let entry = self.replica.propose(header, std::slice::from_ref(command)).map_err(halted)?;
        let result = apply(&mut self.replica, &entry)?;
        self.log.push(entry.to_vec());
        self.replica.panic_after(revision).map_or(Ok(result), |panic| Err(failed(&panic.cause, &panic)))
    }

    /// Collects the events since the last call, and returns them as JSON.
    fn new_events(&mut self) -> Vec<Value> {
        let page = self.replica.reader().events(self.position, usize::MAX, |event| event.service == S::NAME);
        let (events, position) = page.expect("events can be read").expect("the newest events are kept");
        self.position = position;
        let known = self.events.len();
        self.events.extend(events.into_iter().map(|(_, event)| event));
        let data = |event: &Event| serde_json::from_str::<Value>(&event.data).unwrap_or_default();
        self.events[known..]
            .iter()
            .map(|event| json!({ "topic": event.topic, "event": data(event) }))
            .collect()
    }

    /// Reads the deadlines, as a primary does after each entry, and checks the invariant.
    fn check(&mut self) -> Result<(), Breach> {
        let reader = self.replica.reader();
        if !self.is_upgrading {
            for callback in [Callback::NextDeadline, Callback::NextUptimeDeadline] {
                reader.try_deadline(&*self.service, callback).map_err(|error| match error {
                    CallError::Failed(cause) => {
                        failed(&cause, format_args!("the service panicked in {}: {cause}", callback.name()))
                    }
                    CallError::Damage(damage) => Rule::Serializable.broken(damage),
                })?;
            }
        }
        let state =
            State { service: &*self.service, reader, events: &self.events, asking: RefCell::default() };
        let Err(panic) = quiet::catch(|| (self.subject.invariant)(&state)) else { return Ok(()) };
        let Some(url) = state.asking.into_inner() else { return Err(Rule::Invariant.broken(panic)) };
        self.write(format!("GET {}/{url}", S::NAME));
        Err(query_panicked(panic))
    }

    fn own_hash(&self) -> u128 {
        own_hash(&self.replica.rows, S::NAME)
    }

    fn write(&mut self, line: impl Into<String>) {
        self.trace.lines.push(line.into());
    }
}

/// Applies an entry with one command.
fn apply(replica: &mut Replica, entry: &[u8]) -> Result<DeltaResult, Breach> {
    let mut outcomes = replica.machine.apply_or_halt(&mut replica.rows, entry, &|| ()).map_err(halted)?;
    Ok(outcomes.remove(0).result)
}

fn halted(halt: Halt) -> Breach {
    match halt {
        Halt::Panic(panic) => failed(&panic.cause, &panic),
        Halt::Error(error) => Rule::Serializable.broken(error),
    }
}

fn failed(cause: &Cause, detail: impl ToString) -> Breach {
    match cause {
        Cause::Panic(_) => Rule::NeverPanic.broken(quiet::with_place(&detail.to_string())),
        Cause::Runaway => Rule::NeverPanic.broken(detail),
        Cause::Undecodable { .. } => Rule::Serializable.broken(detail),
    }
}

fn query_panicked(message: String) -> Breach {
    Rule::NeverPanic.broken(format_args!("the service panicked in a query: {message}"))
}
