//! The text port (`--text-listen`): each request is a line, and so is each answer. So `nc` can be
//! the client.
//!
//! ```text
//! <C1, S1, 8, add 5, request>      ->  <C1, S1, 8, 12, reply>       counter "default"
//! <C1, S1, 9, hello, request>      ->  <C1, S1, 9, hello, reply>    register "default"
//! <LFD1, S1, 3, heartbeat>         ->  <LFD1, S1, 3, heartbeat>
//! <C1, client>                     ->  <C1, active, S1;S2;S3, ready>
//! ```
//!
//! [`quorate_ports::line`] reads the messages, and [`command`] parses the body of a request. Any other
//! line ends the connection, because the client may speak another protocol.
//!
//! The client's name identifies its session, and the number is the sequence in it. So a client can
//! repeat a line at any server: the command is applied once, and the answer is the same. The
//! replies to the last 1,024 numbers are kept.
//!
//! The answer to a command that was not applied is `<C1, S1, 8, REASON, refused>`. If it may have
//! been applied, it is `<C1, S1, 8, REASON, unknown>`.

mod command;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod primary;

use std::collections::HashMap;
use std::io;
use std::pin::pin;
use std::sync::Arc;

use parking_lot::Mutex;
use quorate_cluster::error::Attempt;
use quorate_cluster::node::Node;
use quorate_cluster::stages;
use quorate_machine::delta::{Command, DeltaResult};
use quorate_machine::number::whole;
use quorate_machine::{SessionCommand, secrets};
use quorate_ports::line::{Input, MAX_LINE, Message, Offer, Reader, Request, refusal};
use quorate_ports::pipelined::{BLOCKS_OF_PORT, OVERFLOW, Pipelined};
use quorate_ports::shares::{Claimant, Quota};
use quorate_ports::slots::{Acceptor, ConnectionSlot, InFlight, Limits, Slots};
use quorate_ports::stream::Stream;
use quorate_ports::transcript::Transcript;
use quorate_ports::{Caller, hang_up, hang_up_stream};
use tokio::io::BufReader;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use self::command::TextCommand;
use self::primary::Finder;
use crate::panics::decoding;
use crate::pipeline::{
    MAX_SEQUENCE, Pipeline, Rejects, RequestError, check_session_name, find_service, only, push_reply,
};

/// The server keeps the replies to this many of a client's latest numbers.
const KEPT: u64 = 1024;
/// The maximum. It is lower if the system allows few open files. An idle connection is closed after
/// the time limit, or earlier if another client needs its slot.
const LIMITS: Limits = Limits { port: "text", slots: 256, spare: 0, silence: 600, stall: 20 };
/// How many quarters of the clients' connections this port gets.
const QUARTERS: usize = 1;
const FULL: &str =
    "all text connections of this server are in use, and each has a request in progress: retry later";
const IDLE: &str = "this connection was idle for too long, or another client needs its place: connect again";
/// Maximum number of names in the cache of sessions. If it is full, it is cleared.
const MAX_NAMES: usize = 4096;

/// The state that all connections share.
pub(crate) struct TextPort {
    pipeline: Pipeline,
    /// Who all clients are: the protocol has no tokens.
    caller: Caller,
    transcript: Transcript,
    /// The memory for lines that wait behind unread answers.
    backlogs: Arc<Quota>,
    /// A cache of the sessions by the clients' names.
    sessions: Mutex<HashMap<String, u64>>,
    finder: Finder,
}

/// Why a request has no reply.
struct Failed {
    why: String,
    maybe_applied: bool,
    /// The URL of the primary, if the client should send the request there.
    primary: Option<String>,
}

impl Failed {
    fn refused(why: impl Into<String>) -> Self {
        Self { why: why.into(), maybe_applied: false, primary: None }
    }
}

impl From<RequestError> for Failed {
    fn from(error: RequestError) -> Self {
        Self {
            why: error.detail().to_owned(),
            maybe_applied: error.attempt() == Attempt::Unknown,
            primary: error.primary().map(str::to_owned),
        }
    }
}

impl TextPort {
    pub(crate) fn new(pipeline: Pipeline, caller: Caller, transcript: Transcript) -> Self {
        Self {
            finder: Finder::new(pipeline.node()),
            backlogs: Quota::new(pipeline.node().state().memory().scale(BLOCKS_OF_PORT)),
            pipeline,
            caller,
            transcript,
            sessions: Mutex::default(),
        }
    }

    fn node(&self) -> &Node {
        self.pipeline.node()
    }

