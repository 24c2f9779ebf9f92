//! Jobs: queues of work for workers that hold leases, and a ring that gives each key one owner.
//!
//! - A worker claims a job and gets a fencing token with it. The worker keeps the job until it
//!   reports success or failure, or until its lease ends by the uptime. Each claim has a larger
//!   token than all claims before it, and only the token of the last claim can complete the job.
//!   From cluster version 4, that token is also a fence for any command, as the token of a lock is.
//! - A job's work runs **at least once**: if its worker is lost half way, another worker starts
//!   again, and can read the job's last progress. Its completion is recorded **exactly once**.
//! - After a failed attempt, the job waits. The pause doubles each time. After the last attempt the
//!   job is a dead letter.
//! - Jobs of one key run one after the other, in the order of their submission. If one of them
//!   waits for its next attempt, the later ones wait too. They do not wait for a dead letter.
//! - Workers are members of a queue. Each owns a part of a consistent-hash ring, and gets the jobs
//!   whose keys it owns. When a worker joins or leaves, the ring is resized in three phases (see
//!   [`Phase`]). A phase ends when every member has acknowledged it. From cluster version 6, a resize
//!   continues without a member that is silent for 2 s, and leaves that member its slots. A member
//!   that does not acknowledge within its lease is evicted, so no phase lasts for ever. Keys that
//!   keep their owner are served throughout.
//! - A member holds one job at a time, or several if it uses the commands of [`crate::queues`].
//! - A restore ends all memberships, so no token of the old cluster can complete a job.
//! - Events: `ready:QUEUE` announces a job that can be claimed, `QUEUE` any other change of a job,
//!   `cancelled:QUEUE` a job that was cancelled while a worker had it, `ring:QUEUE` a change of the
//!   ring, and `paused:QUEUE` a pause or its end (see [`crate::queues`]).

mod answer;
pub(crate) mod attempts;
#[doc(hidden)]
pub mod census;
mod command;
pub(crate) mod details;
mod editor;
pub(crate) mod enqueue;
pub(crate) mod holds;
mod members;
mod oldest;
pub(crate) mod pause;
mod places;
mod pools;
mod query;
pub(crate) mod rates;
mod refusals;
mod resize;
mod restore;
mod results;
mod ring;
mod stored;
pub(crate) mod submission;
#[cfg(test)]
pub(crate) mod tests;
pub(crate) mod work;

use std::ops::{Bound, ControlFlow};

use quorate_service::{
    Context, Lookup, Millis, Names, QueryContext, Readable, Refusal, Service, Table, Tables, View,
};
use serde::Serialize;

pub use self::answer::*;
pub use self::command::*;
pub use self::details::JobDetails;
use self::editor::{Global, JOBS, PURGES, QueueEditor, STATE};
use self::enqueue::Enqueue;
use self::places::DELAYED;
pub use self::results::storable_result;
pub use self::ring::{SLOTS, slot_of};
use self::stored::EXPIRIES;
use self::stored::MEMBERS;
pub(crate) use self::stored::SUCCESSORS;
pub use self::stored::{Counts, Phase, State};
use self::work::{Ended, Fail};
use super::names::{self, Listing};
use super::tokens;

/// The cluster version from which jobs have details, and a resize passes over silent members.
const VERSION_6: u32 = 6;
/// The cluster version from which a job is ready only if its key has a token.
const VERSION_7: u32 = 7;
/// Maximum number of jobs that one tick makes ready, and of leases that it checks. The next tick
/// continues with the rest.
const PER_TICK: usize = 512;
/// A tick evicts no further worker once it has returned this many jobs to their queues.
const RETURNED_PER_TICK: usize = 2_048;
/// Maximum number of purged jobs that one tick deletes.
const PURGED_PLACES: u64 = 256;
/// A tick stops deleting purged jobs once their texts reach this size.
const PURGED_BYTES: usize = 1 << 20;

/// The service `jobs`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Jobs;

impl Service for Jobs {
    const NAME: &'static str = stored::SERVICE;
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Reply, Refusal> {
        match command {
            Command::Submit { queue, payload, key, priority, delay_ms, attempts, backoff_ms } => {
                let job =
                    Enqueue { key, priority, delay_ms, attempts, backoff_ms, ..Enqueue::new(queue, payload) };
                submission::submit(tables, context, job, context.time())
                    .map(|(id, state)| Reply::Submitted { id, state })
            }
            Command::Join { queue, worker, lease_ms, run } => {
                members::join(tables, context, &queue, worker, (lease_ms, run))
            }
            Command::Leave { member } => members::leave(tables, context, member),
            Command::Claim { member } => members::claim(tables, context, member),
            Command::Heartbeat { member, token, progress } => {
                members::heartbeat(tables, context, member, token, progress)
            }
            Command::Complete { id, token, result } => editor::complete(tables, context, id, token, &result),
            Command::Fail { id, token, error, last } => {
                let fail = Fail { last, ..Fail::new(String::new(), id, token, error) };
                let Ended { id, state, due_ms } = attempts::fail(tables, context, fail)?;
                Ok(Reply::Job { id, state, due_ms })
            }
            Command::Acknowledge { member, epoch, phase, token } => {
                members::acknowledge(tables, context, member, (epoch, phase), token)
            }
            Command::Cancel { id } => editor::cancel(tables, context, id),
            Command::Retry { id } => editor::retry(tables, context, id),
            Command::Purge { queue } => editor::purge(tables, context, &queue),
        }
    }

