//! `quorate kv get`, `list` and `watch`

use std::io::{self, IsTerminal as _};
use std::pin::pin;

use quorate_agent::process::signals;
use quorate_client::Client;
use quorate_client::internals::{Found, KeyList};
use quorate_services::keys::{Kind, Value};
use serde_json::json;

use crate::cli::client::keys::shown;
use crate::cli::output::{CliError, Output};
use crate::cli::terminal::{cell, whole};

pub(super) async fn get(client: &Client, key: &str, json: bool) -> Result<(), CliError> {
    // The key can turn from a register into a counter between the first two reads.
    for kind in [Kind::Counter, Kind::Register, Kind::Counter] {
        let Some(Found { bytes, .. }) = Found::read(client, kind, key).await? else { continue };
        if json {
            Output::line(&json!({"key": key, "value": Value::from(bytes)}).to_string())?;
        } else if io::stdout().is_terminal() {
            Output::line(&whole(shown(&bytes.into())))?;
        } else {
            Output::raw(&bytes)?;
        }
        return Ok(());
    }
    Err(CliError::failed(format!("the key {key:?} does not exist")))
}

pub(super) async fn list(client: &Client, prefix: &str, values: bool, json: bool) -> Result<(), CliError> {
    let mut list = KeyList::begin(client, prefix).await?;
    while let Some((key, found)) = list.next().await? {
        let value = Value::from(found.bytes);
        let line = match (json, values) {
            (true, true) => json!({"key": key, "value": value}).to_string(),
            (true, false) => json!({"key": key}).to_string(),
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
    let mut follow = client.follow(prefix);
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
