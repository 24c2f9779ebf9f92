//! Handles batches: commands that share a request, and a log entry if they fit into one.
//!
//! Normally, `Quorate-Sequence` is the number of the first command, and a command that is malformed or
//! forbidden rejects the whole batch. If the header lists all numbers, the commands are *independent*:
//! each is handled like a request of its own. The Rust client combines its callers' commands that way.

mod atomic;

use std::collections::BTreeMap;
use std::pin::pin;

use axum::body::{Bytes, HttpBody as _};
use axum::extract::{Extension, Request, State};
use axum::http::HeaderMap;
use quorate_api::batch::{self, Sequences};
use quorate_api::headers;
use quorate_cluster::node::Node;
use quorate_cluster::stages;
use quorate_machine::delta::{Command, DeltaResult, MAX_DELTAS_PER_ENTRY, Outcome};
use quorate_machine::registry::EncodedCommands;
use quorate_machine::{ErasedService, envelope, passes_overload};
use quorate_ports::{Caller, ErrorResponse, input};

use super::copies::{self, Awaited};
use super::fences::Fences;
use super::gateway::{self, CommandHeaders};
use super::items::{self, Item};
use super::{Answer, App, Shared, idempotency, json};
use crate::access::User;
use crate::metrics::SeriesId;
use crate::panics::decoding;
use crate::pipeline::{MAX_SEQUENCE, Rejects, RequestError, Results, find_service, no_outcome, reply_bytes};

/// A batch with a larger body, in bytes, is converted on a blocking thread.
const LARGE: usize = 16 << 10;

