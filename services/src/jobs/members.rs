//! The workers of a queue: their leases and claims.

use std::ops::{Bound, ControlFlow};

use quorate_service::{Context, Millis, Refusal, Tables};

use super::editor::{JOBS, PAYLOADS, QueueEditor, ensure_queue};
use super::pools::{POOLS, Pool};
use super::resize::{self, PENDING, is_asked, usable};
use super::ring::Slots;
use super::stored::{EXPIRIES, Job, MEMBERS, Member, NAMES, NOBODY, is_paused, members};
use super::{
    Claim, MAX_LEASE_MS, MAX_MEMBERS, MAX_NAME_BYTES, MAX_PROGRESS_BYTES, MIN_LEASE_MS, Phase, Reply,
    Standing, State, check_queue, cut, names, tokens,
};

/// From this cluster version on, a claim keeps the progress of earlier attempts.
const KEEPS_PROGRESS: u32 = 3;

/// Converts `moment` from the uptime to the logged time, given what the two clocks show now. Rows
/// store the uptime, but replies and answers show the time.
pub(super) fn time_at(moment: Millis, time: Millis, uptime: Millis) -> Millis {
    time.saturating_add(moment).saturating_sub(uptime)
}

fn member(tables: &Tables<'_>, id: u64) -> Result<Member, Refusal> {
    tables.get(&MEMBERS, &id).ok_or_else(|| unknown(id))
}

pub(super) fn unknown(id: u64) -> Refusal {
    Refusal::of("unknown_member").with("member", id).with_status(404)
}

impl QueueEditor<'_, '_, '_> {
    /// Records a command of a member. The caller stores its row.
    pub(super) fn hear(&mut self, id: u64, member: &mut Member) {
        if member.is_silent() {
            self.take_in_again(id, member);
        }
        self.extend(member);
    }

    /// Extends a member's lease. While a phase waits for the
    /// member, however, the lease ends at most one lease after the start of the phase, so that a
    /// member that never acknowledges cannot block a resize.
    pub(super) fn extend(&self, member: &mut Member) {
        let now = self.context.uptime();
        let begin = if is_asked(&self.queue.ring, member) { self.queue.ring.since_ms } else { now };
        member.until_ms = member.until_ms.max(begin.saturating_add(member.lease_ms));
    }

    pub(super) fn standing(&self, id: u64, member: &Member) -> Standing {
        let ring = &self.queue.ring;
        Standing {
            member: id,
            until_ms: time_at(member.until_ms, self.context.time(), self.context.uptime()),
            left_ms: member.until_ms.saturating_sub(self.context.uptime()),
            token: member.token,
            epoch: ring.epoch,
            phase: ring.phase,
            asked: is_asked(ring, member),
        }
    }

    /// The job that a member holds.
    fn held_by(&self, member: &Member) -> Option<Job> {
        self.tables.get(&JOBS, &member.job).filter(|job| member.token != 0 && job.token == member.token)
    }

    /// Gives a ready job to the member with the id `holder`.
    pub(super) fn begin_attempt(&mut self, id: u64, job: &mut Job, holder: u64, member: &Member) {
        self.take_tokens(job);
        job.token = tokens::begin_attempt(self.tables, self.context);
        job.member = holder;
        job.worker.clone_from(&member.name);
        job.attempts += 1;
        job.claimed_ms = self.context.time();
        if self.context.cluster_version() < KEEPS_PROGRESS {
            job.progress.clear();
        }
        self.set_state(id, job, State::Running);
    }

    /// Returns the job that a member holds to its queue. The attempt counts only if it has an `error`.
    fn release(&mut self, member: &Member, error: Option<&str>) {
        if let Some(job) = self.held_by(member) {
            self.take_back(member.job, job, error);
        }
    }

    /// Unblocks the key of a job that was cancelled while `member` held it, unless `token` shows
    /// that the member is still working on that job.
    fn release_key(&mut self, member: &mut Member, token: u64) {
        if let Some((key, _)) = member.cancelled.take_if(|(_, cancelled)| *cancelled != token) {
            self.advance_key(key, NOBODY);
        }
    }

    /// Keeps the members that are not on the ring yet off it, until their next `renew`. In a crash loop,
    /// most of them are dead, and their slots would be served by nobody.
    pub(super) fn defer_new_members(&mut self) {
        for id in members(self.tables, &self.name) {
            if let Some(pool) = self.tables.get(&POOLS, &id).filter(|pool| !pool.is_off_ring)
                && self.tables.get(&MEMBERS, &id).is_some_and(|member| member.epoch == 0)
            {
                self.tables.put(&POOLS, &id, &Pool { is_off_ring: true, ..pool });
            }
        }
    }

    /// Ends a membership. The member's jobs can be claimed again at once. Their attempts count only if
    /// the member was lost. Returns the number of its holds.
    fn end_membership(&mut self, id: u64, member: &Member, lost: bool) -> usize {
        let error =
            lost.then(|| format!("{} was silent for its lease of {} ms", member.name, member.lease_ms));
        self.release(member, error.as_deref());
        let holds = self.end_pool(id, error.as_deref());
        if let Some((key, _)) = member.cancelled.clone() {
            self.advance_key(key, NOBODY);
        }
        let asked = is_asked(&self.queue.ring, member);
        self.tables.remove(&EXPIRIES, &(member.look_ms, id));
        self.tables.remove(&MEMBERS, &id);
        self.discard(&resize::SLOW, &id);
        self.tables.remove(&NAMES, &(self.name.clone(), member.name.clone()));
        self.tables.count_down("a queue's number of workers", &mut self.queue.members, 1);
        self.tables.count_down(PENDING, &mut self.queue.ring.pending, u32::from(asked));
        self.emit_ring_event(Some(&member.name), if lost { "evicted" } else { "left" });
        if lost {
            self.defer_new_members();
        }
        self.resize();
        holds
    }
}

