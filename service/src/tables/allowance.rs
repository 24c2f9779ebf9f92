//! Ends a call of a service that reads or writes without end.
//!
//! A timer would also fire on a slow disk, so the tables count the work instead. The unit is one byte
//! that is written. Only dry runs and reads have a limit, so the weights are no part of the replicated state.

use std::cell::Cell;
use std::panic::resume_unwind;

/// What a row costs that is read.
const READ: u64 = 64;
/// Reading this many bytes costs as much as writing one.
const READ_BYTES: u64 = 16;
/// What the start of a `range` costs.
const SEEK: u64 = 16 * READ;
/// The memory that a changed row takes in a draft, besides its key and its value.
const WRITE: u64 = 4 * READ;

/// The payload with which a call unwinds when it has used up its allowance.
#[derive(Debug)]
pub struct Runaway;

impl Runaway {
    /// Unwinds without the panic hook, because the place where the limit is reached says nothing.
    #[cold]
    pub(crate) fn unwind() -> ! {
        resume_unwind(Box::new(Self))
    }
}

/// The work that a call may still do. The default has no limit.
#[derive(Debug, Clone, Default)]
pub(super) struct Allowance(Cell<Option<u64>>);

impl Allowance {
    pub(super) fn limit(&self, work: u64) {
        self.0.set(Some(work));
    }

    #[inline]
    pub(super) fn read(&self, bytes: usize) {
        self.spend(READ + bytes as u64 / READ_BYTES);
    }

    #[inline]
    pub(super) fn seek(&self) {
        self.spend(SEEK);
    }

    #[inline]
    pub(super) fn write(&self, bytes: usize) {
        self.spend(WRITE + bytes as u64);
    }

    #[inline]
    fn spend(&self, work: u64) {
        let Some(left) = self.0.get() else { return };
        // Without a limit afterwards: a destructor that uses the tables must not unwind again.
        self.0.set(left.checked_sub(work));
        if work > left {
            Runaway::unwind();
        }
    }
}
