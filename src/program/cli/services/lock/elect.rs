//! `quorate elect`: runs a command as the leader of an election, or prints the leader.

use std::ffi::OsString;
use std::time::Duration;

use clap::Args;
use quorate_agent::process::signals::ended;
use quorate_client::{Election, Holder, LockOptions};
use quorate_machine::secrets;
use serde_json::json;

use super::hold;
use crate::cli::connection::connect::{ConnectFlags, runtime};
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::terminal;
use crate::config::{self, Config};
use crate::supervisor::{self, Work};

const EXAMPLE: &str = "\
Examples:
  quorate elect scheduler --as 10.0.0.5:9000 -- ./scheduler
  quorate elect scheduler
  quorate elect scheduler --watch

An election is a lock whose holder has a value. With --as, the command runs as under
`quorate lock run`: it gets QUORATE_FENCE, and the exit code is 75 if it loses the leadership.

Without --as, `elect` prints the leader's value. It exits with code 1 if there is no leader; --watch
then prints an empty line.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct ElectArgs {
    /// Name of the election, 1 to 256 bytes
    #[arg(value_parser = config::name)]
    name: String,
    /// Campaign with this value (up to 1 KiB), and run the command once elected
    #[arg(long = "as", value_name = "VALUE", value_parser = value, requires = "command")]
    value: Option<String>,
    /// TTL of the lease: how long a dead leader keeps the leadership, 1s to 24h
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = hold::ttl, requires = "value")]
    ttl: Duration,
    /// How long to wait for the command's leftover processes before killing them, 0s to 24h
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = supervisor::linger, requires = "value")]
    linger: Duration,
    /// Print the leader now, and again after each change
    #[arg(long, conflicts_with_all = ["value", "ttl", "linger", "command"])]
    watch: bool,
    /// Command to run as the leader, with its arguments
    #[arg(last = true, value_name = "COMMAND", requires = "value")]
    command: Vec<OsString>,
    #[command(flatten)]
    connect: ConnectFlags,
}

fn value(text: &str) -> Result<String, String> {
    if text.is_empty() {
        return Err("the value is empty; give one that others can read, such as an address".to_owned());
    }
    secrets::refuse("the value", text).map(|()| text.to_owned())
}

pub(crate) fn run(arguments: ElectArgs, config: &Config) -> Result<Exit, CliError> {
    let ElectArgs { name, value, ttl, linger, watch, command, connect } = arguments;
    if let Some(value) = value {
        let options = LockOptions::default().value(value).wait(Duration::MAX);
        let work = Work { words: command, ttl, linger, timeout: None };
        return hold::run(connect, config, &hold::Plan { name, options, work });
    }
    let connection = connect.resolve(config)?;
    let (election, output) = (connection.builder().build()?.election(name), connection.output());
    crate::cli::log_to_stderr("warn")?;
    runtime()?.block_on(async {
        if !watch {
            return show(&election, output).await;
        }
        tokio::select! {
            () = ended() => Ok(Exit::Done),
            result = follow(&election, output) => result,
        }
    })
}

async fn show(election: &Election, output: Output) -> Result<Exit, CliError> {
    let Some(leader) = election.leader().await? else {
        output.body(&printed(None).body)?;
        return Err(CliError::failed("the election has no leader"));
    };
    output.reply(&printed(Some(&leader)))?;
    Ok(Exit::Done)
}

/// Prints each leader, until the reader closes stdout.
async fn follow(election: &Election, output: Output) -> Result<Exit, CliError> {
    let mut leader = election.await_leader().await?;
    while output.reply(&printed(leader.as_ref()))? {
        leader = election.next_leader(leader.as_ref()).await?;
    }
    Ok(Exit::Done)
}

fn printed(leader: Option<&Holder>) -> Printed {
    let value = leader.map(|leader| terminal::line(&leader.value)).unwrap_or_default();
    Printed::local(value, &json!({"leader": leader}))
}
