//! The one sequence of fencing tokens, for the grants of locks and the claims of jobs.
//!
//! Before cluster version 4, locks count their grants, and a job's token is the id of its claim. So a
//! lock and a job can have the same number, and such a job's token never becomes a fence. From version
//! 4, each token is above both the count and all earlier revisions. So `finalize` need write nothing.

use quorate_service::{Context, Readable, Table, Tables};

/// The first cluster version in which locks and jobs share the sequence.
const SHARED_SINCE: u32 = 4;

/// The last token, without the base of the ids. The row exists in a cluster without locks too.
const LAST: Table<(), u64> = Table::of("quorate-locks", "granted");
/// The tokens of the running jobs that were claimed from the shared sequence. The namespace is a
/// reserved one, because an embedder's own service may be called `jobs`.
const JOB_FENCES: Table<u64, ()> = Table::of("quorate-queues", "fences");

/// Whether jobs take their tokens from the sequence.
pub(super) fn is_shared(context: &Context<'_>) -> bool {
    context.cluster_version() >= SHARED_SINCE
}

/// Returns the next token of the sequence.
pub(super) fn next(tables: &mut Tables<'_>, context: &Context<'_>) -> u64 {
    let counted = tables.get(&LAST, &()).unwrap_or(0) + 1;
    let number = if is_shared(context) { counted.max(context.revision()) } else { counted };
    tables.put(&LAST, &(), &number);
    context.id(number)
}

/// Raises the next token to the wall-clock time in microseconds, after a restore. No cluster issues a
/// million tokens a second. So this passes the tokens of the old cluster, however old the backup is,
/// and those of an earlier restore. If the clock is behind, the jump of the ids remains.
pub(super) fn skip_to_clock(tables: &mut Tables<'_>, context: &Context<'_>) {
    let last = tables.get(&LAST, &()).unwrap_or(0);
    tables.put(&LAST, &(), &last.max(last_by_clock(context)));
}

/// Takes back the jump of the ids if it would put the tokens ahead of the clock. A later restore of an earlier state
/// goes by the clock, and its tokens must still be larger. Call this before any new token is issued.
pub(super) fn limit_to_clock(tables: &mut Tables<'_>, context: &Context<'_>) {
    let by_clock = last_by_clock(context);
    let last = tables.get(&LAST, &()).unwrap_or(0);
    if by_clock > 0 && last > by_clock && last < by_clock + context.skipped_ids() {
        tables.put(&LAST, &(), &by_clock);
    }
}

fn last_by_clock(context: &Context<'_>) -> u64 {
    context.time().saturating_mul(1_000).saturating_sub(context.id(0))
}

/// Returns the token for an attempt at a job. One from the sequence is a fence until [`end_attempt`].
pub(super) fn begin_attempt(tables: &mut Tables<'_>, context: &Context<'_>) -> u64 {
    if !is_shared(context) {
        return context.new_id();
    }
    let token = next(tables, context);
    tables.put_new(&JOB_FENCES, &token, &());
    token
}

pub(super) fn end_attempt(tables: &mut Tables<'_>, token: u64) {
    if is_job_fence(tables, token) {
        tables.remove(&JOB_FENCES, &token);
    }
}

/// Whether a running job holds this token as a fence.
pub(super) fn is_job_fence(tables: &impl Readable, token: u64) -> bool {
    tables.get(&JOB_FENCES, &token).is_some()
}
