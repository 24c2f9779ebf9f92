//! The doctor's rules, which turn facts about a cluster into findings. `quorate doctor` and the
//! server's routes for the dashboard both use them. This is not stable.
//!
//! One cause gives one finding. So `outage` first finds the machines that have failed, and `rules`
//! leaves out what follows from that. A fix names only commands that work in the present state.

pub mod commands;
mod facts;
pub mod finding;
mod outage;
mod place;
mod rules;

use std::time::Duration;

use quorate_api::cluster::MemberStatus;
use quorate_api::status::ServerState;

pub use self::facts::{Facts, Silence};
pub use self::place::Place;
pub(crate) use self::rules::not_served;

/// Time limit for the measurements of one server.
pub const CHECKUP_LIMIT: Duration = Duration::from_secs(15);
/// The same for a member that does not answer at its peer port. The findings must not wait long for it.
const AWAY_LIMIT: Duration = Duration::from_secs(4);

/// Returns how long to wait for the measurements of `member`.
pub fn checkup_limit(member: &MemberStatus) -> Duration {
    if member.state == Some(ServerState::Away) { AWAY_LIMIT } else { CHECKUP_LIMIT }
}
pub(crate) use self::rules::skipped_calls;
