//! Finds the time of a restore or a recovery. It ends TTLs and delays for good, so one wrong clock must not set it.

use quorate_policy::health::Clocks;
use quorate_policy::quorum::Quorum;
use quorate_service::Millis;

use crate::message::Reply;
use crate::transport::lane::CallError;

/// The latest time that a majority of these wall clocks has reached; `None` without any.
pub fn majority_time(walls: &[Millis]) -> Option<Millis> {
    let quorum = Quorum::of(0..walls.len() as u64);
    Clocks { quorum, walls: (0..).zip(walls.iter().copied()).collect() }.lower_bound()
}

/// Reads the answer of an empty peer to [`Request::Health`](crate::message::Request::Health).
pub(super) fn wall_in(answer: Result<Reply, CallError>) -> Option<Millis> {
    match answer {
        Ok(Reply::Health(report)) => report.wall_ms,
        _ => None,
    }
}
