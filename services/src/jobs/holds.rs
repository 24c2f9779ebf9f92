//! Members that run several jobs at once, for the commands `take` and `renew` of the service `queues`.
//!
//! A worker says which jobs it still works on, and the service returns all others to the queue. So a
//! request that is lost, repeated or late does no harm.
//!
//! Invariants:
//! - The key of a [`Hold::Key`] has [`NOBODY`] as its head.
//! - A member runs at most one of the [`SUSPECTS`].

use std::collections::BTreeSet;

use quorate_service::{Context, Refusal, Table, Tables};

use super::desk::{Desk, JOBS, PAYLOADS};
use super::members::{self, usable};
use super::pools::{self, HOLDS, Hold, POOLS, Pool, holds, pool};
use super::stored::{Job, MEMBERS, Member, NOBODY, SERVICE, is_paused};
use super::work::{MAX_CONCURRENCY, Renew, Renewed, Take, Taken, TakenJob};
use super::{MAX_PROGRESS_BYTES, cut};

/// Maximum number of jobs in one reply.
const TAKEN_JOBS: usize = 256;
/// A reply ends with the job whose payload reaches this many bytes in all.
const TAKEN_BYTES: usize = 128 << 10;
/// A worker may also list jobs that it has lost, and whose handlers still run.
const MAX_LISTED: usize = 2 * MAX_CONCURRENCY as usize;
/// What reading a hold costs, as a number of bytes.
const HOLD_BYTES: usize = 256;

/// Jobs whose last attempt was lost together with those of other jobs. Any of them may have killed the worker,
/// so each gets one more attempt, apart from the others.
pub(super) const SUSPECTS: Table<u64, ()> = Table::of(SERVICE, "suspects");

