//! Matches Lua's patterns. Lua's own matcher can backtrack for hours without an interruption, and
//! recurses without a limit.

use std::ops::Range;

use mlua::{Error, Result};

use crate::budget::Budget;

const MAX_CAPTURES: usize = 32;
/// Each quantifier and each parenthesis of a pattern takes one level.
const MAX_DEPTH: usize = 200;

#[derive(Clone)]
pub(super) enum Capture {
    /// The closing parenthesis is still ahead.
    Open(usize),
    Text(Range<usize>),
    /// `()`, with its offset.
    Position(usize),
}

/// An item of a pattern that matches one byte.
#[derive(Clone, Copy)]
enum Class<'a> {
    Any,
    Byte(u8),
    /// The byte after a `%`.
    Escaped(u8),
    /// The text between `[` and `]`.
    Set(&'a [u8]),
}

impl<'a> Class<'a> {
    /// Splits the first class off a pattern.
    fn parse(pattern: &'a [u8]) -> Result<(Class<'a>, &'a [u8])> {
        match pattern {
            [] | [b'%'] => Err(Error::runtime("malformed pattern (ends with '%')")),
            [b'%', escaped, rest @ ..] => Ok((Class::Escaped(*escaped), rest)),
            [b'.', rest @ ..] => Ok((Class::Any, rest)),
            [b'[', rest @ ..] => {
                // The first member may be a `]`.
                let mut end = usize::from(rest.first() == Some(&b'^'));
                while let Some(member) = rest.get(end) {
                    end += if *member == b'%' { 2 } else { 1 };
                    if rest.get(end) == Some(&b']') {
                        return Ok((Class::Set(&rest[..end]), &rest[end + 1..]));
                    }
                }
                Err(Error::runtime("malformed pattern (missing ']')"))
            }
            [byte, rest @ ..] => Ok((Class::Byte(*byte), rest)),
        }
    }

    fn contains(self, byte: u8) -> bool {
        match self {
            Class::Any => true,
            Class::Byte(own) => own == byte,
            Class::Escaped(name) => in_named_class(name, byte),
            Class::Set([b'^', members @ ..]) => !in_set(members, byte),
            Class::Set(members) => in_set(members, byte),
        }
    }

    /// The steps that it takes to parse the class, or to test one byte.
    fn cost(self) -> usize {
        if let Class::Set(members) = self { members.len() } else { 1 }
    }
}

fn in_named_class(name: u8, byte: u8) -> bool {
    let is_member = match name.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => matches!(byte, b' ' | b'\t'..=b'\r'),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return name == byte,
    };
    is_member != name.is_ascii_uppercase()
}

fn in_set(mut members: &[u8], byte: u8) -> bool {
    loop {
        let (is_member, rest) = match members {
            [] => return false,
            [b'%', name, rest @ ..] => (in_named_class(*name, byte), rest),
            [low, b'-', high, rest @ ..] => ((*low..=*high).contains(&byte), rest),
            [member, rest @ ..] => (*member == byte, rest),
        };
        if is_member {
            return true;
        }
        members = rest;
    }
}

/// The offset at which a match ends, if there is one.
type End = Result<Option<usize>>;

pub(super) struct Matcher<'a> {
    budget: &'a Budget,
    text: &'a [u8],
    pattern: &'a [u8],
    is_anchored: bool,
    depth: usize,
    /// Those of the last match.
    pub(super) captures: Vec<Capture>,
}

