//! Replies, and their encoding in both versions of the protocol.

use std::borrow::Cow;
use std::cell::Cell;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize};

/// Maximum number of arrays, maps and sets that enclose a part of a reply. A deeper reply cannot be
/// decoded.
pub const MAX_REPLY_DEPTH: usize = 128;

/// The version of the protocol that a connection uses. `HELLO` changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Protocol {
    /// RESP2.
    #[default]
    Resp2,
    /// RESP3.
    Resp3,
}

/// A reply, or a part of one. Sessions store it by position: append new variants.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    /// A status, such as `OK`.
    Simple(Cow<'static, str>),
    /// The first word is a code for programs, such as `ERR`.
    Error(String),
    /// A whole number.
    Integer(i64),
    /// A string of any bytes.
    Bulk(#[serde(with = "crate::readable")] Bytes),
    /// An absent value.
    Null,
    /// An absent array: the reply to an `EXEC` that `WATCH` has stopped.
    NullArray,
    /// A list.
    Array(#[serde(deserialize_with = "nested")] Vec<Reply>),
    /// In RESP2, this is an array of keys and values.
    Map(#[serde(deserialize_with = "nested")] Vec<(Reply, Reply)>),
    /// In RESP2, this is an array.
    Set(#[serde(deserialize_with = "nested")] Vec<Reply>),
    /// A message for a subscriber. In RESP2, this is an array.
    Push(#[serde(deserialize_with = "nested")] Vec<Reply>),
    /// In RESP2, this is 1 or 0.
    Boolean(bool),
    /// The text of a floating-point number. In RESP2, this is a string.
    Double(String),
    /// A report for people, such as that of `INFO`. In RESP2, this is a string. It is never stored.
    #[serde(skip)]
    Verbatim(String),
}

impl Reply {
    /// The status `OK`.
    pub const OK: Self = Self::simple("OK");

    /// A status.
    pub const fn simple(text: &'static str) -> Self {
        Self::Simple(Cow::Borrowed(text))
    }

    /// An error with the code `ERR`.
    pub fn error(text: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {text}"))
    }

    /// Redis's error for an unknown or misplaced option.
    pub fn syntax_error() -> Self {
        Self::error("syntax error")
    }

    /// Redis's error for a command with too few or too many arguments.
    pub fn wrong_arity(command: &str) -> Self {
        Self::error(format!("wrong number of arguments for '{}' command", command.to_ascii_lowercase()))
    }

    pub(crate) fn not_an_integer() -> Self {
        Self::error("value is not an integer or out of range")
    }

    /// A string.
    pub fn bulk(bytes: impl Into<Bytes>) -> Self {
        Self::Bulk(bytes.into())
    }

    /// Appends the encoded reply to `out`. An error may quote any part of a request, so its text
    /// passes through `redact`.
    pub fn write(&self, protocol: Protocol, redact: fn(&str) -> Cow<'_, str>, out: &mut Vec<u8>) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Simple(text) => push_line(out, b'+', text),
            Self::Error(text) => push_line(out, b'-', &redact(text)),
            Self::Integer(number) => push_number(out, b':', *number),
            Self::Bulk(bytes) => push_string(out, b'$', bytes),
            Self::Null | Self::NullArray if is_resp3 => out.extend_from_slice(b"_\r\n"),
            Self::Null => out.extend_from_slice(b"$-1\r\n"),
            Self::NullArray => out.extend_from_slice(b"*-1\r\n"),
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                let kind = match self {
                    Self::Set(_) if is_resp3 => b'~',
                    Self::Push(_) if is_resp3 => b'>',
                    _ => b'*',
                };
                push_number(out, kind, items.len() as i64);
                items.iter().for_each(|item| item.write(protocol, redact, out));
            }
            Self::Map(entries) => {
                match protocol {
                    Protocol::Resp2 => push_number(out, b'*', 2 * entries.len() as i64),
                    Protocol::Resp3 => push_number(out, b'%', entries.len() as i64),
                }
                for (key, value) in entries {
                    key.write(protocol, redact, out);
                    value.write(protocol, redact, out);
                }
            }
            Self::Boolean(value) if is_resp3 => push_line(out, b'#', if *value { "t" } else { "f" }),
            Self::Boolean(value) => push_number(out, b':', i64::from(*value)),
            Self::Double(text) if is_resp3 => push_line(out, b',', text),
            Self::Verbatim(text) if is_resp3 => push_string(out, b'=', format!("txt:{text}").as_bytes()),
            Self::Double(text) | Self::Verbatim(text) => push_string(out, b'$', text.as_bytes()),
        }
    }
}

/// Decodes the parts of a reply. Without a limit, a few kilobytes could overflow the stack.
fn nested<'de, D: Deserializer<'de>, T: Deserialize<'de>>(deserializer: D) -> Result<T, D::Error> {
    thread_local! {
        static DEPTH: Cell<usize> = const { Cell::new(0) };
    }
    let depth = DEPTH.get();
    if depth >= MAX_REPLY_DEPTH {
        return Err(serde::de::Error::custom(format!("a reply has at most {MAX_REPLY_DEPTH} levels")));
    }
    DEPTH.set(depth + 1);
    let parts = T::deserialize(deserializer);
    DEPTH.set(depth);
    parts
}

/// Replaces the line ends in `text` by spaces: a script chooses the text, and must not forge replies.
fn push_line(out: &mut Vec<u8>, kind: u8, text: &str) {
    out.push(kind);
    out.extend(text.bytes().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { byte }));
    out.extend_from_slice(b"\r\n");
}

fn push_string(out: &mut Vec<u8>, kind: u8, bytes: &[u8]) {
    push_number(out, kind, bytes.len() as i64);
    out.extend_from_slice(bytes);
    out.extend_from_slice(b"\r\n");
}

fn push_number(out: &mut Vec<u8>, kind: u8, number: i64) {
    out.push(kind);
    out.extend_from_slice(itoa::Buffer::new().format(number).as_bytes());
    out.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(reply: &Reply, protocol: Protocol) -> String {
        let mut out = Vec::new();
        reply.write(protocol, |text| text.replace("secret", "*").into(), &mut out);
        String::from_utf8(out).unwrap().replace("\r\n", "|")
    }

    #[test]
    fn replies_are_encoded_for_both_versions() {
        let one = || vec![Reply::Integer(-7)];
        for (reply, resp2, resp3) in [
            (Reply::simple("a\r\n+OK"), "+a  +OK|", "+a  +OK|"),
            (Reply::Array(vec![Reply::error("secret\n")]), "*1|-ERR * |", "*1|-ERR * |"),
            (Reply::bulk("ä secret"), "$9|ä secret|", "$9|ä secret|"),
            (Reply::Null, "$-1|", "_|"),
            (Reply::NullArray, "*-1|", "_|"),
            (Reply::Map(vec![(Reply::OK, Reply::Null)]), "*2|+OK|$-1|", "%1|+OK|_|"),
            (Reply::Set(one()), "*1|:-7|", "~1|:-7|"),
            (Reply::Push(one()), "*1|:-7|", ">1|:-7|"),
            (Reply::Boolean(true), ":1|", "#t|"),
            (Reply::Double("1.5".to_owned()), "$3|1.5|", ",1.5|"),
            (Reply::Verbatim("a".to_owned()), "$1|a|", "=5|txt:a|"),
        ] {
            assert_eq!(written(&reply, Protocol::Resp2), resp2);
            assert_eq!(written(&reply, Protocol::Resp3), resp3);
        }
    }

    #[test]
    fn a_reply_that_is_too_deep_is_not_decoded() {
        let decodes = |depth| {
            let reply = (0..depth).fold(Reply::Null, |inner, _| Reply::Array(vec![inner]));
            let config = bincode::config::standard();
            let bytes = bincode::serde::encode_to_vec(&reply, config).unwrap();
            bincode::serde::decode_from_slice::<Reply, _>(&bytes, config).is_ok()
        };
        assert!(!decodes(MAX_REPLY_DEPTH + 1));
        assert!(decodes(MAX_REPLY_DEPTH));
    }
}
