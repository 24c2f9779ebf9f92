//! `WAIT` and `WAITAOF`: how many servers have a client's writes on disk.
//!
//! A copy counts only when it is synced, so both commands wait for the same thing. One copy stands
//! for Redis's master, and the others for its replicas.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_policy::quorum::majority;
use quorate_ports::Caller;
use quorate_redis::{Reply, integer};
use tokio::time::Instant;

use crate::pipeline::{Pipeline, RequestError, deadline};

/// Answers `WAIT REPLICAS TIMEOUT`, or `WAITAOF LOCAL REPLICAS TIMEOUT`.
pub(super) async fn wait(pipeline: &Pipeline, caller: &Caller, arguments: &[&[u8]]) -> Result<Reply, Reply> {
    match arguments.iter().map(|word| integer(word)).collect::<Result<Vec<_>, _>>()?[..] {
        [.., ..0] => Err(Reply::error("timeout is negative")),
        [wanted, timeout] => Ok(replicas(pipeline, caller, wanted, timeout).await?),
        [0..=1, wanted, timeout] => {
            Ok(Reply::Array(vec![Reply::Integer(1), replicas(pipeline, caller, wanted, timeout).await?]))
        }
        _ => Err(Reply::error("value is out of range, value must between 0 and 1")),
    }
}

/// Waits for `wanted` replicas, or for all if there are fewer. Returns how many have every write that
/// was acknowledged before. `timeout` is in milliseconds, and 0 stands for the time limit of a request.
async fn replicas(
    pipeline: &Pipeline,
    caller: &Caller,
    wanted: i64,
    timeout: i64,
) -> Result<Reply, RequestError> {
    let limit = deadline();
    let own = Instant::now().checked_add(Duration::from_millis(timeout.unsigned_abs()));
    let deadline = own.filter(|_| timeout > 0).map_or(limit, |own| own.min(limit));
    pipeline.read_point_in_time(caller).await?;
    let (node, revision) = (pipeline.node(), pipeline.read_state(|reader| Ok(reader.revision()))?);
    let voters = node.voter_sets().into_iter().flatten().collect::<BTreeSet<_>>().len();
    let copies = usize::try_from(wanted).unwrap_or(0).saturating_add(1).max(majority(voters));
    let wait = node.expect_copies((copies < voters).then_some(copies))?;
    let copies = wait.until(revision, deadline).await.unwrap_or_else(|too_few| too_few.count);
    Ok(Reply::Integer(copies as i64 - 1))
}
