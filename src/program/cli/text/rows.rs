//! Splits CSV into rows, and finds the quotes that RFC 4180 does not allow.
//!
//! The crate `csv` never fails at a quote. It reads `"{\"on\":true}"` as `{\on\":true}"`, and a quote that is
//! never closed swallows the following rows. So each row is compared with the text that it came from.

use std::collections::VecDeque;
use std::io::{self, Read};

/// Why the cells of a row may not be what its writer meant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(crate) enum QuoteError {
    #[error("a quote is never closed; add or delete a `\"`")]
    Unclosed,
    #[error(
        "text follows a closing quote. Put the whole cell in quotes, and write each quote in it as `\"\"`"
    )]
    TextAfterQuote,
    #[error("a backslash does not escape a quote in CSV; write `\"\"` instead of `\\\"`")]
    Backslash,
}

pub(crate) struct Cell {
    pub(crate) text: String,
    pub(crate) is_quoted: bool,
}

pub(crate) struct Row {
    /// The line in which it begins, from 1.
    pub(crate) line: u64,
    pub(crate) cells: Vec<Cell>,
    /// With an error, the cells are only a guess.
    pub(crate) error: Option<QuoteError>,
}

/// The rows of a text, without its empty lines.
pub(crate) struct Rows<R> {
    reader: csv::Reader<Recorded<R>>,
    line: u64,
    /// Whether the last row ended with `\r`. A `\n` after it is the same line break.
    after_cr: bool,
}

/// Keeps what the parser has read until its row is complete.
struct Recorded<R> {
    input: R,
    bytes: VecDeque<u8>,
}

impl<R: Read> Read for Recorded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.bytes.extend(&buffer[..count]);
        Ok(count)
    }
}

impl<R: Read> Rows<R> {
    pub(crate) fn new(input: R, separator: u8) -> Self {
        let input = Recorded { input, bytes: VecDeque::new() };
        let reader = csv::ReaderBuilder::new()
            .delimiter(separator)
            .has_headers(false)
            .flexible(true)
            .from_reader(input);
        Self { reader, line: 1, after_cr: false }
    }

    pub(crate) fn next(&mut self) -> csv::Result<Option<Row>> {
        let start = self.reader.position().byte();
        let mut record = csv::StringRecord::new();
        if !self.reader.read_record(&mut record)? {
            return Ok(None);
        }
        let length = (self.reader.position().byte() - start) as usize;
        let written = Vec::from_iter(self.reader.get_mut().bytes.drain(..length));
        let written = String::from_utf8_lossy(&written);
        let row = written.trim_start_matches(['\r', '\n']);
        self.count_lines(&written[..written.len() - row.len()]);
        let line = self.line;
        self.count_lines(row);
        let mut cells =
            Vec::from_iter(record.iter().map(|text| Cell { text: text.to_owned(), is_quoted: false }));
        let error = compare(row, &mut cells).err();
        Ok(Some(Row { line, cells, error }))
    }

    fn count_lines(&mut self, text: &str) {
        for byte in text.bytes() {
            self.line += u64::from(byte == b'\r' || (byte == b'\n' && !self.after_cr));
            self.after_cr = byte == b'\r';
        }
    }
}

/// Checks that writing `cells` gives the text `row` again, and marks those that are quoted there.
fn compare(mut row: &str, cells: &mut [Cell]) -> Result<(), QuoteError> {
    // `"a\",b"` is valid as the cells `a\` and `b"`, but its writer has meant one.
    let mut follows_backslash = false;
    for cell in cells {
        cell.is_quoted = row.starts_with('"');
        let length = if cell.is_quoted { quoted_length(row, &mut cell.text)? } else { cell.text.len() };
        if follows_backslash && !cell.is_quoted && cell.text.contains('"') {
            return Err(QuoteError::Backslash);
        }
        follows_backslash |= cell.is_quoted && cell.text.ends_with('\\');
        // The separator has one byte.
        row = row.get(length + 1..).unwrap_or_default();
    }
    Ok(())
}

/// Returns the length of the quoted cell with which `row` begins. Removes from its `text` the spaces that
/// follow the closing quote.
fn quoted_length(row: &str, text: &mut String) -> Result<usize, QuoteError> {
    let open = format!("\"{}", text.replace('"', "\"\""));
    if row == open {
        return Err(QuoteError::Unclosed);
    }
    let same = row.bytes().zip(open.bytes()).take_while(|(written, read)| written == read).count();
    // The texts first differ at the closing quote. The parser has appended what follows it.
    let after_quote = &open.as_bytes()[same..];
    if !after_quote.iter().all(|byte| *byte == b' ') {
        let is_escape = row.as_bytes()[..same].ends_with(b"\\");
        return Err(if is_escape { QuoteError::Backslash } else { QuoteError::TextAfterQuote });
    }
    text.truncate(text.len() - after_quote.len());
    Ok(open.len() + 1)
}
