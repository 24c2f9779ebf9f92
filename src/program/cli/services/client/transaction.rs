//! `quorate client transaction`: runs a transaction from a JSON file.

use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use quorate_client::{Client, Error};
use quorate_machine::registry::strict;
use quorate_services::keys::{Operation, Outcome, Transacted, Transaction};
use quorate_text::FILE_LIMIT;
use serde::de::IgnoredAny;

use super::keys;
use crate::cli::text::lines::announce_stdin;
use crate::cli::text::output::{CliError, Printed};
use crate::cli::text::terminal::cell;

pub(super) const HELP: &str = r#"Example:
  quorate client transaction transfer.json

  {"if":   [{"at_least": {"counter": "ada", "value": 10}}],
   "then": [{"minus": {"counter": "ada", "amount": 10}},
            {"add":   {"counter": "bob", "amount": 10}}],
   "else": [{"get":   {"counter": "ada"}}]}

Conditions: equal, at_least, at_most, exists, absent, deadline, held, mod_revision.
Operations: get, set, add, minus, append, delete, expire, persist; at most 128.
Name a key with "counter" or "register", or with "key" for either kind.

The command prints which list ran, `then` or `else`, and a line for each of its operations. The exit
code is 1 if nothing ran: an operation was refused, or a condition failed and there is no `else`."#;

#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct TransactionArgs {
    /// JSON file of up to 1 MiB; `-` reads stdin
    file: PathBuf,
    #[arg(skip)]
    transaction: Transaction,
}

impl TransactionArgs {
    pub(super) fn reads_stdin(&self) -> bool {
        self.file == Path::new("-")
    }

    /// Reads the file.
    pub(super) fn complete(&mut self) -> Result<(), CliError> {
        let (source, text) = if self.reads_stdin() {
            announce_stdin("the transaction");
            ("stdin".to_owned(), quorate_text::read_from(io::stdin().lock(), FILE_LIMIT))
        } else {
            (self.file.display().to_string(), quorate_text::read(&self.file, FILE_LIMIT))
        };
        let invalid = |cause: String| {
            CliError::usage(format!(
                "cannot read the transaction from {source}: {cause}. `quorate client transaction --help` \
                 shows the format"
            ))
        };
        let text = text.map_err(|error| invalid(error.to_string()))?;
        self.transaction = parse(&text).map_err(invalid)?;
        Ok(())
    }

    /// Sends the transaction. [`Self::complete`] must have succeeded.
    pub(super) async fn perform(&self, client: &Client) -> Result<Printed, Error> {
        let reply = client.transaction(&self.transaction).await?;
        let Transaction { then, otherwise, .. } = &self.transaction;
        let (list, operations) = if reply.succeeded { ("then", then) } else { ("else", otherwise) };
        let mut lines = vec![list.to_owned()];
        lines.extend(
            operations.iter().zip(&reply.results).map(|(operation, outcome)| row(operation, outcome)),
        );
        Ok(Printed::new(lines.join("\n"), reply.body))
    }

    /// Fails if, by the body of its reply, the transaction had no list to run.
    pub(super) fn check_ran(&self, body: &str) -> Result<(), CliError> {
        let is_unmet = serde_json::from_str(body).is_ok_and(|reply: Transacted| !reply.succeeded);
        if is_unmet && self.transaction.otherwise.is_empty() {
            return Err(CliError::failed("a condition does not hold, so nothing was changed"));
        }
        Ok(())
    }
}

fn parse(text: &str) -> Result<Transaction, String> {
    if text.trim().is_empty() {
        return Err("it is empty".to_owned());
    }
    if let Err(error) = serde_json::from_str::<IgnoredAny>(text) {
        return Err(format!("it is not plain JSON, without comments or other text: {error}"));
    }
    strict::from_json(text.as_bytes()).map_err(|error| {
        if error.is_syntax() {
            // The text is JSON, so serde has found no variant of an enum, or a second one.
            format!("each condition and operation must be an object with one field: {error}")
        } else {
            error.to_string()
        }
    })
}

/// The name of the key, its value if the reply has it, and the code of an error.
fn row(operation: &Operation, outcome: &Outcome) -> String {
    let value = cell(&outcome.value.as_ref().map(keys::shown).unwrap_or_default());
    let error = outcome.error.as_ref().map(|code| format!("\t{}", cell(code))).unwrap_or_default();
    format!("{}\t{value}{error}", cell(&operation.key().name))
}
