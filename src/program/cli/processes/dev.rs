//! The flags of `quorate dev`.

use std::path::{Path, PathBuf};

use clap::{Args, Subcommand};
use quorate_machine::Registry;
use quorate_service::Service as _;
use quorate_services::redis::Redis;

use crate::cli::cluster::live;
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::cli::text::terminal;
use crate::config;
use crate::dev::{self, BASE_PORTS, Cluster, Error, Invocation, MAX_SERVERS, Mode, Name, Up, Watch};

/// The exit code after Ctrl-C, as in a shell.
const INTERRUPTED: i32 = 130;

const EXAMPLE: &str = "\
Examples:
  quorate dev up
  quorate dev kill S1
  quorate dev down --clean

NAME: a server (S1 to S9, or the witness W), its detector (LFD1 to LFD9, or LFDW), GFD or RM.
Files: in QUORATE_DIR. The default is ~/.local/state/quorate/dev, or target/cluster in a checkout
of Quorate.";
const UP_EXAMPLE: &str = "\
Examples:
  quorate dev up
  quorate dev up 5 --tls --redis --base-port 18000

Ports on 127.0.0.1: server Sn 800n, and 900n for its peers; the witness 8000 and 9000; LFDn 820n;
LFDW 8200; GFD 8101; RM 8102.

The cluster remembers --tls, --redis, --text, --transcript and --base-port until `down --clean`. A
running cluster restarts if one of the last four changes.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE, args_override_self = true)]
pub(crate) struct DevArgs {
    /// Path of scripts/cluster.sh, if that is the caller
    #[arg(long, value_name = "FILE", hide = true)]
    script: Option<PathBuf>,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Start servers, plus a witness, detectors and a manager that repair the cluster
    #[command(after_help = UP_EXAMPLE)]
    Up(UpFlags),
    /// Stop all processes
    #[command(after_help = "Example:\n  quorate dev down --clean")]
    Down {
        /// Also delete the data and the logs
        #[arg(long)]
        clean: bool,
    },
    /// Show the processes, their addresses, the cluster, and what the manager does next
    #[command(after_help = "Example:\n  quorate dev status")]
    Status,
    /// Show roles, heartbeats, membership changes, checkpoints and states live, until Ctrl-C
    #[command(after_help = "Example:\n  quorate dev watch\n\nIn a pipe, it prints a line for each change.")]
    Watch,
    /// Print a log. On a terminal, follow it
    #[command(after_help = "Example:\n  quorate dev logs S1")]
    Logs(Target),
    /// Kill servers of a temporary cluster under load; check for lost or duplicate writes
    #[command(after_help = "Examples:\n  quorate dev demo\n  quorate dev demo passive")]
    Demo {
        /// active: lose all servers but one; passive: checkpoints, a failover and a wiped disk [default: active]
        #[arg(value_parser = ["active", "passive"])]
        mode: Option<String>,
        #[command(flatten)]
        ports: Ports,
    },
    /// Kill a process with SIGKILL. The detectors restart a server
    #[command(after_help = "Example:\n  quorate dev kill S1 --stay")]
    Kill {
        #[command(flatten)]
        target: Target,
        /// Keep the server down until `start`
        #[arg(long)]
        stay: bool,
    },
    /// Pause a process with SIGSTOP
    #[command(after_help = "Example:\n  quorate dev pause S1")]
    Pause(Target),
    /// Resume a paused process
    #[command(after_help = "Example:\n  quorate dev resume S1")]
    Resume(Target),
    /// Start a process again. A server without data joins as a new member
    #[command(after_help = "Example:\n  quorate dev start S1")]
    Start(Target),
    /// Kill a server, delete its data, and keep it down until `start`
    #[command(after_help = "Example:\n  quorate dev wipe S1")]
    Wipe {
        /// S1 to S9, or W
        #[arg(value_parser = server)]
        name: Name,
    },
}

