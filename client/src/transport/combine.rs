//! Combines commands that callers send at the same time into one request.
//!
//! Each server has a [`Lane`]. Up to [`ALONE_MAX`] commands in flight are requests of their own. If
//! there are more, the others wait, and a task sends all that wait as one batch. When the answer
//! arrives, it sends the next batch. So the batches grow with the load, and no timer delays them. If
//! [`MANY`] commands wait, a second task sends them, so that the callers work on one batch while the cluster
//! works on the other.
//!
//! Only an attempt is combined: each command keeps its own sequence, fences, time limit, retries and
//! error.
//!
//! Invariants:
//! - A caller that gives up leaves the lane before it settles its sequence. So if `acked` is read
//!   before the commands leave the lane, it is lower than all their sequences.
//! - A command that has left the lane may have been sent.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::batch::{Item, RawCommand, RawOutcome, Sequences};
use quorate_api::paths;
use quorate_api::problem::Problem;
use reqwest::Url;
use serde_json::value::RawValue;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::{Attempt, Transport};
use crate::error::AttemptEnd;
use crate::problem::{ErrorAction, judge};
use crate::request::{Numbers, Path, Repeat, Request};
use crate::ticket::{Session, WINDOW};

/// The number of commands that are sent to a server as requests of their own.
const ALONE_MAX: usize = 8;
/// The maximum size of the commands in one request, in bytes. It is that of a log entry. A larger
/// command is sent alone.
const BATCH_BYTES_MAX: usize = 1 << 20;
/// The maximum number of batches in flight to one server.
const SENDERS_MAX: usize = 2;
/// The maximum number of commands in a batch: its share of the session's window.
const BATCH_MAX: usize = WINDOW / SENDERS_MAX;
/// This many commands are worth a request and a log entry of their own.
const MANY: usize = 128;
/// Callers that have just got their replies often send again at once. Before a batch is sent, the
/// task yields to them, until there are as many commands as in the previous batch, or until this
/// number of rounds in a row brought no more.
const EMPTY_ROUNDS: usize = 8;
/// How long a server gets no batches after it has refused one. A proxy may be in the way.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// The number of lanes above which unused ones are removed.
const LANES_MAX: usize = 64;

/// The lanes of all servers.
#[derive(Debug, Default)]
pub(super) struct Combiner {
    lanes: Mutex<HashMap<Url, Arc<Lane>>>,
}

/// The commands on their way to one server.
#[derive(Debug, Default)]
pub(super) struct Lane(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    /// The number of commands in flight as requests of their own.
    alone: usize,
    /// The number of tasks that send batches.
    senders: usize,
    waiting: Vec<Waiting>,
    /// Until when the server gets no batches.
    refused: Option<Instant>,
}

/// A command that waits for the next batch.
#[derive(Debug)]
struct Waiting {
    session: Arc<Session>,
    sequence: u64,
    service: String,
    command: String,
    fields: Bytes,
    fences: Vec<u64>,
    /// When its caller stops waiting for this attempt.
    until: Instant,
    /// Gets the result, or `None` if the command has to be sent alone.
    result: oneshot::Sender<Option<Attempt>>,
}

/// How to send a command.
pub(super) enum Turn {
    /// As a request of its own. Hold this until it is answered.
    Alone(Option<Alone>),
    /// With others.
    Combined(Place),
}

/// One of the [`ALONE_MAX`] commands that are requests of their own.
pub(super) struct Alone(Arc<Lane>);

impl Drop for Alone {
    fn drop(&mut self) {
        self.0.0.lock().alone -= 1;
    }
}

/// The place of a command in a lane. Dropping it removes the command, unless that was already sent.
pub(super) struct Place {
    lane: Arc<Lane>,
    session: Arc<Session>,
    sequence: u64,
    until: Instant,
    result: oneshot::Receiver<Option<Attempt>>,
}

impl Place {
    /// Waits for the result. Returns `None` if the command has to be sent alone.
    pub(super) async fn outcome(mut self) -> Option<Attempt> {
        match timeout_at(self.until, &mut self.result).await {
            Ok(Ok(result)) => result,
            Ok(Err(_)) | Err(_) if self.leave() => Some(Attempt::Broken {
                cause: "no answer to earlier commands in time".to_owned(),
                sent: false,
                how: AttemptEnd::NetworkTimeout,
            }),
            Ok(Err(_)) | Err(_) => Some(Attempt::timed_out()),
        }
    }

