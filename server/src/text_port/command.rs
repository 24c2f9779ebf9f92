//! Parses the body of a request on the text port.
//!
//! ```text
//! body    = "add" blank number    counter "default": adds
//!         | "minus" blank number  counter "default": subtracts
//!         | "set" blank text      register "default": sets it to any text
//!         | text                  the same, if the first word is none of these three
//! number  = [ sign ] digits       from -9223372036854775808 to 9223372036854775807
//! ```
//!
//! The three words may be in any case, and may follow blanks. A body that begins with one of them
//! but is malformed is refused, so that `add five` does not overwrite the register.

use quorate_service::Service as _;
use quorate_services::{DEFAULT_NAME, counter, register};
use serde::Serialize;

/// A parsed body. Its JSON is that of the service's command.
#[derive(Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum TextCommand {
    Counter(counter::Command),
    Register(register::Command),
}

impl TextCommand {
    /// # Errors
    /// If the body is a malformed command: a message that says what to send instead.
    pub(super) fn parse(body: &str) -> Result<Self, String> {
        let name = DEFAULT_NAME.to_owned();
        let start = body.trim_start_matches(|char: char| char.is_whitespace() || char == '\u{feff}');
        let split = start.split_once(char::is_whitespace);
        let (word, rest) = split.unwrap_or((start, ""));
        let text = match &*word.to_ascii_lowercase() {
            "add" => {
                return Ok(Self::Counter(counter::Command::Add { name, amount: amount_of("add", rest)? }));
            }
            "minus" => {
                return Ok(Self::Counter(counter::Command::Minus {
                    name,
                    amount: amount_of("minus", rest)?,
                }));
            }
            "set" if split.is_none() => return Err("set takes a text, such as: set hello".to_owned()),
            "set" => rest,
            _ => body,
        };
        Ok(Self::Register(register::Command::Set { name, text: text.to_owned() }))
    }

    /// The name of the service that executes the command.
    pub(super) fn service(&self) -> &'static str {
        match self {
            Self::Counter(_) => counter::Counter::NAME,
            Self::Register(_) => register::Register::NAME,
        }
    }

    /// Returns the value after the command. `reply` is the service's reply as JSON.
    pub(super) fn value_after(self, reply: &[u8]) -> serde_json::Result<String> {
        match self {
            // A register's reply leaves out a long text.
            Self::Register(register::Command::Set { text, .. }) => Ok(text),
            _ => serde_json::from_slice(reply).map(|reply: counter::Reply| reply.value.to_string()),
        }
    }
}

/// Parses the number of `command`. Blanks around it are allowed.
fn amount_of(command: &str, text: &str) -> Result<i64, String> {
    text.trim().parse().map_err(|_| {
        format!("{command} takes one whole number from {} to {}, such as: {command} 5", i64::MIN, i64::MAX)
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn commands_are_read() {
        let read = |body: &str| json!(TextCommand::parse(body).unwrap());
        assert_eq!(read("add 5"), json!({"add": {"name": "default", "amount": 5}}));
        assert_eq!(read("minus -3"), json!({"minus": {"name": "default", "amount": -3}}));
        assert_eq!(read("add -9223372036854775808"), json!({"add": {"name": "default", "amount": i64::MIN}}));
        for text in ["hello", "a, b, request>, <c>", "add 5", "", "ADD 1", " x", "5"] {
            assert_eq!(read(&format!("set {text}")), json!({"set": {"name": "default", "text": text}}));
        }
    }

    #[test]
    fn a_command_may_have_any_case_and_blanks() {
        for body in ["ADD 5", "Add +5", " add 5 ", "add\t5", "add  5", "\u{feff}add 5", "add\u{a0}5"] {
            assert_eq!(TextCommand::parse(body), TextCommand::parse("add 5"), "{body:?}");
        }
        assert_eq!(TextCommand::parse("MINUS 3"), TextCommand::parse("minus 3"));
        assert_eq!(TextCommand::parse(" Set x"), TextCommand::parse("set x"));
    }

    #[test]
    fn a_body_with_another_first_word_sets_the_register() {
        for body in ["hello_world", "", " ", " 7 ", "add5", "added 5", "settle", "get", "a, b, request>, <c>"]
        {
            let set = json!({"set": {"name": "default", "text": body}});
            assert_eq!(json!(TextCommand::parse(body).unwrap()), set);
        }
    }

    #[test]
    fn a_malformed_command_is_refused() {
        for body in [
            "add",
            "add ",
            "aDD",
            "add five",
            "add 5 6",
            "add 5;",
            "add 5.0",
            "add 0x5",
            "add 1_000",
            "add 9223372036854775808",
            "add -9223372036854775809",
            "minus",
            "MINUS 99999999999999999999",
            "set",
        ] {
            assert!(TextCommand::parse(body).is_err(), "{body:?}");
        }
    }
}
