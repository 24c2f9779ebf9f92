//! Reads keys from CSV, as spreadsheets save it. A row that could be misread is an error.

use std::io::BufRead;
use std::time::Duration;

use quorate_machine::span;
use quorate_services::keys::Value;
use quorate_services::records::{Name, Record};
use quorate_text::trim;

use super::spool::Spool;
use crate::cli::text::rows::{Cell, Row, Rows};

const TITLES: [&str; 4] = ["name", "value", "type", "ttl"];
const NO_HEADER: &str =
    "the first row must name the columns `name` (or `key`) and `value`, and may name `type` and `ttl`";

/// Where the header has each of the [`TITLES`].
struct Columns {
    places: [Option<usize>; 4],
    /// The titles of all columns.
    header: Vec<String>,
    /// Whether a space follows each separator.
    is_padded: bool,
}

/// `start` is the beginning of the input.
pub(super) fn read(input: impl BufRead, start: &str, spool: &mut Spool) -> Result<(), String> {
    let start = start.replace('\r', "\n");
    let first = start.lines().find(|line| !trim(line).is_empty()).unwrap_or_default().to_ascii_lowercase();
    let named = first.trim_start_matches('"').strip_prefix("sep=").and_then(|rest| rest.bytes().next());
    let has_titles = |separator: &u8| {
        let titles = |line: &str| Vec::from_iter(line.split(char::from(*separator)).map(title));
        start
            .lines()
            .map(titles)
            .find(|titles| titles.iter().any(|it| !it.is_empty()))
            .is_some_and(|titles| titles.iter().any(|it| it == "name" || it == "key"))
    };
    let separator = named.or_else(|| b",;\t|".iter().copied().find(has_titles)).unwrap_or(b',');
    let mut rows = Rows::new(input, separator);
    let mut columns: Option<Columns> = None;
    let mut skips_row = named.is_some();
    while let Some(Row { line, cells, error }) = rows.next().map_err(|error| error.to_string())? {
        let wrong = |cause: String| format!("line {line}: {cause}");
        if let Some(error) = error {
            return Err(wrong(error.to_string()));
        }
        if cells.iter().all(|cell| trim(&cell.text).is_empty()) || std::mem::take(&mut skips_row) {
            continue;
        }
        match &columns {
            None => columns = Some(Columns::of(cells).map_err(wrong)?),
            Some(columns) => columns.add(&cells, spool).map_err(wrong)?,
        }
    }
    columns.map(drop).ok_or_else(|| NO_HEADER.to_owned())
}

fn title(cell: &str) -> String {
    trim(trim(cell).trim_matches('"')).to_lowercase()
}

fn trimmed(cell: Option<&Cell>) -> &str {
    cell.map_or("", |cell| trim(&cell.text))
}

impl Columns {
    fn of(cells: Vec<Cell>) -> Result<Self, String> {
        let header = Vec::from_iter(cells.into_iter().map(|cell| cell.text));
        let mut places = [None; 4];
        for (column, cell) in header.iter().enumerate() {
            if let Some(kind) = TITLES.iter().position(|known| *known == title(cell).replace("key", "name"))
                && places[kind].replace(column).is_some()
            {
                return Err(format!("there are two columns `{}`", TITLES[kind]));
            }
        }
        let [Some(_), Some(_), ..] = places else {
            let first = header.first().map_or("", String::as_str);
            return Err(format!(
                "{NO_HEADER}, but it begins with {first:.40?}. Delete any title, comment or code fence above the \
                 header, or above JSON"
            ));
        };
        let is_padded = header.iter().any(|cell| !trim(cell).is_empty() && cell.trim() != cell);
        Ok(Self { places, header, is_padded })
    }

    fn add(&self, row: &[Cell], spool: &mut Spool) -> Result<(), String> {
        let [name, value, kind, ttl] = self.places.map(|column| row.get(column?));
        let name = match name {
            Some(name) if name.is_quoted => &name.text,
            name => trimmed(name),
        };
        let kind = title(trimmed(kind));
        if !spool.wants(name.as_bytes()) {
            return Ok(());
        }
        for (column, cell) in row.iter().enumerate().filter(|(_, cell)| !trim(&cell.text).is_empty()) {
            match self.header.get(column).map(|title| trim(title)) {
                None | Some("") => {
                    return Err("a cell is in no column of the header; put quotes around a cell that contains the separator".to_owned());
                }
                _ if self.is_padded && !cell.is_quoted && trim(&cell.text).starts_with('"') => {
                    return Err("a space is before a quote; delete it".to_owned());
                }
                Some(other) if !self.places.contains(&Some(column)) => {
                    // It may be a TTL under another name, or the rest of a value with a separator.
                    let cause = format!("the column {other:.80?} is none of name, value, type and ttl");
                    spool.skip(&format!("the cells of the column {other:.80?}"), &cause)?;
                }
                Some(_) => {}
            }
        }
        let value = value.ok_or("the row has no cell for the value")?;
        let value = if self.is_padded && !value.is_quoted { value.text.trim() } else { &value.text };
        let named = |cause: String| format!("the key \"{:.80}\": {cause}", name.escape_debug().to_string());
        // A mistyped cell ends the import, even if that skips invalid keys.
        let ttl_ms = parse_ttl(trimmed(ttl)).map_err(named)?;
        match kind.as_str() {
            "" => {
                spool.add("register", Record::untyped(name.to_owned(), value.into(), ttl_ms).map_err(named))
            }
            "counter" => {
                let no_number = || format!("{value:.80?} is not a whole number of 64 bits");
                let record = match trim(value).parse::<i64>() {
                    Ok(number) => Record::new(Name::Counter(name.to_owned()), number.into(), ttl_ms),
                    Err(_) if trim(value).parse::<f64>().is_ok() => Err(no_number()),
                    Err(_) => return Err(named(no_number())),
                };
                spool.add("counter", record.map_err(named))
            }
            "register" => {
                let record = Record::new(Name::Register(name.to_owned()), Value::from(value), ttl_ms);
                spool.add("register", record.map_err(named))
            }
            _ => Err(named(format!("the type {kind:.80?} is neither counter nor register"))),
        }
    }
}

fn parse_ttl(ttl: &str) -> Result<Option<u64>, String> {
    // A number alone is in seconds, as in Redis.
    let with_unit =
        if ttl.bytes().all(|byte| byte.is_ascii_digit()) { format!("{ttl}s") } else { ttl.to_owned() };
    if ttl.is_empty() {
        return Ok(None);
    }
    // `Record::new` checks the range. The second call gives the message with the usual one.
    let ttl =
        span::parse_in(&with_unit, &(Duration::ZERO..=Duration::MAX)).or_else(|_| span::parse(&with_unit))?;
    Ok(Some(ttl.as_millis().try_into().unwrap_or(u64::MAX)))
}
