//! `quorate cluster log --follow`: prints commands as the cluster applies them.
//!
//! A revision means the same command on all servers. So the next revision is all that must survive a
//! change of the server, also to one that lags.

use std::time::Duration;

use quorate_api::log::{DetailedDelta, DetailedPage};
use quorate_client::Reply;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::live::{self, IDLE_PAUSE, Live, QUIET, RETRY_PAUSE};
use super::log;
use crate::cli::text::output::CliError;
use crate::cli::text::status::{LOG_COLUMNS, log_row};

/// Number of commands to ask for, which is the servers' limit.
const PAGE: u32 = 1_000;
/// The pause after a page that is not full.
const BUSY_PAUSE: Duration = Duration::from_millis(20);
/// Minimum widths of [`LOG_COLUMNS`]. Later rows are unknown, so a table cannot measure them.
const WIDTHS: [usize; 6] = [8, 23, 20, 12, 8, 0];

/// Begins at the revision `from`, or with the newest `limit` commands.
pub(super) async fn run(mut live: Live<'_>, from: Option<u64>, limit: u32) -> Result<(), CliError> {
    let mut next = loop {
        let newest = live.client.applied_revision().await;
        match live.check(newest)? {
            Some(newest) => break from.unwrap_or(log::first_of_newest(newest.data, limit)).max(1),
            None => sleep(RETRY_PAUSE).await,
        }
    };
    // Whether the cluster has principals; `None` before the first page.
    let mut secured = None;
    let mut checked = Instant::now();
    loop {
        let page = live.client.detailed_log(Some(next), Some(PAGE)).await;
        let Some(page) = live.check(page)? else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        // Without --from, the user has asked for no particular first command.
        if secured.is_some() || from.is_some_and(|from| from > 0) {
            log::require_start(&page, next)?;
        }
        let mut text = String::new();
        if secured.is_none() && !live.connection.json {
            text = line(LOG_COLUMNS, has_principals(&page));
        }
        let secured = *secured.get_or_insert_with(|| has_principals(&page));
        if live.connection.json {
            // The body has fields that this version does not know.
            let body: Value = serde_json::from_str(&page.body).unwrap_or_default();
            text.extend(body["deltas"].as_array().into_iter().flatten().map(|delta| format!("{delta}\n")));
        } else {
            text.extend(page.deltas.iter().map(|delta| line(log_row(delta), secured)));
        }
        live::print(text).await?;
        let after = page.deltas.last().map(|delta| delta.revision.saturating_add(1)).or(page.oldest);
        next = next.max(after.unwrap_or(0));
        match page.deltas.len() as u32 {
            0 if checked.elapsed() > QUIET => {
                live.leave_minority().await;
                checked = Instant::now();
            }
            0 => sleep(IDLE_PAUSE).await,
            PAGE.. => {}
            _ => sleep(BUSY_PAUSE).await,
        }
    }
}

fn has_principals(page: &Reply<DetailedPage>) -> bool {
    let shows = |delta: &DetailedDelta| delta.principal.is_some() || delta.hidden;
    page.server.starts_with("https:") || page.deltas.iter().any(shows)
}

fn line(cells: [impl AsRef<str>; 6], secured: bool) -> String {
    let cells = cells.iter().zip(WIDTHS).zip(LOG_COLUMNS);
    let shown = cells.filter(|(_, column)| secured || *column != "principal");
    Vec::from_iter(shown.map(|((cell, width), _)| format!("{:width$}", cell.as_ref()))).join("  ") + "\n"
}
