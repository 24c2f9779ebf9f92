//! Prints each server that joins or leaves, for `client watch --members` and for `sub` in the console.

use std::io;
use std::time::Duration;

use quorate_client::{Client, MemberWatch};
use serde_json::json;
use tokio::time::sleep;

use crate::cli::text::output::{CliError, Output};
use crate::cli::text::terminal::cell;

/// The pause after a request that failed in spite of the client's retries.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// Starts a watch, and notes on stderr which servers are alive.
pub(super) async fn begin(client: &Client) -> Result<MemberWatch, CliError> {
    let watch = client.watch_members().await?;
    let names = watch.members();
    Output::note(&format!(
        "members: {}",
        if names.is_empty() { "none".to_owned() } else { names.join(", ") }
    ));
    Ok(watch)
}

/// Passes a line to `print` for each of the next `count` events, until that returns false. Waits through
/// an outage.
pub(super) async fn follow(
    mut watch: MemberWatch,
    mut count: u64,
    json: bool,
    mut print: impl FnMut(&str) -> io::Result<bool>,
) -> Result<(), CliError> {
    let mut is_out = false;
    while count > 0 {
        let event = match watch.next().await {
            Ok(event) => event,
            Err(error) if error.is_wrong_cluster() || error.refused().is_some() => return Err(error.into()),
            Err(error) => {
                if !std::mem::replace(&mut is_out, true) {
                    Output::note(&format!("waiting for the cluster: {error}"));
                }
                sleep(RETRY_PAUSE).await;
                continue;
            }
        };
        is_out = false;
        let line = if json {
            json!(event).to_string()
        } else {
            format!("{}\t{}\t{}", cell(&event.name), event.change, cell(&event.url))
        };
        if !print(&line)? {
            break;
        }
        count -= 1;
    }
    Ok(())
}