/// `POST /v1/batch`
pub(super) async fn post(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Answer {
    let user = app.pipeline.identify(&caller).await?;
    // To parse a large batch takes a good part of the work for which there is no time.
    if request.body().size_hint().lower() > LARGE as u64 {
        app.pipeline.check_wait()?;
    }
    let mut series = SeriesId::default();
    let (answer, stages) = stages::timed(pin!(run(&app, &caller, &user, request, &mut series))).await;
    app.pipeline.metrics().requests.finished(series, "batch", &stages);
    answer
}

/// The headers that number and fence the commands of a batch.
struct Numbers {
    headers: CommandHeaders,
    fences: Fences,
    /// The sequences of independent commands.
    listed: Option<Sequences>,
}

impl Numbers {
    fn read(headers: &HeaderMap) -> Result<Self, ErrorResponse> {
        let text = headers.get(headers::SEQUENCE).and_then(|value| value.to_str().ok());
        // A list contains ranges, even for a single command. A negative number is none.
        let Some(text) = text.filter(|text| text.find('-').is_some_and(|at| at > 0)) else {
            let (headers, fences) = CommandHeaders::read(headers)?;
            return Ok(Self { headers, fences, listed: None });
        };
        let sequences: Option<Sequences> = text.parse().ok();
        let within = |ends: Option<(u64, u64)>| matches!(ends, Some((1.., ..=MAX_SEQUENCE)));
        let Some(sequences) = sequences.filter(|sequences| within(sequences.ends())) else {
            return Err(ErrorResponse::bad_request(format!(
                "Quorate-Sequence is neither a number nor a list of ascending ranges from 1 to \
                 {MAX_SEQUENCE}, such as 5-8,10-10"
            )));
        };
        let number = |name| headers.get(name).map(|value| gateway::parse_number(name, value)).transpose();
        let session = number(headers::SESSION)?.filter(|session| *session > 0);
        let session = session.ok_or_else(|| {
            ErrorResponse::bad_request("a batch with Quorate-Sequence also needs Quorate-Session, at least 1")
        })?;
        let acked = number(headers::ACKED)?.unwrap_or(0);
        let fences = headers.get(headers::FENCE).map(Fences::from_header).transpose()?.unwrap_or_default();
        Ok(Self { headers: CommandHeaders { session, sequence: 0, acked }, fences, listed: Some(sequences) })
    }

    /// Returns the sequence of each of `count` commands.
    fn sequences(&self, count: usize) -> Result<Vec<u64>, ErrorResponse> {
        let CommandHeaders { session, sequence: first, .. } = self.headers;
        match &self.listed {
            Some(listed) if listed.count() == count as u64 => Ok(listed.iter().collect()),
            Some(listed) => Err(ErrorResponse::bad_request(format!(
                "Quorate-Sequence lists {} sequences, but the batch has {count} commands",
                listed.count()
            ))),
            None if session == 0 => Ok(vec![0; count]),
            None if first + count as u64 <= MAX_SEQUENCE + 1 => Ok((first..first + count as u64).collect()),
            None => Err(ErrorResponse::bad_request(
                "the batch would exceed the last sequence of its session; open a new session",
            )),
        }
    }
}

/// The name of an item's service, or the error if the item is malformed.
type Parsed = Result<&'static str, ErrorResponse>;

/// The items of a batch, with their commands in one buffer. Each has an end there, even if it is malformed.
#[derive(Default)]
struct Encoded {
    items: Vec<Parsed>,
    commands: EncodedCommands,
    /// The fences of the items that have their own, by position.
    fences: BTreeMap<usize, Fences>,
}

/// Runs the commands. Sets the `series` for the metrics.
async fn run(app: &App, caller: &Caller, user: &User, request: Request, series: &mut SeriesId) -> Answer {
    if atomic::is_wanted(request.headers())? {
        return Box::pin(atomic::run(app, caller, user, request, series)).await;
    }
    input::check_no_idempotency_key(request.headers())?;
    let has_key = idempotency::is_present(request.headers());
    let numbers = Numbers::read(request.headers())?;
    let rejects = if numbers.listed.is_some() { Rejects::Command } else { Rejects::Batch };
    let copies = copies::read(request.headers())?;
    let body = app.bodies.read(request.into_body()).await?;
    if body.len() <= LARGE && app.node.check_wait().is_err() && would_be_shed(&app.node, &body) {
        app.pipeline.check_wait()?;
    }
    let (node, large, session) = (app.node.clone(), body.len() > LARGE, numbers.headers.session);
    let (items, commands) = gateway::aside(app, large, move || parse(&node, &numbers, &body)).await?;
    // A session already makes a repeat safe, and renewals are safe by themselves.
    if has_key && session == 0 && !commands.iter().all(|it| app.node.state().registry().is_renewal(it)) {
        let remedy = "Add `Quorate-Atomic: true`, send the batch in a session";
        return Err(idempotency::unhonoured("a batch that is not atomic", remedy));
    }
    let shown = (app.options.transcript.on && rejects == Rejects::Command).then(|| commands.clone());
    let services = items.iter().map(|item| item.as_ref().map_or("", |service| *service));
    *series = app.pipeline.metrics().requests.series_of_batch(services);
    let mut awaited = Awaited::begin(app, copies).await?;
    let results = app.pipeline.run(caller, user, commands, rejects).await?;
    awaited.note(results.iter().flatten());
    if rejects == Rejects::Batch && session > 0 {
        check_session(&results)?;
    }
    for (command, result) in shown.iter().flatten().zip(&results) {
        if let Ok(outcome) = result {
            transcribe(app, &envelope::unwrapped(command), outcome);
        }
    }
    let (node, large) = (app.node.clone(), large || reply_bytes(results.iter().flatten()) > LARGE);
    let answers = gateway::aside(app, large, move || to_json(&node, items, results, rejects)).await;
    let answers = answers.and_then(|json| app.responses.admit(json)).map_err(ErrorResponse::unknown)?;
    awaited.respond(|| json(answers)).await
}

/// Whether the first item already shows that a server which sheds load refuses this batch. A single command may
/// pass, and so do renewals.
fn would_be_shed(node: &Node, body: &[u8]) -> bool {
    let mut command = Vec::new();
    let service =
        items::first_of_several(body).and_then(|item| encode_item(node, &item, None, &mut command).ok());
    service.is_some_and(|service| !passes_overload(node.state().registry(), service, &command))
}

/// Returns the items of a batch, and the commands of those that are well-formed.
fn parse(node: &Node, numbers: &Numbers, body: &[u8]) -> Result<(Vec<Parsed>, Vec<Command>), ErrorResponse> {
    let Encoded { items, commands: EncodedCommands { bytes, ends }, fences } =
        encode(node, numbers, text_of(body)?)?;
    let (bytes, mut start, mut commands) = (Bytes::from(bytes), 0, Vec::with_capacity(items.len()));
    for (n, ((item, end), sequence)) in
        items.iter().zip(ends).zip(numbers.sequences(items.len())?).enumerate()
    {
        if let Ok(service) = *item {
            let headers = CommandHeaders { sequence, ..numbers.headers };
            let fences = fences.get(&n).unwrap_or(&numbers.fences);
            commands.push(gateway::command_of(headers, fences, service, bytes.slice(start..end)));
        }
        start = end;
    }
    Ok((items, commands))
}

fn text_of(body: &[u8]) -> Result<&str, ErrorResponse> {
    str::from_utf8(body).map_err(|_| ErrorResponse::bad_request("the batch is not UTF-8"))
}

fn encode(node: &Node, numbers: &Numbers, text: &str) -> Result<Encoded, ErrorResponse> {
    // One pass is enough if all commands are valid and for the same service.
    if let Some(service) = items::first_key(text).and_then(|name| node.state().registry().get(name)) {
        let name = service.name();
        // After a panic, the second pass finds the item.
        if let Ok(Some(commands)) = decoding(name, || service.batch_from_json(text, MAX_DELTAS_PER_ENTRY)) {
            let items = commands.ends.iter().map(|_| Ok(name)).collect();
            return Ok(Encoded { items, commands, fences: BTreeMap::new() });
        }
    }
    let mut encoded = Encoded::default();
    for (n, item) in items::parse(text)?.into_iter().enumerate() {
        if item.is_atomic {
            return Err(ErrorResponse::bad_request(format!(
                "item {n} says that this batch is atomic, but it has no header `Quorate-Atomic: true`: nothing \
                 was done. Send the header, and let a proxy pass it on"
            )));
        }
        let place = numbers.listed.is_none().then_some(n);
        let service = encode_item(node, &item, place, &mut encoded.commands.bytes);
        match item.check_fences(&numbers.fences).and(service) {
            Err(error) if numbers.listed.is_none() => return Err(error),
            parsed => encoded.items.push(parsed),
        }
        encoded.commands.ends.push(encoded.commands.bytes.len());
        if !item.fences.is_empty() {
            encoded.fences.insert(n, item.fences);
        }
    }
    Ok(encoded)
}

/// Appends the command to `out`, and returns the name of its service. An error names the `place`, if any.
fn encode_item(
    node: &Node,
    item: &Item<'_>,
    place: Option<usize>,
    out: &mut Vec<u8>,
) -> Result<&'static str, ErrorResponse> {
    let in_place = |error: RequestError| match place {
        Some(n) => error.in_item(n),
        None => error,
    };
    let service = find_service(node, &item.service).map_err(in_place)?;
    let encode = || service.command_from_tagged_json(item.command.get(), out);
    let encoded = decoding(service.name(), encode).map_err(|panicked| in_place(panicked.into()))?;
    encoded.map_err(|error| item.misplaced_field().unwrap_or(error)).map_err(|error| match place {
        Some(n) => gateway::bad(&format!("item {n}: {}", item.service), error),
        None => gateway::bad(service.name(), error),
    })?;
    Ok(service.name())
}

