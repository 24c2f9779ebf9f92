//! `quorate kv del`

use std::pin::pin;

use clap::Args;
use futures_util::FutureExt as _;
use quorate_agent::process::signals;
use quorate_client::{Client, KvWritten};
use quorate_service::Service as _;
use quorate_services::kv::{Delete, Kv};
use serde_json::json;

use super::condition::{ConditionFlags, failure};
use super::list;
use crate::cli::connection::connect::Connection;
use crate::cli::services::lock::request::print_change;
use crate::cli::text::output::{CliError, Output, Printed};
use crate::config;

pub(super) const HELP: &str = "\
Examples:
  quorate kv del config/color config/logo
  quorate kv del --prefix session/ --dry-run
  quorate kv del config/color --if-revision 17

Many keys are deleted in several steps. If the command is interrupted or fails, it says how many it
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
        return list::run(&client.kv(), prefix, false, connection.json).await;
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
    let mut check_signal = || match ended.as_mut().now_or_never() {
        Some(()) => Err(CliError::failed("interrupted")),
        None => Ok(()),
    };
    let kv = client.kv();
    for names in arguments.keys.chunks(BATCH_KEYS) {
        check_signal()?;
        kv.delete_each(names, deleted).await?;
    }
    let Some(prefix) = &arguments.prefix else { return Ok(()) };
    let mut deletion = kv.prefix_deletion(prefix)?;
    loop {
        check_signal()?;
        let has_more = deletion.step().await;
        *deleted = deletion.deleted;
        if !has_more? {
            return Ok(());
        }
    }
}