impl<'a> Matcher<'a> {
    /// Treats a `^` at the start of the pattern as an ordinary byte, as `gmatch` does.
    pub(super) fn unanchored(budget: &'a Budget, text: &'a [u8], pattern: &'a [u8]) -> Matcher<'a> {
        // In Lua 5.1, a zero byte ends a pattern.
        let pattern = &pattern[..memchr::memchr(0, pattern).unwrap_or(pattern.len())];
        Matcher { budget, text, pattern, is_anchored: false, depth: 0, captures: Vec::new() }
    }

    pub(super) fn new(budget: &'a Budget, text: &'a [u8], pattern: &'a [u8]) -> Matcher<'a> {
        match pattern.strip_prefix(b"^") {
            Some(rest) => Matcher { is_anchored: true, ..Matcher::unanchored(budget, text, rest) },
            None => Matcher::unanchored(budget, text, pattern),
        }
    }

    pub(super) fn is_anchored(&self) -> bool {
        self.is_anchored
    }

    /// Returns the first match that starts at the offset `from` or later.
    pub(super) fn find(&mut self, from: usize) -> Result<Option<Range<usize>>> {
        for start in from..=if self.is_anchored { from } else { self.text.len() } {
            self.captures.clear();
            if let Some(end) = self.attempt(start, self.pattern)? {
                return Ok(Some(start..end));
            }
        }
        Ok(None)
    }

    /// Matches the rest of the pattern at an offset. A failure leaves the captures as they were.
    fn attempt(&mut self, at: usize, pattern: &'a [u8]) -> End {
        if self.depth == MAX_DEPTH {
            return Err(Error::runtime("pattern too complex"));
        }
        self.depth += 1;
        let end = self.sequence(at, pattern);
        self.depth -= 1;
        end
    }

    fn sequence(&mut self, mut at: usize, mut pattern: &'a [u8]) -> End {
        loop {
            self.budget.step(1)?;
            let (end, rest) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.text.len()).then_some(at)),
                [b'(', b')', rest @ ..] => return self.open(Capture::Position(at), at, rest),
                [b'(', rest @ ..] => return self.open(Capture::Open(at), at, rest),
                [b')', rest @ ..] => return self.close(at, rest),
                [b'%', b'b', open, close, rest @ ..] => (self.balanced(at, *open, *close)?, rest),
                [b'%', b'b', ..] => return Err(Error::runtime("unbalanced pattern")),
                [b'%', b'f', b'[', ..] => {
                    let (set, rest) = Class::parse(&pattern[2..])?;
                    (self.frontier(at, set)?, rest)
                }
                [b'%', b'f', ..] => return Err(Error::runtime("missing '[' after '%f' in pattern")),
                [b'%', digit @ b'0'..=b'9', rest @ ..] => (self.repeated_capture(at, digit - b'0')?, rest),
                _ => match Class::parse(pattern)? {
                    (class, [b'*', rest @ ..]) => return self.longest(at, class, 0, rest),
                    (class, [b'+', rest @ ..]) => return self.longest(at, class, 1, rest),
                    (class, [b'-', rest @ ..]) => return self.shortest(at, class, rest),
                    (class, [b'?', rest @ ..]) => {
                        if self.accepts(at, class)?
                            && let Some(end) = self.attempt(at + 1, rest)?
                        {
                            return Ok(Some(end));
                        }
                        (Some(at), rest)
                    }
                    (class, rest) => (self.accepts(at, class)?.then_some(at + 1), rest),
                },
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, rest);
        }
    }

    fn accepts(&self, at: usize, class: Class) -> Result<bool> {
        self.budget.step(class.cost())?;
        Ok(self.text.get(at).is_some_and(|byte| class.contains(*byte)))
    }

    fn longest(&mut self, at: usize, class: Class, at_least: usize, rest: &'a [u8]) -> End {
        let mut last = at;
        while self.accepts(last, class)? {
            last += 1;
        }
        for next in (at + at_least..=last).rev() {
            if let Some(end) = self.attempt(next, rest)? {
                return Ok(Some(end));
            }
        }
        Ok(None)
    }

    fn shortest(&mut self, mut at: usize, class: Class, rest: &'a [u8]) -> End {
        self.budget.step(class.cost())?;
        loop {
            let end = self.attempt(at, rest)?;
            if end.is_some() || !self.accepts(at, class)? {
                return Ok(end);
            }
            at += 1;
        }
    }

    fn open(&mut self, capture: Capture, at: usize, rest: &'a [u8]) -> End {
        if self.captures.len() == MAX_CAPTURES {
            return Err(Error::runtime("too many captures"));
        }
        self.captures.push(capture);
        let end = self.attempt(at, rest)?;
        if end.is_none() {
            self.captures.pop();
        }
        Ok(end)
    }

    fn close(&mut self, at: usize, rest: &'a [u8]) -> End {
        let innermost = self.captures.iter().enumerate().rev().find_map(|(index, capture)| match capture {
            Capture::Open(start) => Some((index, *start)),
            _ => None,
        });
        let (index, start) = innermost.ok_or_else(|| Error::runtime("invalid pattern capture"))?;
        self.captures[index] = Capture::Text(start..at);
        let end = self.attempt(at, rest)?;
        if end.is_none() {
            self.captures[index] = Capture::Open(start);
        }
        Ok(end)
    }

    /// `%b()`: from `open` to the `close` that belongs to it.
    fn balanced(&self, at: usize, open: u8, close: u8) -> End {
        if self.text.get(at) != Some(&open) {
            return Ok(None);
        }
        let mut unclosed = 1;
        for (offset, byte) in self.text.iter().enumerate().skip(at + 1) {
            self.budget.step(1)?;
            unclosed += if *byte == close { -1 } else { isize::from(*byte == open) };
            if unclosed == 0 {
                return Ok(Some(offset + 1));
            }
        }
        Ok(None)
    }

    /// `%f[set]`: the place where the text enters a set. Both ends of the text count as zero bytes.
    fn frontier(&self, at: usize, set: Class) -> End {
        self.budget.step(set.cost())?;
        let is_member = |byte: Option<&u8>| set.contains(byte.copied().unwrap_or(0));
        Ok((!is_member(self.text[..at].last()) && is_member(self.text.get(at))).then_some(at))
    }

    /// `%1`: the text of an earlier capture.
    fn repeated_capture(&self, at: usize, number: u8) -> End {
        match usize::from(number).checked_sub(1).and_then(|index| self.captures.get(index)) {
            Some(Capture::Text(range)) => {
                self.budget.step(range.len())?;
                Ok(self.text[at..].starts_with(&self.text[range.clone()]).then_some(at + range.len()))
            }
            Some(Capture::Position(_)) => Ok(None),
            Some(Capture::Open(_)) | None => Err(Error::runtime("invalid capture index")),
        }
    }
}
