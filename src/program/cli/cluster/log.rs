//! `quorate cluster log`: reads a part of the log, which may take several pages.

use quorate_api::log::DetailedPage;
use quorate_client::{Client, Error};
use serde_json::Value;

use crate::cli::output::Printed;
use crate::cli::status;

/// The default of `--limit`.
pub(super) const LIMIT: u32 = 100;

/// Returns the revision at which the newest `limit` commands begin.
pub(super) fn first_of_newest(newest: u64, limit: u32) -> u64 {
    (newest + 1).saturating_sub(u64::from(limit)).max(1)
}

/// Reads up to `limit` commands, beginning with revision `from`, or the newest ones. May need
/// several pages, because a server shortens a page if its commands are long.
pub(super) async fn read(client: &Client, from: Option<u64>, limit: u32) -> Result<Printed, Error> {
    let newest = client.applied_revision().await?.data;
    let begin = from.unwrap_or(first_of_newest(newest, limit));
    let first = client.detailed_log(Some(begin), Some(limit)).await?;
    let (mut page, mut body) = (first.data, first.body);
    while let Some(next) = page.next.filter(|_| page.deltas.len() < limit as usize) {
        let more = client.detailed_log(Some(next), Some(limit - page.deltas.len() as u32)).await?;
        if more.deltas.is_empty() {
            break;
        }
        body = joined(&body, &more.body);
        page.next = more.next;
        page.deltas.extend(more.data.deltas);
    }
    let note = other_pages(&page, begin, newest, limit);
    Ok(Printed { note, ..Printed::new(status::render_log(&page), body) })
}

/// Returns a note that shows how to read older and newer commands, if there are any.
fn other_pages(page: &DetailedPage, begin: u64, newest: u64, limit: u32) -> Option<String> {
    let first = page.deltas.first().map_or(begin.min(newest + 1), |delta| delta.revision);
    let older = page.oldest.filter(|oldest| *oldest < first).map(|oldest| {
        format!("older commands: --from {}", oldest.max(first.saturating_sub(u64::from(limit))))
    });
    let newer = page.next.filter(|next| *next <= newest).map(|next| format!("newer commands: --from {next}"));
    let pages: Vec<String> = [older, newer].into_iter().flatten().collect();
    (!pages.is_empty()).then(|| pages.join("; "))
}

/// Joins the JSON bodies of two pages of the log. Keeps fields that this version does not know.
fn joined(first: &str, second: &str) -> String {
    let [mut page, mut more]: [Value; 2] =
        [first, second].map(|body| serde_json::from_str(body).unwrap_or_default());
    if let (Some(deltas), Some(rest)) = (page["deltas"].as_array_mut(), more["deltas"].as_array_mut()) {
        deltas.append(rest);
    }
    page["next"] = more["next"].take();
    page.to_string()
}