    fn query(&self, view: &View<'_>, context: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        match query {
            Query::Status { id } => query::status(view, id),
            Query::Result { id } => query::result(view, id),
            Query::List { queue, state, after, limit } => query::list(view, queue, state, after, limit),
            Query::Queues(listing) => query::queues(view, &listing),
            Query::Ring { queue } => query::ring(view, context, queue),
            Query::Owner { queue, key } => query::owner(view, queue, &key),
        }
    }

    fn http_answer(
        &self,
        view: &View<'_>,
        context: &QueryContext,
        query: Query,
    ) -> Result<impl Serialize, Refusal> {
        Ok(query::for_http(view, self.query(view, context, query)?))
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Answer>("Queues of jobs for workers that hold leases.")
            .reply_to(&["submit"], "Submitted")
            .reply_to(&["join", "heartbeat", "acknowledge"], "Standing")
            .reply_to(&["claim"], "Claimed")
            .reply_to(&["complete", "fail", "cancel", "retry"], "Job")
            .reply_to(&["leave"], "Left")
            .reply_to(&["purge"], "Purged")
            .answer_to(&["status"], "Status")
            .answer_to(&["result"], "Result")
            .answer_to(&["list"], "List")
            .answer_to(&["queues"], "Queues")
            .answer_to(&["ring"], "Ring")
            .answer_to(&["owner"], "Owner")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusals::text(key)
    }

    fn command_names<'a>(&self, command: &'a Command) -> Names<'a> {
        match command {
            Command::Submit { queue, .. } | Command::Join { queue, .. } | Command::Purge { queue } => {
                Names::Prefix(queue)
            }
            // These name a job or a member by its id, whose queue `command_lookup` finds.
            Command::Leave { .. }
            | Command::Claim { .. }
            | Command::Heartbeat { .. }
            | Command::Complete { .. }
            | Command::Fail { .. }
            | Command::Acknowledge { .. }
            | Command::Cancel { .. }
            | Command::Retry { .. } => Names::All,
        }
    }

    fn query_names<'a>(&self, query: &'a Query) -> Names<'a> {
        match query {
            Query::List { queue: Some(queue), .. } | Query::Ring { queue } | Query::Owner { queue, .. } => {
                Names::Prefix(queue)
            }
            Query::Queues(listing) => Names::Prefix(&listing.prefix),
            Query::Status { .. } | Query::Result { .. } | Query::List { queue: None, .. } => Names::All,
        }
    }

    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a> {
        // `QUEUE` or `KIND:QUEUE`
        Names::Prefix(topic.split_once(':').map_or(topic, |(_, queue)| queue))
    }

    fn command_lookup(&self, view: &View<'_>, context: &Context<'_>, command: &Command) -> Option<Lookup> {
        match command {
            Command::Submit { .. } | Command::Join { .. } | Command::Purge { .. } => None,
            Command::Leave { member }
            | Command::Claim { member }
            | Command::Heartbeat { member, .. }
            | Command::Acknowledge { member, .. } => {
                Some(lookup(view.get(&MEMBERS, member).map(|member| member.queue), *member, context.new_id()))
            }
            Command::Complete { id, .. }
            | Command::Fail { id, .. }
            | Command::Cancel { id }
            | Command::Retry { id } => Some(queue_of_job(view, context, *id)),
        }
    }

    fn query_lookup(&self, view: &View<'_>, context: &Context<'_>, query: &Query) -> Option<Lookup> {
        match query {
            Query::Status { id } | Query::Result { id } => Some(queue_of_job(view, context, *id)),
            Query::List { .. } | Query::Queues(_) | Query::Ring { .. } | Query::Owner { .. } => None,
        }
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        // Only jobs that have ended can be purged, so workers must be able to continue.
        !matches!(command, Command::Submit { .. })
    }

    fn passes_overload(&self, command: &Command) -> bool {
        // A worker sends one command at a time, and needs each of these to keep or return its lease.
        matches!(
            command,
            Command::Leave { .. }
                | Command::Claim { .. }
                | Command::Heartbeat { .. }
                | Command::Complete { .. }
                | Command::Fail { .. }
                | Command::Acknowledge { .. }
        )
    }

    fn restored(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        members::end_all(tables, context);
        restore::end_at_most_once(tables, context);
        if tokens::is_shared(context) {
            tokens::skip_to_clock(tables, context);
        }
    }

    fn cloned(&self, tables: &mut Tables<'_>, _: &mut Context<'_>) {
        restore::pause_all(tables);
    }

    fn holds_fence(&self, view: &View<'_>, token: u64) -> bool {
        tokens::is_job_fence(view, token)
    }

    fn next_deadline(&self, view: &View<'_>) -> Option<u64> {
        let all = view.get(&STATE, &()).unwrap_or_default();
        first_purge(view).map(|_| 0).or_else(|| first_due(view, &DELAYED, all.delayed))
    }

    fn next_uptime_deadline(&self, view: &View<'_>) -> Option<Millis> {
        let expiry = first_due(view, &EXPIRIES, view.get(&STATE, &()).unwrap_or_default().expiries);
        expiry.into_iter().chain(rates::next_deadline(view)).min()
    }

    fn tick(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        let all = tables.get(&STATE, &()).unwrap_or_default();
        let (delayed, at_delayed) = due(tables, context.time(), &DELAYED, all.delayed);
        for row in delayed {
            tables.remove(&DELAYED, &row);
            let id = row.1;
            if let Some(mut job) = tables.get(&JOBS, &id) {
                let mut editor = QueueEditor::open(tables, context, &job.queue);
                editor.set_state(id, &mut job, State::Ready);
                editor.close();
            }
        }
        let (expired, at_expiries) = due(tables, context.uptime(), &EXPIRIES, all.expiries);
        let mut budget = RETURNED_PER_TICK;
        for row in expired {
            tables.remove(&EXPIRIES, &row);
            members::check_lease(tables, context, row.1, &mut budget);
        }
        rates::tick(tables, context);
        if let Some(queue) = first_purge(tables) {
            editor::continue_purge(tables, context, &queue, PURGED_PLACES);
        }
        let now = tables.get(&STATE, &()).unwrap_or_default();
        if (now.delayed, now.expiries) != (at_delayed, at_expiries) {
            tables.put(&STATE, &(), &Global { delayed: at_delayed, expiries: at_expiries, ..now });
        }
    }
}

