//! `quorate kv set`

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::Duration;

use clap::Args;
use quorate_client::Client;
use quorate_services::keys::{Condition, Expiry, Key, Operation, Transaction};
use quorate_services::register::MAX_TEXT_BYTES;
use serde_json::json;

use crate::cli::client::keys;
use crate::cli::connect::Connection;
use crate::cli::lines::announce_stdin;
use crate::cli::lock::request::print_change;
use crate::cli::output::{CliError, Printed};

pub(super) const HELP: &str = "\
Examples:
  quorate kv set config/color blue
  quorate kv set config/logo - < logo.png
  quorate kv set session/ada active --ttl 30m --if-absent
  quorate kv set config/color green --if-value blue

Without --ttl, the key no longer expires. If a condition does not hold, the exit code is 1. Write
`--` before a value that begins with a dash.";

#[derive(Debug, Args)]
pub(super) struct SetArgs {
    /// Name of the key, 1 to 256 bytes
    #[arg(value_parser = super::key)]
    key: String,
    /// Any bytes, up to 256 KiB. With `-`, they are read from stdin
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    /// Delete the key after this time, such as 30s
    #[arg(long, value_name = "TIME", value_parser = keys::ttl)]
    ttl: Option<Duration>,
    /// Set the key only if it does not exist
    #[arg(long, conflicts_with = "if_value")]
    if_absent: bool,
    /// Set the key only if it has this value
    #[arg(long, value_name = "V", allow_negative_numbers = true)]
    if_value: Option<OsString>,
}

impl SetArgs {
    /// Replaces the value `-` by the bytes on stdin, and checks the size.
    pub(super) fn complete(&mut self) -> Result<(), CliError> {
        if self.value == "-" {
            announce_stdin("the value");
            let mut bytes = Vec::new();
            let read = io::stdin().lock().take(MAX_TEXT_BYTES as u64 + 1).read_to_end(&mut bytes);
            read.map_err(|error| CliError::usage(format!("cannot read the value from stdin: {error}")))?;
            self.value = OsString::from_vec(bytes);
        }
        if self.value.len() > MAX_TEXT_BYTES {
            return Err(CliError::usage(
                "the value is larger than the limit of 256 KiB; split it among several keys. Nothing was changed",
            ));
        }
        Ok(())
    }

    /// The sets of conditions under which the key is written. One of them must hold.
    fn alternatives(&self) -> Vec<Vec<Condition>> {
        let counter = || Key::counter(&self.key);
        let register = || Key::register(&self.key);
        match &self.if_value {
            None if self.if_absent => vec![vec![Condition::absent(counter()), Condition::absent(register())]],
            None => vec![Vec::new()],
            Some(expected) => {
                let bytes = expected.as_bytes();
                // An absent counter equals 0.
                let as_counter =
                    |number| vec![Condition::exists(counter()), Condition::equal(counter(), number)];
                let as_register =
                    vec![Condition::absent(counter()), Condition::equal(register(), bytes.to_vec())];
                number(bytes).map(as_counter).into_iter().chain([as_register]).collect()
            }
        }
    }

    /// The delete comes last, so that a watch never sees the key absent.
    fn write(&self) -> Transaction {
        let counter = Key::counter(&self.key);
        let register = Key::register(&self.key);
        let expiry = self.ttl.map_or(Expiry::NONE, Expiry::ttl);
        let (set, other) = match number(self.value.as_bytes()) {
            Some(number) => (Operation::set(counter, number, expiry), register),
            None => (Operation::set(register, self.value.as_bytes().to_vec(), expiry), counter),
        };
        Transaction::new().then(set).then(Operation::delete(other))
    }
}

/// Returns the number whose digits are exactly these bytes. So `007` and `+7` stay strings.
fn number(bytes: &[u8]) -> Option<i64> {
    let text = str::from_utf8(bytes).ok()?;
    text.parse().ok().filter(|number: &i64| number.to_string() == text)
}

pub(super) async fn run(
    client: &Client,
    arguments: &SetArgs,
    connection: &Connection,
) -> Result<(), CliError> {
    let key = &arguments.key;
    for conditions in arguments.alternatives() {
        let transaction = conditions.into_iter().fold(arguments.write(), Transaction::when);
        if client.transaction(&transaction).await?.succeeded {
            return print_change(connection, &Printed::local("OK".to_owned(), &json!({"key": key})));
        }
    }
    let cause = if arguments.if_absent { "already exists" } else { "does not have the value of --if-value" };
    Err(CliError::failed(format!("the key {key:?} {cause}; nothing was changed")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_number_that_prints_the_same_becomes_a_counter() {
        for number in [0, -5, i64::MAX, i64::MIN] {
            assert_eq!(super::number(number.to_string().as_bytes()), Some(number));
        }
        for text in ["", "007", "+7", "-0", " 7", "7\n", "1.0", "9223372036854775808"] {
            assert_eq!(number(text.as_bytes()), None, "{text:?}");
        }
    }
}