pub(super) fn join(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    queue: &str,
    worker: String,
    (lease_ms, run): (u64, u64),
) -> Result<Reply, Refusal> {
    check_queue(queue)?;
    names::check_plain("worker", &worker, MAX_NAME_BYTES)?;
    if !(MIN_LEASE_MS..=MAX_LEASE_MS).contains(&lease_ms) {
        return Err(Refusal::of("bad_lease")
            .with("lease", lease_ms)
            .with("min", MIN_LEASE_MS)
            .with("max", MAX_LEASE_MS)
            .with_status(400));
    }
    let name = (queue.to_owned(), worker);
    let there = tables.get(&NAMES, &name).and_then(|id| Some((id, tables.get(&MEMBERS, &id)?)));
    if let Some((id, mut other)) = there {
        // The reply to an earlier join was lost.
        if other.session != 0 && (other.session, other.run) == (context.session(), run) {
            other.lease_ms = lease_ms;
            let mut editor = QueueEditor::open(tables, context, queue);
            editor.hear(id, &mut other);
            editor.tables.put(&MEMBERS, &id, &other);
            return Ok(Reply::Standing(editor.standing(id, &other)));
        }
        let left = other.until_ms.saturating_sub(context.uptime());
        return Err(Refusal::of("worker_exists")
            .with("queue", queue)
            .with("worker", &name.1)
            .with("left", left)
            .with_current(left));
    }
    ensure_queue(tables, queue)?;
    let mut editor = QueueEditor::open(tables, context, queue);
    if editor.queue.members >= MAX_MEMBERS {
        return Err(Refusal::of("too_many_workers").with("queue", queue).with("max", MAX_MEMBERS));
    }
    let (id, until_ms) = (editor.context.new_id(), editor.context.uptime().saturating_add(lease_ms));
    let member = Member {
        queue: name.0.clone(),
        name: name.1.clone(),
        lease_ms,
        until_ms,
        look_ms: until_ms,
        session: editor.context.session(),
        job: 0,
        token: 0,
        cancelled: None,
        done: 0,
        epoch: 0,
        acknowledged: (0, Phase::Normal),
        slots: Slots::default(),
        next: Slots::default(),
        cursor: 0,
        run,
    };
    editor.tables.put(&NAMES, &name, &id);
    editor.tables.put(&MEMBERS, &id, &member);
    editor.tables.put(&EXPIRIES, &(until_ms, id), &());
    editor.queue.members += 1;
    editor.emit_ring_event(Some(&name.1), "joined");
    editor.resize();
    // The calls above may have changed the member's row.
    let member = editor.tables.get(&MEMBERS, &id).unwrap_or(member);
    let standing = editor.standing(id, &member);
    editor.close();
    Ok(Reply::Standing(standing))
}

pub(super) fn leave(tables: &mut Tables<'_>, context: &mut Context<'_>, id: u64) -> Result<Reply, Refusal> {
    let member = member(tables, id)?;
    let mut editor = QueueEditor::open(tables, context, &member.queue);
    editor.end_membership(id, &member, false);
    editor.close();
    Ok(Reply::Left)
}

/// Ends all memberships as if the workers had left, so their attempts do not count.
pub(super) fn end_all(tables: &mut Tables<'_>, context: &mut Context<'_>) {
    // Only the ids, because the end of one membership can change the rows of other members.
    let mut ids = Vec::new();
    tables.range(&MEMBERS, (Bound::Unbounded, Bound::Unbounded), |id, _| {
        ids.push(id);
        ControlFlow::Continue(())
    });
    for id in ids {
        let has_left = leave(tables, context, id).is_ok();
        tables.check(has_left, "every stored member can leave");
    }
}

