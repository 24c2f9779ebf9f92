//! Limits how often the attempts of a queue begin, and those of each of its keys.
//!
//! A job whose key has no token is delayed, so that other keys pass it. If the queue has no token, its jobs stay
//! ready, and a tick wakes the workers when it has one again. A new limit for the keys ends these delays.
//!
//! A key's token is checked when its job would become ready. Only that job can take the token, so a search need not
//! step over the keys that wait, however many there are. It still checks, for jobs that were ready before the limit
//! fell, or before cluster version 7.

use std::ops::Bound::{Excluded, Included};
use std::ops::ControlFlow;
use std::time::Duration;

use quorate_service::{Context, Millis, Refusal, Table, Tables, View};
use serde::{Deserialize, Serialize};

use super::editor::{JOBS, QUEUES, QueueEditor, ensure_queue};
use super::ring::Slots;
use super::stored::{Job, RATES, SERVICE};
pub use super::stored::{Rate, Rates};
use super::{State, VERSION_7, check_queue, unknown_queue};
use crate::buckets::{Buckets, Size};
use crate::index::{Deadlines, ROW_COST};
use crate::limits::Take;

/// By `QUEUE`, and by `QUEUE:KEY`. The name of a queue has no colon.
const BUCKETS: Buckets = Buckets::of(SERVICE);
/// The queues whose workers wait for a token.
const WAKE_UPS: Deadlines = Deadlines::named(SERVICE, "wake_ups", "wake_ups_cursor");
/// The jobs that are delayed for a token of their key: queue, job.
pub(super) const THROTTLED: Table<(String, u64), ()> = Table::of(SERVICE, "throttled");
/// The queues whose limit for keys has changed, and the job after which delays are still to be ended.
const RELEASES: Table<String, u64> = Table::of(SERVICE, "releases");
/// An attempt may begin this much ahead of its turn. So the time that a worker takes to ask does not lower the rate.
const SLACK_MS: Millis = 100;
/// The same if another worker has to run the queue's next job. That worker gets a head start, or the one that is
/// nearest to the primary would win every token.
const OUT_OF_TURN_MS: Millis = 20;
/// Maximum number of jobs that one search delays, and that one step releases.
const MAX_DELAYED: usize = 64;

impl Rate {
    /// Allows `rate` attempts in each period `per`, which is rounded up to milliseconds.
    pub fn new(rate: u64, per: Duration) -> Self {
        Self { rate, per_ms: Take::new("", rate, per).per_ms }
    }

    fn size(self, slack: Millis) -> Size {
        Size::new(self.rate, self.per_ms, 1).with_slack(slack)
    }
}

/// Sets or removes one rate limit of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Limit {
    /// Queue name. A new queue is created.
    #[serde(default = "super::default_queue")]
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_NAME_BYTES)))]
    pub queue: String,
    /// The limit. Null removes it.
    // With a function, serde does not read a missing field as null.
    #[serde(deserialize_with = "Option::deserialize")]
    pub limit: Option<Rate>,
    /// With true, it is the limit for the jobs of each key. The queue's own limit stays as it is.
    #[serde(default)]
    pub per_key: bool,
}

impl Limit {
    /// The limit for all jobs of a queue together.
    pub fn new(queue: impl Into<String>, limit: Option<Rate>) -> Self {
        Self { queue: queue.into(), limit, per_key: false }
    }
}

pub(crate) fn limit(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    limit: Limit,
) -> Result<Rates, Refusal> {
    let Limit { queue, limit, per_key } = limit;
    check_queue(&queue)?;
    match limit {
        Some(Rate { rate, per_ms }) => {
            Take::new(&queue, rate, Duration::from_millis(per_ms)).size()?;
            ensure_queue(tables, &queue)?;
        }
        None if tables.get(&QUEUES, &queue).is_none() => return Err(unknown_queue(&queue)),
        None => {}
    }
    let mut rates = tables.get(&RATES, &queue).unwrap_or_default();
    if !per_key && rates.limit != limit {
        // Otherwise the slack of a high rate would count as many tokens of a low one.
        BUCKETS.fill(tables, &queue);
    }
    *(if per_key { &mut rates.key_limit } else { &mut rates.limit }) = limit;
    if rates == Rates::default() {
        tables.remove(&RATES, &queue);
    } else {
        tables.put(&RATES, &queue, &rates);
    }
    let mut editor = QueueEditor::open(tables, context, &queue);
    if per_key {
        editor.release_throttled(0);
    }
    editor.wake_workers();
    editor.close();
    Ok(rates)
}

