//! The state transitions of the jobs of a queue.

use quorate_service::{Context, Key, Refusal, Table, Tables};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::ring::{Slots, slot_of};
use super::stored::{
    DROPS, Front, Job, KeyLine, LINES, MEMBERS, NOBODY, Queue, SERVICE, SUCCESSORS, first, has_settings,
};
use super::{
    JobEvent, MAX_OPEN, MAX_QUEUES, MAX_RESULT_BYTES, PURGED_BYTES, ReadyEvent, Reply, State, check_queue,
    details, pools, unknown_job, unknown_queue,
};

pub(super) const JOBS: Table<u64, Job> = Table::of(SERVICE, "jobs");
pub(super) const PAYLOADS: Table<u64, String> = Table::of(SERVICE, "payloads");
pub(super) const RESULTS: Table<u64, String> = Table::of(SERVICE, "results");
pub(super) const QUEUES: Table<String, Queue> = Table::of(SERVICE, "queues");
/// The keys of each queue that have jobs: queue, key.
const HEADS: Table<(String, String), KeyLine> = Table::of(SERVICE, "heads");
/// Queues with a purge in progress.
pub(super) const PURGES: Table<String, ()> = Table::of(SERVICE, "purges");
/// The number of failed attempts of each queue.
pub(super) const FAILURES: Table<String, u64> = Table::of(SERVICE, "failures");
pub(super) const STATE: Table<(), Global> = Table::of(SERVICE, "state");

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Global {
    pub(super) jobs: u64,
    pub(super) queues: u64,
    /// No row of [`super::places::DELAYED`] is at this key or before it, so searches start after
    /// it.
    pub(super) delayed: (u64, u64),
    /// The same for [`super::stored::EXPIRIES`].
    pub(super) expiries: (u64, u64),
}

/// A queue during one command or tick. [`QueueEditor::close`] stores the changes of the queue's row.
pub(super) struct QueueEditor<'x, 't, 'c> {
    pub(super) tables: &'x mut Tables<'t>,
    pub(super) context: &'x mut Context<'c>,
    pub(super) name: String,
    pub(super) queue: Queue,
}

impl<'x, 't, 'c> QueueEditor<'x, 't, 'c> {
    pub(super) fn open(tables: &'x mut Tables<'t>, context: &'x mut Context<'c>, name: &str) -> Self {
        let name = name.to_owned();
        let queue = tables.get(&QUEUES, &name).unwrap_or_default();
        Self { tables, context, name, queue }
    }

    pub(super) fn close(mut self) {
        self.save();
    }

    /// Stores the queue's row now, for a change in a command that may not close the editor.
    pub(super) fn save(&mut self) {
        self.tables.put(&QUEUES, &self.name, &self.queue);
    }

    /// Announces a ready job without its slot. That wakes every worker, also one of a release that knows neither
    /// pauses nor rates.
    pub(super) fn wake_workers(&mut self) {
        if let Some((job, _)) = self.pick(&Slots::ALL, 0) {
            self.context.emit_for(SERVICE, format!("ready:{}", self.name), &ReadyEvent { job, slot: None });
        }
    }

    /// Whether a purge deletes the queue too. Its settings must outlast it.
    fn is_unused(&self) -> bool {
        self.queue.is_idle() && !has_settings(self.tables, &self.name)
    }

    /// Moves a job from its current state to `state`. A job that would be ready is delayed if its key has no token.
    pub(super) fn set_state(&mut self, id: u64, job: &mut Job, state: State) {
        self.unplace(id, job);
        let count = self.queue.counts.of(job.state);
        self.tables.count_down("a queue's number of jobs in a state", count, 1);
        self.enter(id, job, state);
    }

