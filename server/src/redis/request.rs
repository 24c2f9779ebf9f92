//! Reads requests: arrays of bulk strings, and lines of words, as people type them.
//!
//! The reader never looks at a byte twice, except for the start of an incomplete line, and it has no
//! recursion: a request cannot contain arrays. So malformed input costs no more than its bytes.

use std::ops::Range;

use quorate_ports::pipelined::{MARK, is_utf16};

/// Maximum size of a request, in bytes. A value has at most 256 KiB.
pub(super) const MAX_REQUEST: usize = 1 << 20;
/// Maximum number of words in a request.
const MAX_WORDS: usize = 1 << 14;
/// Maximum length of a line of words, in bytes.
const MAX_LINE: usize = 16 << 10;
/// Maximum length of a line with the length of an array or a bulk string, in bytes.
const MAX_LENGTH_LINE: usize = 32;

/// Why the input is no request. The connection must be closed, because nobody knows where the next
/// request begins.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolError {
    #[error("a request has at most {MAX_REQUEST} bytes and {MAX_WORDS} words")]
    TooLarge,
    #[error("a line has at most {MAX_LINE} bytes")]
    LongLine,
    #[error("expected '{}', got '{}'", .wanted.escape_ascii(), .found.escape_ascii())]
    Unexpected { wanted: u8, found: u8 },
    #[error("invalid length")]
    BadLength,
    #[error("unbalanced quotes")]
    Quotes,
    #[error("the input is in UTF-16; send it as UTF-8")]
    Utf16,
    /// A web page can make a browser send such a request, with commands in its body.
    #[error("this is the Redis port, and the request is HTTP")]
    Http,
}

/// The words of a request: the command and its arguments.
#[derive(Debug, Clone, Copy)]
pub(super) struct Words<'a> {
    bytes: &'a [u8],
    ranges: &'a [Range<usize>],
}

impl<'a> Words<'a> {
    pub(super) fn len(&self) -> usize {
        self.ranges.len()
    }

    /// The word at `place`; empty if there is none.
    pub(super) fn at(&self, place: usize) -> &'a [u8] {
        self.ranges.get(place).and_then(|range| self.bytes.get(range.clone())).unwrap_or_default()
    }

    /// The words without the first `place`.
    pub(super) fn skip(&self, place: usize) -> Self {
        Self { bytes: self.bytes, ranges: self.ranges.get(place..).unwrap_or_default() }
    }

    pub(super) fn iter(self) -> impl Iterator<Item = &'a [u8]> {
        (0..self.len()).map(move |place| self.at(place))
    }
}

/// Splits the input into requests.
#[derive(Default)]
pub(super) struct RequestReader {
    input: Vec<u8>,
    /// Where the current request begins.
    start: usize,
    /// The end of the part that has been parsed.
    at: usize,
    /// The words of the current request, relative to `start`.
    words: Vec<Range<usize>>,
    /// The number of words that the current array lacks.
    missing: usize,
    /// The length of the bulk string that begins at `at`.
    bulk: Option<usize>,
    /// The words of a line, without quotes and escapes.
    line: Vec<u8>,
}

impl RequestReader {
    /// The buffer, to which the caller appends more input.
    pub(super) fn input(&mut self) -> &mut Vec<u8> {
        &mut self.input
    }

    /// Removes the requests that were returned from the buffer.
    pub(super) fn reclaim(&mut self) {
        let end = if self.missing == 0 { self.at } else { self.start };
        self.input.drain(..end);
        self.at -= end;
        self.start = 0;
    }

    /// The size of the current request as far as it is known, in bytes.
    pub(super) fn expected(&self) -> usize {
        (self.at - self.start + self.bulk.unwrap_or(0)).max(self.input.len() - self.start)
    }

