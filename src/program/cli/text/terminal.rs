//! Makes stored text safe for a terminal: escapes control characters, and truncates long text.
//! In a pipe, only the line breaks within a row are escaped. `--json` stays unchanged.

use std::fmt::Write as _;
use std::io::{self, IsTerminal as _};

/// Maximum number of characters of one value in a line or table.
const CELL_MAX: usize = 120;
/// Maximum number of characters of a text that is printed alone.
const WHOLE_MAX: usize = 10_000;

/// The size of a terminal, in characters.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Size {
    pub(crate) columns: u16,
    pub(crate) rows: u16,
}

/// Returns the size of stdout, or `None` if it is not a terminal. A serial line reports 0 for both
/// numbers; it counts as unlimited.
pub(crate) fn size() -> Option<Size> {
    let size = rustix::termios::tcgetwinsize(io::stdout()).ok()?;
    let known = |number| if number == 0 { u16::MAX } else { number };
    Some(Size { columns: known(size.ws_col), rows: known(size.ws_row) })
}

/// Formats one of several values in a line of stdout. A line break in it would pass for another row.
pub(crate) fn cell(text: &str) -> String {
    if io::stdout().is_terminal() {
        printable(text, CELL_MAX, &[])
    } else {
        text.replace('\n', "\\n").replace('\r', "\\r")
    }
}

/// Formats a text that takes a whole line of stdout.
pub(crate) fn line(text: &str) -> String {
    if io::stdout().is_terminal() { printable(text, WHOLE_MAX, &[]) } else { text.to_owned() }
}

/// Formats a value that is the whole output. Keeps its line breaks.
pub(crate) fn whole(text: String) -> String {
    if io::stdout().is_terminal() { printable(&text, WHOLE_MAX, &['\n', '\t']) } else { text }
}

/// Formats a message for stderr, which may contain stored text.
pub(crate) fn remark(text: &str) -> String {
    if io::stderr().is_terminal() { printable(text, WHOLE_MAX, &['\n', '\t']) } else { text.to_owned() }
}

/// Truncates the text to `max` characters, and escapes control characters that are not in `kept`.
fn printable(text: &str, max: usize, kept: &[char]) -> String {
    let mut shown = String::new();
    for (at, character) in text.chars().enumerate() {
        if at == max {
            // Writing to a string cannot fail.
            let _ = write!(shown, "… ({} bytes in all)", text.len());
            break;
        }
        if quorate_text::is_hidden(character) && !kept.contains(&character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_control_characters_and_truncates_long_text() {
        assert_eq!(printable("grün ☃", 10, &[]), "grün ☃");
        assert_eq!(printable("a\u{1b}[2Jb\r\u{7f}", 20, &[]), "a\\u{1b}[2Jb\\r\\u{7f}");
        assert_eq!(printable("a\tb\nc", 20, &[]), "a\\tb\\nc");
        assert_eq!(printable("a\tb\nc\r", 20, &['\n', '\t']), "a\tb\nc\\r");
        assert_eq!(printable("\u{202e}abc", 20, &[]), "\\u{202e}abc");
        for (text, wanted) in [
            ("a\u{200b}b", "a\\u{200b}b"),
            ("a\u{200d}b", "a\\u{200d}b"),
            ("\u{feff}a", "\\u{feff}a"),
            ("a\u{2060}b", "a\\u{2060}b"),
            ("a\u{ad}b", "a\\u{ad}b"),
            ("a\u{2028}b", "a\\u{2028}b"),
            ("a\u{e0041}", "a\\u{e0041}"),
            ("\u{3164}", "\\u{3164}"),
        ] {
            assert_eq!(printable(text, 20, &[]), wanted);
        }
        assert_eq!(printable("ääää", 3, &[]), "äää… (8 bytes in all)");
        assert_eq!(printable("äää", 3, &[]), "äää");
    }
}