/// Evicts the member if its lease has ended. Otherwise schedules the next check, and lets a phase pass
/// over the member if that is due. Does nothing if the member has left.
///
/// Evictions return up to about `budget` held jobs. Further ones wait for the next tick.
pub(super) fn check_lease(tables: &mut Tables<'_>, context: &mut Context<'_>, id: u64, budget: &mut usize) {
    let Some(mut member) = tables.get(&MEMBERS, &id) else { return };
    let mut editor = QueueEditor::open(tables, context, &member.queue);
    if member.until_ms <= editor.context.uptime() && *budget > 0 {
        *budget = budget.saturating_sub(editor.end_membership(id, &member, true));
    } else {
        let now = editor.context.uptime();
        let silent_at = editor.silent_at(id, &member);
        let next = silent_at.filter(|at| *at > now).map_or(member.until_ms, |at| at.min(member.until_ms));
        member.look_ms = next.max(now + 1);
        editor.tables.put(&EXPIRIES, &(member.look_ms, id), &());
        editor.tables.put(&MEMBERS, &id, &member);
        if silent_at.is_some_and(|at| at <= now) {
            editor.pass_over(id, member);
        }
    }
    editor.close();
}

pub(super) fn claim(tables: &mut Tables<'_>, context: &mut Context<'_>, id: u64) -> Result<Reply, Refusal> {
    let mut member = member(tables, id)?;
    let mut editor = QueueEditor::open(tables, context, &member.queue);
    editor.hear(id, &mut member);
    let freed = member.cancelled.is_some();
    editor.release_key(&mut member, 0);
    let job = match member.job {
        0 if is_paused(editor.tables, &member.queue) => None,
        0 => {
            let picked = editor.pick_within_rates(&usable(&editor.queue.ring, &member), member.cursor);
            let job = picked.and_then(|(job, cursor)| Some((job, editor.tables.get(&JOBS, &job)?, cursor)));
            job.map(|(number, mut job, cursor)| {
                editor.begin_attempt(number, &mut job, id, &member);
                (member.job, member.token, member.cursor) = (number, job.token, cursor);
                job
            })
        }
        // The reply to an earlier claim was lost, or the worker has restarted.
        held => editor.tables.get(&JOBS, &held),
    };
    editor.tables.put(&MEMBERS, &id, &member);
    let job = job.map(|job| {
        let payload = editor.tables.get(&PAYLOADS, &member.job);
        editor.tables.check(payload.is_some(), "every stored job has a payload");
        Claim {
            id: member.job,
            token: job.token,
            key: job.own_key().map(str::to_owned),
            attempt: job.attempts,
            payload: payload.unwrap_or_default(),
        }
    });
    let standing = editor.standing(id, &member);
    // A claim that finds nothing leaves the queue's row unchanged.
    if freed || job.is_some() {
        editor.close();
    }
    Ok(Reply::Claimed { job, standing })
}

pub(super) fn heartbeat(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    id: u64,
    token: u64,
    progress: String,
) -> Result<Reply, Refusal> {
    let mut member = member(tables, id)?;
    let mut editor = QueueEditor::open(tables, context, &member.queue);
    editor.hear(id, &mut member);
    editor.release_key(&mut member, token);
    editor.tables.put(&MEMBERS, &id, &member);
    let holds = member.token != 0 && member.token == token;
    if let Some(mut job) = editor.tables.get(&JOBS, &member.job).filter(|_| holds && !progress.is_empty()) {
        job.progress = cut(progress, MAX_PROGRESS_BYTES);
        editor.tables.put(&JOBS, &member.job, &job);
    }
    let standing = editor.standing(id, &member);
    editor.close();
    Ok(Reply::Standing(standing))
}

pub(super) fn acknowledge(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    id: u64,
    (epoch, phase): (u64, Phase),
    token: u64,
) -> Result<Reply, Refusal> {
    let mut member = member(tables, id)?;
    let mut editor = QueueEditor::open(tables, context, &member.queue);
    let ring = editor.queue.ring;
    let is_to_come =
        epoch > ring.epoch || epoch == ring.epoch && ring.phase != Phase::Normal && phase > ring.phase;
    if is_to_come || phase == Phase::Normal {
        return Err(Refusal::of("bad_phase")
            .with("phase", u8::from(phase))
            .with("epoch", epoch)
            .with("ring_phase", u8::from(ring.phase))
            .with("ring_epoch", ring.epoch));
    }
    editor.hear(id, &mut member);
    editor.release_key(&mut member, token);
    let ring = editor.queue.ring;
    // An acknowledgement that is repeated or belongs to an earlier phase changes nothing.
    let counts = is_asked(&ring, &member) && (epoch, phase) == (ring.epoch, ring.phase);
    if counts {
        // The worker holds no job, so it never learned of the one assigned to it: reassign that
        // job.
        if phase == Phase::Announce && token == 0 {
            editor.release(&member, None);
            (member.job, member.token) = (0, 0);
        }
        member.acknowledged = (epoch, phase);
        editor.extend(&mut member);
    }
    editor.tables.put(&MEMBERS, &id, &member);
    if counts {
        editor.tables.count_down(PENDING, &mut editor.queue.ring.pending, 1);
        editor.emit_ring_event(Some(&member.name), "acknowledged");
        editor.advance();
        // The calls above may have changed the member's row.
        member = editor.tables.get(&MEMBERS, &id).unwrap_or(member);
    }
    let standing = editor.standing(id, &member);
    editor.close();
    Ok(Reply::Standing(standing))
}
