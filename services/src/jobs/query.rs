//! The queries of the service `jobs`.

use std::ops::{Bound, ControlFlow};

use quorate_service::{QueryContext, Readable, Refusal, Timed as _, View};
use serde::Serialize;

use super::attempts::TRACEBACKS;
use super::editor::{JOBS, PAYLOADS, QUEUES, RESULTS};
use super::members::time_at;
use super::places::DEAD;
use super::resize::is_asked;
use super::results::why_not_stored;
use super::ring::slot_of;
use super::stored::{Job, MEMBERS, Member, Queue, RATES, is_paused, members};
use super::{
    Answer, JobDetails, JobRow, JobStatus, Listing, MemberRow, Phase, QueueRow, QueueStatus, SLOTS, State,
    check_queue, details, names, pools, tokens, unknown_job, unknown_queue,
};

/// Maximum number of jobs in one answer.
pub(super) const MAX_ROWS: u32 = 1_000;
/// Maximum number of jobs read for one answer.
const MAX_SCAN: usize = 10_000;

/// An [`Answer`] with the fields that its released types cannot gain.
#[derive(Serialize)]
#[serde(untagged)]
pub(super) enum HttpAnswer {
    Status(JobStatus),
    Traced {
        #[serde(flatten)]
        job: Answer,
        #[serde(skip_serializing_if = "Option::is_none")]
        result_error: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        traceback: Option<String>,
        #[serde(skip_serializing_if = "Option::is_none")]
        details: Option<JobDetails>,
    },
    Queues {
        queues: Vec<QueueStatus>,
        next: Option<String>,
    },
    Other(Answer),
}

pub(super) fn for_http(view: &View<'_>, answer: Answer) -> HttpAnswer {
    match answer {
        Answer::Status(job) => HttpAnswer::Status(JobStatus {
            fence: tokens::is_job_fence(view, job.token),
            details: details::of(view, job.id),
            job,
        }),
        Answer::Result { job, payload, result } => {
            let id = job.id;
            let result_error = result.as_deref().and_then(why_not_stored).map(str::to_owned);
            let result = if result_error.is_some() { None } else { result };
            HttpAnswer::Traced {
                job: Answer::Result { job, payload, result },
                result_error,
                traceback: view.get(&TRACEBACKS, &id),
                details: details::of(view, id),
            }
        }
        Answer::Queues { queues, next } => {
            let status = |queue: QueueRow| QueueStatus {
                paused: is_paused(view, &queue.name),
                rates: view.get(&RATES, &queue.name),
                queue,
            };
            HttpAnswer::Queues { queues: queues.into_iter().map(status).collect(), next }
        }
        other => HttpAnswer::Other(other),
    }
}

fn row(id: u64, job: Job) -> JobRow {
    let time = |time: u64| (time != 0).then_some(time);
    let text = |text: String| (!text.is_empty()).then_some(text);
    JobRow {
        id,
        key: job.own_key().map(str::to_owned),
        queue: job.queue,
        priority: job.priority,
        state: job.state,
        attempts: job.attempts,
        most_attempts: job.most_attempts,
        submitted_ms: job.submitted_ms,
        due_ms: job.due_ms,
        claimed_ms: time(job.claimed_ms),
        ended_ms: time(job.ended_ms),
        worker: text(job.worker),
        token: job.token,
        progress: job.progress,
        error: text(job.error),
    }
}

pub(super) fn status(view: &View<'_>, id: u64) -> Result<Answer, Refusal> {
    let job = view.get(&JOBS, &id).ok_or_else(|| unknown_job(id))?;
    Ok(Answer::Status(row(id, job)))
}

pub(super) fn result(view: &View<'_>, id: u64) -> Result<Answer, Refusal> {
    let job = view.get(&JOBS, &id).ok_or_else(|| unknown_job(id))?;
    let result = view.get(&RESULTS, &id).filter(|_| job.state == State::Done);
    let payload = view.get(&PAYLOADS, &id).unwrap_or_default();
    Ok(Answer::Result { job: row(id, job), payload, result })
}