    /// Serves connections until `stop` becomes true.
    pub(crate) async fn serve(self, listener: TcpListener, stop: watch::Receiver<bool>) {
        let (port, slots) = (Arc::new(self), Slots::new(LIMITS.within(QUARTERS)));
        let full = port.anonymous_refusal(FULL) + "\n";
        let reject = move |stream| hang_up(stream, full.as_bytes());
        let mut acceptor = Acceptor::new(&slots, &listener, &reject);
        let accepting = async {
            loop {
                let (stream, free) = acceptor.next().await;
                let (port, mut stop) = (Arc::clone(&port), stop.clone());
                slots.open_gently(free, |slot| {
                    tokio::spawn(async move {
                        tokio::select! {
                            _ = stop.wait_for(|stop| *stop) => {}
                            ended = port.talk(stream, slot) => {
                                if let Err(error) = ended {
                                    tracing::debug!(%error, "text connection failed");
                                }
                            }
                        }
                    });
                });
            }
        };
        let mut ended = stop.clone();
        tokio::select! {
            _ = ended.wait_for(|stop| *stop) => {}
            () = accepting => {}
            never = port.pipeline.follow_revocations(|| slots.tokens(), |ended| slots.end_held_by(ended)) => {
                match never {}
            }
        }
    }

    async fn talk(&self, stream: TcpStream, slot: ConnectionSlot) -> io::Result<()> {
        let (stall, slot) = (Arc::clone(&slot.activity.stall), Arc::new(slot));
        let stream = Stream::plain(stream, Arc::clone(&stall));
        // All clients are one principal, so it needs neither a share nor a reserve.
        let claimant = Claimant { token: self.caller.token(), ..Claimant::default() };
        slot.hold(claimant).map_err(|exhausted| io::Error::other(exhausted.describe("connections")))?;
        let stream = Pipelined::new(stream, stall, Arc::clone(&self.backlogs), Some(claimant));
        let mut reader = BufReader::with_capacity(MAX_LINE, stream);
        let last_word = tokio::select! {
            biased;
            () = slot.asked_to_end() => Some(self.reason_to_end()),
            ended = self.answer_lines(&mut reader, &slot) => ended?,
        };
        // Free the slot first: the last message may take a while.
        drop(slot);
        let last_word = last_word.map(|why| self.anonymous_refusal(&why) + "\n");
        hang_up_stream(reader.into_inner().into_stream(), last_word.unwrap_or_default().into_bytes());
        Ok(())
    }

    /// Answers lines until the connection ends. Returns the reason, if the client has yet to learn it.
    async fn answer_lines(
        &self,
        reader: &mut BufReader<Pipelined>,
        slot: &Arc<ConnectionSlot>,
    ) -> io::Result<Option<String>> {
        let mut messages = Reader::default();
        loop {
            let next = match messages.next(reader).await {
                Err(error) if error.kind() == OVERFLOW => {
                    // The socket may still be full of answers, so this one has to wait for room.
                    let answer = self.anonymous_refusal(&error.to_string()) + "\n";
                    return reader.get_mut().send(answer.as_bytes()).await.map(|()| None);
                }
                next => next?,
            };
            // While this exists, the connection cannot be closed to make room for another one.
            let Some(_in_flight) = InFlight::begin(slot) else { return Ok(Some(IDLE.to_owned())) };
            let texts = match next {
                Input::Texts(texts) => texts,
                Input::Foreign => return Ok(Some(self.wrong_protocol())),
                Input::Unreadable(why) => return Ok(Some(format!("{why}. The connection is closed"))),
                Input::End => return Ok(None),
            };
            for text in texts {
                let Some(answer) = self.answer(text).await else { return Ok(Some(self.wrong_protocol())) };
                reader.get_mut().send((answer + "\n").as_bytes()).await?;
            }
        }
    }

    /// Why the port has asked a connection to end.
    fn reason_to_end(&self) -> String {
        match self.pipeline.claimant(&self.caller) {
            Some(_) => IDLE.to_owned(),
            None => RequestError::unauthenticated().detail().to_owned(),
        }
    }

    /// The reason for a client that speaks another protocol, such as HTTP. The server then closes
    /// the connection, because the client's next data could look like a request.
    fn wrong_protocol(&self) -> String {
        let own = self.node().name();
        format!(
            "this is not a request: a request is <client, {own}, number, body, request>, and a heartbeat \
             <name, {own}, number, heartbeat>. <name, client> asks for the servers. The connection is closed"
        )
    }

    /// A refusal without the client's name and number, for a line that does not contain them.
    fn anonymous_refusal(&self, why: &str) -> String {
        refusal("-", self.node().name(), why)
    }

    /// Returns the answer to `text`, or `None` if it is not a message.
    async fn answer(&self, text: &str) -> Option<String> {
        let own = self.node().name();
        let request = match Message::parse(text)? {
            Message::Request(request) => request,
            Message::Heartbeat { from, server } => {
                check_session_name(from).ok()?;
                return Some(match server == own {
                    true => quorate_text::trim(text).to_owned(),
                    false => self.anonymous_refusal(&format!("this server is {own}, not {server}")),
                });
            }
            Message::Hello(client) => {
                return Some(match self.offer().await {
                    Ok(offer) => offer.answer(client, own),
                    Err(error) => refusal(client, own, error.detail()),
                });
            }
        };
        let Request { client, number, .. } = request;
        Some(match self.carry_out(&request).await {
            Ok(reply) => format!("<{client}, {own}, {number}, {reply}, reply>"),
            Err(Failed { mut why, maybe_applied, primary }) => {
                if let Some(url) = primary {
                    let primary = self.finder.describe(&url).await.unwrap_or(url);
                    why = format!("{why} (the primary is {primary})");
                }
                // An answer is one line.
                let why = why.replace(['\r', '\n'], " ");
                let outcome = if maybe_applied { "unknown" } else { "refused" };
                secrets::redact(&format!("<{client}, {own}, {number}, {why}, {outcome}>")).into_owned()
            }
        })
    }