/// Whether a job runs, or will run without a `retry`.
pub(crate) fn is_unfinished(tables: &impl Readable, id: u64) -> bool {
    tables
        .get(&JOBS, &id)
        .is_some_and(|job| !matches!(job.state, State::Done | State::Dead | State::Cancelled))
}

fn queue_of_job(view: &View<'_>, context: &Context<'_>, id: u64) -> Lookup {
    let last = context.id(view.get(&STATE, &()).unwrap_or_default().jobs);
    lookup(view.get(&JOBS, &id).map(|job| job.queue), id, last)
}

/// `last` is the highest id so far. Ids only grow.
fn lookup(queue: Option<String>, id: u64, last: u64) -> Lookup {
    queue.map_or(if id <= last { Lookup::Gone } else { Lookup::Unissued }, Lookup::Name)
}

/// Returns when the first row after `from` is due.
fn first_due(view: &View<'_>, table: &Table<(u64, u64), ()>, from: (u64, u64)) -> Option<Millis> {
    let mut first = None;
    view.range(table, (Bound::Excluded(&from), Bound::Unbounded), |(due, _), ()| {
        first = Some(due);
        ControlFlow::Break(())
    });
    first
}

/// Returns the rows after `from` that are due at `now`, at most [`PER_TICK`] of them, and the row
/// after which the next search starts.
fn due(
    tables: &Tables<'_>,
    now: Millis,
    table: &Table<(u64, u64), ()>,
    from: (u64, u64),
) -> (Vec<(u64, u64)>, (u64, u64)) {
    let mut found = Vec::new();
    let until = (now, u64::MAX);
    tables.range(table, (Bound::Excluded(&from), Bound::Included(&until)), |row, ()| {
        found.push(row);
        if found.len() < PER_TICK { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    // Rows that are added later are due later, so the next search can start after `until`.
    let upto = match found.last() {
        None => from,
        Some(last) if found.len() == PER_TICK => *last,
        Some(_) => until,
    };
    (found, upto)
}

fn first_purge(view: &impl Readable) -> Option<String> {
    let mut first = None;
    view.range(&PURGES, (Bound::Unbounded, Bound::Unbounded), |queue, ()| {
        first = Some(queue);
        ControlFlow::Break(())
    });
    first
}

/// Truncates `text` to at most `most` bytes, at a character boundary.
pub(crate) fn cut(mut text: String, most: usize) -> String {
    if text.len() > most {
        let end = (0..=most).rev().find(|at| text.is_char_boundary(*at)).unwrap_or(0);
        text.truncate(end);
    }
    text
}

pub(crate) fn check_queue(name: &str) -> Result<(), Refusal> {
    names::check_plain("queue", name, MAX_NAME_BYTES)
}

fn unknown_queue(name: &str) -> Refusal {
    Refusal::of("unknown_queue").with("queue", name).with_status(404)
}

fn unknown_job(id: u64) -> Refusal {
    Refusal::of("unknown_job").with("job", id).with("kept", KEPT).with_status(404)
}
