//! A trader's log file: one JSON object per line.
//!
//! The trader writes each order before it sends it, and then its outcome. So the file of a trader
//! that was killed still accounts for every order. The file is not synced.

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write as _};
use std::path::{Path, PathBuf};

use quorate_text::{Line, Reader};
use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use crate::cli::text::output::CliError;
use quorate_services::exchange::{Order, Side};

/// Maximum length of a line, in bytes.
const MAX_LINE: usize = 16 << 10;
const NO_LOG: &str = "it does not begin like a trader's log; give a file that `quorate exchange trade` wrote";

/// A line of the file.
#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "event", rename_all = "snake_case")]
pub(super) enum Record {
    Start(Start),
    /// The next line has the outcome of this order.
    Sent {
        stock: String,
        side: Side,
        quantity: u64,
    },
    Done(Order),
    Refused {
        cause: String,
    },
    /// The order was certainly not carried out.
    Failed {
        cause: String,
    },
    Unknown {
        cause: String,
    },
    /// The account's orders from the number `until` on are not this trader's.
    End {
        until: u64,
    },
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Start {
    pub(super) account: String,
    /// The account's orders below this number are not this trader's.
    pub(super) since: u64,
    /// The id of the cluster.
    pub(super) cluster: Option<String>,
}

/// A log file that is being written.
pub(super) struct LogFile {
    file: File,
    path: PathBuf,
}

impl LogFile {
    /// Begins a log. It refuses a file that has content.
    pub(super) fn create(path: &Path, start: Start) -> Result<Self, CliError> {
        let cannot = |cause: String| {
            CliError::usage(format!(
                "cannot create {}: {cause}; name another file with --log",
                path.display()
            ))
        };
        let file = File::options().create(true).append(true).open(path);
        let file = file.map_err(|error| cannot(error.to_string()))?;
        if file.metadata().is_ok_and(|about| about.is_file() && about.len() > 0) {
            return Err(cannot("it exists already".to_owned()));
        }
        let mut log = Self { file, path: path.to_owned() };
        log.write(&Record::Start(start))?;
        Ok(log)
    }

    pub(super) fn write(&mut self, record: &Record) -> Result<(), CliError> {
        let line = serde_json::to_string(record).map_err(io::Error::from);
        line.and_then(|line| self.file.write_all((line + "\n").as_bytes())).map_err(|error| {
            let path = self.path.display();
            CliError::failed(format!(
                "cannot write to {path}: {error}. The trader has stopped; `quorate exchange compare` checks \
                 its orders so far"
            ))
        })
    }
}

/// The content of a log file.
#[derive(Debug)]
pub(super) struct Trading {
    pub(super) start: Start,
    pub(super) ledger: Ledger,
    /// As in [`Record::End`]. `None` if the trader has not finished.
    pub(super) until: Option<u64>,
}

pub(super) fn read(path: &Path) -> Result<Trading, CliError> {
    let trading =
        File::open(path).map_err(|error| error.to_string()).and_then(|file| parse(BufReader::new(file)));
    trading.map_err(|cause| CliError::usage(format!("cannot read {}: {cause}", path.display())))
}

fn parse(mut from: impl BufRead) -> Result<Trading, String> {
    // A device such as /dev/zero has no first line.
    if !from.fill_buf().map_err(|error| error.to_string())?.contains(&b'{') {
        return Err(NO_LOG.to_owned());
    }
    let mut records = Records { reader: Reader::new(from), line: 0 };
    let Some(Record::Start(start)) = records.next()? else { return Err(NO_LOG.to_owned()) };
    let (mut ledger, mut until) = (Ledger::default(), None);
    while let Some(record) = records.next()? {
        match record {
            _ if until.is_some() => return Err(records.wrong("the log goes on after its end")),
            Record::End { until: end } => until = Some(end),
            Record::Sent { stock, side, quantity } => match records.next()? {
                Some(Record::Done(order))
                    if (&order.stock, order.side, order.quantity) == (&stock, side, quantity) =>
                {
                    ledger.carried_out(order);
                }
                Some(Record::Refused { .. } | Record::Failed { .. }) => {}
                Some(Record::Unknown { .. }) | None => ledger.maybe_carried_out(side, &stock, quantity),
                Some(_) => return Err(records.wrong("this is not the outcome of the order before it")),
            },
            _ => return Err(records.wrong("expected the event `sent` or `end`")),
        }
    }
    Ok(Trading { start, ledger, until })
}

struct Records<R> {
    reader: Reader<R>,
    /// The number of the last line that was read.
    line: u64,
}

impl<R: BufRead> Records<R> {
    /// Skips empty lines, and a last line that was cut off.
    fn next(&mut self) -> Result<Option<Record>, String> {
        let Some(text) = self.text()? else { return Ok(None) };
        let error = match serde_json::from_str(quorate_text::trim(&text)) {
            Ok(record) => return Ok(Some(record)),
            Err(error) => error,
        };
        let wrong = self.wrong(error.to_string().split(" at line ").next().unwrap_or_default());
        if error.is_eof() && self.text()?.is_none() { Ok(None) } else { Err(wrong) }
    }

