//! Handles batches with `Quorate-Atomic: true`, which apply all their commands or none.

use axum::extract::Request;
use axum::http::HeaderMap;
use quorate_api::batch::{FailedCommand, MAX_ATOMIC_COMMANDS};
use quorate_api::headers;
use quorate_api::problem::code;
use quorate_cluster::node::Node;
use quorate_machine::delta::Command;
use quorate_machine::envelope::Form;
use quorate_ports::{Caller, ErrorResponse};

use super::{LARGE, Numbers, encode_item, text_of, to_json};
use crate::access::User;
use crate::http::copies::{self, Awaited};
use crate::http::fences::Fences;
use crate::http::gateway::{self, CommandHeaders};
use crate::http::{Answer, App, idempotency, items, json};
use crate::metrics::SeriesId;
use crate::pipeline::{Rejects, Replies, RequestError, reply_bytes};

/// Reads the header.
pub(super) fn is_wanted(headers: &HeaderMap) -> Result<bool, ErrorResponse> {
    match headers.get(headers::ATOMIC) {
        None => Ok(false),
        Some(value) if value.as_bytes().eq_ignore_ascii_case(b"true") => Ok(true),
        Some(value) if value.as_bytes().eq_ignore_ascii_case(b"false") => Ok(false),
        Some(_) => Err(ErrorResponse::bad_request("the header Quorate-Atomic must be true or false")),
    }
}

/// A well-formed atomic batch.
#[derive(Default)]
struct Batch {
    commands: Vec<Command>,
    /// The registered name of each command's service.
    services: Vec<&'static str>,
    /// How an error names each command.
    names: Vec<FailedCommand>,
    /// The fences of the header and of all items.
    fences: Fences,
}

/// Runs the commands as one delta. Sets the `series` for the metrics.
pub(super) async fn run(
    app: &App,
    caller: &Caller,
    user: &User,
    request: Request,
    series: &mut SeriesId,
) -> Answer {
    let Numbers { headers, fences, listed: None } = Numbers::read(request.headers())? else {
        let text = "an atomic batch has one sequence, so Quorate-Sequence must be a number, not a list";
        return Err(ErrorResponse::bad_request(text));
    };
    let key = idempotency::read(request.headers(), Form::Batch)?;
    let copies = copies::read(request.headers())?;
    let body = app.bodies.read(request.into_body()).await?;
    let node = app.node.clone();
    let Batch { commands, services, names, fences } =
        gateway::aside(app, body.len() > LARGE, move || parse(&node, headers, fences, &body)).await?;
    *series = app.pipeline.metrics().requests.series_of_batch(services.iter().copied());
    let mut awaited = Awaited::begin(app, copies).await?;
    let replies = app.pipeline.run_atomic(caller, user, commands, &fences, key.as_ref()).await;
    let Replies { results, is_replay } = replies.map_err(|error| with_cause(error, &names))?;
    awaited.note(results.iter().flatten());
    let large = reply_bytes(results.iter().flatten()) > LARGE;
    let (node, items) = (app.node.clone(), services.into_iter().map(Ok).collect());
    let answers = gateway::aside(app, large, move || to_json(&node, items, results, Rejects::Batch)).await;
    let answers = answers.and_then(|json| app.responses.admit(json)).map_err(ErrorResponse::unknown)?;
    awaited.respond(|| idempotency::mark(json(answers), is_replay)).await
}

fn parse(node: &Node, headers: CommandHeaders, fences: Fences, body: &[u8]) -> Result<Batch, ErrorResponse> {
    let items = items::parse(text_of(body)?)?;
    if items.len() > MAX_ATOMIC_COMMANDS {
        let text = format!("an atomic batch may have at most {MAX_ATOMIC_COMMANDS} commands; split it");
        return Err(ErrorResponse::new(413, code::TOO_LARGE, text));
    }
    let mut batch = Batch { fences, ..Batch::default() };
    for (index, item) in items.iter().enumerate() {
        let (name, mut encoded) = (item.name(index), Vec::new());
        let service = encode_item(node, item, Some(index), &mut encoded);
        let service = service.map_err(|error| error.caused_by(name.clone()))?;
        batch.fences.unite(&item.fences)?;
        batch.commands.push(gateway::command_of(headers, &[], service, encoded.into()));
        batch.services.push(service);
        batch.names.push(name);
    }
    Ok(batch)
}

/// Names the command that has caused an error, if one has.
fn with_cause(error: RequestError, names: &[FailedCommand]) -> ErrorResponse {
    match error.item().and_then(|index| names.get(index)) {
        Some(name) => ErrorResponse::from(error).caused_by(name.clone()),
        None => error.into(),
    }
}
