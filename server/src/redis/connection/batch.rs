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

/// What the jobs of a batch are.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    Reads,
    Writes,
    Scripts,
}

/// Invariant: all jobs are of one [`Kind`]. So each request sees the effects of those before it, and of
/// no later one.
#[derive(Default)]
pub(super) struct Batch {
    pub(super) reads: Vec<Call>,
    /// The writes up to the last one that is an `EXEC` or has a client's session.
    pub(super) writes: Vec<Write>,
    /// The writes that follow those.
    pub(super) calls: Vec<Call>,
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
        self.reads.len() + self.writes.len() + self.calls.len() + self.scripts.len()
    }

    pub(super) fn is_full(&self) -> bool {
        self.len() + self.known.len() >= MAX_REQUESTS
            || self.bytes >= MAX_BYTES
            || self.with_values >= MAX_WITH_VALUES
    }

    /// Whether all jobs are of this kind.
    pub(super) fn takes(&self, kind: Kind) -> bool {
        self.len()
            == match kind {
                Kind::Reads => self.reads.len(),
                Kind::Writes => self.writes.len() + self.calls.len(),
                Kind::Scripts => self.scripts.len(),
            }
    }

    /// Adds a read, or a write outside a client's session. Its request has this many bytes.
    pub(super) fn push_call(&mut self, call: Call, bytes: usize) {
        if call.writes() {
            self.count(Kind::Writes, bytes, returns_values(&call));
            self.calls.push(call);
        } else {
            // Reads are answered one by one.
            self.count(Kind::Reads, bytes, false);
            self.reads.push(call);
        }
    }

    /// Adds any other write, with the outline if it is an `EXEC`.
    pub(super) fn push_write(&mut self, write: Write, outline: Option<Outline>, bytes: usize) {
        let returns_values = match &write.command {
            Command::Call(call) => returns_values(call),
            Command::Multi { calls, .. } => calls.iter().any(returns_values),
            _ => true,
        };
        self.count(Kind::Writes, bytes, returns_values);
        self.writes.extend(self.calls.drain(..).map(Write::from));
        self.outlines.extend(outline.map(|outline| (self.writes.len(), outline)));
        self.writes.push(write);
    }

    pub(super) fn push_script(&mut self, eval: Eval, bytes: usize) {
        self.count(Kind::Scripts, bytes, true);
        self.scripts.push(eval);
    }

    fn count(&mut self, kind: Kind, bytes: usize, returns_values: bool) {
        debug_assert!(self.takes(kind), "a batch has one kind of job");
        self.bytes += bytes;
        self.with_values += usize::from(returns_values);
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