impl QueueEditor<'_, '_, '_> {
    /// The state of a job that is about to become ready.
    pub(super) fn ready_or_throttled(&mut self, id: u64, job: &mut Job) -> State {
        if job.own_key().is_none() || self.context.cluster_version() < VERSION_7 {
            return State::Ready;
        }
        let rates = self.tables.get(&RATES, &self.name).unwrap_or_default();
        let Some(time) = self.wait_for_key(job, rates) else { return State::Ready };
        job.due_ms = self.context.time() + time;
        self.tables.put(&THROTTLED, &(self.name.clone(), id), &());
        State::Delayed
    }

    /// Like [`Self::pick`], for a job that may begin now.
    pub(super) fn pick_within_rates(&mut self, slots: &Slots, cursor: u32) -> Option<(u64, u32)> {
        let Some(rates) = self.tables.get(&RATES, &self.name) else { return self.pick(slots, cursor) };
        let mut wait = 1;
        for _ in 0..MAX_DELAYED {
            let (id, cursor) = self.pick(slots, cursor)?;
            if let Some(time) = rates.limit.and_then(|rate| self.wait_for_turn(id, rate)) {
                wait = time;
                break;
            }
            let mut job = self.tables.get(&JOBS, &id)?;
            let Some(time) = self.wait_for_key(&job, rates) else { return Some((id, cursor)) };
            job.due_ms = self.context.time() + time;
            self.set_state(id, &mut job, State::Delayed);
            self.tables.put(&THROTTLED, &(self.name.clone(), id), &());
            self.save();
        }
        WAKE_UPS.insert(self.tables, self.context.uptime() + wait, self.name.clone());
        None
    }

    /// Ends the delays of some jobs above the id `after`. A tick continues with the others.
    fn release_throttled(&mut self, after: u64) {
        let (from, to) = ((self.name.clone(), after), (self.name.clone(), u64::MAX));
        let mut ids = Vec::new();
        self.tables.range(&THROTTLED, (Excluded(&from), Included(&to)), |(_, id), ()| {
            ids.push(id);
            if ids.len() < MAX_DELAYED { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        for id in &ids {
            let Some(mut job) = self.tables.get(&JOBS, id) else { continue };
            self.set_state(*id, &mut job, State::Ready);
            if job.state == State::Ready {
                self.tables.put(&JOBS, id, &Job { due_ms: self.context.time(), ..job });
            }
            self.save();
        }
        match ids.get(MAX_DELAYED - 1) {
            Some(last) => {
                self.tables.put(&RELEASES, &self.name, last);
                WAKE_UPS.insert(self.tables, self.context.uptime() + 1, self.name.clone());
            }
            None => drop(self.discard(&RELEASES, &self.name.clone())),
        }
    }

    /// Takes the tokens for a job from [`Self::pick_within_rates`].
    pub(super) fn take_tokens(&mut self, job: &Job) {
        let Some(rates) = self.tables.get(&RATES, &self.name) else { return };
        let own = rates.limit.map(|rate| (self.name.clone(), rate));
        for (name, rate) in own.into_iter().chain(self.bucket_of(job).zip(rates.key_limit)) {
            match BUCKETS.offer(self.tables, self.context, &name, rate.size(SLACK_MS), 1) {
                Ok(offer) => drop(offer.take(self.tables)),
                Err(_) => self.tables.check(false, "an attempt begins only with its tokens"),
            }
        }
    }

    fn bucket_of(&self, job: &Job) -> Option<String> {
        job.own_key().map(|key| format!("{}:{key}", self.name))
    }

    /// The time until the job's key has a token; `None` if it has one now, or needs none.
    fn wait_for_key(&mut self, job: &Job, rates: Rates) -> Option<Millis> {
        let rate = rates.key_limit?;
        self.wait_for(&self.bucket_of(job)?, rate.size(SLACK_MS))
    }

    /// The time until the queue has a token for this job, or for an earlier one; `None` if the job may begin.
    fn wait_for_turn(&mut self, id: u64, rate: Rate) -> Option<Millis> {
        let name = self.name.clone();
        self.wait_for(&name, rate.size(SLACK_MS)).or_else(|| {
            let is_next = self.pick(&Slots::ALL, 0).is_some_and(|(next, _)| next == id);
            if is_next { None } else { self.wait_for(&name, rate.size(OUT_OF_TURN_MS)) }
        })
    }

    /// The time until a bucket has a token; `None` if it has one now.
    fn wait_for(&mut self, name: &String, size: Size) -> Option<Millis> {
        BUCKETS.offer(self.tables, self.context, name, size, 1).err().map(|lack| lack.retry_after_ms)
    }
}

pub(super) fn next_deadline(view: &View<'_>) -> Option<Millis> {
    WAKE_UPS.next(view).into_iter().chain(BUCKETS.next_deadline(view)).min()
}

pub(super) fn tick(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    BUCKETS.sweep(tables);
    WAKE_UPS.sweep(tables, |tables, (deadline, queue)| {
        WAKE_UPS.remove(tables, *deadline, queue.clone());
        // The queue may have been deleted, so the editor is not closed.
        let mut editor = QueueEditor::open(tables, context, queue);
        let after = editor.tables.get(&RELEASES, queue);
        after.into_iter().for_each(|after| editor.release_throttled(after));
        editor.wake_workers();
        queue.len() + after.map_or(0, |_| MAX_DELAYED * ROW_COST)
    });
}
