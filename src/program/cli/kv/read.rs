//! `quorate kv get`, `list` and `watch`

use std::ffi::OsStr;
use std::io::{self, IsTerminal as _};
use std::os::unix::ffi::OsStrExt as _;
use std::pin::pin;
use std::time::Duration;

use clap::Args;
use quorate_agent::process::signals;
use quorate_client::{Client, Kv, ReadLevel};
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_service::Service as _;
use quorate_services::keys::Value;
use quorate_services::kv::{self, Page, Row};
use serde_json::json;

use crate::cli::client::keys::shown;
use crate::cli::common::{self, ReadName};
use crate::cli::output::{CliError, Output};
use crate::cli::terminal::{cell, whole};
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

pub(super) async fn list(kv: &Kv, prefix: &str, values: bool, json: bool) -> Result<(), CliError> {
    let mut list = kv.list(prefix);
    // A row may have waited for a slow reader. An earlier time can only shorten its TTL.
    let asked_ms = SystemClock.wall();
    while let Some(row) = list.next().await? {
        let Row { key, value: Some(value), mod_revision, ttl_ms, lease, .. } = row else { continue };
        let line = match (json, values) {
            (true, true) => {
                let mut line = with_revision(json!({"key": key, "value": value}), mod_revision);
                // Without them, an import of these lines would prolong the key.
                let as_of_ms = ttl_ms.map(|_| asked_ms);
                for (field, number) in [("ttl_ms", ttl_ms), ("as_of_ms", as_of_ms), ("lease", lease)] {
                    if let Some(number) = number {
                        line[field] = number.into();
                    }
                }
                line.to_string()
            }
            (true, false) => with_revision(json!({"key": key}), mod_revision).to_string(),
            (false, true) => format!("{}\t{}", cell(&key), cell(&shown(&value))),
            (false, false) => cell(&key),
        };
        if !Output::is_wanted(&line)? {
            break;
        }
    }
    Ok(())
}

/// Runs until the reader of stdout closes the pipe, or until Ctrl-C.
pub(super) async fn watch(client: &Client, prefix: &str, json: bool) -> Result<(), CliError> {
    let mut ended = pin!(signals::ended());
    // A follower would wait for ever at a wrong address.
    let params = [("prefix", prefix), ("limit", "1")];
    client.query::<Page>(kv::Kv::NAME, "list", &params, ReadLevel::Linearizable).await?;
    let mut follow = client.kv().follow(prefix);
    loop {
        let changes = tokio::select! {
            changes = follow.next() => changes?,
            () = &mut ended => return Ok(()),
        };
        for (key, value) in changes {
            let line = match value.map(Value::from) {
                value if json => json!({"key": key, "value": value}).to_string(),
                Some(value) => format!("set\t{}\t{}", cell(&key), cell(&shown(&value))),
                None => format!("del\t{}", cell(&key)),
            };
            if !Output::is_wanted(&line)? {
                return Ok(());
            }
        }
    }
}
