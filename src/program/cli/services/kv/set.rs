//! `quorate kv set`

use std::ffi::OsString;
use std::io::{self, Read as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::time::Duration;

use clap::Args;
use quorate_client::Client;
use quorate_services::keys::Expiry;
use quorate_services::kv::Set;
use quorate_services::register::MAX_TEXT_BYTES;
use serde_json::json;

use super::condition::{ConditionFlags, failure};
use super::read::with_revision;
use crate::cli::connection::connect::Connection;
use crate::cli::services::client::keys;
use crate::cli::services::lock::request::print_change;
use crate::cli::text::lines::announce_stdin;
use crate::cli::text::output::{CliError, Printed};

pub(super) const HELP: &str = "\
Examples:
  quorate kv set config/color blue
  quorate kv set config/logo - < logo.png
  quorate kv set session/ada active --ttl 30m --if-absent
  quorate kv set config/color green --if-value blue
  quorate kv set config/color red --if-revision 17 --keep-ttl

Without --ttl or --keep-ttl, the key no longer expires. If a condition does not hold, the exit code
is 1. Write `--` before a value that begins with a dash. In a script, use
`--literal -- \"$value\"`.";

#[derive(Debug, Args)]
pub(super) struct SetArgs {
    /// Name of the key, 1 to 256 bytes
    #[arg(value_parser = super::key)]
    key: String,
    /// Any bytes, up to 256 KiB. With `-`, they are read from stdin
    #[arg(allow_negative_numbers = true)]
    value: OsString,
    /// Store the value `-` as it is, instead of reading stdin
    #[arg(long)]
    literal: bool,
    /// Delete the key after this time, such as 30s
    #[arg(long, value_name = "TIME", value_parser = keys::ttl)]
    ttl: Option<Duration>,
    /// Keep the TTL or the lease that the key has
    #[arg(long, conflicts_with = "ttl")]
    keep_ttl: bool,
    /// Set the key only if it does not exist
    #[arg(long, conflicts_with_all = ["if_value", "if_revision"])]
    if_absent: bool,
    #[command(flatten)]
    condition: ConditionFlags,
}

impl SetArgs {
    /// Replaces the value `-` by the bytes on stdin, and checks the size.
    pub(super) fn complete(&mut self) -> Result<(), CliError> {
        if self.value == "-" && !self.literal {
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

    fn command(&self) -> Set {
        let mut set = Set::new(&self.key, self.value.as_bytes().to_vec())
            .expiry(self.ttl.map_or(Expiry::NONE, Expiry::ttl));
        set.keep_ttl = self.keep_ttl;
        set.if_absent = self.if_absent;
        set.if_value = self.condition.value();
        set.if_revision = self.condition.if_revision;
        set
    }
}

pub(super) async fn run(
    client: &Client,
    arguments: &SetArgs,
    connection: &Connection,
) -> Result<(), CliError> {
    let key = &arguments.key;
    let revision = match client.kv().put(arguments.command()).await {
        Err(error) if arguments.if_absent => return Err(failure(error, key, "already exists", connection)),
        Err(error) => return Err(failure(error, key, arguments.condition.complaint(), connection)),
        Ok(revision) => revision,
    };
    print_change(connection, &Printed::local("OK".to_owned(), &with_revision(json!({"key": key}), revision)))
}
