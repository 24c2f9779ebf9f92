//! Members that run several jobs at once, for the commands `take` and `renew` of the service `queues`.
//!
//! A worker says which jobs it still works on, and the service returns all others to the queue. So a
//! request that is lost, repeated or late does no harm.
//!
//! Invariants:
//! - The key of a [`Hold::Key`] has [`NOBODY`] as its head.
//! - A member gets no job beyond the limit of any of the [`SUSPECTS`] that it runs.

use std::collections::BTreeSet;

use quorate_service::{Context, Millis, Refusal, Tables};

use super::editor::{JOBS, PAYLOADS, QueueEditor};
use super::members;
use super::pools::{self, HOLDS, Hold, POOLS, Pool, SUSPECTS, holds, pool};
use super::resize::usable;
use super::stored::{Job, MEMBERS, Member, NOBODY, is_paused};
use super::work::{MAX_CONCURRENCY, Renew, Renewed, Take, Taken, TakenJob};
use super::{MAX_PROGRESS_BYTES, cut, details};

/// Maximum number of jobs in one reply.
const TAKEN_JOBS: usize = 256;
/// A reply ends with the job whose payload reaches this many bytes in all.
const TAKEN_BYTES: usize = 128 << 10;
/// A worker may also list jobs that it has lost, and whose handlers still run.
const MAX_LISTED: usize = 2 * MAX_CONCURRENCY as usize;
/// What reading a hold costs, as a number of bytes.
const HOLD_BYTES: usize = 256;
/// Each loss divides the limit of a suspect by this number.
const SPLIT: u32 = 4;
/// How long a suspect waits for a worker to get below its limit. It holds up newer jobs meanwhile.
const DRAIN_MS: Millis = 60_000;

impl QueueEditor<'_, '_, '_> {
    /// Keeps the jobs of this job's key waiting until its worker no longer lists it. Returns false if
    /// the job has no key of its own, or was not taken by `take`.
    pub(super) fn block_key(&mut self, job: &Job) -> bool {
        let row = (job.member, job.token);
        let Some(key) = job.own_key().filter(|_| self.tables.get(&HOLDS, &row).is_some()) else {
            return false;
        };
        self.tables.put(&HOLDS, &row, &Hold::Key { key: key.to_owned(), claimed_ms: job.claimed_ms });
        self.update_line(key, |_, line| line.head = NOBODY);
        let mut pool = pool(self.tables, job.member);
        if pool.limits.remove(&job.token).is_some() {
            self.tables.put(&POOLS, &job.member, &pool);
        }
        true
    }

    /// Ends all holds of a member whose membership ends. Returns their number.
    pub(super) fn end_pool(&mut self, member: u64, error: Option<&str>) -> usize {
        let Some(pool) = self.tables.get(&POOLS, &member) else { return 0 };
        let error = error.filter(|_| !pool.has_stopped);
        let all = holds(self.tables, member, 0, usize::MAX);
        for (token, hold) in &all {
            let is_spared = error.is_some() && self.spare(hold, pool.held);
            self.end_hold(member, *token, hold, error.filter(|_| !is_spared));
        }
        self.tables.remove(&POOLS, &member);
        all.len()
    }

    /// Lets a job that was lost as one of `held` repeat its last attempt in a smaller group, if there is one.
    /// A job with a single attempt never runs again.
    fn spare(&mut self, hold: &Hold, held: u32) -> bool {
        let Hold::Job(id) = hold else { return false };
        let group = self.tables.get(&SUSPECTS, id).map_or(held, |limit| limit.min(held));
        let may_repeat = |job: &Job| group > 1 && job.attempts >= job.most_attempts.max(2);
        let Some(job) = self.tables.get(&JOBS, id).filter(may_repeat) else { return false };
        self.tables.put(&JOBS, id, &Job { due_ms: self.context.time(), ..job });
        self.tables.put(&SUSPECTS, id, &group.div_ceil(SPLIT));
        true
    }

    /// Returns a job to the queue, or frees a key. The attempt counts only if it has an `error`.
    fn end_hold(&mut self, member: u64, token: u64, hold: &Hold, error: Option<&str>) {
        pools::remove(self.tables, member, token, false);
        match hold {
            Hold::Job(id) => match self.tables.get(&JOBS, id) {
                Some(job) => self.take_back(*id, job, error),
                None => self.tables.check(false, "every held job is stored"),
            },
            Hold::Key { key, .. } => self.advance_key(key.clone(), NOBODY),
        }
    }

    /// The job that a member would get next, and its limit if it is a suspect.
    fn next_for(&mut self, member: &Member, pool: &Pool) -> Option<(u64, Option<u32>)> {
        let most = pool.limits.values().copied().min().unwrap_or(MAX_CONCURRENCY);
        if pool.held >= most || is_paused(self.tables, &self.name) {
            return None;
        }
        let (id, _) = self.pick_within_rates(&usable(&self.queue.ring, member), 0)?;
        let limit = self.tables.get(&SUSPECTS, &id);
        let has_waited = |job: Job| job.due_ms + DRAIN_MS <= self.context.time();
        let may_start = limit.is_none_or(|limit| pool.held < limit)
            || pool.limits.is_empty() && self.tables.get(&JOBS, &id).is_some_and(has_waited);
        may_start.then_some((id, limit))
    }

    /// Whether `take` would give the member anything above the token `after`.
    fn has_more(&mut self, id: u64, member: &Member, after: u64) -> bool {
        !holds(self.tables, id, after, 1).is_empty()
            || self.next_for(member, &pool(self.tables, id)).is_some()
    }

    /// Adds a running job to a reply. Returns the size of its payload, in bytes.
    fn deliver(&self, id: u64, job: Job, jobs: &mut Vec<TakenJob>) -> usize {
        let payload = self.tables.get(&PAYLOADS, &id);
        self.tables.check(payload.is_some(), "every stored job has a payload");
        let payload = payload.unwrap_or_default();
        let bytes = payload.len();
        let key = job.own_key().map(str::to_owned);
        let Job { token, attempts: attempt, progress, .. } = job;
        jobs.push(TakenJob { id, token, key, attempt, payload, progress });
        bytes
    }
}

