//! `quorate kv del`

use std::pin::pin;

use clap::Args;
use futures_util::FutureExt as _;
use quorate_agent::process::signals;
use quorate_client::{BatchCommand, Client, KvList};
use quorate_service::Service as _;
use quorate_services::keys::{Condition, Key, Keys, Operation, Transaction};
use serde_json::json;

use super::read;
use crate::cli::connect::Connection;
use crate::cli::lock::request::print_change;
use crate::cli::output::{CliError, Output, Printed};
use crate::config;

pub(super) const HELP: &str = "\
Examples:
  quorate kv del config/color config/logo
  quorate kv del --prefix session/ --dry-run

Many keys are deleted in batches of 400. If the command is interrupted or fails, it says how many it
has deleted, and you can run it again.";

/// Each key takes two commands.
const BATCH_KEYS: usize = 400;
const _: () = assert!(2 * BATCH_KEYS <= quorate_client::WINDOW);

#[derive(Debug, Args)]
pub(super) struct DelArgs {
    /// Names of the keys
    #[arg(value_name = "KEY", value_parser = super::key, required_unless_present = "prefix")]
    keys: Vec<String>,
    /// Delete all keys that begin with this string, which must not be empty
    #[arg(long, value_name = "P", value_parser = prefix, conflicts_with = "keys")]
    prefix: Option<String>,
    /// With --prefix, list the keys instead of deleting them
    #[arg(long, conflicts_with = "keys")]
    dry_run: bool,
}

/// An empty prefix usually comes from a variable that is not set.
fn prefix(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("an empty prefix would delete all keys; give at least one character".to_owned());
    }
    config::name(text)
}

pub(super) async fn run(
    client: &Client,
    arguments: &DelArgs,
    connection: &Connection,
) -> Result<(), CliError> {
    if let Some(prefix) = arguments.prefix.as_ref().filter(|_| arguments.dry_run) {
        return read::list(&client.kv(), prefix, false, connection.json).await;
    }
    let mut deleted = 0;
    if let Err(error) = delete_all(client, arguments, &mut deleted).await {
        if deleted > 0 {
            Output::note(&format!(
                "the delete has stopped after {deleted} keys; run it again to delete the rest"
            ));
        }
        return Err(error);
    }
    print_change(connection, &Printed::local(deleted.to_string(), &json!({"deleted": deleted})))
}

async fn delete_all(client: &Client, arguments: &DelArgs, deleted: &mut u64) -> Result<(), CliError> {
    // A signal takes effect between two batches, so that the count is exact.
    let mut ended = pin!(signals::ended());
    let mut delete_next = async |names: &[String]| {
        if ended.as_mut().now_or_never().is_some() {
            return Err(CliError::failed("interrupted"));
        }
        delete(client, names, deleted).await
    };
    for names in arguments.keys.chunks(BATCH_KEYS) {
        delete_next(names).await?;
    }
    if let Some(prefix) = &arguments.prefix {
        let mut list = client.kv().list(prefix);
        while let names @ [_, ..] = &next_names(&mut list).await?[..] {
            delete_next(names).await?;
        }
    }
    Ok(())
}

async fn next_names(list: &mut KvList) -> Result<Vec<String>, CliError> {
    let mut names = Vec::new();
    while names.len() < BATCH_KEYS
        && let Some(row) = list.next().await?
    {
        names.push(row.key);
    }
    Ok(names)
}

/// Deletes keys in one batch, and counts those that existed.
async fn delete(client: &Client, names: &[String], deleted: &mut u64) -> Result<(), CliError> {
    let commands = Vec::from_iter(names.iter().flat_map(|name| deletes(name)));
    let results = client.batch(&commands).await?.data;
    for [register, counter] in results.as_chunks().0 {
        let had_register = register.as_ref().is_ok_and(|reply| !reply["previous_length"].is_null());
        let had_counter = counter.as_ref().is_ok_and(|reply| reply["succeeded"] == true);
        *deleted += u64::from(had_register || had_counter);
    }
    results.into_iter().find_map(Result::err).map_or(Ok(()), |refused| Err(CliError::failed(refused)))
}

/// The register goes first, so that it never appears from behind its counter. Only a transaction tells a
/// counter of 0 from an absent one.
fn deletes(name: &str) -> [BatchCommand; 2] {
    let counter = Key::counter(name);
    let if_exists =
        Transaction::new().when(Condition::exists(counter.clone())).then(Operation::delete(counter));
    [
        BatchCommand::new("register", "delete", json!({"name": name})),
        BatchCommand::new(Keys::NAME, "transaction", json!(if_exists)),
    ]
}
