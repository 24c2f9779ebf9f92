//! Prints a list that the servers send in pages, and has the flags of the commands that list names.
//!
//! A page may be short or empty although more rows follow, so only its `next` ends a list. Each page is
//! printed as it arrives, so the memory does not grow with the list.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Seek as _, Write as _};

use clap::Args;
use quorate_client::{Error, ListQuery};
use quorate_text::shell;
use serde_json::{Map, Value};
use tempfile::SpooledTempFile;

use super::output::{CliError, Output};
use super::status::{table, trimmed};
use crate::config;

/// The largest page that the servers send.
pub(crate) const PAGE_ROWS: u32 = 1_000;
/// The field in which a page of registers has the rows that are not text.
const BINARY: &str = "binary";

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Args)]
pub(crate) struct LimitFlag {
    /// Maximum number of rows, 1 or more [default: all]
    #[arg(long, value_name = "N", value_parser = config::whole(1..=u32::MAX))]
    pub(crate) limit: Option<u32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct ListArgs {
    /// List only names with this prefix
    #[arg(long, default_value = "")]
    prefix: String,
    /// List only names after this one, for pagination
    #[arg(long, value_name = "NAME")]
    pub(crate) after: Option<String>,
    #[command(flatten)]
    pub(crate) limit: LimitFlag,
}

impl ListArgs {
    pub(crate) fn query(&self, after: Option<String>, rows: u32) -> ListQuery {
        ListQuery { prefix: self.prefix.clone(), after, limit: Some(rows) }
    }
}

/// The flags of `client list` and `client register list`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct KeyListArgs {
    #[command(flatten)]
    pub(crate) names: ListArgs,
    /// First print the list's position. `watch --from POSITION` then prints every later change
    #[arg(long)]
    pub(crate) position: bool,
}

/// One page of a list whose positions have the type `P`.
pub(crate) struct Page<P> {
    /// The cells of each row.
    pub(crate) rows: Vec<Vec<String>>,
    /// The server's JSON.
    pub(crate) body: String,
    /// Where the next page begins.
    pub(crate) next: Option<P>,
}

/// How to print a list.
pub(crate) struct List<'a> {
    /// The field of a page's JSON that has the rows.
    pub(crate) field: &'static str,
    /// The header of the table. Without titles, tabs separate the cells.
    pub(crate) titles: &'a [&'a str],
    pub(crate) limit: LimitFlag,
    /// The flag that continues the list at a page's `next`.
    pub(crate) resume: &'static str,
    /// Whether the text begins with the revision of the first page.
    pub(crate) position: bool,
}

impl<'a> List<'a> {
    pub(crate) fn new(field: &'static str, titles: &'a [&'a str], limit: LimitFlag) -> Self {
        Self { field, titles, limit, resume: "--after", position: false }
    }

    /// Prints the rows from `start` on, and returns their number. `read` gets a position and the maximum
    /// number of rows. `explain` describes its error.
    pub(crate) async fn print<P>(
        &self,
        is_json: bool,
        start: P,
        mut read: impl AsyncFnMut(P, u32) -> Result<Page<P>, Error>,
        explain: impl FnOnce(Error) -> CliError,
    ) -> Result<usize, CliError> {
        let mut text = Text { list: self, widths: None };
        let mut json = Json::new(self.field);
        let mut position = start;
        let mut count = 0;
        loop {
            let left = self.limit.limit.map_or(PAGE_ROWS, |limit| limit.saturating_sub(count as u32));
            let page = match read(position, left.min(PAGE_ROWS)).await {
                Ok(page) => page,
                Err(error) => {
                    // JSON that has begun stays unfinished, so that no program takes it for the whole list.
                    if json.rest.is_none() {
                        Output::new(is_json).refusal(&error)?;
                    }
                    return Err(explain(error));
                }
            };
            let body: Map<String, Value> = serde_json::from_str(&page.body)
                .map_err(|error| CliError::failed(format!("the server's page is not JSON: {error}")))?;
            count += page.rows.len();
            let is_full = self.limit.limit.is_some_and(|limit| count >= limit as usize);
            let rest = body.get("next").and_then(|next| self.how_to_continue(next));
            let next = if is_full { None } else { page.next };
            let printed = if is_json {
                json.print(body, next.is_none())
            } else {
                text.print(page.rows, &body, next.is_none())
            };
            match printed.and_then(|()| io::stdout().flush()) {
                // As with `| head`.
                Err(error) if error.kind() == ErrorKind::BrokenPipe => return Ok(count),
                printed => printed?,
            }
            if is_full
                && !is_json
                && let Some(rest) = rest
            {
                Output::note(&rest);
            }
            let Some(next) = next else { return Ok(count) };
            position = next;
        }
    }

    fn how_to_continue(&self, next: &Value) -> Option<String> {
        let next = match next {
            Value::Null => return None,
            Value::String(name) => name.clone(),
            number => number.to_string(),
        };
        Some(format!("to continue the list, add {}", shell::flag(self.resume, &next)))
    }
}

/// Prints pages as one table. A column widens if a later page needs that.
struct Text<'a> {
    list: &'a List<'a>,
    /// The width of each column so far; `None` until the first line.
    widths: Option<Vec<u16>>,
}

