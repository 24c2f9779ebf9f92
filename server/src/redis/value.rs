//! Replies, in both versions of the protocol.

use std::borrow::Cow;

use quorate_cluster::error::{Attempt, Code};
use quorate_machine::secrets;

use crate::pipeline::{ErrorKind, RequestError};

/// The version of the protocol that a connection uses. `HELLO` changes it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// A reply, or a part of one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Value {
    /// A short text without line ends.
    Simple(&'static str),
    /// The first word is a code for programs, such as `ERR`.
    Error(String),
    Integer(i64),
    Text(Cow<'static, str>),
    Null,
    List(Vec<Value>),
    /// In RESP2, this is a list of keys and values.
    Map(Vec<(Value, Value)>),
}

impl Value {
    pub(super) const OK: Self = Self::Simple("OK");

    /// An error with the code `ERR`.
    pub(super) fn error(text: impl std::fmt::Display) -> Self {
        Self::Error(format!("ERR {text}"))
    }

    pub(super) fn text(text: impl Into<Cow<'static, str>>) -> Self {
        Self::Text(text.into())
    }

    pub(super) fn text_or_null(text: Option<String>) -> Self {
        text.map_or(Self::Null, Self::text)
    }

    /// Appends the encoded reply to `out`.
    pub(super) fn write(&self, protocol: Protocol, out: &mut Vec<u8>) {
        match self {
            Self::Simple(text) => push_line(out, b'+', text.as_bytes()),
            Self::Error(text) => {
                // An error is one line, and may quote any part of the request.
                push_line(out, b'-', secrets::redact(text).replace(['\r', '\n'], " ").as_bytes());
            }
            Self::Integer(number) => push_number(out, b':', *number),
            Self::Text(text) => {
                push_number(out, b'$', text.len() as i64);
                out.extend_from_slice(text.as_bytes());
                out.extend_from_slice(b"\r\n");
            }
            Self::Null if protocol == Protocol::Resp3 => out.extend_from_slice(b"_\r\n"),
            Self::Null => out.extend_from_slice(b"$-1\r\n"),
            Self::List(items) => {
                push_number(out, b'*', items.len() as i64);
                items.iter().for_each(|item| item.write(protocol, out));
            }
            Self::Map(entries) => {
                match protocol {
                    Protocol::Resp2 => push_number(out, b'*', 2 * entries.len() as i64),
                    Protocol::Resp3 => push_number(out, b'%', entries.len() as i64),
                }
                for (key, value) in entries {
                    key.write(protocol, out);
                    value.write(protocol, out);
                }
            }
        }
    }
}

fn push_line(out: &mut Vec<u8>, kind: u8, text: &[u8]) {
    out.push(kind);
    out.extend_from_slice(text);
    out.extend_from_slice(b"\r\n");
}

fn push_number(out: &mut Vec<u8>, kind: u8, number: i64) {
    // The longest number has 19 digits and a sign.
    let (mut digits, mut at, mut rest) = ([0; 20], 20, number.unsigned_abs());
    loop {
        at -= 1;
        digits[at] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        at -= 1;
        digits[at] = b'-';
    }
    push_line(out, kind, &digits[at..]);
}

impl From<RequestError> for Value {
    /// The codes are those with which Redis reports similar conditions, so that clients react in the
    /// same way. `UNKNOWN` is our own: the command may have been applied.
    fn from(error: RequestError) -> Self {
        let code = match error.kind() {
            _ if error.attempt() == Attempt::Unknown => "UNKNOWN",
            ErrorKind::Unauthenticated => "NOAUTH",
            ErrorKind::Forbidden => "NOPERM",
            ErrorKind::Node(Code::NotReady | Code::ShuttingDown | Code::Failed) => "LOADING",
            ErrorKind::Node(Code::NotServing) => "READONLY",
            ErrorKind::Node(Code::NoPrimary | Code::NotPrimary | Code::Misdirected) => "MASTERDOWN",
            ErrorKind::Refusal(refusal) if refusal.code == "state_full" => "OOM",
            _ => "ERR",
        };
        Self::Error(format!("{code} {}", error.detail_with_primary()))
    }
}

#[cfg(test)]
mod tests {
    use quorate_cluster::error::NodeError;
    use quorate_service::Refusal;

    use super::*;

    fn written(value: &Value, protocol: Protocol) -> String {
        let mut out = Vec::new();
        value.write(protocol, &mut out);
        String::from_utf8(out).unwrap()
    }

    #[test]
    fn replies_are_encoded_for_both_versions() {
        let entries = vec![(Value::text("a"), Value::Null), (Value::text("ä"), Value::Integer(-7))];
        let value = Value::List(vec![Value::OK, Value::Map(entries), Value::error("a\r\nb")]);
        assert_eq!(
            written(&value, Protocol::Resp2),
            "*3\r\n+OK\r\n*4\r\n$1\r\na\r\n$-1\r\n$2\r\nä\r\n:-7\r\n-ERR a  b\r\n"
        );
        assert_eq!(
            written(&value, Protocol::Resp3),
            "*3\r\n+OK\r\n%2\r\n$1\r\na\r\n_\r\n$2\r\nä\r\n:-7\r\n-ERR a  b\r\n"
        );
        for number in [0, 9, 10, i64::MAX, i64::MIN] {
            assert_eq!(written(&Value::Integer(number), Protocol::Resp2), format!(":{number}\r\n"));
        }
    }

    #[test]
    fn errors_get_the_codes_of_redis() {
        let node = |code| RequestError::from(NodeError::not_applied(code, "why"));
        let refusal = |code: &str| RequestError::from(Refusal::new(code, "why"));
        let elsewhere = NodeError::not_applied(Code::NotServing, "why").with_primary(Some("URL".to_owned()));
        for (error, expected) in [
            (node(Code::NotReady), "LOADING why"),
            (node(Code::Failed), "LOADING why"),
            (node(Code::Misdirected), "MASTERDOWN why"),
            (node(Code::Overloaded), "ERR why"),
            (elsewhere.into(), "READONLY why (the primary is URL)"),
            (NodeError::unknown(Code::NoPrimary, "why").into(), "UNKNOWN why"),
            (refusal("state_full"), "OOM why"),
            (refusal("overflow"), "ERR why"),
        ] {
            assert_eq!(written(&error.into(), Protocol::Resp2), format!("-{expected}\r\n"));
        }
    }
}
