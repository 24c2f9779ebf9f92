//! `quorate kv list`
//!
//! A list is one state only once its last part has arrived, because any part can correct earlier keys. So the
//! lines wait in a temporary file, and the memory holds only the corrections.

use std::collections::BTreeMap;
use std::io::{self, BufRead as _, BufReader, BufWriter, Seek as _, Write as _};

use quorate_client::Kv;
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_service::Millis;
use quorate_services::kv::Row;
use serde_json::json;
use tempfile::SpooledTempFile;

use super::read::with_revision;
use crate::cli::backups::source::no_room;
use crate::cli::services::client::keys::shown;
use crate::cli::text::output::{CliError, Output};
use crate::cli::text::terminal::cell;

/// A shorter list needs no file.
const MEMORY_BYTES: usize = 4 << 20;

pub(super) async fn run(kv: &Kv, prefix: &str, values: bool, json: bool) -> Result<(), CliError> {
    let mut parts = kv.parts(prefix);
    let mut lines = Lines::new();
    loop {
        // An earlier time than that of the read can only shorten a TTL.
        let asked_ms = SystemClock.wall();
        let part = parts.next().await?;
        if part.all {
            lines = Lines::new();
        }
        for row in &part.keys {
            lines.set(&row.key, line(row, asked_ms, values, json)).map_err(no_room)?;
        }
        if part.next.is_none() {
            return lines.print();
        }
    }
}

/// `None` if the key does not exist.
fn line(row: &Row, asked_ms: Millis, values: bool, json: bool) -> Option<String> {
    let (key, value) = (&row.key, row.value.as_ref()?);
    Some(match (json, values) {
        (true, true) => {
            let mut line = with_revision(json!({"key": key, "value": value}), row.mod_revision);
            // Without them, an import of these lines would prolong the key.
            let as_of_ms = row.ttl_ms.map(|_| asked_ms);
            for (field, number) in [("ttl_ms", row.ttl_ms), ("as_of_ms", as_of_ms), ("lease", row.lease)] {
                if let Some(number) = number {
                    line[field] = number.into();
                }
            }
            line.to_string()
        }
        (true, false) => with_revision(json!({"key": key}), row.mod_revision).to_string(),
        (false, true) => format!("{}\t{}", cell(key), cell(&shown(value))),
        (false, false) => cell(key),
    })
}

/// The line of each key.
struct Lines {
    /// Keys in ascending order, each with a tab and its line. No key contains a control character.
    file: BufWriter<SpooledTempFile>,
    last: String,
    /// The keys that arrived after a later one. `None` removes a line.
    corrections: BTreeMap<String, Option<String>>,
}

impl Lines {
    fn new() -> Self {
        let file = BufWriter::new(SpooledTempFile::new(MEMORY_BYTES));
        Self { file, last: String::new(), corrections: BTreeMap::new() }
    }

    fn set(&mut self, key: &str, line: Option<String>) -> io::Result<()> {
        if key <= self.last.as_str() {
            self.corrections.insert(key.to_owned(), line);
        } else if let Some(line) = line {
            writeln!(self.file, "{key}\t{line}")?;
            key.clone_into(&mut self.last);
        }
        Ok(())
    }

    fn print(self) -> Result<(), CliError> {
        for line in self.merged().map_err(no_room)? {
            if !Output::is_wanted(&line.map_err(no_room)?)? {
                break;
            }
        }
        Ok(())
    }

    /// The corrected lines, in the order of their keys.
    fn merged(self) -> io::Result<impl Iterator<Item = io::Result<String>>> {
        let mut file = self.file.into_inner()?;
        file.rewind()?;
        let mut corrections = self.corrections;
        // No correction is after the last key in the file.
        Ok(BufReader::new(file).lines().flat_map(move |stored| {
            let stored = match stored {
                Ok(stored) => stored,
                Err(error) => return vec![Err(error)],
            };
            let (key, line) = stored.split_once('\t').unwrap_or_default();
            let own = corrections.remove(key).unwrap_or_else(|| Some(line.to_owned()));
            let later = corrections.split_off(key);
            let earlier = std::mem::replace(&mut corrections, later);
            earlier.into_values().chain([own]).flatten().map(Ok).collect()
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrections_replace_add_and_remove_lines_in_order() {
        let mut lines = Lines::new();
        let parts =
            [("b", Some("b1")), ("d", Some("d1")), ("f", Some("f\t1")), ("h", None), ("g", Some("g1"))];
        let corrections = [("a", Some("a2")), ("b", None), ("c", Some("c2")), ("e", None), ("g", Some("g2"))];
        for (key, line) in parts.into_iter().chain(corrections) {
            lines.set(key, line.map(str::to_owned)).unwrap();
        }
        let merged = Vec::from_iter(lines.merged().unwrap().map(Result::unwrap));
        assert_eq!(merged, ["a2", "c2", "d1", "f\t1", "g2"]);
    }
}
