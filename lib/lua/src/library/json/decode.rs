//! `cjson.decode`. Like Redis's, it also takes `+1`, `01`, `0x1f`, `inf` and `nan` as numbers.

use mlua::{Error, Lua, Result, Value};

use super::Settings;
use crate::budget::{Budget, Buffer};
use crate::library::args::Args;

pub(super) fn decode(args: &Args) -> Result<Value> {
    let json = args.string(1)?.as_bytes();
    let end = memchr::memchr(0, &json).unwrap_or(json.len());
    if end < 2 && json.len() >= 2 {
        return Err(Error::runtime("JSON parser does not support UTF-16 or UTF-32"));
    }
    let (lua, budget, max_depth) = (args.lua, args.budget, Settings::of(args.lua).decode_depth);
    let mut decoder = Decoder { lua, budget, max_depth, json: &json[..end], at: 0, token_at: 0 };
    let first = decoder.token()?;
    let value = decoder.value(first, 0)?;
    match decoder.token()? {
        Token::End => Ok(value),
        other => Err(decoder.expected("the end", &other)),
    }
}

enum Token {
    /// One of `{}[]:,`.
    Mark(u8),
    Scalar(Value),
    End,
    /// Says what is wrong.
    Invalid(&'static str),
}

impl Token {
    fn name(&self) -> &'static str {
        match self {
            Token::Mark(b'{') => "T_OBJ_BEGIN",
            Token::Mark(b'}') => "T_OBJ_END",
            Token::Mark(b'[') => "T_ARR_BEGIN",
            Token::Mark(b']') => "T_ARR_END",
            Token::Mark(b':') => "T_COLON",
            Token::Mark(_) => "T_COMMA",
            Token::Scalar(Value::String(_)) => "T_STRING",
            Token::Scalar(Value::Number(_)) => "T_NUMBER",
            Token::Scalar(Value::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        }
    }
}

struct Decoder<'a> {
    lua: &'a Lua,
    budget: &'a Budget,
    max_depth: usize,
    json: &'a [u8],
    at: usize,
    /// The offset that an error about the last token names.
    token_at: usize,
}

impl<'a> Decoder<'a> {
    fn value(&mut self, first: Token, depth: usize) -> Result<Value> {
        match first {
            Token::Scalar(value) => Ok(value),
            Token::Mark(b'{' | b'[') if depth == self.max_depth => Err(Error::runtime(format!(
                "Found too many nested data structures ({}) at character {}",
                depth + 1,
                self.at
            ))),
            Token::Mark(b'{') => self.object(depth + 1),
            Token::Mark(b'[') => self.array(depth + 1),
            other => Err(self.expected("value", &other)),
        }
    }

    fn object(&mut self, depth: usize) -> Result<Value> {
        let object = self.lua.create_table()?;
        let mut next = self.first_member(b'}')?;
        while let Some(token) = next {
            let Token::Scalar(Value::String(key)) = token else {
                return Err(self.expected("object key string", &token));
            };
            let first = match self.token()? {
                Token::Mark(b':') => self.token()?,
                other => return Err(self.expected("colon", &other)),
            };
            object.raw_set(key, self.value(first, depth)?)?;
            next = self.next_member(b'}', "comma or object end")?;
        }
        Ok(Value::Table(object))
    }

    fn array(&mut self, depth: usize) -> Result<Value> {
        let array = self.lua.create_table()?;
        let mut next = self.first_member(b']')?;
        while let Some(token) = next {
            array.raw_push(self.value(token, depth)?)?;
            next = self.next_member(b']', "comma or array end")?;
        }
        Ok(Value::Table(array))
    }

    /// Returns the first token of an object or array, unless that is its `end`.
    fn first_member(&mut self, end: u8) -> Result<Option<Token>> {
        Ok(Some(self.token()?).filter(|token| !matches!(token, Token::Mark(mark) if *mark == end)))
    }

    /// Returns the token after a comma, or `None` at the `end`.
    fn next_member(&mut self, end: u8, expected: &str) -> Result<Option<Token>> {
        match self.token()? {
            Token::Mark(b',') => self.token().map(Some),
            Token::Mark(mark) if mark == end => Ok(None),
            other => Err(self.expected(expected, &other)),
        }
    }

    fn expected(&self, expected: &str, found: &Token) -> Error {
        Error::runtime(format!(
            "Expected {expected} but found {} at character {}",
            found.name(),
            self.token_at + 1
        ))
    }

