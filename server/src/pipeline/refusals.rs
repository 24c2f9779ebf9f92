//! Counts the commands that were refused or have failed, and the reads that were not confirmed.

use std::sync::atomic::{AtomicU64, Ordering};

use quorate_cluster::error::Code;
use quorate_machine::delta::{DeltaResult, Outcome};
use quorate_service::Refusal;

use super::error::{ErrorKind, RequestError};

/// The values of the label. A service's own codes are not among them, because their number has no limit.
const REASONS: [&str; 12] = [
    "service",
    "hook",
    "forbidden",
    "session",
    "state_full",
    "disk_full",
    "overloaded",
    "no_primary",
    "not_ready",
    "not_serving",
    "timeout",
    "other",
];

/// A count for each of the [`REASONS`].
#[derive(Default)]
pub(crate) struct Refusals([AtomicU64; REASONS.len()]);

impl Refusals {
    /// Counts an error that applies to this many commands or reads.
    #[cold]
    pub(super) fn note(&self, error: &RequestError, count: usize) {
        if let Some(reason) = reason(error.kind()).filter(|_| !error.is_unsent()) {
            self.add(reason, count);
        }
    }

    /// Counts a command unless it has a reply.
    fn note_outcome(&self, outcome: &Outcome) {
        match &outcome.result {
            DeltaResult::Reply(_) => {}
            // This is common, and needs no error text.
            DeltaResult::Refused(refusal) => self.add(of_refusal(refusal), 1),
            other => RequestError::of_result(other).iter().for_each(|error| self.note(error, 1)),
        }
    }

    /// Counts one command, whatever became of it.
    pub(super) fn note_result(&self, result: &Result<Outcome, RequestError>) {
        match result {
            Ok(outcome) => self.note_outcome(outcome),
            Err(error) => self.note(error, 1),
        }
    }

    /// Returns each reason with its count.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        REASONS.into_iter().zip(self.0.iter().map(|count| count.load(Ordering::Relaxed)))
    }

    fn add(&self, reason: &str, count: usize) {
        let place = REASONS.iter().position(|known| *known == reason);
        debug_assert!(place.is_some(), "the reason {reason} is not listed");
        self.0[place.unwrap_or(REASONS.len() - 1)].fetch_add(count as u64, Ordering::Relaxed);
    }
}

fn reason(kind: &ErrorKind) -> Option<&'static str> {
    Some(match kind {
        // Most of these requests end before the pipeline. They have a metric of their own.
        ErrorKind::Unauthenticated => return None,
        ErrorKind::Refusal(refusal) => of_refusal(refusal),
        ErrorKind::Hook(_) => "hook",
        ErrorKind::Forbidden => "forbidden",
        ErrorKind::SessionExpired | ErrorKind::SequenceReused | ErrorKind::SequenceAcked => "session",
        ErrorKind::Node(Code::DiskFull) => "disk_full",
        ErrorKind::Node(Code::Overloaded) => "overloaded",
        ErrorKind::Node(Code::NoPrimary | Code::NotPrimary) => "no_primary",
        ErrorKind::Node(Code::NotReady | Code::ShuttingDown) => "not_ready",
        ErrorKind::Node(Code::NotServing) => "not_serving",
        ErrorKind::Node(Code::Timeout) => "timeout",
        ErrorKind::Node(_) | ErrorKind::UnknownService | ErrorKind::Panicked | ErrorKind::Internal => "other",
    })
}

fn of_refusal(refusal: &Refusal) -> &'static str {
    if refusal.code == "state_full" { "state_full" } else { "service" }
}
