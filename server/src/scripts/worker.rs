//! The thread on which a lane's scripts run. Waking it costs more than a small script, so it takes
//! them in batches.

use std::io;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use quorate_lua::{Limits, STACK_BYTES, Sandbox};
use quorate_machine::delta::Command;
use quorate_storage::task::Blocking;
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::attempt::{Attempt, Job, Stage};
use super::overlay::Pending;

/// No further job of a batch begins after this time, so that the finished ones are not delayed.
const SLICE: Duration = Duration::from_millis(5);

/// Jobs to run in order, each on the results of those before it.
pub(super) struct Batch {
    pub(super) jobs: Vec<Arc<Job>>,
    pub(super) stage: Stage,
}

/// The results of the first jobs of a batch.
pub(super) struct Finished {
    pub(super) attempts: Vec<Attempt<Command>>,
    pub(super) pending: Pending,
}

impl Batch {
    fn run(mut self, sandbox: &mut Sandbox, limits: Limits) -> Finished {
        let (begun, mut attempts) = (Instant::now(), Vec::with_capacity(self.jobs.len()));
        self.stage.pending.forget_settled();
        for job in &self.jobs {
            attempts.push(self.stage.run(job, sandbox, limits));
            if begun.elapsed() >= SLICE {
                break;
            }
        }
        Finished { attempts, pending: self.stage.pending }
    }
}

type Inbox = mpsc::Sender<(Batch, oneshot::Sender<Finished>)>;

/// The thread starts with the first batch, and ends when this is dropped.
pub(super) struct Worker {
    limits: Limits,
    blocking: Blocking,
    thread: Option<Inbox>,
}

impl Worker {
    pub(super) fn new(limits: Limits, blocking: Blocking) -> Self {
        Self { limits, blocking, thread: None }
    }

    /// Runs at least one job of the batch.
    ///
    /// # Errors
    /// If the thread cannot start, or panics. The next batch gets a new one.
    pub(super) async fn run(&mut self, batch: Batch) -> io::Result<Finished> {
        if self.blocking == Blocking::Inline {
            return Ok(batch.run(&mut Sandbox::new(self.limits), self.limits));
        }
        let thread = self.thread.take().map_or_else(|| spawn(self.limits), Ok)?;
        let (reply, finished) = oneshot::channel();
        // If the thread has ended, this drops `reply`.
        let _ = thread.send((batch, reply));
        let finished = finished.await.map_err(|_| io::Error::other("its thread has panicked"))?;
        self.thread = Some(thread);
        Ok(finished)
    }
}

fn spawn(limits: Limits) -> io::Result<Inbox> {
    let (inbox, batches): (Inbox, _) = mpsc::channel();
    let work = move || {
        let mut sandbox = Sandbox::new(limits);
        for (batch, reply) in batches {
            // An error means that the server has stopped.
            let _ = reply.send(batch.run(&mut sandbox, limits));
        }
    };
    std::thread::Builder::new().name("scripts".to_owned()).stack_size(STACK_BYTES).spawn(work)?;
    Ok(inbox)
}
