//! Decodes a stream of text, with bounded memory.

use std::io::{self, BufRead, ErrorKind};

/// The byte order mark.
pub(crate) const MARK: char = '\u{feff}';

#[derive(Debug, Clone, Copy)]
enum Encoding {
    Utf8,
    /// With the function that combines two bytes in the stream's order.
    Utf16(fn([u8; 2]) -> u16),
}

/// A line of a [`Reader`].
#[derive(Debug, PartialEq, Eq)]
pub enum Line {
    /// The line, without its ending and without a byte order mark.
    Text(String),
    /// The line exceeded the limit and was skipped. It had this many bytes.
    TooLong(usize),
}

/// Reads UTF-8 or UTF-16, which it recognizes by the first bytes. Lines end with LF, CRLF or CR.
#[derive(Debug)]
pub struct Reader<R> {
    from: R,
    /// `None` before the first read.
    encoding: Option<Encoding>,
    /// The number of the line that is being read, from 1.
    line: u64,
    after_cr: bool,
    begins_line: bool,
}

impl<R: BufRead> Reader<R> {
    /// Reads nothing yet.
    pub fn new(from: R) -> Self {
        Self { from, encoding: None, line: 1, after_cr: false, begins_line: true }
    }

    /// Reads a line of at most `limit` bytes, counted in UTF-8. Returns `None` at the end of the
    /// input. It never waits for input beyond the line.
    ///
    /// # Errors
    /// The stream's error, or [`ErrorKind::InvalidData`] if the line is not text.
    pub fn line(&mut self, limit: usize) -> io::Result<Option<Line>> {
        let (mut text, mut bytes) = (String::new(), 0);
        loop {
            let after_cr = self.after_cr;
            match self.character()? {
                None if bytes == 0 => return Ok(None),
                Some('\n') if after_cr => {}
                None | Some('\n' | '\r') => break,
                // Also on later lines, because `cat` leaves the marks of all its files.
                Some(MARK) if bytes == 0 => {}
                Some(character) => {
                    bytes += character.len_utf8();
                    if bytes <= limit {
                        text.push(character);
                    }
                }
            }
        }
        Ok(Some(if bytes > limit { Line::TooLong(bytes) } else { Line::Text(text) }))
    }

    /// Reads the remaining text, of at most `limit` bytes, counted in UTF-8. It drops a leading byte
    /// order mark, and keeps the line endings as they are.
    ///
    /// # Errors
    /// The stream's error, or [`ErrorKind::InvalidData`] if the input is too large or is not text.
    pub fn rest(mut self, limit: usize) -> io::Result<String> {
        let (mut text, mut bytes) = (String::new(), 0);
        while let Some(character) = self.character()? {
            let is_mark = character == MARK && bytes == 0;
            bytes += character.len_utf8();
            if !is_mark {
                text.push(character);
            }
            if text.len() > limit {
                return Err(invalid(format!("it is larger than the limit of {limit} bytes")));
            }
        }
        Ok(text)
    }

    /// The number of the line that is being read, from 1.
    pub fn line_number(&self) -> u64 {
        self.line
    }

    /// Reads at least `bytes` bytes, or up to the end of the input. It keeps the line endings as they are, and
    /// drops a byte order mark at the beginning of a line.
    ///
    /// # Errors
    /// As [`Self::line`].
    pub fn chunk(&mut self, bytes: usize) -> io::Result<String> {
        let mut text = String::with_capacity(bytes + 4);
        while text.len() < bytes {
            let begins_line = self.begins_line;
            match self.character()? {
                None => break,
                Some(MARK) if begins_line => {}
                Some(character) => text.push(character),
            }
        }
        Ok(text)
    }

    fn character(&mut self) -> io::Result<Option<char>> {
        let first = loop {
            match self.from.fill_buf() {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
                Ok([]) => return Ok(None),
                Ok(bytes) if self.encoding.is_none() => self.encoding = Some(recognize(bytes)?),
                Ok([first, ..]) => break *first,
            }
        };
        let (name, decoded) = match self.encoding {
            Some(Encoding::Utf16(unit)) => ("UTF-16", self.utf16(unit)),
            _ => ("UTF-8", self.utf8(first)),
        };
        let character = match decoded {
            Ok(Some(character)) => character,
            Err(error) if error.kind() != ErrorKind::UnexpectedEof => return Err(error),
            _ => {
                return Err(invalid(format!(
                    "line {} is not valid {name}; save the text as UTF-8",
                    self.line
                )));
            }
        };
        self.line += u64::from(character == '\r' || (character == '\n' && !self.after_cr));
        (self.after_cr, self.begins_line) = (character == '\r', matches!(character, '\r' | '\n'));
        Ok(Some(character))
    }

