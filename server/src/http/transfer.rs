//! Handles the requests for exports and imports.

use std::collections::{HashMap, HashSet};
use std::convert::Infallible;
use std::io::{self, BufWriter, Write};
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Extension, State};
use axum::http::header::CONTENT_TYPE;
use axum::http::{HeaderMap, Uri};
use axum::response::IntoResponse as _;
use futures_util::stream;
use quorate_api::headers::JSON_LINES;
use quorate_api::problem::code;
use quorate_cluster::node::ReadLevel;
use quorate_machine::delta::{Command, DeltaResult, SYSTEM_SERVICE};
use quorate_machine::{SystemCommand, envelope};
use quorate_ports::{Caller, ErrorResponse, input};
use quorate_service::{Millis, Service as _, codec};
use quorate_services::keys::Keys;
use quorate_services::records::{
    self, Action, Import, Imported, MAX_IMPORTED_KEYS, Record, Summary, Trailer,
};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::gateway::CommandHeaders;
use super::{Answer, App, Shared, gateway, idempotency, to_json};
use crate::access::User;
use crate::export::{self, Excerpt};
use crate::pipeline::{Rejects, RequestError, deadline, find_service};

/// The size of the chunks of an export, in bytes.
const CHUNK_BYTES: usize = 64 << 10;
/// A larger export is read from a snapshot. This is about 30,000 small keys, on a server with ample memory.
const EXCERPT_BYTES: usize = 4 << 20;
/// An export ends if its client reads nothing for this long.
const PATIENCE: Duration = Duration::from_secs(60);
/// How many keys an import compares while it holds the state's lock. Each may have 1 MiB.
const KEYS_AT_ONCE: usize = 16;

/// The parameters of an export.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ExportQuery {
    /// Only the keys that begin with this text.
    #[serde(default)]
    prefix: String,
}

/// `GET /v1/cluster/export`
pub(super) async fn export(State(app): Shared, Extension(caller): Extension<Caller>, uri: Uri) -> Answer {
    let ExportQuery { prefix } = input::params(&uri)?;
    let Ok(permit) = Arc::clone(&app.exports).try_acquire_owned() else {
        let text = "this server is busy with other exports; retry later";
        return Err(ErrorResponse::new(429, code::OVERLOADED, text).retry_after(1000));
    };
    app.pipeline.note(&caller, "export", &prefix).await?;
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    let (sender, mut chunks) = mpsc::channel(4);
    tokio::spawn(async move {
        let trailer = send_keys(&app, prefix, sender.clone()).await.map_or_else(Trailer::Error, Trailer::End);
        let line = serde_json::to_string(&trailer).unwrap_or_default() + "\n";
        // If the client is gone, nobody needs the line.
        let _ = sender.send_timeout(line.into(), PATIENCE).await;
        drop(permit);
    });
    let body = stream::poll_fn(move |context| {
        chunks.poll_recv(context).map(|chunk| chunk.map(Ok::<Bytes, Infallible>))
    });
    Ok(([(CONTENT_TYPE, JSON_LINES)], Body::from_stream(body)).into_response())
}

/// Where the keys of an export come from.
enum Source {
    Excerpt(Excerpt),
    Snapshot(std::fs::File),
}

async fn send_keys(app: &App, prefix: String, sender: mpsc::Sender<Bytes>) -> Result<Summary, String> {
    let max_bytes = app.node.state().memory().scale(EXCERPT_BYTES);
    let excerpt = app.pipeline.read_state(|reader| Excerpt::read(reader, &prefix, max_bytes));
    let source = match excerpt.map_err(|error| ErrorResponse::from(error).body().detail.clone())? {
        Some(excerpt) => Source::Excerpt(excerpt),
        None => {
            let (snapshot, _) = app.backups.spool().await.map_err(|error| error.to_string())?;
            Source::Snapshot(snapshot.into_std().await)
        }
    };
    let runtime = Handle::current();
    let writing = tokio::task::spawn_blocking(move || {
        let mut out = BufWriter::with_capacity(CHUNK_BYTES, Chunks { sender, runtime });
        let summary = match source {
            Source::Excerpt(excerpt) => excerpt.write(&prefix, &mut out)?,
            Source::Snapshot(mut snapshot) => export::write(&mut snapshot, &prefix, &mut out)?,
        };
        out.flush().map(|()| summary)
    });
    writing.await.map_err(io::Error::other).flatten().map_err(|error| format!("cannot export: {error}"))
}

/// The body of a response, for a thread that may block.
struct Chunks {
    sender: mpsc::Sender<Bytes>,
    runtime: Handle,
}

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sent = self.runtime.block_on(self.sender.send_timeout(Bytes::copy_from_slice(bytes), PATIENCE));
        sent.map(|()| bytes.len()).map_err(|_| io::Error::other("the client has stopped reading"))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// `POST /v1/import`
