//! The clients of the load generator.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use hdrhistogram::Histogram;
use parking_lot::{Mutex, MutexGuard};
use quorate_api::batch::Outcome;
use quorate_api::problem::{Problem, code};
use quorate_api::session::{Open, Session};
use quorate_api::{headers, paths};
use quorate_client::{ChatLogin, Client, ClientBuilder};
use serde_json::json;
use tokio::time::{Instant, sleep, timeout};

use super::Op;
use super::answer::Answer;
use super::find::{Finder, cause_of};
use super::http2::Connections;
use super::locker::Locker;
use super::network::Network;
use super::pace::Pace;
use super::request::{Commands, Gets, KEY, Keys, plain};
use super::wire::Wire;
use crate::cli::connection::common::ReadName;
use crate::cli::connection::connect::Target;
use crate::cli::text::output::CliError;

/// The pause after a failed request.
const RETRY_PAUSE: Duration = Duration::from_millis(10);
/// The longest `retry_after_ms` of a server that a client obeys.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Maximum time to close a session.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The settings of the load, the same for every client.
#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) op: Op,
    pub(super) read: ReadName,
    pub(super) batch: u32,
    /// The bytes of a text that [`Op::Set`] writes.
    pub(super) size: u32,
    pub(super) keys: u32,
    pub(super) session_ttl: Duration,
    /// Maximum time for a client to connect and to open its session.
    pub(super) patience: Duration,
}

/// What the load has created in the cluster besides counters, for `--clean`.
#[derive(Debug, Default)]
pub(super) struct Created {
    /// The sessions that may still be open.
    pub(super) sessions: BTreeSet<u64>,
    pub(super) accounts: BTreeSet<String>,
    /// The client of `--one-client`, which has a session of its own.
    pub(super) client: Option<Client>,
}

/// The results and the finder, which all clients share.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) ops: AtomicU64,
    pub(super) errors: AtomicU64,
    first_error: Mutex<Option<String>>,
    /// Why a client cannot connect yet.
    waiting_for: Mutex<Option<String>>,
    latencies: Mutex<Histogram<u64>>,
    created: Mutex<Created>,
    pub(super) finder: Finder,
    /// The connections that the clients share, unless each has its own.
    connections: Option<Connections>,
}

impl Shared {
    pub(super) fn new(target: Target, discovers: bool, connections: Option<u32>) -> Result<Self, CliError> {
        // 1 us to 5 minutes, with three significant digits.
        let latencies = Histogram::new_with_bounds(1, 300_000_000, 3).map_err(CliError::failed)?;
        Ok(Self {
            ops: AtomicU64::new(0),
            errors: AtomicU64::new(0),
            first_error: Mutex::new(None),
            waiting_for: Mutex::new(None),
            latencies: Mutex::new(latencies),
            created: Mutex::default(),
            finder: Finder::new(&target.servers, Network::new(target.access, discovers)?)
                .map_err(CliError::usage)?,
            connections: connections.map(Connections::new),
        })
    }

    pub(super) fn first_error(&self) -> Option<String> {
        self.first_error.lock().clone()
    }

    pub(super) fn waiting_for(&self) -> Option<String> {
        self.waiting_for.lock().clone()
    }

    pub(super) fn latencies(&self) -> Histogram<u64> {
        self.latencies.lock().clone()
    }

    pub(super) fn created(&self) -> MutexGuard<'_, Created> {
        self.created.lock()
    }

    /// Whether the measured cluster has answered, and no other one has replaced it.
    pub(super) fn is_reached(&self) -> bool {
        self.finder.is_reached() && self.replaced().is_none()
    }

    /// Configures a Rust client of the measured cluster.
    pub(super) async fn client(&self) -> ClientBuilder {
        let builder = self.network().client(self.servers().await);
        match self.finder.cluster_id() {
            Some(id) => builder.cluster(id),
            None => builder,
        }
    }

    /// Returns how another cluster has replaced the measured one, if it has.
    pub(super) fn replaced(&self) -> Option<&String> {
        self.finder.replaced()
    }

    /// Fails if no server answers.
    pub(super) async fn reach(&self) -> Result<(), String> {
        self.finder.reach().await
    }

    pub(super) fn network(&self) -> &Network {
        self.finder.network()
    }

    /// Returns the addresses of all known servers.
    pub(super) async fn servers(&self) -> Vec<String> {
        self.finder.servers().await
    }

    pub(super) fn count(&self, latency: Duration, ops: u32) {
        self.ops.fetch_add(u64::from(ops), Ordering::Relaxed);
        let mut latencies = self.latencies.lock();
        latencies.saturating_record(latency.as_micros() as u64);
    }

    pub(super) fn count_error(&self, cause: String) {
        self.errors.fetch_add(1, Ordering::Relaxed);
        self.first_error.lock().get_or_insert(cause);
    }
}