    /// Returns the next request, or `None` if the input ends before its end.
    pub(super) fn next(&mut self) -> Result<Option<Words<'_>>, ProtocolError> {
        while self.missing == 0 {
            self.start = self.at;
            self.words.clear();
            match self.input.get(self.at) {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(words) = self.length(b'*')? else { return Ok(None) };
                    if words > MAX_WORDS {
                        return Err(ProtocolError::TooLarge);
                    }
                    self.missing = words;
                }
                Some(_) => {
                    let Some(line) = self.take_line(MAX_LINE)? else { return Ok(None) };
                    let line = &self.input[line];
                    if is_utf16(line) {
                        return Err(ProtocolError::Utf16);
                    }
                    split(line.strip_prefix(MARK).unwrap_or(line), &mut self.line, &mut self.words)?;
                    if !self.words.is_empty() {
                        let words = Words { bytes: &self.line, ranges: &self.words };
                        let first = words.at(0);
                        if first.eq_ignore_ascii_case(b"post") || first.eq_ignore_ascii_case(b"host:") {
                            return Err(ProtocolError::Http);
                        }
                        return Ok(Some(Words { bytes: &self.line, ranges: &self.words }));
                    }
                }
            }
        }
        while self.missing > 0 {
            let length = match self.bulk {
                Some(length) => length,
                None => {
                    let Some(length) = self.length(b'$')? else { return Ok(None) };
                    if self.at - self.start + length > MAX_REQUEST {
                        return Err(ProtocolError::TooLarge);
                    }
                    *self.bulk.insert(length)
                }
            };
            let end = self.at + length;
            match self.input.get(end..end + 2) {
                None => return Ok(None),
                Some(b"\r\n") => {}
                Some([b'\r', found, ..]) => {
                    return Err(ProtocolError::Unexpected { wanted: b'\n', found: *found });
                }
                Some(found) => return Err(ProtocolError::Unexpected { wanted: b'\r', found: found[0] }),
            }
            self.words.push(self.at - self.start..end - self.start);
            self.at = end + 2;
            self.bulk = None;
            self.missing -= 1;
        }
        Ok(Some(Words { bytes: &self.input[self.start..], ranges: &self.words }))
    }

    /// Reads a line with a length, such as `$5`. A null array counts as an empty one, as in Redis.
    fn length(&mut self, kind: u8) -> Result<Option<usize>, ProtocolError> {
        match self.input.get(self.at) {
            Some(&found) if found != kind => return Err(ProtocolError::Unexpected { wanted: kind, found }),
            _ => {}
        }
        let Some(line) = self.take_line(MAX_LENGTH_LINE)? else { return Ok(None) };
        let digits = self.input[line].get(1..).unwrap_or_default();
        if kind == b'*' && digits == b"-1" {
            return Ok(Some(0));
        }
        let is_number = !digits.is_empty() && digits.iter().all(u8::is_ascii_digit);
        let length =
            std::str::from_utf8(digits).ok().filter(|_| is_number).and_then(|text| text.parse().ok());
        match length {
            Some(length) if length <= MAX_REQUEST => Ok(Some(length)),
            Some(_) => Err(ProtocolError::TooLarge),
            None => Err(ProtocolError::BadLength),
        }
    }

    /// Takes the next line, and returns its place without the line end.
    fn take_line(&mut self, most: usize) -> Result<Option<Range<usize>>, ProtocolError> {
        let rest = &self.input[self.at..];
        let Some(length) = rest.iter().take(most).position(|byte| *byte == b'\n') else {
            return match rest.len() {
                length if length < most => Ok(None),
                _ if most == MAX_LINE => Err(ProtocolError::LongLine),
                _ => Err(ProtocolError::BadLength),
            };
        };
        let line = rest[..length].strip_suffix(b"\r").unwrap_or(&rest[..length]);
        let place = self.at..self.at + line.len();
        self.at += length + 1;
        Ok(Some(place))
    }
}

/// Splits a line into words. Words in quotes may contain spaces, and in double quotes also escapes.
fn split(line: &[u8], out: &mut Vec<u8>, words: &mut Vec<Range<usize>>) -> Result<(), ProtocolError> {
    out.clear();
    let mut rest = line.trim_ascii_start();
    while let Some(first) = rest.first() {
        let start = out.len();
        match first {
            b'"' | b'\'' => {
                rest = unquote(*first, &rest[1..], out)?;
                if rest.first().is_some_and(|next| !next.is_ascii_whitespace()) {
                    return Err(ProtocolError::Quotes);
                }
            }
            _ => {
                let length = rest.iter().position(u8::is_ascii_whitespace).unwrap_or(rest.len());
                out.extend_from_slice(&rest[..length]);
                rest = &rest[length..];
            }
        }
        words.push(start..out.len());
        rest = rest.trim_ascii_start();
    }
    Ok(())
}

/// Appends the text up to the closing quote to `out`. Returns what follows the quote.
fn unquote<'a>(quote: u8, mut rest: &'a [u8], out: &mut Vec<u8>) -> Result<&'a [u8], ProtocolError> {
    loop {
        let (byte, after) = match (rest, quote) {
            ([], _) => return Err(ProtocolError::Quotes),
            ([byte, after @ ..], _) if *byte == quote => return Ok(after),
            ([b'\\', b'\'', after @ ..], b'\'') => (b'\'', after),
            ([b'\\', b'x', high, low, after @ ..], b'"')
                if high.is_ascii_hexdigit() && low.is_ascii_hexdigit() =>
            {
                ((hex(*high) << 4) | hex(*low), after)
            }
            ([b'\\', escaped, after @ ..], b'"') => {
                let byte = match escaped {
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    other => *other,
                };
                (byte, after)
            }
            ([byte, after @ ..], _) => (*byte, after),
        };
        out.push(byte);
        rest = after;
    }
}

