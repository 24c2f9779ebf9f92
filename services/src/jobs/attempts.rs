//! Ends an attempt that has no result: its worker reports a failure, or postpones the job.

use quorate_service::{Context, Refusal, Table, Tables};

use super::details::{self, JobDetails};
use super::editor::{FAILURES, JOBS, QueueEditor, clear_holder, held};
use super::pools::SUSPECTS;
use super::stored::{Job, SERVICE};
use super::work::{Ended, Fail, MAX_TRACEBACK_BYTES, Postpone};
use super::{
    MAX_BACKOFF_MS, MAX_DELAY_MS, MAX_ERROR_BYTES, MAX_PROGRESS_BYTES, State, cut, ring, unknown_job,
};

/// From this cluster version on, each queue counts its failed attempts.
const COUNTS_FAILURES: u32 = 5;
/// A queue with more dead letters than this stores no further tracebacks.
const TRACED_LETTERS: u64 = 1_000;

/// The errors of a job that runs at most once, if it would have to start again.
const RETURNED: &str = "its worker has returned it unfinished, and it may start at most once";
const POSTPONED: &str = "it was postponed, but it may start at most once";

/// The longest pause between two attempts, for the jobs that have their own.
pub(super) const MAX_BACKOFFS: Table<u64, u64> = Table::of(SERVICE, "max_backoffs");
/// The traceback that belongs to a dead letter's error.
pub(super) const TRACEBACKS: Table<u64, String> = Table::of(SERVICE, "tracebacks");

impl QueueEditor<'_, '_, '_> {
    /// Ends an attempt that has failed. The job is tried again after `pause_ms`. It becomes a dead letter
    /// if no attempt is left or `pause_ms` is `None`.
    pub(super) fn end_attempt(&mut self, id: u64, job: &mut Job, error: String, pause_ms: Option<u64>) {
        if self.context.cluster_version() >= COUNTS_FAILURES {
            let failures = self.tables.get(&FAILURES, &self.name).unwrap_or(0);
            self.tables.put(&FAILURES, &self.name, &(failures + 1));
        }
        self.discard(&TRACEBACKS, &id);
        job.error = error;
        job.due_ms = self.context.time();
        match pause_ms.filter(|_| job.attempts < job.most_attempts) {
            None => self.end(id, job, State::Dead),
            Some(pause_ms) => {
                job.due_ms += pause_ms;
                let state = self.first_state(id, job);
                self.set_state(id, job, state);
            }
        }
    }

    /// Takes a running job away from its worker. The attempt counts only if it has an `error`, or if the job
    /// runs at most once.
    pub(super) fn take_back(&mut self, id: u64, mut job: Job, error: Option<&str>) {
        if let Some(error) = error.or_else(|| runs_at_most_once(self.tables, id).then_some(RETURNED)) {
            return self.end_attempt(id, &mut job, error.to_owned(), Some(0));
        }
        self.tables.count_down("a job's number of attempts", &mut job.attempts, 1);
        let count = |details: &mut JobDetails| details.restarts = details.restarts.saturating_add(1);
        // The first restart is usually a deployment, which is no reason to wait.
        let state = match details::update(self.tables, self.context, id, count).restarts {
            0 | 1 => State::Ready,
            restarts => {
                job.due_ms =
                    self.context.time() + backoff(&job, restarts - 1, self.tables.get(&MAX_BACKOFFS, &id));
                self.delayed_or_ready(&job)
            }
        };
        self.set_state(id, &mut job, state);
    }
}

fn runs_at_most_once(tables: &Tables<'_>, id: u64) -> bool {
    details::of(tables, id).is_some_and(|details| details.at_most_once)
}

/// The permission was checked for `queue`, so the job of another queue must count as unknown.
pub(crate) fn check_queue_of(tables: &Tables<'_>, queue: &str, id: u64) -> Result<(), Refusal> {
    last(tables, queue, id).map(drop)
}