    pub(super) fn enter(&mut self, id: u64, job: &mut Job, state: State) {
        let state = if state == State::Ready { self.ready_or_throttled(id, job) } else { state };
        job.state = state;
        *self.queue.counts.of(state) += 1;
        if matches!(state, State::Done | State::Cancelled | State::Dead) {
            job.ended_ms = self.context.time();
        }
        self.place(id, job);
        self.tables.put(&JOBS, &id, job);
        if state == State::Ready {
            let slot = job.own_key().map(slot_of);
            self.context.emit_for(SERVICE, format!("ready:{}", self.name), &ReadyEvent { job: id, slot });
        } else {
            let worker = (!job.worker.is_empty()).then(|| job.worker.clone());
            self.context.emit_for(SERVICE, &self.name, &JobEvent { job: id, state, worker });
        }
    }

    /// The state of a job that is about to enter its queue. The job becomes the head of its key if
    /// there is none.
    pub(super) fn first_state(&mut self, id: u64, job: &Job) -> State {
        if let Some(key) = &job.key {
            let key = (self.name.clone(), key.clone());
            match self.tables.get(&HEADS, &key) {
                Some(line) if line.head != id => return State::Waiting,
                Some(_) => {}
                None => self.tables.put(&HEADS, &key, &KeyLine { head: id, behind: Front::default() }),
            }
        }
        self.delayed_or_ready(job)
    }

