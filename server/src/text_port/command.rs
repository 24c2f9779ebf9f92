//! Parses the body of a request on the text port.
//!
//! ```text
//! body    = "add" SP number       counter "default": adds
//!         | "minus" SP number     counter "default": subtracts
//!         | "set" SP text         register "default": sets it to any text
//! number  = [ "-" ] digits        from -9223372036854775808 to 9223372036854775807
//! ```
//!
//! Any other body is refused, so that a misspelt command has no effect.

use quorate_machine::number::{self, Whole as _};
use quorate_service::Service as _;
use quorate_services::{DEFAULT_NAME, counter, register};
use serde::Serialize;

/// Maximum number of characters of the body that a refusal quotes.
const MAX_SHOWN: usize = 40;

/// A parsed body. Its JSON is that of the service's command.
#[derive(Debug, PartialEq, Serialize)]
#[serde(untagged)]
pub(super) enum TextCommand {
    Counter(counter::Command),
    Register(register::Command),
}

impl TextCommand {
    /// # Errors
    /// If the body is not a command: a message that says what to send instead.
    pub(super) fn parse(body: &str) -> Result<Self, String> {
        let name = DEFAULT_NAME.to_owned();
        match body.split_once(' ') {
            Some(("add", number)) => {
                Ok(Self::Counter(counter::Command::Add { name, amount: amount_of("add", number)? }))
            }
            Some(("minus", number)) => {
                Ok(Self::Counter(counter::Command::Minus { name, amount: amount_of("minus", number)? }))
            }
            Some(("set", text)) => Ok(Self::Register(register::Command::Set { name, text: text.to_owned() })),
            _ => Err(no_command(body)),
        }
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

/// The refusal of a body that is not a command.
fn no_command(body: &str) -> String {
    // Escaped, because the mistake may be an invisible character.
    let shown: String = body.chars().take(MAX_SHOWN).collect();
    let more = if shown.len() < body.len() { "…" } else { "" };
    format!(
        "{shown:?}{more} is not a command: nothing was done. The commands are: add NUMBER, minus NUMBER, \
         set TEXT"
    )
}

/// Parses the number of `command`. Spaces around it are allowed.
fn amount_of(command: &str, text: &str) -> Result<i64, String> {
    number::parse(text.trim_matches(' '), &i64::ALL).map_err(|_| {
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
    fn a_body_that_is_no_command_is_refused() {
        for body in [
            "add",
            "add ",
            "add five",
            "add 5 6",
            "add 5;",
            "add +5",
            "add 5.0",
            "add 0x5",
            "add 1_000",
            "add5",
            "add-5",
            "add+5",
            "add,5",
            "add_5",
            "add\t5",
            "ADD 1",
            "Add 1",
            "aDD",
            " add 5",
            "add 9223372036854775808",
            "add 99999999999999999999",
            "add -9223372036854775809",
            "minus",
            "minus 99999999999999999999",
            "MINUS 3",
            "set",
            "SET x",
            "Set x",
            "get",
            "GET hits",
            "delete",
            "cas 1 2",
            "append x",
            "list",
            "sub 5",
            "inc",
            "",
            " ",
            "\t",
            "5",
            "-5",
            "+5",
            " 7 ",
            "5.5",
            "1,000",
            "ad 5",
            "addd 5",
            "dad 5",
            "minsu 5",
            "mins 3",
            "ad -5",
            "addd 5;",
            "increment 5",
            "\"add 5\"",
            "\u{200b}add 5",
            "add\u{a0}5",
            "add 5\u{200b}",
            "set\tx",
            "hello",
            "hello_world1",
            "a, b, request>, <c>",
            "12 monkeys",
            "-",
        ] {
            assert!(TextCommand::parse(body).is_err(), "{body:?}");
        }
        let why = TextCommand::parse("\u{200b}add 5").unwrap_err();
        assert!(why.starts_with(r#""\u{200b}add 5" is not a command"#), "{why}");
        assert!(TextCommand::parse(&"x".repeat(4_000)).unwrap_err().len() < 200);
    }
}
