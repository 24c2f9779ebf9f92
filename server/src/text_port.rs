//! The text port (`--text-listen`): each request is a line, and so is each answer. So `nc` can be
//! the client.
//!
//! ```text
//! <C1, S1, 8, add 5, request>      ->  <C1, S1, 8, 12, reply>       counter "default"
//! <C1, S1, 9, hello, request>      ->  <C1, S1, 9, hello, reply>    register "default"
//! <LFD1, S1, 3, heartbeat>         ->  <LFD1, S1, 3, heartbeat>
//! ```
//!
//! [`command`] parses the body of a request. A line that is neither a request nor a heartbeat ends
//! the connection, because the client may speak another protocol.
//!
//! The client's name identifies its session, and the number is the sequence in it. So a client can
//! repeat a line at any server: the command is applied once, and the answer is the same. The
//! replies to the last 1,024 numbers are kept.
//!
//! The answer to a command that was not applied is `<C1, S1, 8, REASON, refused>`. If it may have
//! been applied, it is `<C1, S1, 8, REASON, unknown>`.

mod command;

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quorate_cluster::error::Attempt;
use quorate_cluster::node::Node;
use quorate_machine::delta::{Command, DeltaResult};
use quorate_machine::number::whole;
use quorate_machine::{SessionCommand, TTL_BOUNDS, secrets};
use quorate_ports::pipelined::{BLOCKS_OF_PORT, MARK, OVERFLOW, Pipelined, is_utf16};
use quorate_ports::shares::{Claimant, Quota};
use quorate_ports::slots::{Acceptor, ConnectionSlot, InFlight, Limits, Slots};
use quorate_ports::stream::Stream;
use quorate_ports::transcript::Transcript;
use quorate_ports::{Caller, hang_up, hang_up_stream};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use self::command::TextCommand;
use crate::pipeline::{MAX_SEQUENCE, Pipeline, RequestError, check_session_name, find_service, push_reply};

/// Maximum number of bytes in a line, line end included.
const MAX_LINE: usize = 4096;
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
const UTF16: &str =
    "this is not a request: the line is in UTF-16. Send it as UTF-8. The connection is closed";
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
    /// A cache of the sessions' ids by the clients' names.
    sessions: Mutex<HashMap<String, u64>>,
}

/// The fields of a request.
#[derive(Debug, PartialEq, Eq)]
struct Request<'a> {
    client: &'a str,
    server: &'a str,
    number: &'a str,
    body: &'a str,
}

