//! Text that people write and copy: reads their files and lines, and quotes words for their shells.
//!
//! Every text that Quorate reads goes through [`Reader`], so it means the same in UTF-8, and in UTF-16
//! with a byte order mark, and with any line endings. Every path and name in a command
//! line that Quorate prints goes through [`shell`].
//!
//! This crate is internal to Quorate, and its API can change in any release. Every layer can use it.

mod reader;
pub mod shell;

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

pub use reader::{Line, Reader};

/// Maximum size of a file of settings, keys or tokens, in bytes.
pub const FILE_LIMIT: usize = 1 << 20;

/// Reads a text file of at most `limit` bytes, counted in UTF-8. Its lines end with `\n` in the
/// result, and do not begin with a byte order mark.
///
/// # Errors
/// The system's error, or [`io::ErrorKind::InvalidData`] if the file is too large or is not text.
/// The message names the cause, but neither the file nor its content.
pub fn read(path: impl AsRef<Path>, limit: usize) -> io::Result<String> {
    read_from(File::open(path)?, limit)
}

/// [`read`], for a file that is open.
///
/// # Errors
/// As [`read`].
pub fn read_from(file: impl Read, limit: usize) -> io::Result<String> {
    let text = Reader::new(BufReader::new(file)).rest(limit)?;
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    Ok(text.split_inclusive('\n').map(|line| line.trim_start_matches(reader::MARK)).collect())
}

/// Reads a token or a PEM file of at most [`FILE_LIMIT`] bytes, and applies [`tidy`].
///
/// # Errors
/// As [`read`].
pub fn read_tidy(path: impl AsRef<Path>) -> io::Result<String> {
    read(path, FILE_LIMIT).map(|text| tidy(&text))
}

/// Applies [`trim`] to each line, and drops empty lines. The last line has no line ending.
///
/// ```
/// assert_eq!(quorate_text::tidy("\u{feff}\r\n  one \r\n\r\ntwo\r\n"), "one\ntwo");
/// ```
pub fn tidy(text: &str) -> String {
    let lines = text.split(['\n', '\r']).map(trim).filter(|line| !line.is_empty());
    lines.collect::<Vec<_>>().join("\n")
}

/// Removes white space, and the invisible characters that editors and web pages add, from both ends.
pub fn trim(text: &str) -> &str {
    // Other invisible characters can end a word: some select the form of an emoji.
    let is_added = |c| matches!(c, reader::MARK | '\u{200b}' | '\u{200e}' | '\u{200f}' | '\u{2060}');
    text.trim_matches(|c: char| c.is_whitespace() || is_added(c))
}

/// Returns whether a character controls the terminal, changes the direction of the text, or is
/// invisible. Invisible characters make different names look the same.
pub fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(
            character,
            '\u{ad}'
                | '\u{34f}'
                | '\u{61c}'
                | '\u{115f}'
                | '\u{1160}'
                | '\u{17b4}'
                | '\u{17b5}'
                | '\u{180b}'..='\u{180f}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{3164}'
                | '\u{fe00}'..='\u{fe0f}'
                | '\u{feff}'
                | '\u{ffa0}'
                | '\u{fff0}'..='\u{fffb}'
                | '\u{1bca0}'..='\u{1bca3}'
                | '\u{1d173}'..='\u{1d17a}'
                | '\u{e0000}'..='\u{e0fff}'
        )
}
