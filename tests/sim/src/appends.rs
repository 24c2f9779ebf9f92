//! What the Redis clients have seen in one run. They write it, and the checkers read it.
//!
//! Each write appends its id to the key `log`. A transaction or script also adds 1 to the key `count`.
//! So the last value of `log` is the order of all writes, and explains every reply.

use std::fmt;

pub(crate) type Id = usize;

#[derive(Debug, Default)]
pub(crate) struct Appends {
    /// The form of each write, by its id.
    pub(crate) forms: Vec<Form>,
    pub(crate) attempts: Vec<Attempt>,
    pub(crate) reads: Vec<Read>,
}

/// How a write is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Form {
    /// `APPEND` alone. Only this form leaves `count` as it is.
    Command,
    Multi,
    /// The client reads both keys under `WATCH`, and overwrites them.
    Watch,
    /// A script reads both keys, and overwrites them.
    Script,
    ScriptInMulti,
    /// The client repeats the script in a session, at any server.
    ScriptInSession,
}

/// One request for a write.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) id: Id,
    /// The length of the longest log that this write must follow, by earlier replies.
    pub(crate) known: usize,
    pub(crate) outcome: Outcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// With the length of the log after the write.
    Applied(usize),
    NotApplied,
    Unknown,
}

/// Both keys, as one request has returned them.
#[derive(Debug, Clone)]
pub(crate) struct Read {
    /// The length of the longest log that this read must include, by earlier replies.
    pub(crate) known: usize,
    pub(crate) log: Vec<Id>,
    pub(crate) count: usize,
}

impl Appends {
    /// Names a write in a report.
    pub(crate) fn describe(&self, id: Id) -> impl fmt::Display {
        format!("write {id} ({:?})", self.forms[id])
    }
}
