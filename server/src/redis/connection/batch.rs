//! Requests that are carried out together: a run of writes becomes one log entry, a run of reads needs
//! one confirmation by the primary, and a run of scripts shares entries.

use std::collections::VecDeque;

use quorate_redis::{
    Action, Call, Reply,
    Write::{GetDelete, GetExpire, Set},
};
use quorate_services::keyspace::Command;

use crate::redis::transaction::Outline;
use crate::redis::writes::Write;
use crate::scripts::Eval;

/// Maximum number of requests in a batch.
const MAX_REQUESTS: usize = 1_024;
/// A batch ends when its requests have this many bytes.
const MAX_BYTES: usize = 1 << 20;
/// Maximum number of writes and scripts that can return values. Their replies arrive all at once.
const MAX_WITH_VALUES: usize = 64;

/// A request that can be part of a batch.
pub(super) enum Job {
    Read(Call),
    /// With the outline if it is an `EXEC`.
    Write(Write, Option<Outline>),
    Script(Eval),
}

impl Job {
    fn can_return_values(&self) -> bool {
        let returns = |call: &Call| match &call.action {
            Action::Read(_) => true,
            Action::Write(write) => {
                matches!(write, Set { get: true, .. } | GetDelete { .. } | GetExpire { .. })
            }
        };
        match self {
            // Reads are answered one by one.
            Self::Read(_) => false,
            Self::Write(Write { command: Command::Call(call), .. }, _) => returns(call),
            Self::Write(Write { command: Command::Multi { calls, .. }, .. }, _) => calls.iter().any(returns),
            Self::Write(..) | Self::Script(_) => true,
        }
    }
}

/// Invariant: at most one of `reads`, `writes` and `scripts` is not empty. So each request sees the
/// effects of those before it, and of no later one.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) reads: Vec<Call>,
    pub(super) writes: Vec<Write>,
    /// The outline of each `EXEC`, with its place among the writes.
    pub(super) outlines: VecDeque<(usize, Outline)>,
    pub(super) scripts: Vec<Eval>,
    /// The replies that are known already, each with the number of jobs before it.
    known: VecDeque<(usize, Reply)>,
    answered: usize,
    bytes: usize,
    with_values: usize,
}

impl Batch {
    /// The number of jobs.
    pub(super) fn len(&self) -> usize {
        self.reads.len() + self.writes.len() + self.scripts.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() + self.known.len() >= MAX_REQUESTS
            || self.bytes >= MAX_BYTES
            || self.with_values >= MAX_WITH_VALUES
    }

    /// Whether all jobs are of the same kind as `job`.
    pub(super) fn takes(&self, job: &Job) -> bool {
        self.len()
            == match job {
                Job::Read(_) => self.reads.len(),
                Job::Write(..) => self.writes.len(),
                Job::Script(_) => self.scripts.len(),
            }
    }

    /// Adds a job whose request has this many bytes.
    pub(super) fn push(&mut self, job: Job, bytes: usize) {
        debug_assert!(self.takes(&job), "a batch has one kind of job");
        self.bytes += bytes;
        self.with_values += usize::from(job.can_return_values());
        match job {
            Job::Read(call) => self.reads.push(call),
            Job::Write(write, outline) => {
                if let Some(outline) = outline {
                    self.outlines.push_back((self.writes.len(), outline));
                }
                self.writes.push(write);
            }
            Job::Script(eval) => self.scripts.push(eval),
        }
    }

    /// Keeps a reply until the jobs before it are answered.
    pub(super) fn push_known(&mut self, reply: Reply) {
        self.known.push_back((self.len(), reply));
    }

    /// Notes that the next job is answered, and passes the known replies that follow it to `write`.
    pub(super) fn note_answer(&mut self, mut write: impl FnMut(&Reply)) {
        self.answered += 1;
        while let Some((_, reply)) = self.known.pop_front_if(|(before, _)| *before == self.answered) {
            write(&reply);
        }
    }
}
