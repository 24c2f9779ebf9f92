//! Reads keys from CSV, as spreadsheets save it. A row that could be misread is an error.

use std::io::BufRead;
use std::time::Duration;

use csv::StringRecord;
use quorate_machine::span;
use quorate_services::keys::Value;
use quorate_services::records::{Name, Record};
use quorate_text::trim;

use super::spool::Spool;

const TITLES: [&str; 4] = ["name", "value", "type", "ttl"];
const NO_HEADER: &str =
    "the first row must name the columns `name` and `value`, and may name `type` and `ttl`";
/// A line that is added to the text. It is a row of its own, unless a quote is still open.
const END: &str = "\0";

/// Where the header has each of the [`TITLES`].
struct Columns {
    places: [Option<usize>; 4],
    /// The titles of all columns.
    header: StringRecord,
    /// Whether a space follows each separator.
    is_padded: bool,
}

/// `start` is the beginning of the input.
pub(super) fn read(input: impl BufRead, start: &str, spool: &mut Spool) -> Result<(), String> {
    let first = start.lines().find(|line| !trim(line).is_empty()).unwrap_or_default().to_ascii_lowercase();
    let named = first.trim_start_matches('"').strip_prefix("sep=").and_then(|rest| rest.bytes().next());
    let has_titles = |separator: &u8| {
        let titles = |line: &str| Vec::from_iter(line.split(char::from(*separator)).map(title));
        start
            .lines()
            .map(titles)
            .find(|titles| titles.iter().any(|it| !it.is_empty()))
            .is_some_and(|titles| titles.iter().any(|it| it == "name"))
    };
    let separator = named.or_else(|| b",;\t|".iter().copied().find(has_titles)).unwrap_or(b',');
    let input = input.chain(&b"\n\0"[..]);
    let mut reader =
        csv::ReaderBuilder::new().delimiter(separator).has_headers(false).flexible(true).from_reader(input);
    let (mut row, mut columns, mut skips_row) = (StringRecord::new(), None, named.is_some());
    loop {
        if !reader.read_record(&mut row).map_err(|error| error.to_string())? {
            // Only this separator can hide the `END`.
            return Err("its separator is a zero byte, so it is not a text".to_owned());
        }
        let breaks = row.as_slice().matches('\n').count() as u64;
        // The record's own position is that of the empty lines before it.
        let next_line = reader.position().line() - breaks;
        let has_end = row.as_slice().ends_with(END);
        let is_last = has_end && matches!(reader.read_record(&mut StringRecord::new()), Ok(false));
        let line = next_line - u64::from(!is_last);
        let wrong = |cause: String| format!("line {line}: {cause}");
        match &columns {
            _ if is_last && breaks > 0 => {
                return Err(wrong("a quote is never closed; add or delete a `\"`".to_owned()));
            }
            _ if is_last => return columns.map(drop).ok_or_else(|| NO_HEADER.to_owned()),
            _ if has_end => return Err(wrong("it has a zero byte, so it is not a text".to_owned())),
            _ if row.iter().all(|cell| trim(cell).is_empty()) || std::mem::take(&mut skips_row) => {}
            None => columns = Some(Columns::of(&row).map_err(wrong)?),
            Some(columns) => columns.add(&row, spool).map_err(wrong)?,
        }
    }
}

fn title(cell: &str) -> String {
    trim(trim(cell).trim_matches('"')).to_lowercase()
}

impl Columns {
    fn of(header: &StringRecord) -> Result<Self, String> {
        let mut places = [None; 4];
        for (column, cell) in header.iter().enumerate() {
            if let Some(kind) = TITLES.iter().position(|known| *known == title(cell))
                && places[kind].replace(column).is_some()
            {
                return Err(format!("there are two columns `{}`", TITLES[kind]));
            }
        }
        let [Some(_), Some(_), ..] = places else { return Err(NO_HEADER.to_owned()) };
        let is_padded = header.iter().any(|cell| !trim(cell).is_empty() && cell.trim() != cell);
        Ok(Self { places, header: header.clone(), is_padded })
    }

    fn add(&self, row: &StringRecord, spool: &mut Spool) -> Result<(), String> {
        let [name, value, kind, ttl] = self.places.map(|column| row.get(column?));
        let (name, kind, ttl) =
            (trim(name.unwrap_or_default()), title(kind.unwrap_or_default()), trim(ttl.unwrap_or_default()));
        if !spool.wants(name.as_bytes()) {
            return Ok(());
        }
        for (column, cell) in row.iter().enumerate().filter(|(_, cell)| !trim(cell).is_empty()) {
            match self.header.get(column).map(trim) {
                None | Some("") => {
                    return Err("a cell is in no column of the header; put quotes around a cell that contains the separator".to_owned());
                }
                _ if cell.starts_with(' ') && trim(cell).starts_with('"') && self.is_padded => {
                    return Err("a space is before a quote; delete it".to_owned());
                }
                Some(other) if !self.places.contains(&Some(column)) => {
                    spool.leave_out(&format!("the cells of the column {other:?}"))
                }
                Some(_) => {}
            }
        }
        let value = value.ok_or("the row has no cell for the value")?;
        let value = if self.is_padded { value.trim() } else { value };
        let is_number = value.parse().is_ok_and(|number: i64| number.to_string() == value);
        let named = |cause: String| format!("the key \"{:.80}\": {cause}", name.escape_debug().to_string());
        // A mistyped cell ends the import, even if that skips invalid keys.
        let ttl_ms = parse_ttl(ttl).map_err(named)?;
        match (kind.as_str(), is_number) {
            ("counter", _) | ("", true) => {
                let no_number = || format!("{value:.80?} is not a whole number of 64 bits");
                let record = match trim(value).parse::<i64>() {
                    Ok(number) => Record::new(Name::Counter(name.to_owned()), number.into(), ttl_ms),
                    Err(_) if trim(value).parse::<f64>().is_ok() => Err(no_number()),
                    Err(_) => return Err(named(no_number())),
                };
                spool.add("counter", record.map_err(named))
            }
            ("register" | "", _) => {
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