/// A line from a client.
#[derive(Debug, PartialEq, Eq)]
enum Line<'a> {
    Request(Request<'a>),
    /// A heartbeat for the server with this name.
    Heartbeat(&'a str),
    /// Neither a request nor a heartbeat.
    Other,
}

impl<'a> Line<'a> {
    fn parse(line: &'a str) -> Self {
        let parsed = || {
            let inner = quorate_text::trim(line).strip_prefix('<')?;
            if let Some(fields) = inner.strip_suffix(", heartbeat>") {
                let mut fields = fields.splitn(3, ',');
                let (from, server, number) = (fields.next()?, fields.next()?, fields.next()?);
                let good = check_session_name(from.trim()).is_ok() && whole(number.trim()).is_some();
                return good.then(|| Self::Heartbeat(server.trim()));
            }
            let mut fields = inner.strip_suffix(", request>")?.splitn(4, ',');
            let mut next = || fields.next();
            let (client, server, number, body) = (next()?.trim(), next()?.trim(), next()?.trim(), next()?);
            Some(Self::Request(Request {
                client,
                server,
                number,
                body: body.strip_prefix(' ').unwrap_or(body),
            }))
        };
        parsed().unwrap_or(Self::Other)
    }
}

/// Why a request has no reply.
struct Failed {
    why: String,
    maybe_applied: bool,
}

impl Failed {
    fn refused(why: impl Into<String>) -> Self {
        Self { why: why.into(), maybe_applied: false }
    }
}

impl From<RequestError> for Failed {
    fn from(error: RequestError) -> Self {
        Self { why: error.detail_with_primary(), maybe_applied: error.attempt() == Attempt::Unknown }
    }
}

impl TextPort {
    pub(crate) fn new(pipeline: Pipeline, caller: Caller, transcript: Transcript) -> Self {
        Self {
            pipeline,
            caller,
            transcript,
            backlogs: Quota::new(BLOCKS_OF_PORT),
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
        let mut line = Vec::with_capacity(256);
        let why = loop {
            let next = match read_line(reader, &mut line).await {
                Err(error) if error.kind() == OVERFLOW => {
                    // The socket may still be full of answers, so this one has to wait for room.
                    let answer = self.anonymous_refusal(&error.to_string()) + "\n";
                    return reader.get_mut().send(answer.as_bytes()).await.map(|()| None);
                }
                next => next?,
            };
            // While this exists, the connection cannot be closed to make room for another one.
            let Some(_in_flight) = InFlight::begin(slot) else { break IDLE.to_owned() };
            let answer = match (next, std::str::from_utf8(&line)) {
                (Next::End, _) => return Ok(None),
                (Next::Foreign, _) => break self.wrong_protocol(),
                (Next::Utf16, _) => break UTF16.to_owned(),
                (Next::TooLong, _) => {
                    break format!("a line has at most {MAX_LINE} bytes. The connection is closed");
                }
                (Next::Line, Err(_)) => break "the line is not UTF-8. The connection is closed".to_owned(),
                (Next::Line, Ok(text)) if quorate_text::trim(text).is_empty() => continue,
                (Next::Line, Ok(text)) => match self.answer(text).await {
                    Some(answer) => answer,
                    None => break self.wrong_protocol(),
                },
            };
            reader.get_mut().send((answer + "\n").as_bytes()).await?;
        };
        Ok(Some(why))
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
             <name, {own}, number, heartbeat>. The connection is closed"
        )
    }

    /// A refusal without the client's name and number, for a line that does not contain them.
    fn anonymous_refusal(&self, why: &str) -> String {
        format!("<-, {}, 0, {}, refused>", self.node().name(), secrets::redact(why))
    }

    /// Returns the answer to a line, or `None` if it is neither a request nor a heartbeat.
    async fn answer(&self, line: &str) -> Option<String> {
        let own = self.node().name();
        let request = match Line::parse(line) {
            Line::Heartbeat(server) if server == own => return Some(quorate_text::trim(line).to_owned()),
            Line::Heartbeat(server) => {
                return Some(self.anonymous_refusal(&format!("this server is {own}, not {server}")));
            }
            Line::Request(request) => request,
            Line::Other => return None,
        };
        let Request { client, number, .. } = request;
        Some(match self.carry_out(&request).await {
            Ok(reply) => format!("<{client}, {own}, {number}, {reply}, reply>"),
            Err(Failed { why, maybe_applied }) => {
                // An answer is one line.
                let why = why.replace(['\r', '\n'], " ");
                let outcome = if maybe_applied { "unknown" } else { "refused" };
                secrets::redact(&format!("<{client}, {own}, {number}, {why}, {outcome}>")).into_owned()
            }
        })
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
        let service = find_service(self.node(), parsed.service())?;
        // An embedding program may register its own `counter` or `register` with another encoding.
        // So pass the command as JSON, and let the service encode it.
        let tagged = serde_json::to_string(&parsed).map_err(|error| Failed::refused(error.to_string()))?;
        let mut encoded = Vec::new();
        let checked = service.command_from_tagged_json(&tagged, &mut encoded);
        checked.map_err(|error| Failed::refused(error.to_string()))?;
        let session = self.session(client).await?;
        let acked = sequence.saturating_sub(KEPT);
        let command = Command { session, sequence, acked, ..Command::sessionless(service.name(), encoded) };
        let outcome = self.pipeline.run(&self.caller, command).await?;
        let DeltaResult::Reply(reply) = &outcome.result else {
            let expired = outcome.result == DeltaResult::SessionExpired;
            if expired {
                self.sessions().remove(client);
            }
            let why = match &outcome.result {
                DeltaResult::SequenceAcked => format!(
                    "the number is {KEPT} or more below the highest that {client} has used: go on above that"
                ),
                other => {
                    RequestError::of_result(other).map_or_else(String::new, |error| error.detail().to_owned())
                }
            };
            // The command may have been applied under the expired session.
            return Err(Failed { why, maybe_applied: expired });
        };
        let mut json = Vec::new();
        push_reply(&**service, reply, &mut json)?;
        self.transcript.processed(own, &json, || format!("<{client}, {own}, {number}, {body}, request>"));
        parsed.value_after(&json).map_err(|error| Failed { why: error.to_string(), maybe_applied: true })
    }

    /// Returns the id of the session with the client's name. Opens the session if it does not
    /// exist.
    async fn session(&self, client: &str) -> Result<u64, Failed> {
        if let Some(session) = self.sessions().get(client) {
            return Ok(*session);
        }
        let open = SessionCommand::Open { name: Some(client.to_owned()), ttl_ms: Some(TTL_BOUNDS.1) };
        // If this fails, the client's command was not proposed, so it was certainly not applied.
        let opened = self.pipeline.run_session(&self.caller, open).await;
        let session = opened.map_err(|error| Failed { maybe_applied: false, ..error.into() })?.session;
        let mut sessions = self.sessions();
        if sessions.len() >= MAX_NAMES {
            sessions.clear();
        }
        sessions.insert(client.to_owned(), session);
        Ok(session)
    }

    fn sessions(&self) -> MutexGuard<'_, HashMap<String, u64>> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The next input on a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Next {
    /// A line, or the rest of the input at its end.
    Line,
    /// Input of another protocol: it does not begin with `<`.
    Foreign,
    /// Text in UTF-16.
    Utf16,
    /// A line with more than [`MAX_LINE`] bytes.
    TooLong,
    /// The client has closed the connection.
    End,
}

/// Reads the next line. Returns at once, without waiting for the line's end, if the line is too
/// long or does not begin with `<`.
async fn read_line(reader: &mut (impl AsyncBufRead + Unpin), line: &mut Vec<u8>) -> io::Result<Next> {
    line.clear();
    let mut begun = false;
    loop {
        let bytes = reader.fill_buf().await?;
        if bytes.is_empty() {
            return Ok(if line.is_empty() { Next::End } else { Next::Line });
        }
        let end = bytes.iter().position(|byte| *byte == b'\n');
        let taken = end.map_or(bytes.len(), |end| end + 1);
        if line.is_empty() && is_utf16(bytes) {
            return Ok(Next::Utf16);
        }
        // The bytes of a byte order mark can arrive one by one.
        let is_content = |byte: &&u8| !byte.is_ascii_whitespace() && !MARK.contains(byte);
        if !begun && let Some(first) = bytes[..taken].iter().find(is_content) {
            if *first != b'<' {
                return Ok(Next::Foreign);
            }
            begun = true;
        }
        if line.len() + taken > MAX_LINE {
            return Ok(Next::TooLong);
        }
        line.extend_from_slice(&bytes[..taken]);
        reader.consume(taken);
        if end.is_some() {
            return Ok(Next::Line);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::AsyncWriteExt as _;
    use tokio::time::timeout;

    use super::*;

    fn request<'a>(client: &'a str, server: &'a str, number: &'a str, body: &'a str) -> Line<'a> {
        Line::Request(Request { client, server, number, body })
    }

    #[test]
    fn the_body_of_a_request_may_contain_commas() {
        assert_eq!(Line::parse("<C1, S1, 8, add 5, request>"), request("C1", "S1", "8", "add 5"));
        assert_eq!(Line::parse("<C1,S1,8,add 5, request>\r\n"), request("C1", "S1", "8", "add 5"));
        assert_eq!(
            Line::parse("<C1, S1, 8, a, b, request>, <c>, request>"),
            request("C1", "S1", "8", "a, b, request>, <c>")
        );
        assert_eq!(Line::parse("<C1, S1, 8, , request>"), request("C1", "S1", "8", ""));
        assert_eq!(Line::parse("<C1, S1, eight, x, request>"), request("C1", "S1", "eight", "x"));
        assert_eq!(Line::parse("<LFD1, S1, 8, heartbeat>"), Line::Heartbeat("S1"));
        assert_eq!(Line::parse("<my monitor, S1, 8, heartbeat>"), Line::Heartbeat("S1"));
        for other in [
            "",
            "hello",
            "<>",
            "<C1, S1, 8, request>",
            "<C1, S1, 8, x, reply>",
            "<C1, S1, 8, x, Request>",
            "<C1, S1, 8, x, request> more",
            "<LFD1, S1, heartbeat>",
            "<LFD1, S1, +8, heartbeat>",
            "<LFD1, S1, 8, 9, heartbeat>",
            "<, S1, 8, heartbeat>",
        ] {
            assert_eq!(Line::parse(other), Line::Other, "{other:?}");
        }
    }

    #[tokio::test]
    async fn a_line_that_is_too_long_is_detected_before_its_end() {
        let text = format!("<short\n<{}\n<{}", "x".repeat(MAX_LINE - 2), "y".repeat(MAX_LINE));
        let (near, mut far) = tokio::io::duplex(3 * MAX_LINE);
        // The client keeps the connection open, and does not end the last line.
        far.write_all(text.as_bytes()).await.unwrap();
        let (mut reader, mut line) = (BufReader::with_capacity(100, near), Vec::new());
        for (expected, length) in [(Next::Line, 7), (Next::Line, MAX_LINE), (Next::TooLong, MAX_LINE)] {
            let next = timeout(Duration::from_secs(20), read_line(&mut reader, &mut line)).await;
            assert_eq!(next.expect("it returns at once").unwrap(), expected);
            assert!(line.len() <= length, "{}", line.len());
        }
    }

    #[tokio::test]
    async fn another_protocol_is_detected_at_its_first_byte() {
        for foreign in ["GET / HTTP/1.1\r\n", "\x16\x03\x01", " \r\n\tx", "\0", "\u{feff}x", "hello"] {
            // The client sends no more, and waits for an answer.
            let (near, mut far) = tokio::io::duplex(64);
            far.write_all(foreign.as_bytes()).await.unwrap();
            let (mut reader, mut line) = (BufReader::new(near), Vec::new());
            let next = async {
                loop {
                    match read_line(&mut reader, &mut line).await.unwrap() {
                        Next::Line if line.trim_ascii().is_empty() => {}
                        next => return next,
                    }
                }
            };
            let next = timeout(Duration::from_secs(20), next).await;
            assert_eq!(next.expect("it returns at once"), Next::Foreign, "{foreign:?}");
        }
    }
}
