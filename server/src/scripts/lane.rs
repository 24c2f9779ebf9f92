//! A lane runs jobs one after the other, and submits their transactions in that order.
//!
//! It does not wait for their outcomes: the next job runs on the pending effects. So a crowd of
//! scripts on one key shares a log entry. A job whose conditions have failed comes back with the keys
//! that it read, and runs in a turn: the proposer then holds back other commands for these keys.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_cluster::error::{Code, NodeError};
use quorate_cluster::node::{Submitted, Turn};
use quorate_lua::Limits;
use quorate_machine::delta::Command;
use quorate_storage::task::spawn_vital;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

use super::attempt::{Attempt, Job, ScriptOutcome, Stage};
use super::keys::Keys;
use super::overlay::Pending;
use super::replica::Replica;
use super::steps::Sources;
use super::worker::{Batch, Finished, Worker};
use crate::hooks::Call;
use crate::pipeline::{Pipeline, deadline};

/// A job that has waited this long does not begin any more. The rest of a request's time limit is left
/// for the run and the commit, so that the client gets a certain answer.
const PATIENCE: Duration = Duration::from_millis(2_500);
/// A turn ends after its scripts have run for this long. A follower sends the commands of all its clients
/// together, so a hold can also delay commands for other keys.
const MAX_HOLD: Duration = Duration::from_millis(500);

/// A transaction in the proposer's queue, with its description for the hooks.
pub(super) type Proposed = (Submitted, Option<Call>);

/// The handle of a lane. The lane ends when this is dropped.
pub(super) struct Lane {
    /// A connection waits for its job, so the limits on connections also limit this queue.
    inbox: mpsc::UnboundedSender<Waiting>,
}

struct Waiting {
    job: Arc<Job>,
    /// The keys for which the job needs a turn.
    contended: Option<Keys>,
    reply: oneshot::Sender<Result<Attempt<Proposed>, NodeError>>,
}

impl Lane {
    pub(super) fn start(pipeline: Pipeline, limits: Limits) -> Self {
        let (inbox, arrivals) = mpsc::unbounded_channel();
        let (node, worker) =
            (pipeline.node().clone(), Worker::new(limits, pipeline.node().state().blocking()));
        let task = Task { pipeline, worker, pending: Pending::default(), turn_patience: limits.time };
        spawn_vital("scripts", task.run(arrivals), move |cause| node.fail(cause));
        Self { inbox }
    }

    /// Runs the job once, in a turn if it has `contended` keys.
    ///
    /// # Errors
    /// If the job did not run, or its transaction was not submitted.
    pub(super) async fn attempt(
        &self,
        job: Arc<Job>,
        contended: Option<Keys>,
    ) -> Result<Attempt<Proposed>, NodeError> {
        let (reply, attempt) = oneshot::channel();
        // If the task has ended, this drops `reply`.
        let _ = self.inbox.send(Waiting { job, contended, reply });
        let stopped = |_| NodeError::unknown(Code::ShuttingDown, "this server stopped while the script ran");
        attempt.await.map_err(stopped)?
    }
}

/// A turn in progress.
struct Hold {
    turn: Arc<Turn>,
    keys: Arc<Keys>,
    /// Whether [`MAX_HOLD`] applies. A listing cannot do without its turn, so it keeps it while no command
    /// waits.
    is_limited: Arc<AtomicBool>,
}

struct Task {
    pipeline: Pipeline,
    worker: Worker,
    pending: Pending,
    /// How long the jobs that need no turn wait while the other lane has its turn.
    turn_patience: Duration,
}

impl Task {
    async fn run(mut self, mut arrivals: mpsc::UnboundedReceiver<Waiting>) {
        let (mut fresh, mut contended) = (Queue::default(), Queue::default());
        let mut next_turn: Option<BoxFuture<'static, Turn>> = None;
        loop {
            let mut arrived = None;
            if fresh.is_empty() && contended.is_empty() {
                let Some(first) = arrivals.recv().await else { return };
                arrived = Some(first);
            }
            // Requests that have already arrived on other connections can then join the batch.
            tokio::task::yield_now().await;
            for waiting in arrived.into_iter().chain(std::iter::from_fn(|| arrivals.try_recv().ok())) {
                if waiting.contended.is_some() { &mut contended } else { &mut fresh }.0.push(waiting);
            }
            // Without a job that needs it, the lane gives up its place in the queue for turns.
            let awaited = next_turn.take();
            if contended.prepare() {
                let mut awaited = awaited.unwrap_or_else(|| self.pipeline.node().turn().boxed());
                match timeout(self.turn_patience, &mut awaited).await {
                    Ok(turn) => self.take_turn(turn, &mut contended).await,
                    Err(_) => next_turn = Some(awaited),
                }
            }
            if fresh.prepare() {
                self.run_batch(&mut fresh, None).await;
            }
        }
    }

    /// Readers have turns of their own, in which nothing is logged. The two kinds of turns alternate.
    async fn take_turn(&mut self, turn: Turn, queue: &mut Queue) {
        let for_readers = queue.0.first().is_some_and(|first| first.job.is_reader);
        let mut alike =
            Queue(queue.0.extract_if(.., |waiting| waiting.job.is_reader == for_readers).collect());
        self.hold_and_run(Arc::new(turn), &mut alike, for_readers).await;
        queue.0.append(&mut alike.0);
    }