/// The requests of a client.
#[derive(Debug)]
enum Requests {
    Commands(Commands),
    Get(Gets),
    Lock(Locker),
}

/// The connection of a client.
#[derive(Debug)]
enum Connection {
    Open(Wire),
    Closed,
}

/// One client: one session, one request in flight, and a connection, which it may share.
#[derive(Debug)]
pub(super) struct Worker {
    shared: Arc<Shared>,
    plan: Plan,
    index: usize,
    connection: Connection,
    address: String,
    /// The number of the search that found `address`.
    turn: u64,
    requests: Requests,
    session: Option<u64>,
    sequence: u64,
    /// Whether the last server belonged to another cluster.
    strayed: bool,
}

/// What an answer means for the request.
enum Next {
    /// It succeeded. Continue with another one.
    Done,
    /// It succeeded, but the operation takes a further request.
    More,
    /// It failed. Send it again after this pause.
    Again(Duration),
    /// It cannot succeed. Continue with another one.
    Drop,
}

impl Worker {
    /// Connects and opens a session.
    pub(super) async fn prepare(shared: Arc<Shared>, plan: Plan, index: u32) -> Result<Self, String> {
        let keys = Keys::new(plan.keys, rand::random());
        let requests = match plan.op {
            Op::Add => Requests::Commands(Commands::adds(plan.batch, keys)),
            Op::Set => Requests::Commands(Commands::sets(plan.size, keys)),
            Op::Order => Requests::Commands(Commands::orders(keys)),
            Op::Say => Requests::Commands(Commands::messages(keys)),
            Op::Transaction => Requests::Commands(Commands::transfers(keys)),
            Op::Lock => Requests::Lock(Locker::new(keys.nth(index))),
            Op::Get => Requests::Get(Gets::new(plan.read, keys)),
        };
        let mut worker = Self {
            shared,
            plan,
            index: index as usize,
            connection: Connection::Closed,
            address: String::new(),
            turn: 0,
            requests,
            session: None,
            sequence: 1,
            strayed: false,
        };
        let deadline = Instant::now() + worker.plan.patience;
        loop {
            match worker.connect().await {
                Ok(()) => return Ok(worker),
                Err(cause) if Instant::now() >= deadline || worker.shared.replaced().is_some() => {
                    return Err(format!("cannot start: {cause}"));
                }
                Err(cause) => {
                    *worker.shared.waiting_for.lock() = Some(cause);
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Sends requests until `end`. Counts the answers that arrive after `start`.
    pub(super) async fn run(mut self, mut pace: Pace, start: Instant, end: Instant) {
        while let Some(due) = pace.due(end).await
            && self.shared.replaced().is_none()
        {
            self.choose();
            let answered = self.until_answered(end).await;
            let now = Instant::now();
            if now >= end {
                break;
            }
            if answered && now >= start {
                self.shared.count(now - due, self.plan.batch);
            }
            pace.advance();
        }
        pace.overdue(end).for_each(|waited| self.shared.count(waited, 0));
        // The session and the lease expire by themselves, so this may fail.
        let _ = timeout(CLOSE_TIMEOUT, self.close()).await;
    }

    fn choose(&mut self) {
        match &mut self.requests {
            Requests::Commands(commands) => commands.choose(),
            Requests::Get(gets) => gets.choose(),
            Requests::Lock(_) => {}
        }
    }

    /// Sends the requests of the chosen operation until it succeeds, cannot succeed, or `end` is
    /// reached. Returns whether it succeeded.
    async fn until_answered(&mut self, end: Instant) -> bool {
        let mut attempt = Instant::now();
        loop {
            let commands = match &self.requests {
                Requests::Lock(locker) => u64::from(locker.is_command()),
                Requests::Commands(_) | Requests::Get(_) => u64::from(self.plan.batch),
            };
            let next = match self.exchange(attempt).await {
                Ok(answer) => self.judge(&answer),
                Err(cause) => {
                    self.connection = Connection::Closed;
                    self.shared.count_error(cause);
                    Next::Again(RETRY_PAUSE)
                }
            };
            match next {
                Next::Done | Next::Drop => {
                    self.sequence += commands;
                    return matches!(next, Next::Done);
                }
                Next::More => self.sequence += commands,
                Next::Again(pause) => sleep(pause).await,
            }
            attempt = Instant::now();
            if attempt >= end || self.shared.replaced().is_some() {
                return false;
            }
        }
    }

    async fn exchange(&mut self, started: Instant) -> Result<Answer, String> {
        if matches!(self.connection, Connection::Closed) {
            self.connect().await?;
        }
        let Connection::Open(wire) = &mut self.connection else {
            return Err("not connected".to_owned());
        };
        let request = match &mut self.requests {
            Requests::Commands(commands) => commands.request(self.sequence),
            Requests::Get(gets) => gets.request(),
            Requests::Lock(locker) => locker.request(self.sequence),
        };
        wire.exchange(request, started).await.map_err(|error| format!("{}: {error}", self.address))
    }

    fn judge(&mut self, answer: &Answer) -> Next {
        let Connection::Open(wire) = &self.connection else {
            return Next::Again(RETRY_PAUSE);
        };
        let body = wire.body(answer);
        let failed: Option<(String, Problem)> = (answer.status != 200)
            .then(|| (cause_of(answer.status, body), serde_json::from_slice(body).unwrap_or_default()));
        let failed = failed.or_else(|| (self.plan.batch > 1).then(|| refusal_in(body)).flatten());
        let next = match (failed, &mut self.requests) {
            (None, Requests::Lock(locker)) => match locker.advance(body) {
                Ok(true) => Next::Done,
                Ok(false) => Next::More,
                Err(error) => self.fail(answer.status, &error.to_string(), &Problem::default()),
            },
            (None, _) => Next::Done,
            (Some((cause, problem)), _) => self.fail(answer.status, &cause, &problem),
        };
        if !answer.keep {
            self.connection = Connection::Closed;
        }
        next
    }

    /// Counts an error, and decides how to continue.
    fn fail(&mut self, status: u16, cause: &str, problem: &Problem) -> Next {
        self.shared.count_error(format!("{}: {cause}", self.address));
        let next = match (status, &*problem.code) {
            (_, code::SESSION_EXPIRED | code::SEQUENCE_ACKED | code::SEQUENCE_REUSED) => {
                self.session = None;
                self.connection = Connection::Closed;
                Next::Drop
            }
            (429, _) => Next::Again(asked_pause(problem)),
            (_, code::WRONG_CLUSTER) => {
                // Other servers may belong to the right cluster. The next search shows it.
                (self.connection, self.strayed) = (Connection::Closed, true);
                Next::Again(RETRY_PAUSE)
            }
            (408 | 421, _) | (500.., _) => {
                // Another server may be the primary now.
                self.connection = Connection::Closed;
                Next::Again(asked_pause(problem))
            }
            _ => Next::Drop,
        };
        if let (Next::Drop, Requests::Lock(locker)) = (&next, &mut self.requests) {
            locker.restart(problem.refusal.as_deref());
        }
        next
    }

    /// Connects to the server to measure, and opens a session if there is none.
    async fn connect(&mut self) -> Result<(), String> {
        let strayed = std::mem::take(&mut self.strayed);
        if self.plan.op == Op::Get && self.plan.read == ReadName::Stale && !strayed {
            // Any server answers stale reads, so the clients use all servers, and change to the
            // next one after a failure.
            let servers = self.shared.finder.servers().await;
            self.address = servers[(self.index + self.turn as usize) % servers.len()].clone();
            self.turn += 1;
        } else {
            (self.turn, self.address) = self.shared.finder.primary(self.turn).await?;
        }
        let wire = match &self.shared.connections {
            Some(connections) => {
                connections.share(self.shared.network(), &self.address, self.index).await.map(Wire::Shared)
            }
            None => Wire::open(self.shared.network(), &self.address).await,
        };
        let mut wire = wire.map_err(|error| format!("{}: {error}", self.address))?;
        let lines = self.shared.finder.header_lines();
        let session = match self.session {
            Some(session) => session,
            // Reads need none.
            None if self.plan.op == Op::Get => 0,
            None => {
                let opened = open_session(&mut wire, &self.address, &lines, self.plan.session_ttl).await?;
                self.shared.created().sessions.insert(opened);
                let used = match self.plan.op {
                    Op::Say => login(&self.shared, &mut wire, &self.address, &lines, opened).await?,
                    Op::Add | Op::Get | Op::Set | Op::Order | Op::Lock | Op::Transaction => 0,
                };
                (self.session, self.sequence) = (Some(opened), used + 1);
                opened
            }
        };
        match &mut self.requests {
            Requests::Commands(commands) => commands.connect(&self.address, &lines, session),
            Requests::Get(gets) => gets.connect(&self.address, &lines),
            Requests::Lock(locker) => locker.connect(&self.address, &lines, session),
        }
        self.connection = Connection::Open(wire);
        Ok(())
    }

    async fn close(&mut self) {
        if let (Connection::Open(wire), Some(session)) = (&mut self.connection, self.session) {
            if let Requests::Lock(locker) = &self.requests
                && let Some(request) = locker.revocation()
                && wire.exchange(&request, Instant::now()).await.is_err()
            {
                return;
            }
            let path = paths::session(session);
            let request = plain("DELETE", &path, &self.address, &self.shared.network().token_line(), "");
            if wire.exchange(&request, Instant::now()).await.is_ok_and(|answer| answer.status == 200) {
                self.shared.created().sessions.remove(&session);
            }
        }
    }
}

async fn open_session(wire: &mut Wire, address: &str, lines: &str, ttl: Duration) -> Result<u64, String> {
    let body = json!(Open { name: None, ttl_ms: Some(ttl.as_millis() as u64) }).to_string();
    let request = plain("POST", paths::SESSIONS, address, lines, &body);
    let answer =
        wire.exchange(&request, Instant::now()).await.map_err(|error| format!("{address}: {error}"))?;
    let body = wire.body(&answer);
    if !matches!(answer.status, 200 | 201) {
        return Err(format!("{address}: cannot open a session: {}", cause_of(answer.status, body)));
    }
    let opened: Session = serde_json::from_slice(body).map_err(|error| format!("{address}: {error}"))?;
    Ok(opened.session)
}

/// Logs a session in to the chat with a new account. Returns the sequence of the login.
async fn login(
    shared: &Shared,
    wire: &mut Wire,
    address: &str,
    lines: &str,
    session: u64,
) -> Result<u64, String> {
    let name = format!("{KEY}{session}");
    let body = json!({"name": name}).to_string();
    // Before the request, because its reply may be lost.
    shared.created().accounts.insert(name.clone());
    let lines = format!("{lines}{}: {session}\r\n{}: 1\r\n", headers::SESSION, headers::SEQUENCE);
    let request = plain("POST", &paths::service("chat", "login"), address, &lines, &body);
    let answer =
        wire.exchange(&request, Instant::now()).await.map_err(|error| format!("{address}: {error}"))?;
    if !serde_json::from_slice(wire.body(&answer)).is_ok_and(|login: ChatLogin| login.created)
        && answer.status < 500
    {
        // The login was refused, or the account is somebody else's.
        shared.created().accounts.remove(&name);
    }
    match answer.status {
        200 => Ok(1),
        status => {
            Err(format!("{address}: cannot log in to the chat: {}", cause_of(status, wire.body(&answer))))
        }
    }
}

fn asked_pause(problem: &Problem) -> Duration {
    let asked = problem.retry_after_ms.map(Duration::from_millis);
    asked.unwrap_or(RETRY_PAUSE).clamp(Duration::from_millis(1), RETRY_PAUSE_MAX)
}

/// Returns the refusal in the replies of a batch, if there is one. Checks only the first and the
/// last reply: an add of 1 is refused only if the session is expired or full, and then one of these
/// two is refused. Parsing every large answer would take CPU time from the servers.
fn refusal_in(body: &[u8]) -> Option<(String, Problem)> {
    if !body.starts_with(br#"[{"refused""#) && !body.ends_with(b"}}]") {
        return None;
    }
    let outcomes: Vec<Outcome> = serde_json::from_slice(body).ok()?;
    let problem = outcomes.into_iter().find_map(|outcome| match outcome {
        Outcome::Refused { refused } => Some(refused),
        Outcome::Reply(_) => None,
    })?;
    Some((format!("in a batch: {}", json!(problem)), problem))
}
