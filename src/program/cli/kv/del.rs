//! `quorate kv del`

use std::pin::pin;

use clap::Args;
use futures_util::FutureExt as _;
use quorate_agent::process::signals;
use quorate_client::{BatchCommand, Client, KvList, KvWritten};
use quorate_service::Service as _;
use quorate_services::kv::{Delete, Kv};
use serde_json::json;

use super::condition::{ConditionFlags, failure};
use super::read;
use crate::cli::connect::Connection;
use crate::cli::lock::request::print_change;
use crate::cli::output::{CliError, Output, Printed};
use crate::config;

pub(super) const HELP: &str = "\
Examples:
  quorate kv del config/color config/logo
  quorate kv del --prefix session/ --dry-run
  quorate kv del config/color --if-revision 17

Many keys are deleted in batches of 400. If the command is interrupted or fails, it says how many it
has deleted, and you can run it again. If a condition does not hold, the exit code is 1.";

const BATCH_KEYS: usize = 400;
const _: () = assert!(BATCH_KEYS <= quorate_client::WINDOW);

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
    #[command(flatten)]
    condition: ConditionFlags,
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
    if let Some(prefix) = arguments.prefix.as_ref()
        && arguments.dry_run
        && !arguments.condition.is_given()
    {
        return read::list(&client.kv(), prefix, false, connection.json).await;
    }
    let mut deleted = 0;
    if arguments.condition.is_given() {
        deleted = delete_if(client, arguments, connection).await?.into();
    } else if let Err(error) = delete_all(client, arguments, &mut deleted).await {
        if deleted > 0 {
            Output::note(&format!(
                "the delete has stopped after {deleted} keys; run it again to delete the rest"
            ));
        }
        return Err(error);
    }
    print_change(connection, &Printed::local(deleted.to_string(), &json!({"deleted": deleted})))
}

/// Deletes one key under a condition, and returns whether it existed.
async fn delete_if(client: &Client, arguments: &DelArgs, connection: &Connection) -> Result<bool, CliError> {
    let [key] = &arguments.keys[..] else {
        return Err(CliError::usage("--if-value and --if-revision need exactly one KEY, and no --prefix"));
    };
    let mut delete = Delete::new(key);
    delete.if_value = arguments.condition.value();
    delete.if_revision = arguments.condition.if_revision;
    match client.command::<KvWritten>(Kv::NAME, "delete", &delete).await {
        Ok(reply) => Ok(reply.data.changed),
        Err(error) => Err(failure(error, key, arguments.condition.complaint(), connection)),
    }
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
    let commands =
        Vec::from_iter(names.iter().map(|key| BatchCommand::new(Kv::NAME, "delete", json!({"key": key}))));
    let results = client.batch(&commands).await?.data;
    *deleted += results.iter().flatten().filter(|reply| reply["changed"] == true).count() as u64;
    results.into_iter().find_map(Result::err).map_or(Ok(()), |refused| Err(CliError::failed(refused)))
}