/// Fails if the session has refused every command for the same reason.
fn check_session(results: &Results) -> Result<(), RequestError> {
    use DeltaResult::{SequenceAcked, SequenceReused, SessionExpired, SessionFull};
    let mut results = results.iter().flatten().map(|outcome| &outcome.result);
    let common = results.next().filter(|first| {
        matches!(first, SessionExpired | SequenceReused | SequenceAcked | SessionFull)
            && results.all(|other| other == *first)
    });
    common.and_then(RequestError::of_result).map_or(Ok(()), Err)
}

/// Writes the answers as a JSON array. An answer is the reply, or `{"refused":{…}}`.
fn to_json(
    node: &Node,
    items: Vec<Parsed>,
    results: Results,
    rejects: Rejects,
) -> Result<Vec<u8>, ErrorResponse> {
    let (mut out, mut results) = (Vec::with_capacity(items.len() * 64), results.into_iter());
    let mut last: Option<(&str, &dyn ErasedService)> = None;
    out.push(b'[');
    for item in items {
        if out.len() > 1 {
            out.push(b',');
        }
        let start = out.len();
        let refusal = item.and_then(|name| {
            let service = match last {
                // Most batches use one service, whose name is then the same `&'static str`.
                Some((same, service)) if std::ptr::eq(same, name) => service,
                _ => &**find_service(node, name)?,
            };
            last = Some((name, service));
            let outcome = results.next().unwrap_or_else(|| Err(no_outcome()))?;
            match RequestError::of_result(&outcome.result) {
                None => gateway::push_outcome(service, &outcome, &mut out).map(|()| None),
                Some(refusal) => Ok(Some(ErrorResponse::from(refusal))),
            }
        });
        let refused = match (refusal, rejects) {
            (Ok(None), _) => continue,
            (Ok(Some(problem)) | Err(problem), Rejects::Command) => problem.into_item(),
            (Ok(Some(refusal)), Rejects::Batch) => refusal.body().clone(),
            (Err(error), Rejects::Batch) => return Err(error),
        };
        // The reply may be half written.
        out.truncate(start);
        // Writing to a Vec cannot fail.
        let _ = serde_json::to_writer(&mut out, &batch::Outcome::Refused { refused });
    }
    out.push(b']');
    Ok(out)
}

/// Prints a command to the transcript, if it has a reply.
fn transcribe(app: &App, command: &Command, outcome: &Outcome) {
    let registry = app.node.state().registry();
    let mut reply = Vec::new();
    let written = registry
        .get(&command.service)
        .is_some_and(|service| gateway::push_outcome(&**service, outcome, &mut reply).is_ok());
    if written {
        let Command { session, sequence, acked, .. } = *command;
        gateway::transcribe(app, CommandHeaders { session, sequence, acked }, &reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_sequences_needs_a_session() {
        let read = |sequence: &str, session: &str| {
            let pairs = [(headers::SEQUENCE, sequence), (headers::SESSION, session)];
            let headers = pairs.into_iter().filter(|(_, value)| !value.is_empty());
            let headers = headers.map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap()));
            Numbers::read(&HeaderMap::from_iter(headers)).map(|read| read.listed.map(|list| list.count()))
        };
        assert_eq!(read("5-8,10-10", "4").unwrap(), Some(5));
        // A plain number is that of the first command.
        assert_eq!((read("5", "4").unwrap(), read("", "").unwrap()), (None, None));
        assert!(read("-5", "4").is_err());
        for (sequence, session) in [("5-8", ""), ("5-8", "0"), ("5-8", "x"), ("0-8", "4"), ("8-5", "4")] {
            assert!(read(sequence, session).is_err(), "{sequence} in {session}");
        }
        assert!(read("1-9007199254740991", "4").is_ok() && read("1-9007199254740992", "4").is_err());
    }
}