    fn utf8(&mut self, first: u8) -> io::Result<Option<char>> {
        let mut bytes = [0; 4];
        let bytes = &mut bytes[..first.leading_ones().clamp(1, 4) as usize];
        self.from.read_exact(bytes)?;
        Ok(str::from_utf8(bytes).ok().and_then(|text| text.chars().next()))
    }

    fn utf16(&mut self, unit: fn([u8; 2]) -> u16) -> io::Result<Option<char>> {
        let mut next = || {
            let mut bytes = [0; 2];
            self.from.read_exact(&mut bytes).map(|()| unit(bytes))
        };
        let first = next()?;
        match char::from_u32(first.into()) {
            Some(character) => Ok(Some(character)),
            None => Ok(char::decode_utf16([first, next()?]).next().and_then(Result::ok)),
        }
    }
}

/// Without a byte order mark, UTF-16 shows by the zero bytes of its first two characters.
fn recognize(start: &[u8]) -> io::Result<Encoding> {
    match start {
        [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
            Err(invalid("it is in UTF-32; save the text as UTF-8".to_owned()))
        }
        [0xff, 0xfe, ..] | [1..=0x7f, 0, 1..=0xff, 0, ..] => Ok(Encoding::Utf16(u16::from_le_bytes)),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, 0, 1..=0xff, ..] => Ok(Encoding::Utf16(u16::from_be_bytes)),
        _ => Ok(Encoding::Utf8),
    }
}

fn invalid(cause: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, cause)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(bytes: &[u8], limit: usize) -> io::Result<Vec<Line>> {
        // A small buffer splits characters and line endings.
        let mut reader = Reader::new(io::BufReader::with_capacity(5, bytes));
        std::iter::from_fn(|| reader.line(limit).transpose()).collect()
    }

    fn text(line: &str) -> Line {
        Line::Text(line.to_owned())
    }

    #[test]
    fn encodings_marks_and_line_endings_give_the_same_lines() {
        for (mark, ending) in ["", "\u{feff}"].into_iter().flat_map(|m| ["\n", "\r\n", "\r"].map(|e| (m, e)))
        {
            let all = format!("{mark}one{ending}{ending}{mark} grün 🐢{ending}last");
            let utf16 = |bytes: fn(u16) -> [u8; 2]| all.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
            for bytes in [all.clone().into_bytes(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(
                    lines(&bytes, 100).unwrap(),
                    ["one", "", " grün 🐢", "last"].map(text),
                    "{bytes:?}"
                );
                assert_eq!(Reader::new(&bytes[..]).rest(100).unwrap(), all[mark.len()..]);
            }
        }
    }

    #[test]
    fn input_beyond_the_limit_is_not_kept() {
        let found = lines(b"123\r\n1234\r\n12345678\nend", 3).unwrap();
        assert_eq!(found, [text("123"), Line::TooLong(4), Line::TooLong(8), text("end")]);
        assert_eq!(Reader::new("\u{feff}123".as_bytes()).rest(3).unwrap(), "123");
        let endless = Reader::new(io::BufReader::new(io::repeat(b'x'))).rest(1000);
        assert!(endless.unwrap_err().to_string().contains("limit of 1000 bytes"));
    }

    #[test]
    fn an_error_names_the_line_and_the_encoding() {
        for (bytes, cause) in [
            (&b"one\r\ngr\xfcn\r\n"[..], "line 2 is not valid UTF-8"),
            (b"\xe2\x82", "line 1 is not valid UTF-8"),
            (b"\xff\xfea\0\n\0b", "line 2 is not valid UTF-16"),
            (b"\xff\xfe\x00\xd8a\0", "line 1 is not valid UTF-16"),
            (b"\xff\xfe\0\0a\0\0\0", "UTF-32"),
        ] {
            let error = lines(bytes, 100).unwrap_err();
            assert!(error.kind() == ErrorKind::InvalidData && error.to_string().contains(cause), "{error}");
        }
    }
}
