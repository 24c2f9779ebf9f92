//! `quorate kv get`, and the read level.

use std::ffi::OsStr;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::time::Duration;

use clap::Args;
use quorate_client::{Client, Kv};
use quorate_services::keys::Value;
use serde_json::json;

use crate::cli::connection::common::{self, ReadName};
use crate::cli::services::client::keys::shown;
use crate::cli::text::output::{CliError, Output};
use crate::cli::text::terminal::whole;
use crate::config;

#[derive(Debug, Args)]
pub(super) struct LevelFlags {
    /// Consistency of the read [default: linearizable]
    #[arg(long, value_name = "LEVEL")]
    read: Option<ReadName>,
    /// Maximum age of the data in a stale read, such as 1s [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    max_age: Option<Duration>,
}

impl LevelFlags {
    /// The setting `read` does not apply, because released scripts rely on linearizable reads here.
    pub(super) fn apply(&self, client: &Client) -> Result<Kv, CliError> {
        Ok(client.kv().read_level(common::level(self.read.unwrap_or(ReadName::Linearizable), self.max_age)?))
    }
}

/// Adds the revision of a key to its JSON, if the cluster has revisions.
pub(super) fn with_revision(mut key: serde_json::Value, revision: Option<u64>) -> serde_json::Value {
    if let Some(revision) = revision {
        key["mod_revision"] = revision.into();
    }
    key
}

pub(super) async fn get(kv: &Kv, key: &str, default: Option<&OsStr>, json: bool) -> Result<(), CliError> {
    let row = kv.read(key).await?;
    let Some(bytes) = row.bytes().or(default.map(OsStr::as_bytes)) else {
        return Err(CliError::failed(format!("the key {key:?} does not exist")));
    };
    if json {
        let found = json!({"key": key, "value": Value::from(bytes.to_vec())});
        Output::line(&with_revision(found, row.mod_revision).to_string())?;
    } else if io::stdout().is_terminal() {
        Output::line(&whole(shown(&bytes.to_vec().into())))?;
    } else {
        Output::raw(bytes)?;
    }
    Ok(())
}