impl Text<'_> {
    fn print(&mut self, rows: Vec<Vec<String>>, body: &Map<String, Value>, is_last: bool) -> io::Result<()> {
        let mut lines = Vec::new();
        if self.list.titles.is_empty() {
            if self.widths.replace(Vec::new()).is_none() && self.list.position {
                lines.extend(body.get("revision").map(Value::to_string));
            }
            lines.extend(rows.iter().map(|cells| cells.join("\t")));
        } else if !rows.is_empty() || (is_last && self.widths.is_none()) {
            lines.push(self.continue_table(rows));
        }
        if !lines.is_empty() {
            io::stdout().write_all((lines.join("\n") + "\n").as_bytes())?;
        }
        Ok(())
    }

    fn continue_table(&mut self, rows: Vec<Vec<String>>) -> String {
        // After the first page, a blank header keeps the columns as wide as they were.
        let blanks =
            Vec::from_iter(self.widths.iter().flatten().map(|width| " ".repeat(usize::from(*width))));
        let mut page = match self.widths {
            None => table(self.list.titles),
            Some(_) => table(&Vec::from_iter(blanks.iter().map(String::as_str))),
        };
        page.add_rows(rows);
        self.widths = Some(page.column_max_content_widths());
        trimmed(&page).trim_start_matches('\n').to_owned()
    }
}

/// Prints pages as the one object that a server would send if a page had no limit.
struct Json {
    field: &'static str,
    /// The other fields of the first page; `None` before it.
    rest: Option<Map<String, Value>>,
    /// What precedes the next row.
    separator: &'static str,
    /// The rows of [`BINARY`], one on each line. They can be printed only after all others.
    binary: SpooledTempFile,
}

impl Json {
    fn new(field: &'static str) -> Self {
        Self { field, rest: None, separator: "", binary: tempfile::spooled_tempfile(1 << 20) }
    }

    fn print(&mut self, mut body: Map<String, Value>, is_last: bool) -> io::Result<()> {
        let mut text = if self.rest.is_none() { format!("{{\"{}\":[", self.field) } else { String::new() };
        for row in take_rows(&mut body, self.field) {
            text.push_str(self.separator);
            text.push_str(&row.to_string());
            self.separator = ",";
        }
        for row in take_rows(&mut body, BINARY) {
            self.binary.write_all(format!("{row}\n").as_bytes())?;
        }
        let next = body.get("next").cloned();
        let rest = self.rest.get_or_insert(body);
        match next {
            Some(next) => rest.insert("next".to_owned(), next),
            None => rest.shift_remove("next"),
        };
        io::stdout().write_all(text.as_bytes())?;
        if is_last { self.finish() } else { Ok(()) }
    }

    fn finish(&mut self) -> io::Result<()> {
        let mut stdout = io::stdout().lock();
        self.binary.rewind()?;
        for (at, row) in BufReader::new(&mut self.binary).lines().enumerate() {
            match at {
                0 => write!(stdout, "],\"{BINARY}\":[{}", row?)?,
                _ => write!(stdout, ",{}", row?)?,
            }
        }
        write!(stdout, "]")?;
        for (name, value) in self.rest.iter().flatten() {
            write!(stdout, ",{}:{value}", Value::from(name.as_str()))?;
        }
        writeln!(stdout, "}}")
    }
}

fn take_rows(body: &mut Map<String, Value>, field: &str) -> Vec<Value> {
    match body.shift_remove(field) {
        Some(Value::Array(rows)) => rows,
        _ => Vec::new(),
    }
}