pub(super) async fn import(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    headers: HeaderMap,
    body: Body,
) -> Answer {
    let (_, fences) = CommandHeaders::read(&headers)?;
    gateway::check_url(&uri, &fences, || {
        ErrorResponse::bad_request("an import has no parameters in its URL; send its fields in the JSON body")
    })?;
    input::check_not_atomic(&headers)?;
    input::check_no_idempotency_key(&headers)?;
    let user = app.pipeline.identify(&caller).await?;
    if !user.may_write(app.node.state().registry()) {
        let text = "this token lacks the permission to write keys, which an import needs: nothing was done";
        return Err(ErrorResponse::new(403, code::FORBIDDEN, text));
    }
    let body = app.bodies.read(body).await?;
    let mut import: Import = gateway::aside(&app, true, move || input::json(&body)).await?;
    if import.keys.len() > MAX_IMPORTED_KEYS {
        let text = format!("a request may have at most {MAX_IMPORTED_KEYS} keys; send several");
        return Err(ErrorResponse::bad_request(text));
    }
    if !import.dry_run && idempotency::is_present(&headers) {
        return Err(idempotency::unhonoured("an import", "Set the keys with an atomic batch"));
    }
    // An import logs a tick before its first command.
    app.pipeline.check_served().await?;
    let plain = records::Write { overwrites: import.overwrite, removes_rival: false };
    let mut commands = Vec::new();
    for record in &import.keys {
        // Also for the keys that are not written, because the answer compares their values.
        command(&app, &user, record, plain)?;
    }
    let now = if import.keys.iter().any(Record::can_age) { log_time(&app).await? } else { 0 };
    let actions =
        Vec::from_iter(import.keys.iter_mut().map(|it| (!it.age_until(now)).then_some(Action::Expired)));
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    let plans = plan(&app, &import, &actions).await?;
    for (record, plan) in import.keys.iter().zip(&plans) {
        let removes_rival = plan.action == Action::Replace && plan.has_rival;
        commands.push(command(&app, &user, record, records::Write { removes_rival, ..plain })?);
    }
    let mut actions = Vec::from_iter(plans.iter().map(|plan| plan.action));
    if !import.dry_run {
        write(&app, (&caller, &user), &commands, &fences, &mut actions).await?;
    }
    to_json(&Imported { actions })
}

/// Logs a tick, and returns its time of day. This server's own clock may be wrong.
async fn log_time(app: &App) -> Result<Millis, RequestError> {
    let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
    app.node.propose(tick, deadline()).await.map_err(|error| RequestError::from(error).not_applied())?;
    app.node.read_point(ReadLevel::Linearizable, deadline()).await?;
    app.pipeline.read_state(|reader| Ok(reader.wall_time()))
}

/// Returns the command that writes a key, if `user` may run it.
fn command(app: &App, user: &User, record: &Record, write: records::Write) -> Result<Command, RequestError> {
    let (service, body) = record.command(write);
    find_service(&app.node, service)?;
    let command = Command::sessionless(service, body);
    user.check_command(app.node.state().registry(), &command)?;
    Ok(command)
}

/// What an import will do with one key.
struct Plan {
    action: Action,
    /// Whether the name has the other kind by then.
    has_rival: bool,
}

/// `known` has the actions that do not depend on the state.
async fn plan(app: &App, import: &Import, known: &[Option<Action>]) -> Result<Vec<Plan>, RequestError> {
    let mut plans = Vec::new();
    // The earlier lines of the request: all of them, and the last one that has each exclusive name.
    let mut seen = HashSet::new();
    let mut holders = HashMap::new();
    let repeated = if import.overwrite { Action::Replace } else { Action::Keep };
    for (records, known) in import.keys.chunks(KEYS_AT_ONCE).zip(known.chunks(KEYS_AT_ONCE)) {
        app.pipeline.read_state(|reader| {
            reader.view(Keys::NAME, |view| {
                for (record, known) in records.iter().zip(known) {
                    if let Some(action) = *known {
                        plans.push(Plan { action, has_rival: false });
                        continue;
                    }
                    let holder =
                        record.exclusive_name(view).and_then(|name| holders.insert(name, record.name()));
                    let is_first = seen.insert(record.name()) && holder.is_none();
                    let action = if is_first { record.action(view, import.overwrite) } else { repeated };
                    let has_rival =
                        holder.is_some_and(|name| name != record.name()) || record.has_rival(view);
                    plans.push(Plan { action, has_rival });
                }
            })
        })?;
        tokio::task::yield_now().await;
    }
    Ok(plans)
}

/// Runs the commands of the keys to create or replace. Corrects the action of a key that has appeared.
async fn write(
    app: &App,
    (caller, user): (&Caller, &User),
    commands: &[Command],
    fences: &[u64],
    actions: &mut [Action],
) -> Result<(), ErrorResponse> {
    let mut due = Vec::from_iter(
        (0..actions.len()).filter(|at| matches!(actions[*at], Action::Create | Action::Replace)),
    );
    while !due.is_empty() {
        let batch = due.iter().map(|at| envelope::fenced(commands[*at].clone(), fences)).collect();
        let results = app.pipeline.run(caller, user, batch, Rejects::Batch).await?;
        for (at, result) in std::mem::take(&mut due).into_iter().zip(results) {
            match result?.result {
                DeltaResult::Reply(reply) if records::has_kept(&commands[at].service, &reply) => {
                    actions[at] = Action::Keep
                }
                DeltaResult::Reply(_) => {}
                result if result.is_postponed() => due.push(at),
                DeltaResult::Refused(refusal) => return Err((*refusal).into()),
                other => {
                    let error = RequestError::of_result(&other);
                    return Err(error.unwrap_or_else(|| RequestError::internal(format!("{other:?}"))).into());
                }
            }
        }
    }
    Ok(())
}