/// Returns the state of a job of `queue`, and the token of its last attempt.
pub(crate) fn last(tables: &Tables<'_>, queue: &str, id: u64) -> Result<(Ended, u64), Refusal> {
    let job = tables.get(&JOBS, &id).filter(|job| job.queue == queue).ok_or_else(|| unknown_job(id))?;
    Ok((ended(id, &job), job.token))
}

/// The reply to a repeated report, unless the job was claimed again in the meantime.
fn repeated(tables: &Tables<'_>, id: u64, token: u64) -> Option<Ended> {
    let job = tables.get(&JOBS, &id).filter(|job| token != 0 && job.failed == token && job.token == token)?;
    Some(ended(id, &job))
}

fn ended(id: u64, job: &Job) -> Ended {
    Ended { id, state: job.state, due_ms: job.due_ms }
}

/// Returns the job of a first report, with its last progress.
fn reported(tables: &Tables<'_>, id: u64, token: u64, progress: String) -> Result<Job, Refusal> {
    let mut job = held(tables, id, token)?;
    job.failed = token;
    if !progress.is_empty() {
        job.progress = cut(progress, MAX_PROGRESS_BYTES);
    }
    Ok(job)
}

/// Does not read `fail.queue`.
pub(crate) fn fail(tables: &mut Tables<'_>, context: &mut Context<'_>, fail: Fail) -> Result<Ended, Refusal> {
    let Fail { id, token, error, traceback, last, progress, still_running, .. } = fail;
    if let Some(reply) = repeated(tables, id, token) {
        return Ok(reply);
    }
    let mut job = reported(tables, id, token, progress)?;
    let pause = (!last).then(|| backoff(&job, job.attempts, tables.get(&MAX_BACKOFFS, &id)));
    let mut editor = QueueEditor::open(tables, context, &job.queue);
    if !(still_running && editor.block_key(&job)) {
        clear_holder(editor.tables, &job, false);
    }
    editor.end_attempt(id, &mut job, cut(error, MAX_ERROR_BYTES), pause);
    // A failure is never refused, so its size must not multiply with the backlog.
    if !traceback.is_empty() && job.state == State::Dead && editor.queue.counts.dead <= TRACED_LETTERS {
        editor.tables.put(&TRACEBACKS, &id, &cut(traceback, MAX_TRACEBACK_BYTES));
    }
    editor.close();
    Ok(ended(id, &job))
}

/// The pause after this many `failures` of the job. With a `limit` of its own, it is up to half shorter, so that
/// jobs that have failed together do not return together.
fn backoff(job: &Job, failures: u32, limit: Option<u64>) -> u64 {
    let doublings = failures.saturating_sub(1).min(32);
    let pause = job.backoff_ms.saturating_mul(1 << doublings).min(limit.unwrap_or(MAX_BACKOFF_MS));
    match limit {
        Some(_) => pause - ring::hash(job.token.to_be_bytes().into_iter()) % (pause / 2 + 1),
        None => pause,
    }
}

/// Does not read `postpone.queue`.
pub(crate) fn postpone(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    postpone: Postpone,
) -> Result<Ended, Refusal> {
    let Postpone { id, token, delay_ms, progress, .. } = postpone;
    if delay_ms > MAX_DELAY_MS {
        return Err(Refusal::of("bad_delay")
            .with("delay", delay_ms)
            .with("max", MAX_DELAY_MS)
            .with_status(400));
    }
    if let Some(reply) = repeated(tables, id, token) {
        return Ok(reply);
    }
    if runs_at_most_once(tables, id) {
        return fail(tables, context, Fail { progress, ..Fail::new("", id, token, POSTPONED) });
    }
    let mut job = reported(tables, id, token, progress)?;
    details::update(tables, context, id, |details| {
        details.postponements = details.postponements.saturating_add(1)
    });
    clear_holder(tables, &job, false);
    tables.count_down("a job's number of attempts", &mut job.attempts, 1);
    job.due_ms = context.time() + delay_ms;
    let mut editor = QueueEditor::open(tables, context, &job.queue);
    editor.discard(&SUSPECTS, &id);
    let state = editor.first_state(id, &job);
    editor.set_state(id, &mut job, state);
    editor.close();
    Ok(ended(id, &job))
}