    async fn hold_and_run(&mut self, turn: Arc<Turn>, queue: &mut Queue, for_readers: bool) {
        let mut keys = Keys::default();
        queue.0.iter().filter_map(|waiting| waiting.contended.as_ref()).for_each(|own| keys.extend(own));
        let is_limited = Arc::new(AtomicBool::new(keys.prefixes.is_empty()));
        let (keys, registry) = (Arc::new(keys), self.pipeline.node().state().registry().clone());
        let hold = Hold { turn, keys: Arc::clone(&keys), is_limited: Arc::clone(&is_limited) };
        let blocks = move |command: &Command| {
            let blocks = keys.may_be_changed_by(&registry, command);
            is_limited.fetch_or(blocks, Ordering::Relaxed);
            blocks
        };
        let held = if for_readers {
            hold.turn.hold_for_reads(blocks, deadline()).await
        } else {
            hold.turn.hold(blocks, deadline()).await
        };
        if let Err(error) = held {
            return queue.refuse(&error);
        }
        // All earlier transactions are applied now, or have failed.
        self.pending = Pending::default();
        if queue.prepare() {
            self.run_batch(queue, Some(hold)).await;
        }
    }

    /// Runs the first jobs of the queue, and submits their transactions.
    async fn run_batch(&mut self, queue: &mut Queue, mut hold: Option<Hold>) {
        let replica = match Replica::now(&self.pipeline) {
            Ok(replica) => replica,
            Err(error) => return queue.refuse(&error),
        };
        let jobs = queue.0.iter().map(|waiting| Arc::clone(&waiting.job)).collect();
        let held = hold.as_ref().map(|hold| Arc::clone(&hold.keys));
        let stage =
            Stage { replica, pending: std::mem::take(&mut self.pending), held, sources: Sources::default() };
        let finished = {
            let mut running = pin!(self.worker.run(Batch { jobs, stage }));
            loop {
                tokio::select! {
                    biased;
                    finished = &mut running => break finished,
                    () = sleep(MAX_HOLD), if hold.is_some() => {
                        hold.take_if(|hold| hold.is_limited.load(Ordering::Relaxed));
                    }
                }
            }
        };
        let Finished { attempts, pending } = match finished {
            Ok(finished) => finished,
            Err(error) => {
                tracing::error!(%error, "script worker failed");
                let text = format!("the script did not run, because the primary's worker failed: {error}");
                return queue.refuse(&NodeError::not_applied(Code::Failed, text));
            }
        };
        self.pending = pending;
        let turn = hold.map(|hold| hold.turn);
        for (waiting, mut attempt) in queue.0.drain(..attempts.len()).zip(attempts) {
            // If the turn has ended early, others may have added or removed keys since a listing.
            if turn.is_none() && !attempt.keys.prefixes.is_empty() {
                attempt.outcome = ScriptOutcome::NeedsTurn;
            }
            if let ScriptOutcome::Read { turn: kept, .. } = &mut attempt.outcome {
                kept.clone_from(&turn);
            }
            let _ = waiting.reply.send(attempt.submit(|command| self.submit(command, turn.as_deref())));
        }
    }

    fn submit(&self, command: Command, turn: Option<&Turn>) -> Result<Proposed, NodeError> {
        let node = self.pipeline.node();
        let call = self.pipeline.hooked().before(node.state().registry(), &command);
        let call = call.map_err(|veto| {
            NodeError::not_applied(Code::Refused, crate::pipeline::RequestError::from(veto).detail())
        })?;
        let submitted = match turn {
            Some(turn) => turn.submit(command)?,
            None => node.submit(command)?,
        };
        Ok((submitted, call))
    }
}

#[derive(Default)]
struct Queue(Vec<Waiting>);

impl Queue {
    fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Refuses the jobs that have waited too long, and lets the principals of the others alternate.
    /// Returns whether any are left.
    fn prepare(&mut self) -> bool {
        let now = Instant::now();
        for late in self.0.extract_if(.., |waiting| now >= waiting.job.arrived + PATIENCE) {
            let text = "the script waited too long for other scripts, or for its keys: nothing was done. Retry later";
            let _ = late.reply.send(Err(NodeError::not_applied(Code::Overloaded, text).retry_after(100)));
        }
        alternate(&mut self.0, |waiting| waiting.job.owner.user.author().principal);
        !self.is_empty()
    }

    fn refuse(&mut self, error: &NodeError) {
        for waiting in self.0.drain(..) {
            let _ = waiting.reply.send(Err(error.clone()));
        }
    }
}

/// Puts the first item of each owner first, then the second one of each, and so on.
fn alternate<T>(items: &mut Vec<T>, owner: impl Fn(&T) -> u64) {
    let mut counts = BTreeMap::<u64, usize>::new();
    let mut ranked = Vec::from_iter(items.drain(..).map(|item| {
        let count = counts.entry(owner(&item)).or_default();
        *count += 1;
        (*count, item)
    }));
    ranked.sort_by_key(|(rank, _)| *rank);
    items.extend(ranked.into_iter().map(|(_, item)| item));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_late_principal_waits_for_one_job_of_each_other_principal() {
        let (mut waiting, mut served) = (vec![10, 11, 12, 13, 20, 21, 30], Vec::new());
        while !waiting.is_empty() {
            alternate(&mut waiting, |job| job / 10);
            served.push(waiting.remove(0));
        }
        assert_eq!(served, [10, 20, 30, 11, 21, 12, 13]);
    }
}