    fn rest(&self) -> &'a [u8] {
        &self.json[self.at..]
    }

    fn token(&mut self) -> Result<Token> {
        self.budget.step(1)?;
        self.at += self.rest().iter().take_while(|byte| b" \t\r\n".contains(byte)).count();
        self.token_at = self.at;
        let (token, length) = match self.rest() {
            [] => (Token::End, 0),
            [mark @ (b'{' | b'}' | b'[' | b']' | b':' | b','), ..] => (Token::Mark(*mark), 1),
            [b'"', ..] => return self.string(),
            rest if rest.starts_with(b"true") => (Token::Scalar(Value::Boolean(true)), 4),
            rest if rest.starts_with(b"false") => (Token::Scalar(Value::Boolean(false)), 5),
            rest if rest.starts_with(b"null") => (Token::Scalar(Value::NULL), 4),
            rest => match number(rest) {
                Some((number, length)) => (Token::Scalar(Value::Number(number)), length),
                None if matches!(rest[0], b'+' | b'-') => (Token::Invalid("invalid number"), 0),
                None => (Token::Invalid("invalid token"), 0),
            },
        };
        self.at += length;
        Ok(token)
    }

    fn string(&mut self) -> Result<Token> {
        let mut string = Buffer::new(self.budget);
        self.at += 1;
        let why = loop {
            let plain = memchr::memchr2(b'"', b'\\', self.rest()).unwrap_or(self.rest().len());
            string.push(&self.rest()[..plain])?;
            self.at += plain;
            let (character, length) = match self.rest() {
                [] => break "unexpected end of string",
                [b'"', ..] => {
                    self.at += 1;
                    return string.finish(self.lua).map(|string| Token::Scalar(Value::String(string)));
                }
                [_, byte @ (b'"' | b'\\' | b'/'), ..] => (char::from(*byte), 2),
                [_, b'b', ..] => ('\x08', 2),
                [_, b'f', ..] => ('\x0c', 2),
                [_, b'n', ..] => ('\n', 2),
                [_, b'r', ..] => ('\r', 2),
                [_, b't', ..] => ('\t', 2),
                [_, b'u', ..] => match unicode_escape(self.rest()) {
                    Some(character) => (character, 6 * character.len_utf16()),
                    None => break "invalid unicode escape code",
                },
                _ => break "invalid escape code",
            };
            string.push(character.encode_utf8(&mut [0; 4]).as_bytes())?;
            self.at += length;
        };
        self.token_at = self.at;
        Ok(Token::Invalid(why))
    }
}

/// Reads one `\uXXXX`, or two that form a surrogate pair.
fn unicode_escape(json: &[u8]) -> Option<char> {
    let units = json.chunks_exact(6).map_while(|escape| {
        let mut digits = escape.strip_prefix(b"\\u")?.iter().map(|digit| char::from(*digit).to_digit(16));
        digits.try_fold(0, |unit: u16, digit| Some(unit << 4 | digit? as u16))
    });
    char::decode_utf16(units).next()?.ok()
}

/// Reads the number at the start of `json`, and returns it with its length.
fn number(json: &[u8]) -> Option<(f64, usize)> {
    let after_sign = |at: usize| at + usize::from(matches!(json.get(at), Some(b'+' | b'-')));
    let after_digits = |at: usize| at + json[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
    let start = after_sign(0);
    let begins_with = |word: &&str| {
        json.get(start..start + word.len()).is_some_and(|found| found.eq_ignore_ascii_case(word.as_bytes()))
    };
    if begins_with(&"0x") && json.get(start + 2).is_some_and(u8::is_ascii_hexdigit) {
        let digits = json[start + 2..].iter().map_while(|digit| char::from(*digit).to_digit(16));
        let (number, end) =
            digits.fold((0.0, start + 2), |(number, end), digit| (number * 16.0 + f64::from(digit), end + 1));
        return Some((if json[0] == b'-' { -number } else { number }, end));
    }
    let mut end = after_digits(start);
    if let Some(word) = ["infinity", "inf", "nan"].into_iter().find(begins_with) {
        end += word.len();
    } else {
        if end > 0 && json.get(end) == Some(&b'.') {
            end = after_digits(end + 1);
        }
        if matches!(json.get(end), Some(b'e' | b'E'))
            && json.get(after_sign(end + 1)).is_some_and(u8::is_ascii_digit)
        {
            end = after_digits(after_sign(end + 1));
        }
    }
    Some((str::from_utf8(&json[..end]).ok()?.parse().ok()?, end))
}
