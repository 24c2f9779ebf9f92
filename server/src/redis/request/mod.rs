//! Reads requests: arrays of bulk strings, and lines of words, as people type them.
//!
//! The reader never looks at a byte twice, except for the start of an incomplete line, and it has no
//! recursion: a request cannot contain arrays. So malformed input costs no more than its bytes. A
//! request that exceeds a limit is skipped as it arrives, and the next one is read as usual.

use std::ops::Range;

use quorate_ports::pipelined::{MARK, is_utf16};
use quorate_redis::MAX_VALUE_BYTES;
use smallvec::SmallVec;

use crate::sweep::MAX_BULK_KEYS;

/// The limits of the port's requests.
const LIMITS: Limits = Limits { word: MAX_VALUE_BYTES, request: MAX_REQUEST, words: MAX_WORDS };
/// Maximum size of a request, in bytes.
pub(super) const MAX_REQUEST: usize = 4 << 20;
/// The commands that can be carried out in steps. A *bulk* request is one of them with very many keys.
const BULK_COMMANDS: [&str; 5] = ["DEL", "UNLINK", "MGET", "EXISTS", "TOUCH"];
/// Maximum size of a bulk request, in bytes.
const MAX_BULK_REQUEST: usize = 32 << 20;
/// Maximum number of words in a request.
const MAX_WORDS: usize = 1 << 15;
/// Maximum length of an array or a bulk string that is skipped, as in Redis. A greater one is more
/// likely damage than data.
const MAX_LENGTH: usize = 512 << 20;
/// Maximum length of a line of words, in bytes.
const MAX_LINE: usize = 16 << 10;
/// Maximum length of a line with the length of an array or a bulk string, in bytes.
const MAX_LENGTH_LINE: usize = 32;

/// Why the input is no request. The connection must be closed, because nobody knows where the next
/// request begins.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(super) enum ProtocolError {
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

/// The maximum size of an array. Tests use small ones.
#[derive(Debug, Clone, Copy)]
struct Limits {
    /// The bytes of a word.
    word: usize,
    /// The bytes of the whole request.
    request: usize,
    /// The number of words.
    words: usize,
}

/// The limit that a request exceeded. The request was skipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum TooLarge {
    #[error(
        "string exceeds maximum allowed size: the value has {0} bytes, and may have at most {MAX_VALUE_BYTES}"
    )]
    Word(usize),
    #[error("a request has at most {MAX_REQUEST} bytes; send several commands")]
    Request,
    #[error("a request has at most {MAX_WORDS} words; send several commands")]
    Words,
    #[error("this command takes at most {MAX_BULK_KEYS} keys and {MAX_BULK_REQUEST} bytes; send several")]
    Bulk,
}

/// A request that has arrived completely: the name of the command, and its arguments.
pub(super) type Request<'a> = Result<Words<'a>, TooLarge>;
/// Most requests have few words, and need no allocation.
type Words<'a> = SmallVec<[&'a [u8]; 6]>;

/// Splits the input into requests.
pub(super) struct RequestReader {
    limits: Limits,
    input: Vec<u8>,
    /// Where the current request begins.
    start: usize,
    /// The end of the part that has been parsed.
    at: usize,
    /// The words of the current request, relative to `start`.
    words: Vec<Range<usize>>,
    /// The number of words that the current array lacks.
    missing: usize,
    /// The length of the bulk string that begins at `at`, or of its rest if it is skipped.
    bulk: Option<usize>,
    /// Why the current array is skipped.
    skipped: Option<TooLarge>,
    /// The words of a line, without quotes and escapes.
    line: Vec<u8>,
}

impl RequestReader {
    pub(super) fn new() -> Self {
        let (input, words, line) = Default::default();
        Self { limits: LIMITS, input, start: 0, at: 0, words, missing: 0, bulk: None, skipped: None, line }
    }

    /// The buffer, to which the caller appends more input.
    pub(super) fn input(&mut self) -> &mut Vec<u8> {
        &mut self.input
    }

    /// Removes what was returned or skipped from the buffer.
    pub(super) fn reclaim(&mut self) {
        let end = if self.missing == 0 || self.is_skipping() { self.at } else { self.start };
        self.input.drain(..end);
        self.at -= end;
        self.start = 0;
        if self.words.capacity() > MAX_WORDS && !self.is_bulk() {
            self.words.truncate(MAX_WORDS);
            self.words.shrink_to_fit();
        }
    }

    /// How many bytes the buffer has to hold for the current request, as far as that is known.
    pub(super) fn expected(&self) -> usize {
        if self.is_skipping() {
            return self.input.len() - self.at;
        }
        (self.at - self.start + self.bulk.unwrap_or(0)).max(self.input.len() - self.start)
    }

    /// Whether the incomplete request exceeds the ordinary limits, and is still read.
    pub(super) fn is_bulk(&self) -> bool {
        self.missing > 0
            && !self.is_skipping()
            && (self.words.len() > self.limits.words || self.expected() > self.limits.request)
    }

    /// Whether the current request is too large.
    pub(super) fn is_skipping(&self) -> bool {
        self.skipped.is_some()
    }