    /// Removes the command from the lane. Returns whether it was still there.
    fn leave(&self) -> bool {
        let waiting = &mut self.lane.0.lock().waiting;
        let own =
            |other: &Waiting| other.sequence == self.sequence && Arc::ptr_eq(&other.session, &self.session);
        waiting.iter().position(own).map(|place| waiting.remove(place)).is_some()
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        // After a result, the command is not in the lane any more.
        if !self.result.is_terminated() {
            self.leave();
        }
    }
}

impl Combiner {
    /// Decides how to send a request. Its attempt ends at `until`.
    pub(super) fn turn(
        &self,
        transport: &Transport,
        request: &Request<'_>,
        server: &Url,
        until: Instant,
    ) -> Turn {
        let Some((session, sequence, [service, command], fields)) = parts(request) else {
            return Turn::Alone(None);
        };
        let lane = self.lane(server);
        let mut state = lane.0.lock();
        if state.refused.is_some_and(|until| Instant::now() < until) {
            return Turn::Alone(None);
        }
        if state.senders == 0 && state.alone < ALONE_MAX {
            state.alone += 1;
            drop(state);
            return Turn::Alone(Some(Alone(lane)));
        }
        let (sender, result) = oneshot::channel();
        state.waiting.push(Waiting {
            session: Arc::clone(session),
            sequence,
            service: service.to_owned(),
            command: command.to_owned(),
            fields: fields.clone(),
            fences: request.fences.to_vec(),
            until,
            result: sender,
        });
        if (state.senders == 0 || state.senders < SENDERS_MAX && state.waiting.len() >= MANY)
            && let Some(transport) = transport.me.upgrade()
        {
            state.senders += 1;
            tokio::spawn(send(transport, server.clone(), Sending(Some(Arc::clone(&lane)))));
        }
        drop(state);
        Turn::Combined(Place { lane, session: Arc::clone(session), sequence, until, result })
    }

    fn lane(&self, server: &Url) -> Arc<Lane> {
        let mut lanes = self.lanes.lock();
        if let Some(lane) = lanes.get(server) {
            return Arc::clone(lane);
        }
        if lanes.len() >= LANES_MAX {
            lanes.retain(|_, lane| Arc::strong_count(lane) > 1);
        }
        Arc::clone(lanes.entry(server.clone()).or_default())
    }
}

/// The parts of a request that can be combined with others: a single command in a session.
/// Copies would hold for the whole batch.
fn parts<'r>(request: &'r Request<'_>) -> Option<(&'r Arc<Session>, u64, [&'r str; 2], &'r Bytes)> {
    let (session, sequence) =
        request.ticket.filter(|_| request.combine && request.copies.is_none())?.single()?;
    let Path::Service(service, command) = &request.path else { return None };
    // The server only accepts an object, but in a batch it would also accept a list.
    let fields = request.body.as_ref().filter(|body| body.starts_with(b"{"))?;
    (fields.len() <= BATCH_BYTES_MAX).then_some((session, sequence, [&**service, &**command], fields))
}

impl Lane {
    /// Lets callers send their next commands, so that they become part of the next batch.
    async fn gather(&self, expected: usize) {
        let (mut empty, mut before) = (0, 0);
        while empty < EMPTY_ROUNDS {
            tokio::task::yield_now().await;
            let now = self.0.lock().waiting.len();
            empty = if now == before { empty + 1 } else { 0 };
            // In a further round, the callers of the other batch would go first, and both would travel together.
            if now >= BATCH_MAX || empty > 0 && now >= expected {
                return;
            }
            before = now;
        }
    }

