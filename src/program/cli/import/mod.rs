//! `quorate import`: writes keys from a file or from Redis to the cluster.
//!
//! It first checks the whole input, and copies its keys to a temporary file. So bad input changes nothing,
//! and the memory does not grow with the input.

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
use quorate_services::records::{Action, Import, Name};
use serde::Serialize;

use self::spool::{Batches, Spool};
use self::text::Text;
use super::admin::AdminFlags;
use super::connect::runtime;
use super::output::{CliError, Exit, Output, Printed};
use super::terminal::line;
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Examples:
  quorate import keys.jsonl --dry-run
  consul kv export app/ | quorate import -
  etcdctl get --prefix app/ -w json | quorate import -
  quorate import redis://127.0.0.1:6379 --prefix session:

The first row of a CSV file names its columns: name and value, and optionally type (counter or
register) and ttl. For Redis, set REDISCLI_AUTH to the password; without /N in the URL, all
databases are read.";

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
    /// Delete counters that hide an imported register from Redis clients, unless SRC has them too
    #[arg(long, requires = "overwrite")]
    unhide: bool,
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
}

pub(crate) fn run(arguments: ImportArgs, config: &Config) -> Result<Exit, CliError> {
    let ImportArgs { connect, source, prefix, overwrite, unhide, dry_run, skip_invalid } = arguments;
    let connection = connect.resolve(config)?;
    let client = connection.builder().build()?;
    super::log_to_stderr("warn")?;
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
    let written =
        runtime()?.block_on(write(&client, spool, request, unhide, (&bar, connection.json), &mut counts));
    bar.finish_and_clear();
    let Counts { created, replaced, kept, same } = counts;
    let [create, replace, keep] =
        if dry_run { ["would create", "replace", "keep"] } else { ["created", "replaced", "kept"] };
    let text =
        format!("{create} {created}, {replace} {replaced}, {keep} {kept}; {same} already had their value");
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
    unhide: bool,
    (bar, json): (&ProgressBar, bool),
    counts: &mut Counts,
) -> Result<(), CliError> {
    let mut batches = spool.into_batches().map_err(super::source::no_room)?;
    let mut twins = BTreeSet::new();
    while let Some(keys) = batches.take().map_err(super::source::no_room)? {
        request.keys = keys;
        let imported = client.import(&request).await?.data;
        for name in imported.twins {
            if unhide {
                twins.insert(name);
                continue;
            }
            let text = format!(
                "warning: {name} is both a counter and a register, and Redis clients see only the counter. \
                 If one of them is wrong, delete it. --overwrite --unhide deletes the counter if the input lacks it"
            );
            bar.suspend(|| Output::note(&line(&text)));
        }
        for (record, action) in request.keys.iter().zip(imported.actions) {
            let (count, change) = match action {
                Action::Create => (&mut counts.created, Some("create")),
                Action::Replace => (&mut counts.replaced, Some("replace")),
                Action::Keep => (&mut counts.kept, None),
                Action::Same => (&mut counts.same, None),
            };
            *count += 1;
            if let Some(change) = change.filter(|_| request.dry_run) {
                let text = match json {
                    true => serde_json::json!({ change: record }).to_string(),
                    false => line(&format!("{change} {}", record.name())),
                };
                bar.suspend(|| Output::line(&text))?;
            }
        }
        bar.inc(request.keys.len() as u64);
    }
    for name in without_counters(twins, batches).map_err(super::source::no_room)? {
        if !request.dry_run {
            client.counter(name.as_str()).delete().await?;
        }
        let verb = if request.dry_run { "would delete" } else { "deleted" };
        bar.suspend(|| Output::note(&line(&format!("{verb} counter {name}"))));
    }
    Ok(())
}

/// Those of the `names` for which the input has no counter.
fn without_counters(mut names: BTreeSet<String>, mut input: Batches) -> io::Result<BTreeSet<String>> {
    input.rewind()?;
    while !names.is_empty()
        && let Some(keys) = input.take()?
    {
        for record in keys {
            if let Name::Counter(name) = record.name() {
                names.remove(name);
            }
        }
    }
    Ok(names)
}
