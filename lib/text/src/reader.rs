//! Decodes a stream of text, with bounded memory.

use std::io::{self, BufRead, ErrorKind};

use encoding_rs::{Decoder, DecoderResult, UTF_8};

/// The byte order mark.
pub(crate) const MARK: char = '\u{feff}';
/// How much is decoded at a time.
const PIECE_BYTES: usize = 8 << 10;

/// What follows the piece that was decoded last.
#[derive(Debug, Clone, Copy)]
enum Next {
    Input,
    End,
    Malformed,
}

/// A line of a [`Reader`].
#[derive(Debug, PartialEq, Eq)]
pub enum Line {
    /// The line, without its ending and without a byte order mark.
    Text(String),
    /// The line exceeded the limit and was skipped. It had this many bytes.
    TooLong(usize),
}

/// Reads UTF-8, or UTF-16 with a byte order mark. Lines end with LF, CRLF or CR.
///
/// It does not use `encoding_rs_io`, whose reader waits for three bytes, and so would hang on the answer `y`.
#[derive(Debug)]
pub struct Reader<R> {
    from: R,
    decoder: Decoder,
    /// The last piece of text, and how many of its bytes were read.
    piece: String,
    position: usize,
    next: Next,
    /// The number of the line that is being read, from 1.
    line: u64,
    after_cr: bool,
    begins_line: bool,
}

impl<R: BufRead> Reader<R> {
    /// Reads nothing yet.
    pub fn new(from: R) -> Self {
        Self {
            from,
            decoder: UTF_8.new_decoder(),
            piece: String::with_capacity(PIECE_BYTES),
            position: 0,
            next: Next::Input,
            line: 1,
            after_cr: false,
            begins_line: true,
        }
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
        let mut text = String::new();
        while let Some(character) = self.character()? {
            text.push(character);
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
        loop {
            match (self.piece[self.position..].chars().next(), self.next) {
                // No text has this character, but UTF-16 without its mark does.
                (Some('\0'), _) | (None, Next::Malformed) => {
                    let name = self.decoder.encoding().name();
                    return Err(invalid(format!(
                        "line {} is not valid {name}; save the text as UTF-8",
                        self.line
                    )));
                }
                (Some(character), _) => {
                    self.position += character.len_utf8();
                    self.line += u64::from(character == '\r' || (character == '\n' && !self.after_cr));
                    self.after_cr = character == '\r';
                    self.begins_line = matches!(character, '\r' | '\n');
                    return Ok(Some(character));
                }
                (None, Next::End) => return Ok(None),
                (None, Next::Input) => self.decode()?,
            }
        }
    }

    /// Decodes at most a line, so that the rest of stdin stays for the next reader.
    fn decode(&mut self) -> io::Result<()> {
        let bytes = match self.from.fill_buf() {
            Err(error) if error.kind() == ErrorKind::Interrupted => return Ok(()),
            bytes => bytes?,
        };
        let line = bytes[..bytes.len().min(PIECE_BYTES)].split_inclusive(|byte| *byte == b'\n').next();
        let is_last = line.is_none();
        self.piece.clear();
        self.position = 0;
        let (result, read) = self.decoder.decode_to_string_without_replacement(
            line.unwrap_or_default(),
            &mut self.piece,
            is_last,
        );
        self.from.consume(read);
        self.next = match result {
            DecoderResult::Malformed(..) => Next::Malformed,
            DecoderResult::InputEmpty if is_last => Next::End,
            DecoderResult::InputEmpty | DecoderResult::OutputFull => Next::Input,
        };
        Ok(())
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
            let mut saved = vec![all.clone().into_bytes()];
            if !mark.is_empty() {
                saved.extend([utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]);
            }
            for bytes in saved {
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
    fn a_short_line_needs_no_further_input_and_leaves_the_rest() {
        let mut input = &b"y\nrest"[..];
        assert_eq!(Reader::new(&mut input).line(9).unwrap(), Some(text("y")));
        assert_eq!(input, b"rest");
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
            (b"\xff\xfe\0\0a\0\0\0", "save the text as UTF-8"),
            (b"a\0b\0", "save the text as UTF-8"),
        ] {
            let error = lines(bytes, 100).unwrap_err();
            assert!(error.kind() == ErrorKind::InvalidData && error.to_string().contains(cause), "{error}");
        }
    }
}
