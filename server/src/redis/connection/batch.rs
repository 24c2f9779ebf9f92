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
/// Maximum number of writes and scripts that can return values. After long replies, the rest is proposed again.
const MAX_WITH_VALUES: usize = 64;

/// A request that can be part of a batch.
pub(super) enum Job {
    Read(Call),
    /// A write outside a client's session.
    Call(Call),
    /// Any other write, with the outline if it is an `EXEC`.
    Write(Write, Option<Outline>),
    Script(Eval),
}

/// Jobs of one kind. So each request sees the effects of those before it, and of no later one.
pub(super) enum Jobs {
    Reads(Vec<Call>),
    Writes(WriteJobs),
    Scripts(Vec<Eval>),
}

#[derive(Default)]
pub(super) struct WriteJobs {
    /// The writes up to the last one that is an `EXEC` or has a client's session.
    pub(super) writes: Vec<Write>,
    /// The writes that follow those.
    pub(super) calls: Vec<Call>,
    /// The outline of each `EXEC`, with its place among the writes.
    pub(super) outlines: VecDeque<(usize, Outline)>,
}

#[derive(Default)]
pub(super) struct Batch {
    pub(super) jobs: Option<Jobs>,
    len: usize,
    /// The replies that are known already, each with the number of jobs before it.
    known: VecDeque<(usize, Reply)>,
    answered: usize,
    bytes: usize,
    with_values: usize,
}

impl Batch {
    /// The number of jobs.
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() + self.known.len() >= MAX_REQUESTS
            || self.bytes >= MAX_BYTES
            || self.with_values >= MAX_WITH_VALUES
    }

    /// Adds a job whose request has this many bytes. Returns it if the batch has jobs of another kind.
    pub(super) fn offer(&mut self, job: Job, bytes: usize) -> Option<Job> {
        let jobs = self.jobs.get_or_insert_with(|| match job {
            Job::Read(_) => Jobs::Reads(Vec::new()),
            Job::Call(_) | Job::Write(..) => Jobs::Writes(WriteJobs::default()),
            Job::Script(_) => Jobs::Scripts(Vec::new()),
        });
        match (jobs, job) {
            // Reads are answered one by one, so their values do not count.
            (Jobs::Reads(reads), Job::Read(call)) => reads.push(call),
            (Jobs::Writes(jobs), Job::Call(call)) => {
                self.with_values += usize::from(returns_values(&call));
                jobs.calls.push(call);
            }
            (Jobs::Writes(jobs), Job::Write(write, outline)) => {
                self.with_values += usize::from(match &write.command {
                    Command::Call(call) => returns_values(call),
                    Command::Multi { calls, .. } => calls.iter().any(returns_values),
                    _ => true,
                });
                jobs.writes.extend(jobs.calls.drain(..).map(Write::from));
                jobs.outlines.extend(outline.map(|outline| (jobs.writes.len(), outline)));
                jobs.writes.push(write);
            }
            (Jobs::Scripts(scripts), Job::Script(eval)) => {
                self.with_values += 1;
                scripts.push(eval);
            }
            (_, job) => return Some(job),
        }
        self.len += 1;
        self.bytes += bytes;
        None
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

fn returns_values(call: &Call) -> bool {
    matches!(
        call.action,
        Action::Read(_) | Action::Write(Set { get: true, .. } | GetDelete { .. } | GetExpire { .. })
    )
}
