//! Checks a new job, and puts it into its queue.

use quorate_service::{Context, Refusal, Tables};

use super::desk::{Desk, PAYLOADS, STATE, ensure_queue};
use super::stored::Job;
use super::{
    MAX_ATTEMPTS, MAX_BACKOFF_MS, MAX_DELAY_MS, MAX_OPEN, MAX_PAYLOAD_BYTES, MAX_PRIORITY, State,
    check_queue, names,
};

/// The fields of [`super::Command::Submit`].
pub(crate) struct Submission {
    pub(crate) queue: String,
    pub(crate) payload: String,
    pub(crate) key: Option<String>,
    pub(crate) priority: u8,
    pub(crate) delay_ms: u64,
    pub(crate) attempts: u32,
    pub(crate) backoff_ms: u64,
}

impl Submission {
    pub(crate) fn check(&self, context: &Context<'_>) -> Result<(), Refusal> {
        check_queue(&self.queue)?;
        self.key.as_deref().map_or(Ok(()), names::check)?;
        if self.payload.len() > MAX_PAYLOAD_BYTES {
            return Err(Refusal::of("too_large.payload")
                .with("bytes", self.payload.len())
                .with("max", MAX_PAYLOAD_BYTES)
                .with_status(413));
        }
        if self.priority > MAX_PRIORITY {
            return Err(Refusal::of("bad_priority")
                .with("priority", self.priority)
                .with("max", MAX_PRIORITY)
                .with_status(400));
        }
        if !(1..=MAX_ATTEMPTS).contains(&self.attempts) {
            return Err(Refusal::of("bad_attempts")
                .with("attempts", self.attempts)
                .with("max", MAX_ATTEMPTS)
                .with_status(400));
        }
        // Sessions store this number with the refusal, so all releases must compute the same one.
        let delay = self.delay_ms.min(u64::MAX - context.time());
        if delay > MAX_DELAY_MS {
            return Err(Refusal::of("bad_delay")
                .with("delay", delay)
                .with("max", MAX_DELAY_MS)
                .with_status(400));
        }
        if self.backoff_ms > MAX_BACKOFF_MS {
            return Err(Refusal::of("bad_backoff")
                .with("backoff", self.backoff_ms)
                .with("max", MAX_BACKOFF_MS)
                .with_status(400));
        }
        Ok(())
    }

    /// Returns the id and the first state of the job. A refusal changes nothing.
    pub(crate) fn submit(
        self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
    ) -> Result<(u64, State), Refusal> {
        self.check(context)?;
        let Self { queue, payload, key, priority, delay_ms, attempts, backoff_ms } = self;
        let now = context.time();
        let mut job = Job {
            queue,
            key,
            priority,
            state: State::Ready,
            attempts: 0,
            most_attempts: attempts,
            backoff_ms,
            submitted_ms: now,
            due_ms: now.saturating_add(delay_ms),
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
        let mut desk = Desk::open(tables, context, &job.queue);
        if desk.queue.counts.open() >= MAX_OPEN {
            return Err(Refusal::of("queue_full.submit")
                .with("queue", &job.queue)
                .with("max", MAX_OPEN)
                .with_status(429));
        }
        let mut all = desk.tables.get(&STATE, &()).unwrap_or_default();
        all.jobs += 1;
        let id = desk.context.id(all.jobs);
        desk.tables.put(&STATE, &(), &all);
        desk.tables.put_new(&PAYLOADS, &id, &payload);
        let state = desk.first_state(id, &job);
        desk.enter(id, &mut job, state);
        desk.close();
        Ok((id, state))
    }
}
