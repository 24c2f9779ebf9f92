//! Which errors a wait outlasts. Locks, elections and rate limits use the same rule.

use std::time::Duration;

use quorate_api::problem::code;
use tokio::time::sleep;
use tracing::{debug, warn};

use crate::{AttemptEnd, Client, Error};

/// The pause after a request without an answer, which has usually taken its time limit already.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// The pause after a refusal, which comes at once.
pub(crate) const REFUSAL_PAUSE: Duration = Duration::from_millis(200);

/// Whether a retry cannot help.
pub(crate) fn is_final(client: &Client, error: &Error) -> bool {
    // Servers that are down can start. But if only strangers have ever answered, the addresses are wrong.
    let is_misdirected = error.finds_no_server() && client.cluster_id().is_none();
    match error {
        _ if error.is_lasting() || error.code() == Some(code::TOO_FEW_COPIES) => true,
        Error::Refused(_) if error.finds_no_server() => is_misdirected,
        Error::Refused(refused) => refused.status != 429 && !error.awaits_token(),
        Error::NotApplied(failure) | Error::Unknown(failure) => {
            is_misdirected && failure.tried.iter().any(|tried| tried.how == AttemptEnd::Answered)
        }
    }
}

/// Sleeps until the retry after an error that is not final.
pub(crate) async fn pause(error: &Error) {
    sleep(if error.refused().is_some() { REFUSAL_PAUSE } else { RETRY_PAUSE }).await;
}

/// Like [`pause`], and logs why the wait for `name` continues. Refusals repeat too fast for a warning.
pub(crate) async fn warn_and_pause(name: &str, error: &Error) {
    if error.refused().is_some() {
        debug!(name, %error, "request refused, retrying");
    } else {
        warn!(name, %error, "request failed, retrying");
    }
    pause(error).await;
}
