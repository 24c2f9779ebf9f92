//! `quorate kv watch`

use std::pin::pin;
use std::time::Duration;

use quorate_agent::process::signals;
use quorate_client::{Client, KeyChanges, KvFollow, ReadLevel};
use quorate_service::Service as _;
use quorate_services::keys::Value;
use quorate_services::kv::{self, Page};
use serde_json::json;
use tokio::time::{Instant, timeout};

use crate::cli::services::client::keys::shown;
use crate::cli::text::output::{CliError, Output};
use crate::cli::text::terminal::cell;

/// A silence is reported after the first time, and then at the interval of the second.
const SILENCE_NOTES: (Duration, Duration) = (Duration::from_secs(5), Duration::from_mins(1));

/// Runs until the reader of stdout closes the pipe, or until Ctrl-C.
pub(super) async fn run(
    client: &Client,
    prefix: &str,
    max_silence: Option<Duration>,
    json: bool,
) -> Result<(), CliError> {
    let mut ended = pin!(signals::ended());
    // A follower would wait for ever at a wrong address.
    let params = [("prefix", prefix), ("limit", "1")];
    client.query::<Page>(kv::Kv::NAME, "list", &params, ReadLevel::Linearizable).await?;
    let mut follow = client.kv().follow(prefix);
    if let Some(limit) = max_silence {
        follow = follow.max_silence(limit);
    }
    loop {
        let changes = tokio::select! {
            changes = confirm(&mut follow) => changes?,
            () = &mut ended => return Ok(()),
        };
        for (key, value) in changes {
            let line = match value.map(Value::from) {
                value if json => json!({"key": key, "value": value}).to_string(),
                Some(value) => format!("set\t{}\t{}", cell(&key), cell(&shown(&value))),
                None => format!("del\t{}", cell(&key)),
            };
            if !Output::is_wanted(&line)? {
                return Ok(());
            }
        }
    }
}

/// Waits for the next confirmation, and reports a long silence.
async fn confirm(follow: &mut KvFollow) -> Result<KeyChanges, CliError> {
    let begun = Instant::now();
    let age = follow.age().unwrap_or_default();
    let mut confirmation = pin!(follow.confirm());
    if let Ok(changes) = timeout(SILENCE_NOTES.0, &mut confirmation).await {
        return Ok(changes?);
    }
    loop {
        let secs = (age + begun.elapsed()).as_secs();
        Output::note(&format!(
            "no quorum has confirmed these keys for {secs} s, so they may be outdated; retrying"
        ));
        if let Ok(changes) = timeout(SILENCE_NOTES.1, &mut confirmation).await {
            let changes = changes?;
            Output::note("a quorum has confirmed the keys again");
            return Ok(changes);
        }
    }
}
