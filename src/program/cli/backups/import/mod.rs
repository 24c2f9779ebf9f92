//! `quorate import`: writes keys from a file or from Redis to the cluster.
//!
//! It first checks the whole input, and copies its keys to a temporary file. So bad input changes nothing,
//! and the memory holds only a hash of each name that has a kind.

#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod json;
mod redis;
mod sheet;
mod spool;
#[cfg(test)]
mod tests;
mod text;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, BufRead, BufReader};

use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use quorate_client::Client;
use quorate_services::records::{Action, Import};
use serde::Serialize;

use self::spool::Spool;
use self::text::Text;
use crate::cli::connection::admin::AdminFlags;
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::terminal::line;
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Examples:
  quorate import keys.jsonl --dry-run
  consul kv export app/ | quorate import -
  etcdctl get --prefix app/ -w json | quorate import -
  quorate import redis://127.0.0.1:6379 --prefix session:

The first row of a CSV file names its columns: name (or key) and value, and optionally type
(counter or register) and ttl. Without a type, a whole number becomes a counter. For Redis, set
REDISCLI_AUTH to the password; without /N in the URL, all databases are read.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct ImportArgs {
    #[command(flatten)]
    connect: AdminFlags,
    /// A file, - for stdin, or redis://HOST:PORT
    #[arg(value_name = "SRC")]
    source: String,
    /// Import only keys with this prefix
    #[arg(long)]
    prefix: Option<String>,
    /// Overwrite existing keys [default: skip and count them]
    #[arg(long)]
    overwrite: bool,
    /// Change nothing, and print each key that would be created or replaced
    #[arg(long)]
    dry_run: bool,
    /// Skip and count what Quorate cannot store, such as a Redis hash or a key with an etcd lease [default:
    /// import nothing if there is any]
    #[arg(long)]
    skip_invalid: bool,
}

/// The number of keys for each [`Action`].
#[derive(Debug, Default, Serialize)]
struct Counts {
    created: u64,
    replaced: u64,
    kept: u64,
    same: u64,
    expired: u64,
}

impl Counts {
    /// Counts an action. Returns its name if it is a change.
    fn add(&mut self, action: Action) -> Option<&'static str> {
        let (count, change) = match action {
            Action::Create => (&mut self.created, Some("create")),
            Action::Replace => (&mut self.replaced, Some("replace")),
            Action::Keep => (&mut self.kept, None),
            Action::Same => (&mut self.same, None),
            Action::Expired => (&mut self.expired, None),
        };
        *count += 1;
        change
    }
}

pub(crate) fn run(arguments: ImportArgs, config: &Config) -> Result<Exit, CliError> {
    let ImportArgs { connect, source, prefix, overwrite, dry_run, skip_invalid } = arguments;
    let connection = connect.resolve(config)?;
    let client = connection.builder().build()?;
    crate::cli::log_to_stderr("warn")?;
    let mut spool = Spool::new(prefix.unwrap_or_default(), skip_invalid).map_err(super::source::no_room)?;
    let read = read(&source, &mut spool);
    spool.bar.finish_and_clear();
    // Not the URL, which may contain a password.
    let name = if source.contains("://") {
        "Redis"
    } else if source == "-" {
        "stdin"
    } else {
        &source
    };
    read.map_err(|cause| {
        CliError::failed(format!(
            "cannot import {name}: {}. Nothing was written",
            cause.trim_end_matches('.')
        ))
    })?;
    for (what, count) in &spool.left_out {
        Output::note(&format!("left out: {what} ({count})"));
    }
    let types = spool.types.clone();
    if !types.is_empty() && !connection.json {
        let counted = Vec::from_iter(types.iter().map(|(kind, count)| format!("{kind} {count}")));
        Output::note(&format!("keys by type: {}", counted.join(", ")));
    }
    let bar = ProgressBar::new(spool.keys);
    if let Ok(style) = ProgressStyle::with_template("{bar:40.green} {human_pos} of {human_len} keys") {
        bar.set_style(style);
    }
    let (left_out, mut counts) = (spool.left_out.clone(), Counts::default());
    let request = Import { keys: Vec::new(), overwrite, dry_run };
    let written = runtime()?.block_on(write(&client, spool, request, (&bar, connection.json), &mut counts));
    bar.finish_and_clear();
    let Counts { created, replaced, kept, same, expired } = counts;
    let [create, replace, keep] =
        if dry_run { ["would create", "replace", "keep"] } else { ["created", "replaced", "kept"] };
    let mut text =
        format!("{create} {created}, {replace} {replaced}, {keep} {kept}; {same} already had their value");
    if expired > 0 {
        text += &format!("; {expired} have expired since the export");
    }
    if let Err(error) = written {
        Output::note(&format!(
            "the import has stopped; so far: {text}. When the cause is gone, run it again"
        ));
        return Err(error);
    }
    let note = (kept > 0).then(|| "to replace the keys that exist, add --overwrite".to_owned());
    let mut body = serde_json::json!(counts);
    body["types"] = serde_json::json!(types);
    (body["left_out"], body["dry_run"]) = (serde_json::json!(left_out), dry_run.into());
    connection.output().reply(&Printed { note, ..Printed::local(text, &body) })?;
    Ok(Exit::Done)
}

