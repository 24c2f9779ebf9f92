//! One run of a job, and what must happen before its reply counts.

use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::message::Stamp;
use quorate_cluster::node::Turn;
use quorate_lua::{Aborted, Limits, Sandbox};
use quorate_machine::delta::Command;
use quorate_redis::{MAX_REPLY_BYTES, Reply};
use quorate_service::{Service as _, codec};
use quorate_services::keyspace::{self, Condition, Digest, Store};
use tokio::time::Instant;

use super::keys::Keys;
use super::overlay::{Claim, Overlay, Pending, Rules, Trace, exceeded};
use super::replica::Replica;
use super::request::{Sweep, Work};
use super::steps::{self, Owner, Sources};

/// Maximum size of a transaction: its conditions, its effects and its reply.
const MAX_TRANSACTION_BYTES: usize = 8 << 20;

/// The limits of the quick lane. A job that exceeds its time or its memory starts again in the slow lane,
/// where it delays only its like.
pub(super) const QUICK: Limits =
    Limits { time: Duration::from_millis(5), memory_bytes: 8 << 20, reply_bytes: MAX_REPLY_BYTES };

/// A request that the primary has accepted.
pub(super) struct Job {
    pub(super) work: Work,
    /// Identifies the work in a session.
    pub(super) digest: Digest,
    pub(super) stamp: Stamp,
    /// Whether the log must count the job, even if it writes nothing.
    pub(super) needs_log: bool,
    /// Whether its token may only read. Then nothing is logged for it.
    pub(super) is_reader: bool,
    pub(super) owner: Owner,
    pub(super) arrived: Instant,
}

/// The result of one run. `T` is its transaction.
pub(super) struct Attempt<T> {
    pub(super) outcome: ScriptOutcome<T>,
    /// The keys on which the result depends.
    pub(super) keys: Keys,
    pub(super) claim: Option<Claim>,
}

pub(super) enum ScriptOutcome<T> {
    /// The job needs the slow lane.
    TooLarge,
    /// It lists keys. That is possible only during a turn, when no command can add or remove any.
    NeedsTurn,
    /// It continues a scan whose cursor this server does not know.
    NeedsCursor(u64),
    /// It has written nothing. The reply counts if a linearizable read confirms the conditions. A reader's
    /// turn lasts until then.
    Read { reply: Reply, conditions: Vec<Condition>, turn: Option<Arc<Turn>> },
    /// It has deleted too many keys for a transaction.
    Sweep(Sweep),
    /// The reply counts if the transaction is applied.
    Log(T),
}

impl Attempt<Command> {
    /// Passes the transaction to `submit`, if there is one.
    pub(super) fn submit<T, E>(self, submit: impl FnOnce(Command) -> Result<T, E>) -> Result<Attempt<T>, E> {
        let outcome = match self.outcome {
            ScriptOutcome::TooLarge => ScriptOutcome::TooLarge,
            ScriptOutcome::NeedsTurn => ScriptOutcome::NeedsTurn,
            ScriptOutcome::NeedsCursor(cursor) => ScriptOutcome::NeedsCursor(cursor),
            ScriptOutcome::Read { reply, conditions, turn } => {
                ScriptOutcome::Read { reply, conditions, turn }
            }
            ScriptOutcome::Sweep(sweep) => ScriptOutcome::Sweep(sweep),
            ScriptOutcome::Log(command) => ScriptOutcome::Log(submit(command)?),
        };
        Ok(Attempt { outcome, keys: self.keys, claim: self.claim })
    }
}

/// What the jobs of a batch run on.
pub(super) struct Stage {
    pub(super) replica: Replica,
    pub(super) pending: Pending,
    /// During a turn, the keys that no other command can change.
    pub(super) held: Option<Arc<Keys>>,
    pub(super) sources: Sources,
}

impl Stage {
    /// Runs a job. Its effects stay pending for the next ones.
    pub(super) fn run(&mut self, job: &Job, sandbox: &mut Sandbox, limits: Limits) -> Attempt<Command> {
        // Only the log could confirm pending effects, so a reader sees none.
        let none = Pending::default();
        let pending = if job.is_reader { &none } else { &self.pending };
        let rules = Rules {
            may_sweep: !job.needs_log && job.work.watched.is_empty() && job.work.steps.len() == 1,
            short_time: (limits == QUICK).then_some(limits.time),
        };
        let mut overlay = Overlay::new(&self.replica, pending, self.held.as_deref(), rules);
        let result = steps::run(&job.work, &job.owner, &mut overlay, &mut self.sources, sandbox, limits);
        let result = result.and_then(|reply| overlay.guard_listings().map(|()| reply));
        let trace = overlay.into_trace();
        match result {
            Ok(reply) if trace.is_sweep => {
                // A sweep has no conditions, so it must not depend on pending effects.
                let outcome = if trace.saw_pending {
                    ScriptOutcome::NeedsTurn
                } else {
                    ScriptOutcome::Sweep(Sweep { deletions: trace.writes.deletions(), reply })
                };
                Attempt { outcome, keys: Keys::default(), claim: None }
            }
            Ok(reply) => self.judge(job, reply, trace),
            Err(_) if let Some(cursor) = trace.needs_cursor => {
                Attempt { outcome: ScriptOutcome::NeedsCursor(cursor), keys: Keys::default(), claim: None }
            }
            Err(_) if trace.needs_turn => {
                Attempt { outcome: ScriptOutcome::NeedsTurn, keys: trace.keys(), claim: None }
            }
            Err(Aborted::Time(_) | Aborted::Memory(_)) if limits == QUICK => {
                Attempt { outcome: ScriptOutcome::TooLarge, keys: Keys::default(), claim: None }
            }
            Err(aborted) => self.abort(job, &aborted),
        }
    }

    /// A session stores the error too, unless it has the reply of an earlier attempt.
    fn abort(&mut self, job: &Job, aborted: &Aborted) -> Attempt<Command> {
        self.judge(job, Reply::Error(aborted.to_string()), Trace::default())
    }

    fn judge(&mut self, job: &Job, reply: Reply, trace: Trace) -> Attempt<Command> {
        let keys = trace.keys();
        let Trace { conditions, saw_pending, writes, .. } = trace;
        // Only its place in the log puts a job after pending effects, or ahead of the held commands.
        let needs_log = job.needs_log || saw_pending || self.held.is_some();
        if writes.is_empty() && (job.is_reader || !needs_log) {
            return Attempt {
                outcome: ScriptOutcome::Read { reply, conditions, turn: None },
                keys,
                claim: None,
            };
        }
        let transaction =
            keyspace::Command::Script { request: job.digest, conditions, effects: writes.effects(), reply };
        let body = codec::encode(&transaction);
        if body.len() > MAX_TRANSACTION_BYTES {
            let limit = format!("{} MiB of keys, writes and reply", MAX_TRANSACTION_BYTES >> 20);
            return self.abort(job, &exceeded(limit));
        }
        let (Stamp { session, sequence, acked }, author) = (job.stamp, job.owner.user.author());
        let command = Command { session, sequence, acked, author, ..Command::sessionless(Store::NAME, body) };
        Attempt { outcome: ScriptOutcome::Log(command), keys, claim: Some(self.pending.add(writes)) }
    }
}
