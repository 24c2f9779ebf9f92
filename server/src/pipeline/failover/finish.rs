//! Proposes commands again and again until their outcomes are known, in order and each at most once.
//!
//! A command keeps its session and sequence as long as any attempt may still apply it. The machine
//! applies no later command of a session in the entry in which it defers one, so proposing the rest again
//! keeps the order.

use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::message::Stamp;
use quorate_cluster::stages::{self, Stage};
use quorate_machine::delta::{Command, DeltaResult, Outcome, SESSION_SERVICE};
use quorate_machine::{MAX_REPLY_BYTES, SessionCommand, SessionReply};
use quorate_service::codec;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout_at};

use super::hang_up::{is_cancelled, is_half_done, note_overload};
use super::pool::{Pool, ROUND, Reservation};
use crate::pipeline::{ErrorKind, RequestError, deadline, reply_bytes};

/// The pause between two attempts.
pub(super) const PAUSE: Duration = Duration::from_millis(10);
/// How long commands wait for the end of an overload. Redis clients retry no error, so a flush that lags
/// would otherwise leave holes in a pipeline.
const OVERLOAD_PATIENCE: Duration = Duration::from_secs(10);
/// The same for a removal that is half done. Its earlier steps can cause the overload, because they remove
/// rows faster than a flush writes that.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(60);
/// The pause between two attempts during an overload.
const OVERLOAD_PAUSE: Duration = Duration::from_millis(100);
/// Commands that are refused with less time left have waited in a queue already, and are shed.
const MIN_TIME_LEFT: Duration = Duration::from_secs(3);

pub(super) type Outcomes = Result<Vec<Outcome>, RequestError>;

/// The cluster, as one principal sees it through this server.
pub(super) trait Log {
    /// Proposes the commands as part of one entry. Returns an outcome for each.
    async fn propose(&self, commands: Arc<Vec<Command>>, deadline: Instant) -> Outcomes;

    /// Whether this server shuts down, so that further attempts would fail.
    fn is_stopping(&self) -> bool;

    /// Has a permit for each byte of the commands that may wait for the end of an overload.
    fn backlog(&self) -> &Semaphore;
}

/// What a session applies at most once: a command, or a script, whose effects become one.
pub(super) trait Job<L>: Clone {
    /// Whether an attempt may be repeated although its outcome is unknown.
    fn counts_once(&self) -> bool;

    fn set_stamp(&mut self, stamp: Stamp);

    /// Its size in bytes.
    fn bytes(&self) -> usize;

    /// Makes one attempt. `in_doubt` says whether an earlier one may have been applied.
    fn send(log: &L, jobs: Arc<Vec<Self>>, in_doubt: bool, until: Instant) -> impl Future<Output = Outcomes>;
}

impl<L: Log> Job<L> for Command {
    fn counts_once(&self) -> bool {
        // A session that is opened twice does no harm: the first one expires.
        self.session != 0 || self.service == SESSION_SERVICE
    }

    fn set_stamp(&mut self, stamp: Stamp) {
        (self.session, self.sequence, self.acked) = (stamp.session, stamp.sequence, stamp.acked);
    }

    fn bytes(&self) -> usize {
        self.size()
    }

    fn send(log: &L, jobs: Arc<Vec<Self>>, _: bool, until: Instant) -> impl Future<Output = Outcomes> {
        log.propose(jobs, until)
    }
}

/// Whether a change of the primary can cause the error, so that a later attempt may succeed.
pub(super) fn is_of_failover(error: &RequestError) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Node(Code::NoPrimary | Code::NotPrimary | Code::Misdirected | Code::ShuttingDown)
    )
}

/// Has `commands` applied in order, and returns a result for each. Those without a session get one
/// from `pool`. Each outcome that arrives extends the time limit `until` for the rest.
/// After long replies, the rest stays [unsent](RequestError::is_unsent).
pub(super) async fn finish<L: Log>(
    log: &L,
    pool: Option<&Pool>,
    mut commands: Vec<impl Job<L>>,
    until: Instant,
) -> Vec<Result<Outcome, RequestError>> {
    let total = commands.len();
    let mut run = Run { log, deadline: until, doubt: None, results: Vec::with_capacity(total) };
    // An internal session can defer a command while the client's own session takes the next one. So
    // the two kinds are not proposed together.
    while let Some(is_bare) = commands.first().map(|command| !command.counts_once()) {
        let alike = commands.iter().take(ROUND).take_while(|command| command.counts_once() != is_bare);
        let later = commands.split_off(alike.count());
        let part = std::mem::replace(&mut commands, later);
        if let Err(error) = run.finish_part(pool.filter(|_| is_bare), part).await {
            let error = run.doubt.take().unwrap_or(error);
            run.results.resize(total - commands.len(), Err(error.clone()));
            run.results.resize(total, Err(not_proposed(error)));
            break;
        }
        if !commands.is_empty() {
            run.deadline = deadline();
        }
    }
    run.results
}

