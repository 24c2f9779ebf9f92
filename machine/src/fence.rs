//! Fences: a command with a fencing token is applied only while that grant of a lock is held.
//!
//! The machine checks the fence after the session. So a retry gets its first reply, even if the grant
//! has ended since.

use quorate_service::Refusal;
use quorate_service::tables::{Damage, Rows};

use crate::Machine;

/// The service that grants locks.
pub const LOCKS_SERVICE: &str = "quorate-locks";

/// The key of the refusal. The text is not part of the state.
const FENCED: &str = "fenced.not_held";

impl Machine {
    /// Whether the grant with this token is held. Without the service for locks, none is.
    pub(super) fn holds_fence(&self, rows: &dyn Rows, token: u64) -> Result<bool, Damage> {
        let Some(locks) = self.registry.get(LOCKS_SERVICE) else { return Ok(false) };
        self.reader(rows).view(LOCKS_SERVICE, |view| locks.holds_fence(view, token))
    }
}

pub(super) fn refusal(token: u64) -> Refusal {
    Refusal::of(FENCED).with("token", token).rendered(refusal_text)
}

pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    (key == FENCED).then_some(
        "no lock is held with the fencing token {token}, so nothing was changed. Acquire the lock again, \
         and read again what it protects",
    )
}
