//! One connection: reads requests, has them carried out in order, and writes the replies.
//!
//! All requests that have arrived are carried out together. A run of writes becomes one log entry,
//! and a run of reads needs one confirmation by the primary. Between reads and writes, the
//! connection waits, so each request sees the effects of those before it.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::node::ReadLevel;
use quorate_machine::SessionCommand;
use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_machine::number::whole;
use quorate_ports::Caller;
use quorate_ports::pipelined::{OVERFLOW, Pipelined};
use quorate_ports::slots::{ConnectionSlot, InFlight, Kind};
use quorate_ports::stream::Stream;
use quorate_service::{Service as _, codec};
use quorate_services::redis::{Redis, Reply};
use tokio::io::AsyncReadExt as _;
use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout_at};

use super::command::{self, Parsed, Read};
use super::request::{ProtocolError, RequestReader, Words};
use super::value::{Protocol, Value};
use super::{FULL, RedisPort, about};
use crate::access::User;
use crate::pipeline::{Afterwards, ErrorKind, MAX_SEQUENCE, Pipeline, RequestError};

/// Maximum number of requests that are carried out together.
const MAX_STEPS: usize = 1_024;
/// The server keeps the replies to this many of a session's latest sequences, unless the client
/// acknowledges more.
const KEPT: u64 = 1_024;
/// The smallest free space in the buffer for input, in bytes.
const ROOM: usize = 4 << 10;
/// The size up to which a connection needs no permission for its buffer, in bytes. Most pipelines
/// fit.
pub(super) const SMALL: usize = 64 << 10;
/// How long a larger request may take to arrive.
const LARGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum number of bytes of replies that are collected while the state is locked.
const MAX_ANSWERS: usize = 1 << 20;

/// The user that Redis clients name if they only have a password.
const DEFAULT_USER: &str = "default";

/// The session and the sequence that a client gave for its next command.
#[derive(Debug, Clone, Copy)]
struct Stamp {
    session: u64,
    sequence: u64,
    acked: u64,
}

/// A request, ready to be carried out.
enum Step {
    /// The reply is known.
    Done(Value),
    Write(Command),
    Read(Read),
    /// `DBSIZE`.
    Size,
    /// `AUTH`, with the user and the password.
    Auth(String, Caller),
    /// `HELLO`: changes the version of the protocol from this reply on. It can include an `AUTH`.
    Hello(Protocol, Option<(String, Caller)>),
    /// `QUORATE OPEN`.
    Open,
    /// `RESET`: returns to the first version of the protocol.
    Reset,
    /// `QUIT`.
    Quit,
}

