//! Ends a call of a service that reads or writes without end, or that has met damage.
//!
//! A timer would also fire on a slow disk, so the tables count the work instead. The unit is one byte
//! that is written. Only dry runs and reads have a limit, so the weights are no part of the replicated state.

use std::cell::{Cell, OnceCell};
use std::panic::resume_unwind;
use std::rc::Rc;

use super::Damage;
use crate::runaway::Runaway;

/// What a row costs that is read.
const READ: u64 = 64;
/// Reading this many bytes costs as much as writing one. A loop may keep all that it reads in memory.
const READ_BYTES: u64 = 4;
/// What the start of a `range` costs.
const SEEK: u64 = 16 * READ;
/// The memory that a changed row takes in a draft, besides its key and its value.
const WRITE: u64 = 4 * READ;

/// The work that a call may still do. The default has no limit. Clones share the limit.
#[derive(Debug, Clone, Default)]
pub(super) struct Allowance(OnceCell<Rc<Limit>>);

#[derive(Debug)]
struct Limit {
    /// `None` once the call has failed. That lasts, because the service may catch the unwinding.
    left: Cell<Option<u64>>,
    /// Why it has failed, unless it has done too much work.
    damage: OnceCell<Damage>,
}

impl Allowance {
    pub(super) fn limit(&self, work: u64) {
        self.0.get_or_init(|| Rc::new(Limit { left: Cell::new(Some(work)), damage: OnceCell::new() }));
    }

    /// Unwinds with the damage, if the call has a limit. The service would get `None` instead, and its `unwrap`
    /// would then pass a bad disk for a bug.
    pub(super) fn fail(&self, damage: &Damage) {
        if let Some(limit) = self.0.get() {
            limit.damage.get_or_init(|| damage.clone());
            limit.left.set(None);
            limit.unwind();
        }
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

    /// Unwinds if the call has failed, now or earlier.
    #[inline]
    pub(super) fn spend(&self, work: u64) {
        let Some(limit) = self.0.get() else { return };
        limit.left.update(|left| left?.checked_sub(work));
        if limit.left.get().is_none() {
            limit.unwind();
        }
    }
}

impl Limit {
    #[cold]
    fn unwind(&self) {
        match self.damage.get() {
            // A destructor that uses the tables would abort the process.
            _ if std::thread::panicking() => {}
            Some(damage) => resume_unwind(Box::new(damage.clone())),
            None => Runaway::unwind(),
        }
    }
}