impl Desk<'_, '_, '_> {
    /// Keeps the jobs of this job's key waiting until its worker no longer lists it. Returns false if
    /// the job has no key, or was not taken by `take`.
    pub(super) fn block_key(&mut self, job: &Job) -> bool {
        let row = (job.member, job.token);
        let Some(key) = job.key.as_ref().filter(|_| self.tables.get(&HOLDS, &row).is_some()) else {
            return false;
        };
        self.tables.put(&HOLDS, &row, &Hold::Key(key.clone()));
        self.update_line(key, |_, line| line.head = NOBODY);
        let pool = pool(self.tables, job.member);
        if pool.suspect == Some(job.token) {
            self.tables.put(&POOLS, &job.member, &Pool { suspect: None, ..pool });
        }
        true
    }

    /// Ends all holds of a member whose membership ends. Returns their number.
    pub(super) fn end_pool(&mut self, member: u64, error: Option<&str>) -> usize {
        let Some(pool) = self.tables.get(&POOLS, &member) else { return 0 };
        let error = error.filter(|_| !pool.has_stopped);
        let all = holds(self.tables, member, 0, usize::MAX);
        for (token, hold) in &all {
            let is_spared = error.is_some() && all.len() > 1 && self.becomes_suspect(hold);
            self.end_hold(member, *token, hold, error.filter(|_| !is_spared));
        }
        self.tables.remove(&POOLS, &member);
        all.len()
    }

    /// Adds a job in its last attempt to the [`SUSPECTS`], once. One with a single attempt never runs again.
    fn becomes_suspect(&mut self, hold: &Hold) -> bool {
        let Hold::Job(id) = hold else { return false };
        let is_last = |job: Job| job.attempts >= job.most_attempts.max(2);
        let is_new = self.tables.get(&JOBS, id).is_some_and(is_last) && !self.is_suspect(*id);
        if is_new {
            self.tables.put_new(&SUSPECTS, id, &());
        }
        is_new
    }

    fn is_suspect(&self, id: u64) -> bool {
        self.tables.get(&SUSPECTS, &id).is_some()
    }

    /// Returns a job to the queue, or frees a key. The attempt counts only if it has an `error`.
    fn end_hold(&mut self, member: u64, token: u64, hold: &Hold, error: Option<&str>) {
        pools::remove(self.tables, member, token, false);
        match hold {
            Hold::Job(id) => match self.tables.get(&JOBS, id) {
                Some(job) => self.take_back(*id, job, error),
                None => self.tables.check(false, "every held job is stored"),
            },
            Hold::Key(key) => self.advance_key(key.clone(), NOBODY),
        }
    }

    /// The job that a member would get next.
    fn next_for(&mut self, member: &Member, pool: Pool) -> Option<u64> {
        if pool.held >= MAX_CONCURRENCY || is_paused(self.tables, &self.name) {
            return None;
        }
        let (id, _) = self.pick(&usable(&self.queue.ring, member), 0)?;
        (pool.suspect.is_none() || !self.is_suspect(id)).then_some(id)
    }

    /// Whether `take` would give the member anything above the token `after`.
    fn has_more(&mut self, id: u64, member: &Member, after: u64) -> bool {
        !holds(self.tables, id, after, 1).is_empty() || self.next_for(member, pool(self.tables, id)).is_some()
    }

    /// Adds a running job to a reply. Returns the size of its payload, in bytes.
    fn deliver(&self, id: u64, job: Job, jobs: &mut Vec<TakenJob>) -> usize {
        let payload = self.tables.get(&PAYLOADS, &id);
        self.tables.check(payload.is_some(), "every stored job has a payload");
        let payload = payload.unwrap_or_default();
        let bytes = payload.len();
        let Job { token, key, attempts: attempt, progress, .. } = job;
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
    let mut desk = Desk::open(tables, context, &queue);
    desk.extend(&mut member);
    desk.tables.put(&MEMBERS, &id, &member);

    let count = TAKEN_JOBS.min(count as usize);
    // The replies to earlier requests may have been lost.
    let mut undelivered = holds(desk.tables, id, after, count).into_iter();
    let mut pool = pool(desk.tables, id);
    let mut jobs = Vec::new();
    let mut bytes = 0;
    for _ in 0..count {
        if bytes >= TAKEN_BYTES {
            break;
        }
        if let Some((token, hold)) = undelivered.next() {
            after = token;
            if let Hold::Job(number) = hold
                && let Some(job) = desk.tables.get(&JOBS, &number)
            {
                bytes += desk.deliver(number, job, &mut jobs);
            }
            continue;
        }
        let Some(number) = desk.next_for(&member, pool) else { break };
        let Some(mut job) = desk.tables.get(&JOBS, &number) else { break };
        desk.begin_attempt(number, &mut job, id, &member);
        desk.tables.put_new(&HOLDS, &(id, job.token), &Hold::Job(number));
        pool.held += 1;
        if job.attempts > 1 && desk.is_suspect(number) {
            pool.suspect = Some(job.token);
        }
        after = job.token;
        bytes += desk.deliver(number, job, &mut jobs);
    }
    desk.tables.put(&POOLS, &id, &pool);

    let has_more = desk.has_more(id, &member, after);
    let standing = desk.standing(id, &member);
    desk.close();
    Ok(Taken { jobs, after, has_more, standing })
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
    let mut desk = Desk::open(tables, context, &queue);
    desk.extend(&mut member);
    desk.tables.put(&MEMBERS, &id, &member);

    for report in progress.into_iter().filter(|report| !report.text.is_empty()) {
        if let Some(Hold::Job(number)) = desk.tables.get(&HOLDS, &(id, report.token))
            && let Some(mut job) = desk.tables.get(&JOBS, &number)
        {
            job.progress = cut(report.text, MAX_PROGRESS_BYTES);
            desk.tables.put(&JOBS, &number, &job);
        }
    }
    let mut lost = BTreeSet::from_iter(running);
    let all = holds(desk.tables, id, 0, usize::MAX);
    desk.context.spend(all.len() * HOLD_BYTES);
    for (token, hold) in all {
        if !lost.contains(&token) && token <= after {
            desk.end_hold(id, token, &hold, None);
        } else if matches!(hold, Hold::Job(_)) {
            lost.remove(&token);
        }
    }
    let pool = pool(desk.tables, id);
    let (is_off_ring, has_stopped) = (!takes_jobs, pool.has_stopped || last);
    if (is_off_ring, has_stopped) != (pool.is_off_ring, pool.has_stopped) {
        desk.tables.put(&POOLS, &id, &Pool { is_off_ring, has_stopped, ..pool });
    }
    if is_off_ring != pool.is_off_ring {
        desk.resize();
        // The resize may have changed the member's row.
        member = desk.tables.get(&MEMBERS, &id).unwrap_or(member);
    }

    let has_more = desk.has_more(id, &member, after);
    let standing = desk.standing(id, &member);
    desk.close();
    Ok(Renewed { lost: Vec::from_iter(lost), has_more, standing })
}