    fn text(&mut self) -> Result<Option<String>, String> {
        loop {
            self.line += 1;
            match self.reader.line(MAX_LINE).map_err(|error| error.to_string())? {
                Some(Line::Text(text)) if quorate_text::trim(&text).is_empty() => {}
                Some(Line::Text(text)) => return Ok(Some(text)),
                Some(Line::TooLong(_)) => {
                    return Err(self.wrong(&format!("it has more than {MAX_LINE} bytes")));
                }
                None => return Ok(None),
            }
        }
    }

    fn wrong(&self, cause: &str) -> String {
        format!("line {}: {cause}; give the file as `quorate exchange trade` wrote it", self.line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Later releases must read this format.
    const LOG: &str = r#"{"event":"start","account":"ada","since":4,"cluster":null}
{"event":"sent","stock":"A","side":"buy","quantity":9}
{"event":"refused","cause":"not enough"}
{"event":"sent","stock":"A","side":"buy","quantity":1}
{"event":"failed","cause":"no server"}
{"event":"sent","stock":"A","side":"sell","quantity":2}
{"event":"unknown","cause":"no reply"}
{"event":"sent","stock":"A","side":"buy","quantity":3}
{"event":"done","number":5,"stock":"A","side":"buy","quantity":3,"price":100,"client":"ada","time_ms":7}
{"event":"end","until":6}
"#;

    /// The numbers of acknowledged and of unknown orders, and the end.
    fn summary(text: &str) -> Result<(usize, usize, Option<u64>), String> {
        parse(text.as_bytes()).map(|Trading { ledger, until, .. }| (ledger.orders(), ledger.unknown(), until))
    }

    #[test]
    fn a_log_is_read_also_if_its_trader_was_killed() {
        assert_eq!(summary(LOG), Ok((1, 1, Some(6))));
        assert_eq!(summary(&format!("\u{feff}{}", LOG.replace('\n', "\r\n\r\n"))), Ok((1, 1, Some(6))));
        let before = |text| summary(&LOG[..LOG.find(text).unwrap()]);
        assert_eq!(before(r#"{"event":"end""#), Ok((1, 1, None)));
        assert_eq!(before(r#"{"event":"done""#), Ok((0, 2, None)));
        assert_eq!(before("ice"), Ok((0, 2, None)), "the last line is cut off");
    }

    #[test]
    fn a_changed_log_gets_an_error_with_the_line() {
        let without = |line: usize| LOG.replacen(LOG.split_inclusive('\n').nth(line - 1).unwrap(), "", 1);
        for (text, cause) in [
            (String::new(), "does not begin"),
            (without(1), "does not begin"),
            (without(8), "line 8: expected the event `sent`"),
            (without(9), "line 9: this is not the outcome"),
            (LOG.replacen(":3}", ":4}", 1), "line 9: this is not the outcome"),
            (LOG.replacen(":9}", ":9", 1), "line 2: EOF"),
            (LOG.replace("no reply", &"x".repeat(MAX_LINE)), "line 7: it has more than"),
            (LOG.repeat(2), "line 11: the log goes on"),
        ] {
            let error = summary(&text).unwrap_err();
            assert!(error.contains(cause), "{error}, expected {cause}");
        }
    }
}