/// A connection to the Redis port.
pub(super) struct Connection<'a> {
    port: &'a RedisPort,
    id: u64,
    /// The client's address, if it needs a token.
    address: Option<SocketAddr>,
    slot: Arc<ConnectionSlot>,
    stream: Pipelined,
    requests: RequestReader,
    /// The encoded replies.
    out: Vec<u8>,
    /// The protocol of the replies that are written now.
    protocol: Protocol,
    /// The protocol that the last parsed `HELLO` chose.
    chosen: Protocol,
    /// Set by `AUTH`.
    caller: Caller,
    /// Set by `CLIENT SETNAME`.
    name: String,
    /// Set by `QUORATE SESSION`, for the next command.
    stamp: Option<Stamp>,
    /// Whether a `MULTI` was refused, so that nothing is carried out until `EXEC`.
    refuses: bool,
    /// Whether the connection ends, because its address has sent too many wrong passwords, or because
    /// there is no room for its user.
    is_unwelcome: bool,
    /// The permission for a large request, and until when the request must have arrived.
    large: Option<(SemaphorePermit<'a>, Instant)>,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        port: &'a RedisPort,
        id: u64,
        address: Option<SocketAddr>,
        stream: Stream,
        slot: Arc<ConnectionSlot>,
    ) -> Self {
        let (stall, claimant) =
            (Arc::clone(&slot.activity.stall), port.pipeline.claimant(&Caller::Anonymous));
        Self {
            port,
            id,
            address,
            slot,
            stream: Pipelined::new(stream, stall, Arc::clone(&port.backlogs), claimant),
            requests: RequestReader::default(),
            out: Vec::new(),
            protocol: Protocol::default(),
            chosen: Protocol::default(),
            caller: Caller::Anonymous,
            name: String::new(),
            stamp: None,
            refuses: false,
            is_unwelcome: false,
            large: None,
        }
    }

    fn pipeline(&self) -> &'a Pipeline {
        &self.port.pipeline
    }

    /// Serves the connection until the client closes it, or sends something that is no request. Then
    /// this returns the stream, and the last reply.
    pub(super) async fn serve(mut self) -> io::Result<Option<(Stream, Vec<u8>)>> {
        loop {
            let (steps, error) = self.next_steps();
            if steps.is_empty() && error.is_none() {
                // Unauthenticated clients must not occupy the few slots for large requests.
                if self.requests.expected() > SMALL
                    && let Err(error) = self.pipeline().identify(&self.caller).await
                {
                    return Ok(self.last_reply(&error.into()));
                }
                match self.read_more().await {
                    Ok(true) => continue,
                    Ok(false) => return Ok(None),
                    Err(error) if error.kind() == io::ErrorKind::TimedOut => {
                        let late = Value::error("the rest of a large request did not arrive in time");
                        return Ok(self.last_reply(&late));
                    }
                    Err(error) if error.kind() == OVERFLOW => {
                        // The socket may still be full of replies, so this one has to wait for room.
                        self.reply(&Value::error(error));
                        self.send().await?;
                        return Ok(Some((self.stream.into_stream(), Vec::new())));
                    }
                    Err(error) => return Err(error),
                }
            }
            // While this exists, the connection is not closed to make room for another one.
            let Some(_in_flight) = InFlight::begin(&self.slot) else { return Ok(None) };
            let quits = self.carry_out(steps).await?;
            self.send().await?;
            if quits {
                return Ok(None);
            }
            if let Some(error) = error {
                return Ok(self.last_reply(&Value::error(format!("Protocol error: {error}"))));
            }
        }
    }

    fn last_reply(mut self, value: &Value) -> Option<(Stream, Vec<u8>)> {
        self.reply(value);
        Some((self.stream.into_stream(), self.out))
    }

    /// Parses the requests that have arrived.
    fn next_steps(&mut self) -> (Vec<Step>, Option<ProtocolError>) {
        let mut steps = Vec::new();
        let mut requests = std::mem::take(&mut self.requests);
        let error = loop {
            if steps.len() == MAX_STEPS {
                break None;
            }
            match requests.next() {
                Ok(Some(words)) => {
                    let stamp = self.stamp.take();
                    steps.push(self.step(words, stamp).unwrap_or_else(Step::Done));
                }
                Ok(None) => break None,
                Err(error) => break Some(error),
            }
        };
        self.requests = requests;
        (steps, error)
    }

    /// Waits for more input. Returns false at its end.
    async fn read_more(&mut self) -> io::Result<bool> {
        self.requests.reclaim();
        let expected = self.requests.expected();
        if expected <= SMALL {
            self.large = None;
        } else if self.large.is_none() {
            // An error means that the semaphore is closed, which never happens.
            let permit = self.port.large.acquire().await.map_err(io::Error::other)?;
            self.large = Some((permit, Instant::now() + LARGE_TIMEOUT));
        }
        let input = self.requests.input();
        if input.is_empty() && input.capacity() > SMALL {
            *input = Vec::new();
        }
        if input.capacity() - input.len() < ROOM {
            input.reserve(ROOM.max(input.len()));
        }
        let reading = self.stream.read_buf(input);
        let read = match &self.large {
            None => reading.await?,
            Some((_, deadline)) => {
                timeout_at(*deadline, reading).await.map_err(|_| io::ErrorKind::TimedOut)??
            }
        };
        // Take the rest of a long pipeline, too.
        while input.len() == input.capacity() && input.len() < SMALL {
            input.reserve(input.len());
            if self.stream.read_arrived(input) == 0 {
                break;
            }
        }
        Ok(read > 0)
    }

    /// Writes the collected replies.
    async fn send(&mut self) -> io::Result<()> {
        self.stream.send(&self.out).await?;
        self.out.clear();
        self.out.shrink_to(SMALL);
        Ok(())
    }

    fn reply(&mut self, value: &Value) {
        value.write(self.protocol, &mut self.out);
    }

    /// Replies to the next `count` requests with the same error.
    fn refuse(&mut self, count: usize, error: RequestError) {
        let error = Value::from(error);
        (0..count).for_each(|_| self.reply(&error));
    }

    /// Parses a request. An error is the reply to it.
    fn step(&mut self, words: Words<'_>, stamp: Option<Stamp>) -> Result<Step, Value> {
        let spec = command::find(words)?;
        if self.refuses && !matches!(spec.name, "EXEC" | "DISCARD" | "RESET" | "QUIT") {
            return Err(Value::error(
                "not carried out, because the transaction was refused: send EXEC or DISCARD",
            ));
        }
        match command::parse(spec.name, words)? {
            Parsed::Write(command) => {
                let Stamp { session, sequence, acked } =
                    stamp.unwrap_or(Stamp { session: 0, sequence: 0, acked: 0 });
                let command = Command::sessionless(Redis::NAME, codec::encode(&command));
                Ok(Step::Write(Command { session, sequence, acked, ..command }))
            }
            Parsed::Read(read) => Ok(Step::Read(read)),
            Parsed::Size => Ok(Step::Size),
            Parsed::Other => self.own_step(spec.name, words),
        }
    }

    /// Parses a request that concerns the connection or the server.
    fn own_step(&mut self, name: &str, words: Words<'_>) -> Result<Step, Value> {
        let reply = match name {
            "PING" if words.len() <= 2 => match words.len() {
                1 => Value::Simple("PONG"),
                _ => Value::text(command::text(words.at(1))?),
            },
            "PING" => command::wrong_number(name),
            "ECHO" => Value::text(command::text(words.at(1))?),
            "QUORATE" => return self.quorate(words),
            "HELLO" => return self.hello(words),
            "AUTH" => match words.len() {
                2 => return Ok(Step::Auth(DEFAULT_USER.to_owned(), password(words.at(1)))),
                3 => return Ok(Step::Auth(command::text(words.at(1))?, password(words.at(2)))),
                _ => command::wrong_number(name),
            },
            "SELECT" if words.at(1) == b"0" => Value::OK,
            "SELECT" => Value::error("DB index is out of range: there is only database 0"),
            "CLIENT" => self.client(words)?,
            "COMMAND" => about::command(words),
            "CONFIG" => about::config(words),
            "INFO" => about::info(self.pipeline().node(), words.skip(1)),
            "CLUSTER" => Value::error("This instance has cluster support disabled"),
            "QUIT" => return Ok(Step::Quit),
            "RESET" => {
                (self.refuses, self.name, self.chosen) = (false, String::new(), Protocol::default());
                return Ok(Step::Reset);
            }
            "MULTI" => {
                self.refuses = true;
                Value::error("MULTI is not supported: nothing is carried out until EXEC. Use SET with IFEQ")
            }
            "EXEC" if std::mem::take(&mut self.refuses) => {
                Value::Error("EXECABORT Transaction discarded, because MULTI is not supported".to_owned())
            }
            "DISCARD" if std::mem::take(&mut self.refuses) => Value::OK,
            other => Value::error(format!("{other} without MULTI")),
        };
        Ok(Step::Done(reply))
    }

    /// `QUORATE OPEN`, and `QUORATE SESSION ID SEQ [ACKED] [COMMAND…]`.
    fn quorate(&mut self, words: Words<'_>) -> Result<Step, Value> {
        let what = words.at(1);
        if what.eq_ignore_ascii_case(b"open") && words.len() == 2 {
            return Ok(Step::Open);
        }
        let number = |place| std::str::from_utf8(words.at(place)).ok().and_then(whole);
        let (session, sequence, acked) = (number(2), number(3), number(4));
        let (Some(session @ 1..), Some(sequence @ 1..=MAX_SEQUENCE), true) =
            (session, sequence, what.eq_ignore_ascii_case(b"session"))
        else {
            return Err(Value::error(format!(
                "use QUORATE OPEN, or QUORATE SESSION ID SEQ [ACKED] [COMMAND ...], with numbers from 1 and SEQ \
                 up to {MAX_SEQUENCE}"
            )));
        };
        if acked.is_some_and(|acked| acked >= sequence) {
            return Err(Value::error("ACKED must be lower than SEQ, whose reply cannot have arrived"));
        }
        let command = words.skip(if acked.is_some() { 5 } else { 4 });
        let stamp = Stamp { session, sequence, acked: acked.unwrap_or(sequence.saturating_sub(KEPT)) };
        if command.len() == 0 {
            self.stamp = Some(stamp);
            return Ok(Step::Done(Value::OK));
        }
        if command.at(0).eq_ignore_ascii_case(b"quorate") {
            return Err(Value::error("QUORATE SESSION takes a command for keys, such as INCR"));
        }
        self.step(command, Some(stamp))
    }

    /// `HELLO [2|3] [AUTH USER PASSWORD] [SETNAME NAME]`.
    fn hello(&mut self, words: Words<'_>) -> Result<Step, Value> {
        let chosen = match words.at(1) {
            b"" => self.chosen,
            b"2" => Protocol::Resp2,
            b"3" => Protocol::Resp3,
            _ => return Err(Value::Error("NOPROTO unsupported protocol version".to_owned())),
        };
        let (mut auth, mut options) = (None, words.skip(2));
        while options.len() > 0 {
            let taken = match (&*options.at(0).to_ascii_uppercase(), options.len()) {
                (b"SETNAME", 2..) => {
                    self.name = command::text(options.at(1))?;
                    2
                }
                (b"AUTH", 3..) => {
                    auth = Some((command::text(options.at(1))?, password(options.at(2))));
                    3
                }
                _ => return Err(Value::error("syntax error in HELLO")),
            };
            options = options.skip(taken);
        }
        self.chosen = chosen;
        Ok(Step::Hello(chosen, auth))
    }

    fn client(&mut self, words: Words<'_>) -> Result<Value, Value> {
        match (&*words.at(1).to_ascii_uppercase(), words.len()) {
            (b"ID", 2) => Ok(Value::Integer(self.id as i64)),
            (b"GETNAME", 2) if self.name.is_empty() => Ok(Value::Null),
            (b"GETNAME", 2) => Ok(Value::text(self.name.clone())),
            (b"SETNAME", 3) => {
                self.name = command::text(words.at(2))?;
                Ok(Value::OK)
            }
            // Clients send their name and version when they connect.
            (b"SETINFO", 4) => Ok(Value::OK),
            _ => Err(Value::error("CLIENT has the subcommands GETNAME, ID, SETINFO and SETNAME here")),
        }
    }

    /// Carries out requests in order, and collects their replies. Returns true to disconnect.
    async fn carry_out(&mut self, steps: Vec<Step>) -> io::Result<bool> {
        let mut steps = steps.into_iter().peekable();
        while !self.is_unwelcome
            && let Some(step) = steps.next()
        {
            let is_open = matches!(step, Step::Auth(..) | Step::Hello(_, Some(_)) | Step::Reset | Step::Quit);
            if !is_open && let Err(error) = self.pipeline().identify(&self.caller).await {
                self.reply(&error.into());
                continue;
            }
            match step {
                Step::Done(value) => self.reply(&value),
                Step::Auth(user, caller) => {
                    let reply = self.log_in(&user, caller).await.map_or_else(|error| error, |()| Value::OK);
                    self.reply(&reply);
                }
                Step::Write(first) => {
                    let mut run = vec![Ok(first)];
                    // Known replies between the writes, with the number of writes before them.
                    let mut known = Vec::new();
                    while let Some(step) =
                        steps.next_if(|step| matches!(step, Step::Write(_) | Step::Done(_)))
                    {
                        match step {
                            Step::Write(command) => run.push(Ok(command)),
                            Step::Done(value) => known.push((run.len(), value)),
                            _ => {}
                        }
                    }
                    let mut known = known.into_iter().peekable();
                    let writes = run.len();
                    let outcomes = self.pipeline().run_each(&self.caller, run).await;
                    let outcomes = outcomes.unwrap_or_else(|error| vec![Err(error); writes]);
                    for (before, outcome) in (1..).zip(outcomes) {
                        self.reply(&outcome.map_or_else(Value::from, outcome_value));
                        while let Some((_, value)) = known.next_if(|(place, _)| *place == before) {
                            self.reply(&value);
                        }
                    }
                }
                Step::Read(first) => {
                    let mut run = vec![first];
                    while let Some(Step::Read(read)) = steps.next_if(|step| matches!(step, Step::Read(_))) {
                        run.push(read);
                    }
                    self.answer(run).await?;
                }
                Step::Size => {
                    let size = self.port.size(&self.caller).await;
                    self.reply(&size.map_or_else(Value::from, Value::Integer));
                }
                Step::Hello(protocol, auth) => {
                    if let Some((user, caller)) = auth
                        && let Err(error) = self.log_in(&user, caller).await
                    {
                        self.chosen = self.protocol;
                        self.reply(&error);
                        continue;
                    }
                    self.protocol = protocol;
                    self.reply(&about::hello(protocol, self.id));
                }
                Step::Open => {
                    let open = SessionCommand::Open { name: None, ttl_ms: None };
                    let opened = self.pipeline().run_session(&self.caller, open).await;
                    let session = opened.map(|reply| Value::Integer(reply.session as i64));
                    self.reply(&session.unwrap_or_else(Value::from));
                }
                Step::Reset => {
                    self.protocol = Protocol::default();
                    self.caller = Caller::Anonymous;
                    self.slot.release();
                    self.stream.count_against(self.pipeline().claimant(&self.caller));
                    self.reply(&Value::Simple("RESET"));
                }
                Step::Quit => {
                    self.reply(&Value::OK);
                    return Ok(true);
                }
            }
        }
        // A client on a reserved slot must log in with its first requests.
        Ok(self.is_unwelcome || self.slot.kind == Kind::Reserved && self.caller.token().is_none())
    }

    /// From now on, the client acts for the holder of a token.
    async fn log_in(&mut self, name: &str, caller: Caller) -> Result<(), Value> {
        match self.pipeline().identify(&caller).await {
            Ok(User::Holder { principal, .. }) if [DEFAULT_USER, &principal.name].contains(&name) => {
                self.admit(&caller).inspect_err(|_| self.is_unwelcome = true)?;
                self.caller = caller;
                Ok(())
            }
            Ok(User::Unlimited) => Err(Value::error("this server has no users: connect without a password")),
            Err(error) if *error.kind() != ErrorKind::Unauthenticated => Err(error.into()),
            _ => {
                self.is_unwelcome =
                    self.pipeline().auth_failures().refuse(self.address).await == Afterwards::Close;
                Err(Value::Error("WRONGPASS the password must be a valid token of that user".to_owned()))
            }
        }
    }

    /// Counts the connection against the caller, if there is room for it.
    fn admit(&mut self, caller: &Caller) -> Result<(), Value> {
        let claimant = self.pipeline().claimant(caller).ok_or_else(RequestError::unauthenticated)?;
        if self.slot.kind == Kind::Reserved && !claimant.is_administrator {
            return Err(Value::error(FULL));
        }
        self.slot.hold(claimant).map_err(|exhausted| Value::error(exhausted.describe("busy connections")))?;
        self.stream.count_against(Some(claimant));
        Ok(())
    }

    /// Answers reads from a state that contains all writes that were acknowledged before them.
    async fn answer(&mut self, reads: Vec<Read>) -> io::Result<()> {
        let point = match self.pipeline().read_point(&self.caller, ReadLevel::Linearizable).await {
            Ok(point) => point,
            Err(error) => {
                self.refuse(reads.len(), error);
                return Ok(());
            }
        };
        let mut reads = reads.into_iter().peekable();
        while reads.peek().is_some() {
            let (port, protocol, out) = (self.port, self.protocol, &mut self.out);
            // The result is the revision after which the next read needs a tick.
            let answered = port.pipeline.look_as(&self.caller, |reader, user| {
                while out.len() < MAX_ANSWERS
                    && let Some(read) = reads.peek()
                {
                    let Some(value) = port.value_of(reader, &self.caller, user, read, point)? else {
                        return Ok(Some(reader.revision()));
                    };
                    value.write(protocol, out);
                    reads.next();
                }
                Ok(None)
            });
            match answered {
                Ok(None) => {}
                Ok(Some(revision)) => {
                    if let Err(error) = port.pipeline.await_tick(revision).await {
                        self.refuse(reads.by_ref().count(), error);
                    }
                }
                Err(error) if *error.kind() == ErrorKind::Unauthenticated => {
                    self.refuse(reads.by_ref().count(), error);
                }
                // A row is damaged, and the server stops.
                Err(error) => return Err(io::Error::other(error.detail())),
            }
            if self.out.len() >= MAX_ANSWERS {
                self.send().await?;
            }
        }
        Ok(())
    }
}

/// The password of a user is its token.
fn password(word: &[u8]) -> Caller {
    std::str::from_utf8(word).map_or(Caller::Anonymous, Caller::of_token)
}

/// The reply to a write.
fn outcome_value(outcome: Outcome) -> Value {
    let DeltaResult::Reply(reply) = &outcome.result else {
        return RequestError::of_result(&outcome.result).map_or(Value::Null, Value::from);
    };
    match codec::decode(reply) {
        Ok(Reply::Done {}) => Value::OK,
        Ok(Reply::NotSet {}) => Value::Null,
        Ok(Reply::Previous { previous }) => Value::text_or_null(previous),
        Ok(Reply::Number { value }) => Value::Integer(value),
        Err(error) => Value::Error(format!("UNKNOWN the reply cannot be read: {error}")),
    }
}
