//! `quorate lock`, `elect` and `lease`: run a command under a lock, and manage locks and leases.

pub(crate) mod elect;
mod hold;
mod inspect;
pub(crate) mod lease;
pub(crate) mod request;

use std::ffi::OsString;
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::LockOptions;
use quorate_services::locks::SHARED;

use crate::cli::connection::connect::ConnectFlags;
use crate::cli::text::output::{CliError, Exit};
use crate::config::{self, Config};
use crate::node::addresses::machine_name;
use crate::supervisor::{self, Work};

const EXAMPLE: &str = "\
Examples:
  quorate lock run reports -- ./write-report
  quorate lock list
  quorate lock show reports";
const RUN_EXAMPLE: &str = "\
Examples:
  quorate lock run reports -- ./write-report
  quorate lock run backup --try --ttl 1m -- ./backup
  quorate lock run downloads --permits 3 --wait 10m -- curl -O https://example.com/file

The command gets its fencing token in QUORATE_FENCE. `quorate` and the client libraries send it with
their writes to this cluster; any other resource must check the token itself. The command also gets
the servers, the CA and the token file, as environment variables.

The lock is held until all of the command's processes have exited, except for daemons. If the lock
cannot be renewed, or `lock run` is killed or paused, all of them get SIGTERM and then SIGKILL
before another client can acquire the lock.

Exit codes: that of the command, or 128 plus the number of the signal that killed it; 75 if the lock
was not granted, or was lost; 1 after a permanent error, such as a revoked token.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct LockArgs {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Wait for a lock, and hold it while a command runs
    #[command(after_help = RUN_EXAMPLE)]
    Run(RunArgs),
    #[command(flatten)]
    Inspect(inspect::Action),
}

#[derive(Debug, Args)]
struct RunArgs {
    /// Name of the lock, 1 to 256 bytes
    #[arg(value_parser = config::name)]
    name: String,
    /// Hold the lock together with other readers
    #[arg(long, conflicts_with = "permits")]
    shared: bool,
    /// Let up to N callers hold the lock together, 1 to 4096. All must give the same N
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = config::whole(1..=SHARED))]
    permits: u32,
    /// TTL of the lease: how long a dead holder keeps the lock, 1s to 24h
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = hold::ttl)]
    ttl: Duration,
    /// How long to wait for the command's leftover processes before killing them, 0s to 24h
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = supervisor::linger)]
    linger: Duration,
    /// Give up after waiting this long [default: never, or after 60s if no server ever answers]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    wait: Option<Duration>,
    /// Give up if the lock is not free
    #[arg(long = "try", conflicts_with = "wait")]
    only_try: bool,
    /// Command to run, with its arguments
    #[arg(last = true, required = true, value_name = "COMMAND")]
    command: Vec<OsString>,
}

impl RunArgs {
    fn plan(self) -> hold::Plan {
        let options = LockOptions::default()
            .permits(if self.shared { SHARED } else { self.permits })
            // For `lock show`.
            .value(format!("{}:{}", machine_name(), std::process::id()));
        let options = match self.only_try.then_some(Duration::ZERO).or(self.wait) {
            Some(wait) => options.wait(wait),
            None => options,
        };
        let work = Work { words: self.command, ttl: self.ttl, linger: self.linger, timeout: None };
        hold::Plan { name: self.name, options, work }
    }
}

pub(crate) fn run(arguments: LockArgs, config: &Config) -> Result<Exit, CliError> {
    let LockArgs { connect, action } = arguments;
    match action {
        Action::Run(arguments) => hold::run(connect, config, &arguments.plan()),
        Action::Inspect(action) => inspect::run(&connect.resolve(config)?, &action),
    }
}