#[derive(Debug, Args)]
struct UpFlags {
    /// Number of servers, 1 to 9. Existing servers keep their data, and always start [default: 3]
    #[arg(value_name = "N", value_parser = config::whole(1..=MAX_SERVERS))]
    servers: Option<u8>,
    /// Start only the servers; nothing restarts them
    #[arg(long)]
    bare: bool,
    /// Create a secured cluster: all connections use TLS, and clients need a token
    #[arg(long)]
    tls: bool,
    /// Open a port for Redis clients on each server: 6379, 6380…; and for Sentinel, if free: 26379…
    #[arg(long)]
    redis: bool,
    /// Open a port for the line-based text protocol on each server: 7001, 7002…
    #[arg(long)]
    text: bool,
    /// Write heartbeats, requests and checkpoints to the logs
    #[arg(long)]
    transcript: bool,
    /// active: all servers serve clients; passive: only the primary does [default: no change]
    #[arg(long, value_parser = ["active", "passive"], conflicts_with = "bare")]
    mode: Option<String>,
    #[command(flatten)]
    ports: Ports,
}

#[derive(Debug, Args)]
struct Ports {
    /// Base port, 2645 to 64526. S1 listens on PORT + 1, and all ports shift alike [default: 8000]
    #[arg(long, value_name = "PORT", value_parser = config::whole(BASE_PORTS))]
    base_port: Option<u16>,
}

#[derive(Debug, Args)]
struct Target {
    /// S1 to S9, W, LFD1 to LFD9, LFDW, GFD or RM
    name: Name,
}

fn server(text: &str) -> Result<Name, &'static str> {
    text.parse().ok().filter(|name: &Name| name.is_server()).ok_or("only a server has data: S1 to S9, or W")
}

pub(crate) fn run(arguments: DevArgs, config: Option<&Path>, registry: &Registry) -> Result<Exit, CliError> {
    if config.is_some() {
        return Err(CliError::usage("`quorate dev` chooses the settings itself; leave out --config"));
    }
    match runtime()?.block_on(perform(arguments, registry)) {
        Ok(()) => Ok(Exit::Done),
        Err(Error::Failed(cause)) => Err(CliError::failed(cause)),
        Err(Error::Interrupted) => std::process::exit(INTERRUPTED),
    }
}

fn say(text: &str) -> Result<(), Error> {
    Output::line(text).map_err(|error| Error::Failed(CliError::from(error).message))
}

/// Redraws a terminal, or appends the news to a pipe.
async fn watch(mut watch: Watch) -> Result<(), CliError> {
    loop {
        let news = watch.poll().await;
        let text = match terminal::size().filter(|_| !config::is_dumb_terminal()) {
            Some(size) => {
                // The cursor needs the last row.
                let lines = watch.screen(size.columns.into(), usize::from(size.rows) - 1);
                live::frame(&lines.join("\n"), size)
            }
            None => news.iter().map(|line| terminal::line(line) + "\n").collect(),
        };
        live::print(text).await?;
        tokio::time::sleep(live::IDLE_PAUSE).await;
    }
}

async fn perform(DevArgs { script, action }: DevArgs, registry: &Registry) -> Result<(), Error> {
    let invocation = Invocation::read(script.as_deref())?;
    let open = async || Cluster::open(invocation.clone()).await;
    let report = match action {
        Action::Status => return Cluster::inspect(invocation.clone())?.print_status(say).await,
        Action::Logs(Target { name }) => return Cluster::inspect(invocation.clone())?.print_log(name).await,
        Action::Watch => {
            let shown = live::until_stopped(watch(Watch::new(Cluster::inspect(invocation.clone())?)?)).await;
            return shown.map_err(|error| Error::Failed(error.message));
        }
        Action::Demo { mode, ports } => {
            let mode = if mode.as_deref() == Some("passive") { Mode::Passive } else { Mode::Active };
            return dev::demo(&invocation, mode, ports.base_port, &say).await;
        }
        Action::Up(UpFlags { servers, bare, tls, redis, text, transcript, mode, ports }) => {
            if redis && invocation.runs_this_program() && registry.get(Redis::NAME).is_none() {
                let cause = "this program lacks the service `redis`; add it, or leave out --redis";
                return Err(Error::Failed(cause.to_owned()));
            }
            let mut cluster = open().await?;
            let base_port = ports.base_port;
            cluster.up(&Up { servers, bare, tls, mode, base_port, redis, text, transcript }).await?;
            cluster.summary().await
        }
        Action::Down { clean } => open().await?.down(clean).await?,
        Action::Kill { target, stay } => open().await?.kill(target.name, stay).await?,
        Action::Pause(Target { name }) => open().await?.pause(name).await?,
        Action::Resume(Target { name }) => open().await?.resume(name)?,
        Action::Start(Target { name }) => open().await?.start(name).await?,
        Action::Wipe { name } => open().await?.wipe(name).await?,
    };
    say(&report)
}
