//! Checks a new job, and puts it into its queue.

use quorate_service::{Context, Millis, Readable, Refusal, Table, Tables};

use super::attempts::MAX_BACKOFFS;
use super::editor::{JOBS, PAYLOADS, QueueEditor, STATE, ensure_queue};
use super::enqueue::{Enqueue, LONGEST_BACKOFF_MS};
use super::stored::{Job, SERVICE, UNIQUE_LINE};
use super::{
    MAX_ATTEMPTS, MAX_BACKOFF_MS, MAX_DELAY_MS, MAX_OPEN, MAX_PAYLOAD_BYTES, MAX_PRIORITY, State, VERSION_6,
    check_queue, names,
};

/// For each job that has a unique key: whether it is cancelled. The row comes and goes with the key, so it
/// outlasts a purge of the job. Keys from before cluster version 7 have none.
pub(crate) const UNIQUE_CANCELLED: Table<u64, bool> = Table::of(SERVICE, "unique_cancelled");

pub(crate) fn is_cancelled(tables: &impl Readable, id: u64) -> bool {
    tables.get(&JOBS, &id).is_some_and(|job| job.state == State::Cancelled)
}

pub(crate) fn check(job: &Enqueue, context: &Context<'_>) -> Result<(), Refusal> {
    check_queue(&job.queue)?;
    job.key.as_deref().map_or(Ok(()), names::check)?;
    if job.payload.len() > MAX_PAYLOAD_BYTES {
        return Err(Refusal::of("too_large.payload")
            .with("bytes", job.payload.len())
            .with("max", MAX_PAYLOAD_BYTES)
            .with_status(413));
    }
    if job.priority > MAX_PRIORITY {
        return Err(Refusal::of("bad_priority")
            .with("priority", job.priority)
            .with("max", MAX_PRIORITY)
            .with_status(400));
    }
    if !(1..=MAX_ATTEMPTS).contains(&job.attempts) {
        return Err(Refusal::of("bad_attempts")
            .with("attempts", job.attempts)
            .with("max", MAX_ATTEMPTS)
            .with_status(400));
    }
    // Sessions store this number with the refusal, so all releases must compute the same one.
    let delay = job.delay_ms.min(u64::MAX - context.time());
    if delay > MAX_DELAY_MS {
        return Err(Refusal::of("bad_delay").with("delay", delay).with("max", MAX_DELAY_MS).with_status(400));
    }
    if let Some(limit) = job.max_backoff_ms.filter(|limit| !(1..=LONGEST_BACKOFF_MS).contains(limit)) {
        return Err(Refusal::of("bad_backoff.limit")
            .with("limit", limit)
            .with("max", LONGEST_BACKOFF_MS)
            .with_status(400));
    }
    let longest = MAX_BACKOFF_MS.max(job.max_backoff_ms.unwrap_or(0));
    if job.backoff_ms > longest {
        return Err(Refusal::of("bad_backoff")
            .with("backoff", job.backoff_ms)
            .with("max", longest)
            .with_status(400));
    }
    Ok(())
}

/// Returns the id and the first state of the job, whose delay begins at the time `from`. A refusal changes
/// nothing. This does not check whether its unique key is taken.
pub(crate) fn submit(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    job: Enqueue,
    from: Millis,
) -> Result<(u64, State), Refusal> {
    check(&job, context)?;
    // A key that lasts until its job has ended excludes a second one. The line keeps that true after a `retry`.
    let excludes = job.unique_for_ms.is_none() && context.cluster_version() >= VERSION_6;
    let line = job.unique.filter(|_| excludes).map(|unique| format!("{UNIQUE_LINE}{unique}"));
    let Enqueue { queue, payload, key, priority, delay_ms, attempts, backoff_ms, max_backoff_ms, .. } = job;
    let now = context.time();
    let mut job = Job {
        queue,
        key: key.or(line),
        priority,
        state: State::Ready,
        attempts: 0,
        most_attempts: attempts,
        backoff_ms,
        submitted_ms: now,
        due_ms: from.saturating_add(delay_ms),
        claimed_ms: 0,
        ended_ms: 0,
        worker: String::new(),
        member: 0,
        token: 0,
        progress: String::new(),
        error: String::new(),
        place: 0,
        failed: 0,
    };
    ensure_queue(tables, &job.queue)?;
    let mut editor = QueueEditor::open(tables, context, &job.queue);
    if editor.queue.counts.open() >= MAX_OPEN {
        return Err(Refusal::of("queue_full.submit")
            .with("queue", &job.queue)
            .with("max", MAX_OPEN)
            .with_status(429));
    }
    let mut all = editor.tables.get(&STATE, &()).unwrap_or_default();
    all.jobs += 1;
    let id = editor.context.id(all.jobs);
    editor.tables.put(&STATE, &(), &all);
    editor.tables.put_new(&PAYLOADS, &id, &payload);
    if let Some(limit) = max_backoff_ms {
        editor.tables.put_new(&MAX_BACKOFFS, &id, &limit);
    }
    let state = editor.first_state(id, &job);
    editor.enter(id, &mut job, state);
    editor.close();
    Ok((id, job.state))
}