    /// Takes the commands for the next batch. Returns `None` if there are too few. Then the
    /// calling task has to end.
    fn take(&self) -> Option<Batch> {
        let mut state = self.0.lock();
        if state.senders > 1 && state.waiting.len() < MANY {
            // The other task takes them.
            state.senders -= 1;
            return None;
        }
        if state.waiting.len() < 2 {
            state.senders -= 1;
            state.waiting.drain(..).for_each(Waiting::send_alone);
            return None;
        }
        let session = Arc::clone(&state.waiting[0].session);
        let acked = session.acked();
        let mut bytes = 0;
        let fits = |next: &mut Waiting| {
            bytes += next.fields.len();
            bytes <= BATCH_BYTES_MAX && Arc::ptr_eq(&next.session, &session)
        };
        let mut commands: Vec<Waiting> = state.waiting.extract_if(.., fits).take(BATCH_MAX).collect();
        // Ascending sequences are stored as one run in the log.
        commands.sort_unstable_by_key(|command| command.sequence);
        Some(Batch { session: session.id(), acked, commands })
    }
}

impl Waiting {
    fn send_alone(self) {
        // The caller may have given up.
        let _ = self.result.send(None);
    }
}

/// The commands of one request.
struct Batch {
    session: u64,
    acked: u64,
    commands: Vec<Waiting>,
}

impl Batch {
    fn body(&self) -> serde_json::Result<Bytes> {
        let mut items = Vec::with_capacity(self.commands.len());
        for Waiting { service, command, fields, fences, .. } in &self.commands {
            let command = RawCommand { service, command, body: serde_json::from_slice(fields)? };
            items.push(Item::new(command, fences));
        }
        serde_json::to_vec(&items).map(Bytes::from)
    }

    /// Makes one attempt, and passes the results to the callers. Returns whether the server refused
    /// the batch as a whole.
    async fn run(self, transport: &Transport, server: &Url) -> bool {
        let Ok(body) = self.body() else {
            self.commands.into_iter().for_each(Waiting::send_alone);
            return false;
        };
        let numbers = Numbers {
            session: self.session,
            sequence: Sequences::new(self.commands.iter().map(|command| command.sequence)).to_string(),
            acked: self.acked,
        };
        let until = self.commands.iter().map(|command| command.until).max().unwrap_or_else(Instant::now);
        let request =
            Request { numbers: Some(numbers), ..Request::post(paths::BATCH, body, Repeat::Harmless) };
        let attempt = transport.attempt(&request, server, until).await;
        let results = match &attempt {
            Attempt::Reply(answer) => {
                results_in(answer).filter(|results| results.len() == self.commands.len())
            }
            Attempt::Error(_, ErrorAction::Final(_)) => None,
            other => Some(vec![other.clone(); self.commands.len()]),
        };
        let Some(results) = results else {
            // Alone, each command gets its own error.
            self.commands.into_iter().for_each(Waiting::send_alone);
            return true;
        };
        for (command, result) in self.commands.into_iter().zip(results) {
            // The caller may have given up.
            let _ = command.result.send(Some(result));
        }
        false
    }
}

/// The results of the commands in the answer to a batch. `None` if it is malformed.
fn results_in(answer: &Bytes) -> Option<Vec<Attempt>> {
    let items: Vec<&RawValue> = serde_json::from_slice(answer).ok()?;
    let result = |item| match RawOutcome::read(item).ok()? {
        RawOutcome::Reply(reply) => Some(Attempt::Reply(answer.slice_ref(reply.get().as_bytes()))),
        RawOutcome::Refused(problem) => {
            let text = problem.get().as_bytes();
            let status = serde_json::from_slice(text).ok().and_then(|problem: Problem| problem.status)?;
            Some(Attempt::Error(status, judge(status, text)))
        }
    };
    items.into_iter().map(result).collect()
}

/// Counts a task among the senders of a lane, until the task ends. The task may also be
/// dropped, with its runtime.
struct Sending(Option<Arc<Lane>>);

impl Drop for Sending {
    fn drop(&mut self) {
        if let Some(lane) = &self.0 {
            lane.0.lock().senders -= 1;
        }
    }
}

/// Sends batches while commands wait.
async fn send(transport: Arc<Transport>, server: Url, mut sending: Sending) {
    let Some(lane) = sending.0.clone() else { return };
    let mut expected = 0;
    loop {
        lane.gather(expected).await;
        let Some(batch) = lane.take() else {
            // `take` has already taken this task out of the count.
            sending.0 = None;
            return;
        };
        expected = batch.commands.len();
        if batch.run(&transport, &server).await {
            lane.0.lock().refused = Some(Instant::now() + REFUSED_PAUSE);
        }
    }
}