fn read(source: &str, spool: &mut Spool) -> Result<(), String> {
    if source.contains("://") {
        return redis::read(source, spool);
    }
    if source == "-" {
        return read_text(io::stdin().lock(), spool);
    }
    let file = File::open(config::path(source)?).map_err(|error| error.to_string())?;
    read_text(BufReader::new(file), spool)
}

/// Recognizes the format by its first characters.
fn read_text(input: impl BufRead, spool: &mut Spool) -> Result<(), String> {
    let mut text = Text::new(input, spool.unused_bytes.clone());
    let start = String::from_utf8_lossy(text.fill_buf().map_err(|error| error.to_string())?).into_owned();
    let first_field = start.trim_start().strip_prefix('{').map(|rest| rest.split('"').nth(1));
    match first_field {
        Some(Some("header" | "kvs" | "count" | "more")) => json::etcd(text, spool),
        Some(_) => json::lines(text, spool),
        None if start.trim_start().starts_with('[') => json::consul(text, spool),
        None if start.trim().is_empty() => Err("it is empty".to_owned()),
        None => sheet::read(text, &start, spool),
    }
}

async fn write(
    client: &Client,
    spool: Spool,
    mut request: Import,
    (bar, json): (&ProgressBar, bool),
    counts: &mut Counts,
) -> Result<(), CliError> {
    let shared = spool.shared.clone();
    let mut batches = spool.into_batches().map_err(super::source::no_room)?;
    // The shared names that the cluster keeps. Their second kind must not be added either.
    let mut kept = BTreeSet::new();
    for is_second_kind in [false, true] {
        if is_second_kind && shared.is_empty() {
            break;
        }
        batches.rewind().map_err(super::source::no_room)?;
        while let Some(mut keys) = batches.take().map_err(super::source::no_room)? {
            keys.retain(|record| record.is_shared() == is_second_kind);
            let count = keys.len() as u64;
            keys.retain(|record| !is_second_kind || !kept.contains(record.name().bytes()));
            counts.kept += count - keys.len() as u64;
            request.keys = keys;
            let actions = if request.keys.is_empty() {
                Vec::new()
            } else {
                client.import(&request).await?.data.actions
            };
            for (record, action) in request.keys.iter().zip(actions) {
                if action == Action::Keep && shared.contains(record.name().bytes()) {
                    kept.insert(record.name().bytes().to_vec());
                }
                if let Some(change) = counts.add(action)
                    && request.dry_run
                {
                    let text = match json {
                        true => serde_json::json!({ change: record }).to_string(),
                        false => line(&format!("{change} {}", record.name())),
                    };
                    bar.suspend(|| Output::line(&text))?;
                }
            }
            bar.inc(count);
        }
    }
    Ok(())
}