pub(super) fn list(
    view: &View<'_>,
    queue: Option<String>,
    state: Option<State>,
    after: u64,
    limit: u32,
) -> Result<Answer, Refusal> {
    if !(1..=MAX_ROWS).contains(&limit) {
        let text = format!("the limit is {limit}; use 1 to {MAX_ROWS}, and `after` to get the next ones");
        return Err(Refusal::new("bad_limit", text).with_status(400));
    }
    if let Some(name) = &queue {
        self::queue(view, name)?;
    }
    let (mut jobs, mut next, mut scanned, mut last) = (Vec::new(), None, 0, after);
    let mut visit = |id: u64, job: Option<Job>| {
        if jobs.len() == limit as usize || scanned == MAX_SCAN {
            next = Some(last);
            return ControlFlow::Break(());
        }
        (scanned, last) = (scanned + 1, id);
        let wanted = |job: &Job| {
            queue.as_ref().is_none_or(|queue| *queue == job.queue)
                && state.is_none_or(|state| state == job.state)
        };
        jobs.extend(job.filter(wanted).map(|job| row(id, job)));
        ControlFlow::Continue(())
    };
    match (&queue, state) {
        (Some(queue), Some(State::Dead)) => {
            let bound = |id| (queue.clone(), id);
            let bounds = (&bound(after), &bound(u64::MAX));
            view.range(&DEAD, (Bound::Excluded(bounds.0), Bound::Included(bounds.1)), |(_, id), ()| {
                visit(id, view.get(&JOBS, &id))
            });
        }
        _ => view.range(&JOBS, (Bound::Excluded(&after), Bound::Unbounded), |id, job| visit(id, Some(job))),
    }
    Ok(Answer::List { jobs, next })
}

pub(super) fn queues(view: &View<'_>, listing: &Listing) -> Result<Answer, Refusal> {
    let page = names::page(view, &QUEUES, listing, |_| size_of::<Queue>())?;
    let row = |(name, queue): (String, Queue)| QueueRow {
        name,
        jobs: queue.counts,
        workers: queue.members,
        phase: queue.ring.phase,
    };
    let shown = page.rows.into_iter().filter(|(name, queue)| !queue.is_being_deleted(view, name));
    Ok(Answer::Queues { queues: shown.map(row).collect(), next: page.next })
}

pub(super) fn queue(view: &impl Readable, name: &String) -> Result<Queue, Refusal> {
    check_queue(name)?;
    view.get(&QUEUES, name)
        .filter(|queue| !queue.is_being_deleted(view, name))
        .ok_or_else(|| unknown_queue(name))
}

pub(super) fn ring(view: &View<'_>, context: &QueryContext, name: String) -> Result<Answer, Refusal> {
    let ring = queue(view, &name)?.ring;
    let time_of = |moment| time_at(moment, context.time, view.uptime());
    let row = |(id, member): (u64, Member)| {
        let held = Some(member.job).filter(|job| *job != 0).or_else(|| pools::oldest_job(view, id));
        let job = held.and_then(|job| view.get(&JOBS, &job));
        MemberRow {
            asked: is_asked(&ring, &member),
            member: id,
            until_ms: time_of(member.until_ms),
            job: held,
            progress: job.map(|job| job.progress).unwrap_or_default(),
            done: member.done + pools::pool(view, id).done,
            slots: member.slots.len(),
            owns: member.slots.runs(),
            next_slots: if member.epoch == ring.epoch { member.next.len() } else { 0 },
            next_owns: if ring.phase == Phase::Synchronise { member.next.runs() } else { Vec::new() },
            name: member.name,
        }
    };
    let found = |id| Some((id, view.get(&MEMBERS, &id)?));
    let workers = members(view, &name).into_iter().filter_map(found).map(row).collect();
    Ok(Answer::Ring {
        queue: name,
        epoch: ring.epoch,
        phase: ring.phase,
        phase_name: ring.phase.name(),
        since_ms: time_of(ring.since_ms),
        sync_revision: ring.sync,
        pending: ring.pending,
        slots: SLOTS,
        now_ms: context.time,
        workers,
    })
}

pub(super) fn owner(view: &View<'_>, name: String, key: &str) -> Result<Answer, Refusal> {
    names::check(key)?;
    let ring = queue(view, &name)?.ring;
    let slot = slot_of(key);
    let (mut worker, mut next) = (None, None);
    for member in members(view, &name).into_iter().filter_map(|id| view.get(&MEMBERS, &id)) {
        if member.slots.has(slot) {
            worker = Some(member.name.clone());
        }
        if member.next.has(slot) && member.epoch == ring.epoch {
            next = Some(member.name);
        }
    }
    Ok(Answer::Owner { slot, worker, next })
}