/// The permission was checked for `queue`, so the member of another queue must count as unknown.
fn member_of(tables: &Tables<'_>, queue: &str, id: u64) -> Result<Member, Refusal> {
    tables.get(&MEMBERS, &id).filter(|member| member.queue == queue).ok_or_else(|| members::unknown(id))
}

pub(crate) fn take(tables: &mut Tables<'_>, context: &mut Context<'_>, take: Take) -> Result<Taken, Refusal> {
    let Take { queue, member: id, mut after, count } = take;
    let mut member = member_of(tables, &queue, id)?;
    let mut editor = QueueEditor::open(tables, context, &queue);
    editor.hear(id, &mut member);
    editor.tables.put(&MEMBERS, &id, &member);

    let count = TAKEN_JOBS.min(count as usize);
    // The replies to earlier requests may have been lost.
    let mut undelivered = holds(editor.tables, id, after, count).into_iter();
    let mut pool = pool(editor.tables, id);
    let mut jobs = Vec::new();
    let mut bytes = 0;
    for _ in 0..count {
        if bytes >= TAKEN_BYTES {
            break;
        }
        if let Some((token, hold)) = undelivered.next() {
            after = token;
            if let Hold::Job(number) = hold
                && let Some(job) = editor.tables.get(&JOBS, &number)
            {
                bytes += editor.deliver(number, job, &mut jobs);
            }
            continue;
        }
        let Some((number, limit)) = editor.next_for(&member, &pool) else { break };
        let Some(mut job) = editor.tables.get(&JOBS, &number) else { break };
        editor.begin_attempt(number, &mut job, id, &member);
        editor.tables.put_new(&HOLDS, &(id, job.token), &Hold::Job(number));
        pool.held += 1;
        pool.limits.extend(limit.map(|limit| (job.token, limit)));
        after = job.token;
        bytes += editor.deliver(number, job, &mut jobs);
    }
    editor.tables.put(&POOLS, &id, &pool);

    let has_more = editor.has_more(id, &member, after);
    let standing = editor.standing(id, &member);
    let details = jobs.iter().filter_map(|job| details::of(editor.tables, job.id)).collect();
    editor.close();
    Ok(Taken { jobs, after, has_more, standing, details })
}

pub(crate) fn renew(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    renew: Renew,
) -> Result<Renewed, Refusal> {
    let Renew { queue, member: id, after, running, progress, takes_jobs, last } = renew;
    if running.len().max(progress.len()) > MAX_LISTED {
        return Err(Refusal::of("too_large.running").with("max", MAX_LISTED).with_status(413));
    }
    let mut member = member_of(tables, &queue, id)?;
    let mut editor = QueueEditor::open(tables, context, &queue);
    editor.hear(id, &mut member);
    editor.tables.put(&MEMBERS, &id, &member);

    for report in progress.into_iter().filter(|report| !report.text.is_empty()) {
        if let Some(Hold::Job(number)) = editor.tables.get(&HOLDS, &(id, report.token))
            && let Some(mut job) = editor.tables.get(&JOBS, &number)
        {
            job.progress = cut(report.text, MAX_PROGRESS_BYTES);
            editor.tables.put(&JOBS, &number, &job);
        }
    }
    let mut lost = BTreeSet::from_iter(running);
    let all = holds(editor.tables, id, 0, usize::MAX);
    editor.context.spend(all.len() * HOLD_BYTES);
    for (token, hold) in all {
        if !lost.contains(&token) && token <= after {
            editor.end_hold(id, token, &hold, None);
        } else if matches!(hold, Hold::Job(_)) {
            lost.remove(&token);
        }
    }
    let pool = pool(editor.tables, id);
    let (is_off_ring, has_stopped) = (!takes_jobs, pool.has_stopped || last);
    let changes_ring = is_off_ring != pool.is_off_ring;
    if changes_ring || has_stopped != pool.has_stopped {
        editor.tables.put(&POOLS, &id, &Pool { is_off_ring, has_stopped, ..pool });
    }
    if changes_ring {
        editor.resize();
        // The resize may have changed the member's row.
        member = editor.tables.get(&MEMBERS, &id).unwrap_or(member);
    }

    let has_more = editor.has_more(id, &member, after);
    let standing = editor.standing(id, &member);
    editor.close();
    Ok(Renewed { lost: Vec::from_iter(lost), has_more, standing })
}