/// The commands of one caller on their way.
struct Run<'a, L> {
    log: &'a L,
    deadline: Instant,
    /// The error of an attempt that may have applied the current commands, or may still apply them.
    doubt: Option<RequestError>,
    results: Vec<Result<Outcome, RequestError>>,
}

/// What follows from an outcome.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    /// The client gets it.
    Answer,
    /// The command is proposed again as it is.
    Repeat,
    /// The command gets a new sequence, because it can never be applied under its old one.
    Renumber,
}

impl<L: Log> Run<'_, L> {
    /// Adds the outcomes of at most [`ROUND`] commands to the results. An error applies to all that have
    /// none yet.
    async fn finish_part(
        &mut self,
        pool: Option<&Pool>,
        commands: Vec<impl Job<L>>,
    ) -> Result<(), RequestError> {
        let mut commands = Arc::new(commands);
        let mut first_refusal = None;
        loop {
            let Err(error) = self.try_part(pool, &mut commands).await else { return Ok(()) };
            let now = Instant::now();
            let may_shed = !is_half_done();
            let patience = if may_shed { OVERLOAD_PATIENCE } else { REMOVAL_PATIENCE };
            let may_wait = *error.kind() == ErrorKind::Node(Code::Overloaded)
                && self.doubt.is_none()
                && !is_cancelled()
                && now < *first_refusal.get_or_insert(now) + patience;
            if !may_wait {
                return Err(error);
            }
            let bytes: usize = commands.iter().map(Job::<L>::bytes).sum();
            let log = self.log;
            let room = log.backlog().try_acquire_many(u32::try_from(bytes).unwrap_or(u32::MAX));
            if may_shed && (room.is_err() || now + MIN_TIME_LEFT >= self.deadline) {
                return Err(error);
            }
            note_overload();
            stages::during(Stage::Queue, sleep(OVERLOAD_PAUSE)).await;
            drop(room);
            self.deadline = deadline();
        }
    }

    /// Like [`Self::finish_part`], but gives up at an overload. After an error, the `commands` without an
    /// outcome remain.
    async fn try_part(
        &mut self,
        pool: Option<&Pool>,
        commands: &mut Arc<Vec<impl Job<L>>>,
    ) -> Result<(), RequestError> {
        let (mut reservation, mut next) = (None, Next::Renumber);
        loop {
            if next == Next::Renumber {
                // The old round must be able to end while this waits for room.
                drop(reservation.take());
                self.doubt = None;
                if reply_bytes(self.results.iter().flatten()) as u64 >= MAX_REPLY_BYTES {
                    return Err(RequestError::unsent());
                }
                if let Some(pool) = pool {
                    reservation = self.number(pool, Arc::make_mut(commands).as_mut_slice()).await?;
                }
            }
            let mut outcomes = self.propose(commands).await?;
            let mut deferred = 0;
            for outcome in &outcomes {
                let follows = self.judge(outcome, reservation.as_mut());
                deferred = match follows {
                    Next::Answer => 0,
                    _ if follows == next => deferred + 1,
                    _ => 1,
                };
                next = follows;
            }
            // A session withholds only long replies, so short ones can follow. It gives those again.
            if let Some(first) = outcomes.iter().position(|outcome| outcome.result.is_withheld_reply()) {
                deferred = deferred.max(outcomes.len() - first);
                next = Next::Repeat;
                self.doubt = Some(RequestError::internal(
                    "the command may have been applied, but the log had no room for its reply in time",
                ));
            }
            let deferred = outcomes.split_off(outcomes.len() - deferred);
            let done = outcomes.len();
            self.results.extend(outcomes.into_iter().map(Ok));
            let Some(cause) = deferred.first().and_then(|first| RequestError::of_result(&first.result))
            else {
                return Ok(());
            };
            Arc::make_mut(commands).drain(..done);
            if done > 0 {
                self.deadline = deadline();
            } else if !self.pause().await {
                return Err(cause);
            }
        }
    }

    fn judge(&self, outcome: &Outcome, reservation: Option<&mut Reservation<'_>>) -> Next {
        match (&outcome.result, reservation.map(|reservation| &mut reservation.seen)) {
            (result, _) if result.is_postponed() => Next::Repeat,
            (DeltaResult::PermissionsChanged, _) => Next::Repeat,
            (DeltaResult::SessionFull, Some(seen)) => {
                seen.is_full = true;
                Next::Renumber
            }
            (
                DeltaResult::SessionExpired | DeltaResult::SequenceAcked | DeltaResult::SequenceReused,
                Some(seen),
            ) => {
                seen.is_lost = true;
                if self.doubt.is_some() { Next::Answer } else { Next::Renumber }
            }
            (DeltaResult::Reply(_), Some(seen)) => {
                // An outcome without a revision does not come from the log.
                seen.is_alive |= outcome.revision != 0;
                Next::Answer
            }
            _ => Next::Answer,
        }
    }

    /// Gives the commands sequences from `pool`. If the cluster has no session left, they get none, and
    /// are applied all the same.
    async fn number<'p>(
        &self,
        pool: &'p Pool,
        commands: &mut [impl Job<L>],
    ) -> Result<Option<Reservation<'p>>, RequestError> {
        let reservation = match pool.try_reserve(commands.len()) {
            // Boxed, because it is rare, and would make the future of every write larger.
            None => Box::pin(timeout_at(self.deadline, pool.reserve(commands.len(), self.open())))
                .await
                .map_err(|_| too_late())??,
            reservation => reservation,
        };
        for (command, n) in commands.iter_mut().zip(0..) {
            command.set_stamp(reservation.as_ref().map(|reserved| reserved.stamp(n)).unwrap_or_default());
        }
        Ok(reservation)
    }

    /// Opens a session; `None` if the cluster refuses. It has no name, so a server never continues the
    /// session of its predecessor, whose commands may still be on their way.
    async fn open(&self) -> Result<Option<u64>, RequestError> {
        let open = codec::encode(&SessionCommand::Open { name: None, ttl_ms: None });
        let commands = Arc::new(vec![Command::sessionless(SESSION_SERVICE, open)]);
        let mut run = Run { log: self.log, deadline: self.deadline, doubt: None, results: Vec::new() };
        let outcome = run.propose(&commands).await.map_err(not_proposed)?.pop();
        Ok(match outcome.map(|outcome| outcome.result) {
            Some(DeltaResult::Reply(reply)) => {
                codec::decode(&reply).ok().map(|reply: SessionReply| reply.session)
            }
            _ => None,
        })
    }

    /// Proposes the commands until an attempt has outcomes.
    async fn propose<J: Job<L>>(&mut self, commands: &Arc<Vec<J>>) -> Outcomes {
        loop {
            if is_cancelled() {
                let text = "the client hung up during an overload";
                return Err(RequestError::new(ErrorKind::Node(Code::Overloaded), text));
            }
            let in_doubt = self.doubt.is_some();
            let error = match J::send(self.log, Arc::clone(commands), in_doubt, self.deadline).await {
                Ok(outcomes) => return Ok(outcomes),
                Err(error) => error,
            };
            if error.attempt() == Attempt::Unknown {
                self.doubt = Some(error.clone());
            }
            let goes_on = match self.doubt {
                Some(_) => matches!(error.kind(), ErrorKind::Node(_)) && commands.iter().all(J::counts_once),
                None => is_of_failover(&error),
            };
            if !goes_on || !self.pause().await {
                return Err(error);
            }
        }
    }

    /// Waits before the next attempt. Returns false if there can be none.
    async fn pause(&self) -> bool {
        // An attempt that begins at the deadline could only end with an unknown outcome.
        let has_time = Instant::now() + 2 * PAUSE < self.deadline && !self.log.is_stopping();
        if has_time {
            stages::during(Stage::Primary, sleep(PAUSE)).await;
        }
        has_time
    }
}

/// The error for commands that were not proposed, because an earlier step ended with `error`.
fn not_proposed(error: RequestError) -> RequestError {
    if error.attempt() == Attempt::Unknown { too_late() } else { error }
}

fn too_late() -> RequestError {
    let text = "the cluster did not finish earlier commands in time, so this one was not sent: nothing was \
                done. Retry, or use another server";
    RequestError::new(ErrorKind::Node(Code::NoPrimary), text)
}
