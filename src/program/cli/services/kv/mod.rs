//! `quorate kv`: one view of counters and registers, by the rules of the Redis port.
//!
//! A whole number is stored as a counter, and any other value as a register. If a name has both, the key
//! has the counter's value, and a write or a delete removes the other one.

mod condition;
mod del;
mod list;
mod read;
mod set;
mod watch;

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_services::keys::Key;

use crate::cli::connection::connect::{ConnectFlags, close, runtime};
use crate::cli::connection::delivery::DeliveryFlags;
use crate::cli::connection::fences;
use crate::cli::text::output::{CliError, Exit};
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Examples:
  quorate kv set config/color blue
  quorate kv get config/color
  quorate kv list config/ --values
  quorate kv watch config/
  quorate kv del config/color

A whole number is stored as a counter, which `quorate client add` can change. Any other value is
stored as a register. Redis clients see the same keys in database 0.";
const GET_HELP: &str = "\
Examples:
  quorate kv get config/color
  quorate kv get config/limit --default 100 --read stale

In a pipe or a file, the output is exactly the stored bytes, without an added line break. If the key
does not exist, the exit code is 1, as in an outage. With --default, only an outage fails. --json
also shows the mod_revision, which is the revision of the key's last write.";
const LIST_HELP: &str = "\
Example:
  quorate kv list config/ --values

The list shows one state. Above 4 MiB, it passes through a file in TMPDIR. A line break in a value
is printed as \\n; --json has the exact value.";
const WATCH_HELP: &str = "\
Example:
  quorate kv watch config/

Each line is `set`, the key and its value, or `del` and the key, separated by tabs. A line break in a
value is printed as \\n; --json has the exact value. The command waits through an outage, reports
it on stderr, and then prints what has changed.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct KvArgs {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Set a key to a value
    #[command(after_help = set::HELP, visible_alias = "put")]
    Set(set::SetArgs),
    /// Print the value of a key
    #[command(after_help = GET_HELP)]
    Get {
        /// Name of the key
        #[arg(value_parser = key)]
        key: String,
        /// Print this if the key does not exist
        #[arg(long, value_name = "V", allow_negative_numbers = true)]
        default: Option<OsString>,
        #[command(flatten)]
        level: read::LevelFlags,
    },
    /// Delete keys, and print how many existed
    #[command(after_help = del::HELP, visible_alias = "delete")]
    Del(del::DelArgs),
    /// List keys in the order of their names
    #[command(after_help = LIST_HELP)]
    List {
        /// List only the keys that begin with this string [default: all keys]
        #[arg(value_parser = config::name)]
        prefix: Option<String>,
        /// Print each key's value too, after a tab
        #[arg(long)]
        values: bool,
        #[command(flatten)]
        level: read::LevelFlags,
    },
    /// Print the current values, and then each change
    #[command(after_help = WATCH_HELP)]
    Watch {
        /// Watch only the keys that begin with this string [default: all keys]
        #[arg(value_parser = config::name)]
        prefix: Option<String>,
        /// Fail if no quorum confirms the keys for this time, such as 10s [default: keep waiting]
        #[arg(long, value_name = "TIME", value_parser = config::timeout)]
        max_silence: Option<Duration>,
    },
}

/// Parses the name of a key. With a bad name among several, the servers would still delete the others.
fn key(text: &str) -> Result<String, String> {
    let name = config::name(text)?;
    Key::register(&name).check().map_err(|refusal| refusal.detail)?;
    Ok(name)
}

pub(crate) fn run(mut arguments: KvArgs, config: &Config) -> Result<Exit, CliError> {
    arguments.delivery.check(matches!(arguments.action, Action::Set(_) | Action::Del(_)))?;
    if let Action::Set(set) = &mut arguments.action {
        set.complete()?;
    }
    let mut connection = arguments.connect.resolve(config)?;
    // As for `quorate client`, QUORATE_FENCE stands for the innermost lock.
    connection.fences.yield_to_flag();
    let mut client = arguments.delivery.resolve(config)?.apply(&connection.builder().build()?);
    if let Some(token) = config.pick("fence", None, fences::token)? {
        client = client.fenced(token);
    }
    crate::cli::log_to_stderr("warn")?;
    let json = connection.json;
    runtime()?.block_on(async {
        let result = match &arguments.action {
            Action::Set(set) => set::run(&client, set, &connection).await,
            Action::Get { key, default, level } => {
                read::get(&level.apply(&client)?, key, default.as_deref(), json).await
            }
            Action::Del(del) => del::run(&client, del, &connection).await,
            Action::List { prefix, values, level } => {
                list::run(&level.apply(&client)?, prefix.as_deref().unwrap_or_default(), *values, json).await
            }
            Action::Watch { prefix, max_silence } => {
                watch::run(&client, prefix.as_deref().unwrap_or_default(), *max_silence, json).await
            }
        };
        close(&client).await;
        result.map(|()| Exit::Done)
    })
}
