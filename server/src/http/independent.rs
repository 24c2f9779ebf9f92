//! Batches of independent commands. `Quorate-Sequence` lists the sequence of each command, and each
//! is handled like a request of its own: if one is malformed, or a hook refuses it, the others are
//! still executed. The Rust client sends such a batch for commands that its callers send at the same
//! time.

use std::pin::pin;

use axum::body::Bytes;
use axum::extract::{Extension, Request, State};
use axum::http::HeaderMap;
use quorate_api::batch::{self, Sequences};
use quorate_api::headers;
use quorate_cluster::node::Node;
use quorate_cluster::stages;
use quorate_machine::delta::{Command, Outcome};
use quorate_machine::registry::EncodedCommands;
use quorate_ports::{Caller, ErrorResponse};

use super::body::Bodies;
use super::copies::{self, Awaited};
use super::gateway::{self, CommandHeaders, LARGE};
use super::items::{self, Item};
use super::{Answer, App, Shared, json};
use crate::access::User;
use crate::metrics::SeriesId;
use crate::pipeline::{MAX_SEQUENCE, Rejects, RequestError, Results, find_service, no_outcome};

/// `POST /v1/batch`, also for other batches.
pub(super) async fn batch(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Answer {
    let user = match app.pipeline.identify(&caller).await {
        Ok(user) => user,
        Err(error) => return Err(Bodies::refuse(request.into_body(), error.into())),
    };
    let mut series = SeriesId::default();
    let (answer, stages) = match Numbers::read(request.headers())? {
        Some(numbers) => stages::timed(pin!(run(&app, &caller, &user, numbers, request, &mut series))).await,
        None => stages::timed(pin!(gateway::batch(&app, &caller, &user, request, &mut series))).await,
    };
    app.pipeline.metrics().requests.finished(series, "batch", &stages);
    answer
}

/// The headers of a batch of independent commands.
struct Numbers {
    session: u64,
    acked: u64,
    sequences: Sequences,
    fence: Option<u64>,
}

impl Numbers {
    /// Reads the headers. Returns `None` if `Quorate-Sequence` is not a list.
    fn read(headers: &HeaderMap) -> Result<Option<Self>, ErrorResponse> {
        let text = headers.get(headers::SEQUENCE).and_then(|value| value.to_str().ok());
        // A list contains ranges, even for a single command. A negative number is none.
        let Some(text) = text.filter(|text| text.find('-').is_some_and(|at| at > 0)) else {
            return Ok(None);
        };
        let sequences: Option<Sequences> = text.parse().ok();
        let within = |ends: Option<(u64, u64)>| matches!(ends, Some((1.., ..=MAX_SEQUENCE)));
        let Some(sequences) = sequences.filter(|sequences| within(sequences.ends())) else {
            return Err(ErrorResponse::bad_request(format!(
                "Quorate-Sequence is neither a number nor a list of ascending ranges from 1 to \
                 {MAX_SEQUENCE}, such as 5-8,10-10"
            )));
        };
        let session = gateway::number(headers, headers::SESSION)?.filter(|session| *session > 0);
        let session = session.ok_or_else(|| {
            ErrorResponse::bad_request("a batch with Quorate-Sequence also needs Quorate-Session, at least 1")
        })?;
        let acked = gateway::number(headers, headers::ACKED)?.unwrap_or(0);
        let fence = gateway::number(headers, headers::FENCE)?;
        Ok(Some(Self { session, acked, sequences, fence }))
    }
}

/// The name of an item's service, or the error if the item is malformed.
type Parsed = Result<&'static str, ErrorResponse>;

/// Runs the commands in one log entry. Each gets its own answer. Sets the `series` for the metrics.
async fn run(
    app: &App,
    caller: &Caller,
    user: &User,
    numbers: Numbers,
    request: Request,
    series: &mut SeriesId,
) -> Answer {
    let copies = copies::read(request.headers())?;
    let body = app.bodies.read(request.into_body()).await?;
    let large = body.len() > LARGE;
    let node = app.node.clone();
    let (items, commands) = gateway::aside(app, large, move || parse(&node, &numbers, &body)).await?;
    let shown = app.options.transcript.on.then(|| commands.clone());
    let services = items.iter().map(|item| item.as_ref().map_or("", |service| *service));
    *series = app.pipeline.metrics().requests.series_of_batch(services);
    let mut awaited = Awaited::begin(app, copies).await?;
    let results = app.pipeline.run(caller, user, commands, Rejects::Command).await?;
    awaited.note(results.iter().flatten());
    for (command, result) in shown.iter().flatten().zip(&results) {
        if let Ok(outcome) = result {
            transcribe(app, command, outcome);
        }
    }
    let node = app.node.clone();
    let answers = gateway::aside(app, large, move || Ok(to_json(&node, items, results))).await;
    let answers = answers.map_err(ErrorResponse::unknown)?;
    awaited.respond(|| json(answers)).await
}

/// Returns the items of a batch, and the commands of those that are well-formed.
fn parse(node: &Node, numbers: &Numbers, body: &Bytes) -> Result<(Vec<Parsed>, Vec<Command>), ErrorResponse> {
    let text = gateway::text_of(body)?;
    let Numbers { session, acked, fence, .. } = *numbers;
    let bodies: Vec<_> = match gateway::parse_uniform(node, text) {
        Some((commands, service)) => split(commands).map(|body| Ok((service, body, fence))).collect(),
        None => items::parse(text)?.iter().map(|item| parse_item(node, item, fence)).collect(),
    };
    let (given, wanted) = (numbers.sequences.count(), bodies.len());
    if given != wanted as u64 {
        return Err(ErrorResponse::bad_request(format!(
            "Quorate-Sequence lists {given} sequences, but the batch has {wanted} commands"
        )));
    }
    let mut commands = Vec::with_capacity(wanted);
    let items = bodies.into_iter().zip(numbers.sequences.iter()).map(|(parsed, sequence)| {
        let (service, body, fence) = parsed?;
        commands.push(gateway::command_of(CommandHeaders { session, sequence, acked, fence }, service, body));
        Ok(service)
    });
    Ok((items.collect(), commands))
}

fn split(EncodedCommands { bytes, ends }: EncodedCommands) -> impl Iterator<Item = Bytes> {
    let (bytes, mut start) = (Bytes::from(bytes), 0);
    ends.into_iter().map(move |end| bytes.slice(std::mem::replace(&mut start, end)..end))
}

/// Returns the service, the encoded command and its fence. `fence` is that of the request's header.
fn parse_item(
    node: &Node,
    item: &Item<'_>,
    fence: Option<u64>,
) -> Result<(&'static str, Bytes, Option<u64>), ErrorResponse> {
    let service = find_service(node, &item.service)?;
    let mut encoded = Vec::new();
    let parsed = service.command_from_tagged_json(item.command.get(), &mut encoded);
    parsed.map_err(|error| gateway::bad(service.name(), error))?;
    Ok((service.name(), encoded.into(), item.fence(fence)?))
}

/// Writes the answers as a JSON array. An answer is the reply, or `{"refused":{…}}`.
fn to_json(node: &Node, items: Vec<Parsed>, results: Results) -> Vec<u8> {
    let (mut out, mut results) = (Vec::with_capacity(items.len() * 64), results.into_iter());
    out.push(b'[');
    for item in items {
        if out.len() > 1 {
            out.push(b',');
        }
        let start = out.len();
        let written = item.and_then(|service| {
            let outcome = results.next().unwrap_or_else(|| Err(no_outcome()))?;
            match RequestError::of_result(&outcome.result) {
                None => gateway::push_outcome(&**find_service(node, service)?, &outcome, &mut out),
                Some(error) => Err(error.into()),
            }
        });
        if let Err(problem) = written {
            // The reply may be half written.
            out.truncate(start);
            // Writing to a Vec cannot fail.
            let _ =
                serde_json::to_writer(&mut out, &batch::Outcome::Refused { refused: problem.into_item() });
        }
    }
    out.push(b']');
    out
}

/// Prints a command to the transcript, if it has a reply.
fn transcribe(app: &App, command: &Command, outcome: &Outcome) {
    let registry = app.node.state().registry();
    let mut reply = Vec::new();
    let written = registry
        .get(&command.service)
        .is_some_and(|service| gateway::push_outcome(&**service, outcome, &mut reply).is_ok());
    if written {
        let Command { session, sequence, acked, fence, .. } = *command;
        gateway::transcribe(app, CommandHeaders { session, sequence, acked, fence }, &reply);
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
            Numbers::read(&HeaderMap::from_iter(headers)).map(|read| read.map(|n| n.sequences.count()))
        };
        assert_eq!(read("5-8,10-10", "4").unwrap(), Some(5));
        // A plain number, or a malformed one, is that of the first command.
        assert_eq!(
            (read("5", "4").unwrap(), read("-5", "4").unwrap(), read("", "").unwrap()),
            (None, None, None)
        );
        for (sequence, session) in [("5-8", ""), ("5-8", "0"), ("5-8", "x"), ("0-8", "4"), ("8-5", "4")] {
            assert!(read(sequence, session).is_err(), "{sequence} in {session}");
        }
        assert!(read("1-9007199254740991", "4").is_ok() && read("1-9007199254740992", "4").is_err());
    }
}