    /// Finds out which servers clients can use. As for `GET /v1/cluster`, any valid token may ask.
    async fn offer(&self) -> Result<Offer, RequestError> {
        self.pipeline.identify(&self.caller).await?;
        let status = self.node().cluster_status().await?;
        let ready = status.members.into_iter().filter(|member| member.ready() && !member.info.witness);
        let ready = ready.map(|member| member.info.name).collect();
        Ok(Offer { is_passive: status.settings.passive(), primary: status.primary, ready })
    }

    async fn carry_out(&self, request: &Request<'_>) -> Result<String, Failed> {
        let &Request { client, server, number, body } = request;
        let own = self.node().name();
        if server != own {
            return Err(Failed::refused(format!("this server is {own}")));
        }
        check_session_name(client).map_err(Failed::refused)?;
        let Some(sequence) = whole(number).filter(|number| (1..=MAX_SEQUENCE).contains(number)) else {
            return Err(Failed::refused(format!("a number is from 1 to {MAX_SEQUENCE}")));
        };
        let parsed = TextCommand::parse(body).map_err(Failed::refused)?;
        let requests = &self.pipeline.metrics().requests;
        let series = requests.series("text", parsed.service());
        let (reply, stages) = stages::timed(pin!(self.run(request, sequence, parsed))).await;
        requests.finished(series, "", &stages);
        reply
    }

    /// Runs the command of a valid request, and returns the value after it.
    async fn run(&self, request: &Request<'_>, sequence: u64, parsed: TextCommand) -> Result<String, Failed> {
        let (&Request { client, number, .. }, own) = (request, self.node().name());
        let service = find_service(self.node(), parsed.service())?;
        // An embedding program may register its own `counter` or `register` with another encoding.
        // So pass the command as JSON, and let the service encode it.
        let tagged = serde_json::to_string(&parsed).map_err(|error| Failed::refused(error.to_string()))?;
        let mut encoded = Vec::new();
        let checked = decoding(service.name(), || service.command_from_tagged_json(&tagged, &mut encoded));
        let checked = checked.map_err(RequestError::from)?;
        checked.map_err(|error| Failed::refused(error.to_string()))?;
        // If this fails, the client's command was not proposed, so it was certainly not applied.
        let session = self.session(client).await.map_err(RequestError::not_applied)?;
        let acked = sequence.saturating_sub(KEPT);
        let command = Command { session, sequence, acked, ..Command::sessionless(service.name(), encoded) };
        let user = self.pipeline.identify(&self.caller).await?;
        let outcome = only(self.pipeline.run(&self.caller, &user, vec![command], Rejects::Command).await?)?;
        let DeltaResult::Reply(reply) = &outcome.result else {
            let expired = outcome.result == DeltaResult::SessionExpired;
            if expired {
                self.sessions.lock().remove(client);
            }
            let why = match &outcome.result {
                DeltaResult::SequenceAcked => format!(
                    "the number is {KEPT} or more below the highest that {client} has used: go on above that"
                ),
                // The client of this port cannot acknowledge replies, and only a full cluster asks for that.
                DeltaResult::SessionFull => {
                    "the cluster is too full to store another reply: delete data, or add memory or disk space"
                        .to_owned()
                }
                other => {
                    RequestError::of_result(other).map_or_else(String::new, |error| error.detail().to_owned())
                }
            };
            // The command may have been applied under the expired session.
            return Err(Failed { maybe_applied: expired, ..Failed::refused(why) });
        };
        let mut json = Vec::new();
        push_reply(&**service, reply, &mut json)?;
        self.transcript.processed(own, &json, || format!("<{client}, {own}, {number}, request>"));
        parsed
            .value_after(&json)
            .map_err(|error| Failed { maybe_applied: true, ..Failed::refused(error.to_string()) })
    }

    /// Returns the id of the session with the client's name. Opens the session if it does not
    /// exist.
    async fn session(&self, client: &str) -> Result<u64, RequestError> {
        if let Some(id) = self.sessions.lock().get(client) {
            return Ok(*id);
        }
        let open = SessionCommand::OpenShared { name: client.to_owned() };
        let id = self.pipeline.run_session(&self.caller, open).await?.session;
        let mut sessions = self.sessions.lock();
        if sessions.len() >= MAX_NAMES {
            sessions.clear();
        }
        sessions.insert(client.to_owned(), id);
        Ok(id)
    }
}
