//! The doctor's rules, which turn facts about a cluster into findings. `quorate doctor` and the
//! server's routes for the dashboard both use them. This is not stable.

mod advice;
pub mod finding;
mod rules;

use std::time::Duration;

pub use self::rules::Facts;

/// Time limit for the measurements of one server.
pub const CHECKUP_LIMIT: Duration = Duration::from_secs(15);