/// The value of a hexadecimal digit.
fn hex(digit: u8) -> u8 {
    match digit {
        b'0'..=b'9' => digit - b'0',
        _ => digit.to_ascii_lowercase() - b'a' + 10,
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Feeds the pieces one after the other, and returns all requests up to the first error.
    fn read<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> (Vec<Vec<Vec<u8>>>, Option<ProtocolError>) {
        let (mut reader, mut requests) = (RequestReader::default(), Vec::new());
        for piece in pieces {
            reader.input().extend_from_slice(piece);
            loop {
                match reader.next() {
                    Ok(Some(words)) => requests.push(words.iter().map(<[u8]>::to_vec).collect()),
                    Ok(None) => break,
                    Err(error) => return (requests, Some(error)),
                }
            }
            assert!(reader.expected() <= MAX_REQUEST + MAX_LENGTH_LINE + 2 || piece.len() > MAX_REQUEST);
            reader.reclaim();
        }
        (requests, None)
    }

    fn words(text: &str) -> Vec<Vec<u8>> {
        text.split(' ').map(|word| word.as_bytes().to_vec()).collect()
    }

    #[test]
    fn arrays_and_lines_are_requests() {
        let input =
            b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n\xef\xbb\xbfPING\r\n\r\n*0\r\n*-1\r\n  get  b \n*1\r\n$0\r\n\r\n";
        let expected = vec![words("GET a"), words("PING"), words("get b"), vec![Vec::new()]];
        assert_eq!(read([&input[..]]), (expected, None));
        let (quoted, _) = read([&b"set 'a b' \"c\\x41\\n\\\"\" 'it\\'s' \"\"\r\n"[..]]);
        let expected = [&b"set"[..], b"a b", b"cA\n\"", b"it's", b""].map(<[u8]>::to_vec).to_vec();
        assert_eq!(quoted, [expected]);
    }

    #[test]
    fn malformed_input_is_an_error() {
        use ProtocolError::*;
        let long = [b'x'; MAX_LINE + 1];
        let nested = b"*1\r\n".repeat(100_000);
        let cases: [(&[u8], ProtocolError); 16] = [
            (b"*1\r\n*1\r\n", Unexpected { wanted: b'$', found: b'*' }),
            (&nested, Unexpected { wanted: b'$', found: b'*' }),
            (b"*1\r\n$3\r\nabcd\r\n", Unexpected { wanted: b'\r', found: b'd' }),
            (b"*1\r\n$-1\r\n", BadLength),
            (b"*+1\r\n", BadLength),
            (b"*\r\n", BadLength),
            (b"*11111111111111111111111111111111111", BadLength),
            (b"*99999999999999999999\r\n", BadLength),
            (b"*16385\r\n", TooLarge),
            (b"*1\r\n$1048577\r\n", TooLarge),
            (b"set \"a\r\n", Quotes),
            (b"set 'a'b\r\n", Quotes),
            (&long, LongLine),
            (b"\xff\xfeG\0E\0T\0\n\0", Utf16),
            (b"POST / HTTP/1.1\r\n", Http),
            (b"Host: 127.0.0.1\r\n", Http),
        ];
        for (input, error) in cases {
            let (_, found) = read([input]);
            assert_eq!(found, Some(error), "{}", input[..input.len().min(40)].escape_ascii());
        }
    }

    /// Input that resembles the protocol, so that it gets far into the reader.
    fn input() -> impl Strategy<Value = Vec<u8>> {
        let piece = prop_oneof![
            Just(b"*1\r\n".to_vec()),
            Just(b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n".to_vec()),
            Just(b"$1\r\n".to_vec()),
            Just(b"\r\n".to_vec()),
            Just(b"ping 'a' \"\\x41\"\n".to_vec()),
            "[*$][0-9-]{1,4}\r\n".prop_map(String::into_bytes),
            vec(any::<u8>(), 0..6),
        ];
        vec(piece, 0..12).prop_map(|pieces| pieces.concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        #[test]
        fn requests_do_not_depend_on_how_the_input_is_cut(input in input(), size in 1usize..9) {
            prop_assert_eq!(read([&input[..]]), read(input.chunks(size)));
        }

        #[test]
        fn every_array_is_read_as_it_was_written(
            requests in vec(vec(vec(any::<u8>(), 0..20), 1..5), 0..5),
            size in 1usize..30,
        ) {
            let mut input = Vec::new();
            for request in &requests {
                input.extend_from_slice(format!("*{}\r\n", request.len()).as_bytes());
                for word in request {
                    input.extend_from_slice(format!("${}\r\n", word.len()).as_bytes());
                    input.extend_from_slice(&[word, &b"\r\n"[..]].concat());
                }
            }
            prop_assert_eq!(read(input.chunks(size)), (requests, None));
        }
    }
}
