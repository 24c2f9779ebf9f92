//! `quorate cluster log`: reads a part of the log, which may take several pages.

use quorate_api::log::DetailedPage;
use quorate_client::{Client, Error};
use serde_json::Value;

use crate::cli::connection::admin;
use crate::cli::connection::connect::{Connection, runtime};
use crate::cli::text::list::{LimitFlag, List, PAGE_ROWS, Page};
use crate::cli::text::output::{CliError, Output, Printed};
use crate::cli::text::status;

/// The default of `--limit` without `--from`.
pub(super) const LIMIT: u32 = 100;

/// Returns the revision at which the newest `limit` commands begin.
pub(super) fn first_of_newest(newest: u64, limit: u32) -> u64 {
    (newest + 1).saturating_sub(u64::from(limit)).max(1)
}

/// Fails if the server has deleted the first commands of a page that should begin at the revision `from`.
pub(super) fn require_start(page: &DetailedPage, from: u64) -> Result<(), CliError> {
    let first = page.deltas.first().map(|delta| delta.revision).or(page.oldest).unwrap_or(from);
    if first <= from {
        return Ok(());
    }
    Err(CliError::failed(format!(
        "missed revisions {from} to {}, which the server has deleted from its log. To continue without them, \
         pass --from {first}",
        first - 1
    )))
}

/// Returns a refusal if the server has deleted the command at the revision `from`.
pub(super) async fn check_start(client: &Client, from: u64) -> Result<Option<String>, Error> {
    let page = client.detailed_log(Some(from), Some(1)).await?;
    Ok(require_start(&page, from).err().map(|error| error.message))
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
        if more.deltas.is_empty() || require_start(&more, next).is_err() {
            break;
        }
        body = joined(&body, &more.body);
        page.next = more.next;
        page.deltas.extend(more.data.deltas);
    }
    let note = other_pages(&page, begin, newest, limit, page.next);
    Ok(Printed { note, ..Printed::new(status::render_log(&page), body) })
}

/// Prints all commands from revision `from` on, or with 0 all that the server has. Commands that arrive
/// meanwhile do not prolong it.
pub(super) fn print_from(connection: &Connection, from: u64) -> Result<(), CliError> {
    let client = connection.builder().build()?;
    let explain = |error| admin::explain(connection, error);
    let runtime = runtime()?;
    let begin = async {
        let newest = client.applied_revision().await?.data;
        Ok::<_, Error>((newest, client.detailed_log(Some(from), Some(PAGE_ROWS)).await?))
    };
    let (newest, first) = match runtime.block_on(begin) {
        Ok(begun) => begun,
        Err(error) => return Err(super::report(connection, error)?),
    };
    let columns = status::log_columns(&first);
    let titles = Vec::from_iter(columns.iter().map(|column| status::LOG_COLUMNS[*column]));
    let older = other_pages(&first, from, newest, LIMIT, None);
    if from > 0 {
        require_start(&first, from)?;
    }
    let mut first = Some(first);
    let mut complete = Ok(());
    let read = async |from, rows| {
        let page = match first.take() {
            Some(page) => page,
            None => {
                let page = client.detailed_log(Some(from), Some(rows)).await?;
                complete = require_start(&page, from);
                page
            }
        };
        let rows = page.deltas.iter().map(status::log_row);
        let rows =
            Vec::from_iter(rows.map(|row| columns.iter().map(|column| row[*column].clone()).collect()));
        let next = if rows.is_empty() || complete.is_err() {
            None
        } else {
            page.next.filter(|next| *next <= newest)
        };
        Ok(Page { rows, body: page.body, next })
    };
    let list = List::new("deltas", &titles, LimitFlag::default());
    runtime.block_on(list.print(connection.json, from, read, explain))?;
    if let Some(older) = older {
        Output::note(&older);
    }
    complete
}

/// Returns a note that shows how to read older and newer commands, if there are any. The newer ones begin at
/// `next`.
fn other_pages(
    page: &DetailedPage,
    begin: u64,
    newest: u64,
    limit: u32,
    next: Option<u64>,
) -> Option<String> {
    let first = page.deltas.first().map_or(begin.min(newest + 1), |delta| delta.revision);
    let older = page.oldest.filter(|oldest| *oldest < first).map(|oldest| {
        format!("older commands: --from {}", oldest.max(first.saturating_sub(u64::from(limit))))
    });
    let newer = next.filter(|next| *next <= newest).map(|next| format!("newer commands: --from {next}"));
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