    /// Updates the stored line of a key, if the key has one.
    pub(super) fn update_line(&mut self, key: &str, change: impl FnOnce(&Tables<'_>, &mut KeyLine)) {
        let key = (self.name.clone(), key.to_owned());
        if let Some(mut line) = self.tables.get(&HEADS, &key) {
            change(self.tables, &mut line);
            self.tables.put(&HEADS, &key, &line);
        }
    }

    pub(super) fn delayed_or_ready(&self, job: &Job) -> State {
        if job.due_ms > self.context.time() { State::Delayed } else { State::Ready }
    }

    /// Moves a job to a state in which it is not tried again, and makes the next job of its key the
    /// head.
    pub(super) fn end(&mut self, id: u64, job: &mut Job, state: State) {
        self.set_state(id, job, state);
        if let Some(key) = job.key.clone() {
            self.advance_key(key, id);
        }
    }

    /// Removes `id` as the head of its key, if it is, and makes the next waiting job the head.
    pub(super) fn advance_key(&mut self, key: String, id: u64) {
        let head = (self.name.clone(), key.clone());
        let Some(line) = self.tables.get(&HEADS, &head).filter(|line| line.head == id) else { return };
        let bound = |id| (self.name.clone(), (key.clone(), id));
        let next = match line.behind {
            Front { count: 0, .. } => None,
            Front { first: from, .. } => first(self.tables, &LINES, (&bound(from), &bound(u64::MAX))),
        };
        let next = next.and_then(|(_, (_, next))| Some((next, self.tables.get(&JOBS, &next)?)));
        let Some((next, mut job)) = next else {
            self.tables.remove(&HEADS, &head);
            return;
        };
        let behind = Front { first: next, ..line.behind };
        self.tables.put(&HEADS, &head, &KeyLine { head: next, behind });
        let state = self.delayed_or_ready(&job);
        self.set_state(next, &mut job, state);
    }

    /// Removes a row that seldom exists, and returns it. Each removal of an absent row would be flushed.
    pub(super) fn discard<K: Key, V: DeserializeOwned>(&mut self, table: &Table<K, V>, key: &K) -> Option<V> {
        self.tables.get(table, key).inspect(|_| self.tables.remove(table, key))
    }
}

/// Counts the queue if it is new. Refuses it if there are too many.
pub(super) fn ensure_queue(tables: &mut Tables<'_>, name: &str) -> Result<(), Refusal> {
    if tables.get(&QUEUES, &name.to_owned()).is_some() {
        return Ok(());
    }
    let mut all = tables.get(&STATE, &()).unwrap_or_default();
    if all.queues >= MAX_QUEUES {
        return Err(Refusal::of("too_many_queues").with("max", MAX_QUEUES));
    }
    all.queues += 1;
    tables.put(&STATE, &(), &all);
    Ok(())
}

/// Returns the job if it is running and `token` belongs to its last claim. Refuses otherwise.
pub(super) fn held(tables: &Tables<'_>, id: u64, token: u64) -> Result<Job, Refusal> {
    let job = tables.get(&JOBS, &id).ok_or_else(|| unknown_job(id))?;
    if job.state == State::Running && job.token == token {
        tables.check(job.attempts > 0, "a running job has begun an attempt");
        return Ok(job);
    }
    let refusal = match job.state {
        State::Running => {
            Refusal::of("stale_token.running").with("worker", &job.worker).with("current", job.token)
        }
        State::Done => Refusal::of("stale_token.done"),
        State::Cancelled => Refusal::of("stale_token.cancelled"),
        State::Dead => Refusal::of("stale_token.dead"),
        State::Waiting | State::Delayed | State::Ready => Refusal::of("stale_token.waiting"),
    };
    Err(refusal.with("token", token).with("job", id).with_current(job.token))
}

/// Records that the member of a job's last claim no longer holds it.
pub(super) fn clear_holder(tables: &mut Tables<'_>, job: &Job, done: bool) {
    if pools::remove(tables, job.member, job.token, done) {
        return;
    }
    if let Some(mut member) = tables.get(&MEMBERS, &job.member).filter(|member| member.token == job.token) {
        member.job = 0;
        member.token = 0;
        member.done += u64::from(done);
        tables.put(&MEMBERS, &job.member, &member);
    }
}

pub(super) fn complete(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    id: u64,
    token: u64,
    result: &String,
) -> Result<Reply, Refusal> {
    if result.len() > MAX_RESULT_BYTES {
        return Err(Refusal::of("too_large.result")
            .with("bytes", result.len())
            .with("max", MAX_RESULT_BYTES)
            .with_status(413));
    }
    // A repeated request. Tokens are unique, so it is the same completion.
    if let Some(job) = tables.get(&JOBS, &id).filter(|job| job.state == State::Done && job.token == token) {
        // The other commands of the batch must not apply a second time.
        if context.is_atomic() {
            return Err(Refusal::of("already_done").with("job", id));
        }
        return Ok(Reply::Job { id, state: job.state, due_ms: job.due_ms });
    }
    let mut job = held(tables, id, token)?;
    clear_holder(tables, &job, true);
    tables.put(&RESULTS, &id, result);
    let mut editor = QueueEditor::open(tables, context, &job.queue);
    editor.end(id, &mut job, State::Done);
    editor.close();
    Ok(Reply::Job { id, state: job.state, due_ms: job.due_ms })
}

pub(super) fn cancel(tables: &mut Tables<'_>, context: &mut Context<'_>, id: u64) -> Result<Reply, Refusal> {
    let mut job = tables.get(&JOBS, &id).ok_or_else(|| unknown_job(id))?;
    match job.state {
        State::Done => return Err(Refusal::of("already_done").with("job", id)),
        State::Cancelled => return Err(Refusal::of("already_cancelled").with("job", id)),
        State::Running => return cancel_running(tables, context, id, job),
        State::Waiting | State::Delayed | State::Ready | State::Dead => {}
    }
    let mut editor = QueueEditor::open(tables, context, &job.queue);
    editor.end(id, &mut job, State::Cancelled);
    editor.close();
    Ok(Reply::Job { id, state: job.state, due_ms: job.due_ms })
}

/// Cancels a running job. Its worker may be in the middle of it, so the next job of its key waits
/// until the worker has stopped it.
fn cancel_running(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    id: u64,
    mut job: Job,
) -> Result<Reply, Refusal> {
    let member = tables.get(&MEMBERS, &job.member).filter(|member| member.token == job.token);
    let mut editor = QueueEditor::open(tables, context, &job.queue);
    let event = JobEvent { job: id, state: State::Cancelled, worker: Some(job.worker.clone()) };
    editor.context.emit_for(SERVICE, format!("cancelled:{}", editor.name), &event);
    match (member, job.own_key().map(str::to_owned)) {
        (Some(mut member), Some(key)) => {
            editor.set_state(id, &mut job, State::Cancelled);
            editor.update_line(&key, |_, line| line.head = NOBODY);
            member.cancelled = Some((key, member.token));
            (member.job, member.token) = (0, 0);
            editor.tables.put(&MEMBERS, &job.member, &member);
        }
        _ => {
            if !editor.block_key(&job) {
                clear_holder(editor.tables, &job, false);
            }
            editor.end(id, &mut job, State::Cancelled);
        }
    }
    editor.close();
    Ok(Reply::Job { id, state: job.state, due_ms: job.due_ms })
}

pub(super) fn purge(
    tables: &mut Tables<'_>,
    context: &mut Context<'_>,
    name: &str,
) -> Result<Reply, Refusal> {
    check_queue(name)?;
    if tables.get(&QUEUES, &name.to_owned()).is_none() {
        return Err(unknown_queue(name));
    }
    let mut editor = QueueEditor::open(tables, context, name);
    // An earlier purge that is still in progress has counted its jobs already.
    let pending = editor.queue.dropped < editor.queue.purged;
    let since = if pending { editor.queue.ended - editor.queue.purged } else { editor.queue.kept };
    let (jobs, gone) = (editor.queue.kept.min(since), editor.is_unused());
    editor.queue.purged = editor.queue.ended;
    editor.tables.put(&PURGES, &editor.name, &());
    editor.close();
    // A small purge ends within its command.
    continue_purge(tables, context, name, DROPS);
    Ok(Reply::Purged { jobs, gone })
}

/// Deletes purged jobs of a queue, at most `places` places and about [`PURGED_BYTES`] per call.
/// Deletes the queue itself last.
pub(super) fn continue_purge(tables: &mut Tables<'_>, context: &mut Context<'_>, name: &str, places: u64) {
    let mut editor = QueueEditor::open(tables, context, name);
    let mut bytes = 0;
    for _ in 0..places {
        if editor.queue.dropped >= editor.queue.purged || bytes >= PURGED_BYTES {
            break;
        }
        bytes += editor.drop_place();
    }
    if editor.queue.dropped < editor.queue.purged {
        return editor.close();
    }
    editor.tables.remove(&PURGES, &editor.name);
    if editor.queue.kept > 0 || !editor.is_unused() {
        return editor.close();
    }
    editor.tables.remove(&QUEUES, &editor.name);
    editor.discard(&FAILURES, &name.to_owned());
    let mut all = editor.tables.get(&STATE, &()).unwrap_or_default();
    editor.tables.count_down("the number of queues", &mut all.queues, 1);
    editor.tables.put(&STATE, &(), &all);
}

pub(super) fn retry(tables: &mut Tables<'_>, context: &mut Context<'_>, id: u64) -> Result<Reply, Refusal> {
    let mut job = tables.get(&JOBS, &id).ok_or_else(|| unknown_job(id))?;
    match job.state {
        State::Dead | State::Cancelled => {}
        State::Done => return Err(Refusal::of("already_done").with("job", id)),
        State::Waiting | State::Delayed | State::Ready | State::Running => {
            return Err(Refusal::of("not_ended").with("job", id));
        }
    }
    if let Some(successor) = tables.get(&SUCCESSORS, &id) {
        return Err(Refusal::of("unique_taken").with("job", id).with("successor", successor));
    }
    (job.attempts, job.ended_ms, job.due_ms) = (0, 0, context.time());
    let mut editor = QueueEditor::open(tables, context, &job.queue);
    if job.state == State::Cancelled && editor.queue.counts.open() >= MAX_OPEN {
        return Err(Refusal::of("queue_full.retry").with("queue", &job.queue).with_status(429));
    }
    editor.discard(&pools::SUSPECTS, &id);
    details::update(editor.tables, editor.context, id, |details| details.restarts = 0);
    let state = editor.first_state(id, &job);
    editor.set_state(id, &mut job, state);
    editor.close();
    Ok(Reply::Job { id, state: job.state, due_ms: job.due_ms })
}
