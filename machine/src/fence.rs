//! Fences: a command with a fencing token is applied only while a lock or a job holds that token.
//!
//! The machine checks the fence after the session. So a retry gets its first reply, even if the grant
//! has ended since.

use quorate_service::Refusal;
use quorate_service::tables::{Damage, Rows};

use crate::Machine;

/// The service that grants locks.
pub const LOCKS_SERVICE: &str = "quorate-locks";
/// The services that issue fencing tokens, from one sequence. A cluster may lack either.
const ISSUERS: [&str; 2] = [LOCKS_SERVICE, "jobs"];

/// The key of the refusal. The text is not part of the state.
const FENCED: &str = "fenced.not_held";

impl Machine {
    /// Whether the grant of a lock, or an attempt at a job, holds this token.
    pub(super) fn holds_fence(&self, rows: &dyn Rows, token: u64) -> Result<bool, Damage> {
        for issuer in ISSUERS.into_iter().filter_map(|name| self.registry.get(name)) {
            if self.reader(rows).view(issuer.name(), |view| issuer.holds_fence(view, token))? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

pub(super) fn refusal(token: u64) -> Refusal {
    Refusal::of(FENCED).with("token", token).rendered(refusal_text)
}

pub(super) fn refusal_text(key: &str) -> Option<&'static str> {
    (key == FENCED).then_some(
        "no lock or job is held with the fencing token {token}, so nothing was changed. Acquire the lock \
         again and reread what it protects, or leave the job to its next attempt",
    )
}