    /// Returns the next request, or `None` if the input ends before its end.
    pub(super) fn next(&mut self) -> Result<Option<Request<'_>>, ProtocolError> {
        while self.missing == 0 {
            self.start = self.at;
            self.words.clear();
            match self.input.get(self.at) {
                None => return Ok(None),
                Some(b'*') => {
                    let Some(words) = self.length(b'*')? else { return Ok(None) };
                    self.missing = words;
                }
                Some(_) => {
                    let Some(line) = self.take_line(MAX_LINE)? else { return Ok(None) };
                    let line = &self.input[line];
                    if is_utf16(line) {
                        return Err(ProtocolError::Utf16);
                    }
                    split(line.strip_prefix(MARK).unwrap_or(line), &mut self.line, &mut self.words)?;
                    if let Some(first) = self.words.first() {
                        let first = &self.line[first.clone()];
                        if first.eq_ignore_ascii_case(b"post") || first.eq_ignore_ascii_case(b"host:") {
                            return Err(ProtocolError::Http);
                        }
                        return Ok(Some(Ok(self.words_in(&self.line))));
                    }
                }
            }
        }
        while self.missing > 0 {
            if !self.take_word()? {
                return Ok(None);
            }
            self.missing -= 1;
        }
        Ok(Some(match self.skipped.take() {
            Some(exceeded) => Err(exceeded),
            None => Ok(self.words_in(&self.input[self.start..])),
        }))
    }

    fn words_in<'a>(&self, request: &'a [u8]) -> Words<'a> {
        self.words.iter().map(|range| &request[range.clone()]).collect()
    }

    /// Takes the next bulk string of an array. Returns false if the input ends before its end.
    fn take_word(&mut self) -> Result<bool, ProtocolError> {
        let mut length = match self.bulk {
            Some(length) => length,
            None => {
                let Some(length) = self.length(b'$')? else { return Ok(false) };
                self.skipped = self.skipped.or_else(|| self.exceeded_by(length));
                length
            }
        };
        if self.is_skipping() {
            let arrived = length.min(self.input.len() - self.at);
            (self.at, length) = (self.at + arrived, length - arrived);
        }
        self.bulk = Some(length);
        let end = self.at + length;
        match self.input.get(end..end + 2) {
            None => return Ok(false),
            Some(b"\r\n") => {}
            Some([b'\r', found, ..]) => {
                return Err(ProtocolError::Unexpected { wanted: b'\n', found: *found });
            }
            Some(found) => return Err(ProtocolError::Unexpected { wanted: b'\r', found: found[0] }),
        }
        if !self.is_skipping() {
            self.words.push(self.at - self.start..end - self.start);
        }
        (self.at, self.bulk) = (end + 2, None);
        Ok(true)
    }

    /// The limit that the current array exceeds with a further word of this length.
    fn exceeded_by(&self, length: usize) -> Option<TooLarge> {
        let (words, bytes) = (self.words.len() + self.missing, self.at - self.start + length);
        if words > self.limits.words && !self.may_be_bulk(length) {
            Some(TooLarge::Words)
        } else if length > self.limits.word {
            Some(TooLarge::Word(length))
        } else if bytes > self.limits.request && !self.may_be_bulk(length) {
            Some(TooLarge::Request)
        } else {
            let is_too_large = words > 1 + MAX_BULK_KEYS || bytes > MAX_BULK_REQUEST;
            (is_too_large && !self.words.is_empty()).then_some(TooLarge::Bulk)
        }
    }

    /// Whether the current array may be one of the [`BULK_COMMANDS`]. `length` is that of its next word.
    fn may_be_bulk(&self, length: usize) -> bool {
        let name = self.words.first().map(|name| &self.input[self.start..][name.clone()]);
        BULK_COMMANDS
            .iter()
            .any(|bulk| name.map_or(length == bulk.len(), |name| name.eq_ignore_ascii_case(bulk.as_bytes())))
    }

    /// Reads a line with a length, such as `$5`. A null array counts as an empty one, as in Redis.
    fn length(&mut self, kind: u8) -> Result<Option<usize>, ProtocolError> {
        let (length, bytes) = match self.input[self.at..] {
            [found, ..] if found != kind => return Err(ProtocolError::Unexpected { wanted: kind, found }),
            // Most lengths have one or two digits.
            [_, ones @ b'0'..=b'9', b'\r', b'\n', ..] => (ones - b'0', 4),
            [_, tens @ b'0'..=b'9', ones @ b'0'..=b'9', b'\r', b'\n', ..] => {
                (10 * (tens - b'0') + (ones - b'0'), 5)
            }
            _ => return self.any_length(kind),
        };
        self.at += bytes;
        Ok(Some(length.into()))
    }

    fn any_length(&mut self, kind: u8) -> Result<Option<usize>, ProtocolError> {
        let Some(line) = self.take_line(MAX_LENGTH_LINE)? else { return Ok(None) };
        let digits = self.input[line].get(1..).unwrap_or_default();
        if kind == b'*' && digits == b"-1" {
            return Ok(Some(0));
        }
        let length = digits.iter().try_fold(0_usize, |length, digit| {
            let length = length.saturating_mul(10).saturating_add(char::from(*digit).to_digit(10)? as usize);
            (length <= MAX_LENGTH).then_some(length)
        });
        length.filter(|_| !digits.is_empty()).map(Some).ok_or(ProtocolError::BadLength)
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
mod tests;
