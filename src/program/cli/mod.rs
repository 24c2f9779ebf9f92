//! The command line.
//!
//! A command prints its result on stdout (with `--json`, the body of the HTTP response), and
//! everything else on stderr. `src/program/exit.rs` lists the exit codes.

mod args;
mod backups;
mod cluster;
mod connection;
mod directory;
mod doctor;
mod help;
mod processes;
mod security;
mod services;
#[cfg(test)]
mod tests;
mod text;

use std::ffi::OsString;
use std::io::IsTerminal as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::{LazyLock, OnceLock};

use clap::{CommandFactory, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;
use quorate_machine::secrets;
use quorate_ports::outlet;
use quorate_tls::ClusterSecret;

use self::args::{completions, flags, tips};
#[cfg(any(test, fuzzing))]
pub use self::backups::import::fuzz as fuzz_import;
use self::backups::{backup, export, import};
use self::directory::recover;
use self::processes::server_args::ServerFlags;
use self::processes::{detectors, dev, health, hints, manager, node};
use self::security::{login, token};
use self::services::{bench, call, chat, client, exchange, jobs, kv, limit, lock};
use self::text::output::{CliError, Exit, Output};
use crate::config::{self, Config};
use crate::node::store::{Settings, Store};
use crate::server::Services;
use crate::{logging, supervisor};
use quorate_agent::process::children;

/// The exit code after a panic, the same as that of the Rust runtime.
const PANICKED: u8 = 101;

/// The caller knows it, so a commit does not recompile this crate.
static COMMIT: OnceLock<String> = OnceLock::new();

/// What `--version` prints after the name.
static LONG_VERSION: LazyLock<String> = LazyLock::new(|| {
    format!(
        "{}\ncommit {:.12}\ndisk format {}\npeer protocol {}\ncluster version {}",
        env!("CARGO_PKG_VERSION"),
        COMMIT.get().map_or("unknown", String::as_str),
        quorate_storage::NEWEST_FORMAT_VERSION,
        quorate_cluster::PROTOCOL_VERSION,
        quorate_machine::versions::CLUSTER_VERSION
    )
});

const ABOUT: &str = "A replicated store for keys, counters, locks and job queues";
const EXAMPLE: &str = "\
Examples:
  quorate dev up                       # a trial cluster on this machine
  quorate kv set greeting hello
  quorate client add hits 1
  quorate lock run reports -- ./write-report
  quorate jobs submit 'to: ada'
  quorate cluster status
  quorate node --secret-file cluster.secret --peers db1,db2,db3    # a real cluster

Settings: a flag overrides its environment variable, such as QUORATE_SERVERS for --servers. The
variable overrides the --config file.
TIME: a number with a unit (us, ms, s, m, h or d), such as 250ms or 1.5s; at most 3650d.
Exit codes: 0 done, 1 failed and not applied, 2 wrong arguments or settings, 3 outcome unknown.";
const SERVER_EXAMPLE: &str = "\
Example:
  quorate server --name S2 --data d2 --listen 127.0.0.1:8002 --peer-listen 127.0.0.1:9002 \\
      --join 127.0.0.1:9001

`quorate cluster init` creates the first server of a cluster. The others join it with --join. A
server that restarts with its data directory remains the same member.

Exit codes:
  4  the server lost log entries that it may have acknowledged; it prints the command to rejoin
  5  its disk is full
  6  its files are damaged
  7  its data directory was deleted, replaced or unmounted
  8  the other servers lost entries; keep this directory, which may have the only copy";
const LFD_EXAMPLE: &str = "\
Example:
  quorate lfd --name LFD1 --listen 127.0.0.1:8201 --gfd 127.0.0.1:8101 -- \\
      server --name S1 --data d1 --listen 127.0.0.1:8001 --peer-listen 127.0.0.1:9001

SIGTERM stops the detector and its server. If the detector is killed, the server continues, and the
next detector adopts it. With --adopt-only, the detector never starts or stops the server.

GET /v1/lfd shows the state of the server. POST /v1/launch starts the server, /v1/stop stops it and
keeps it down, and /v1/hold keeps it down after it ends.";
const GFD_EXAMPLE: &str = "\
Example:
  quorate gfd --listen 127.0.0.1:8101

GET /v1/view shows which servers are alive. GET /v1/view/watch streams the changes.";
const RM_EXAMPLE: &str = "\
Examples:
  quorate rm --listen 127.0.0.1:8102 --gfd 127.0.0.1:8101
  quorate rm explain

The manager restarts dead servers through their detectors. It makes learners voters, and replaces
voters that stay dead. Several managers may run. Without one, the servers still serve clients.

GET /v1/rm shows what the manager sees and plans. GET /v1/hello shows the servers to clients.";
const COMPLETIONS_EXAMPLE: &str = "\
Example:
  quorate completions bash > ~/.local/share/bash-completion/completions/quorate";

#[derive(Debug, Parser)]
#[command(name = "quorate", about = ABOUT, version, long_version = LONG_VERSION.as_str(), after_help = EXAMPLE)]
#[command(subcommand_required = true, arg_required_else_help = true)]
struct Cli {
    /// Read settings from this TOML file [env: QUORATE_CONFIG]
    #[arg(long, global = true, value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(subcommand)]
    command: Command,
    /// The `--data` of the command, for the hints in its errors.
    #[arg(skip)]
    data: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Run a cluster on this machine, for trials and tests
    Dev(Box<dev::DevArgs>),
    /// Run a server
    #[command(after_help = SERVER_EXAMPLE)]
    Server(Box<ServerFlags>),
    /// Run a local fault detector (LFD), which launches a server and monitors it
    #[command(after_help = LFD_EXAMPLE)]
    Lfd(Box<detectors::LfdFlags>),
    /// Run the global fault detector (GFD), which tracks which servers are alive
    #[command(after_help = GFD_EXAMPLE)]
    Gfd(Box<detectors::GfdFlags>),
    /// Run a replication manager, which repairs the cluster, or query one
    #[command(after_help = RM_EXAMPLE)]
    Rm(Box<manager::RmFlags>),
    /// Run a node: a server with its fault detectors and manager, one process on each machine
    Node(Box<node::NodeArgs>),
    /// Create, inspect and change a cluster
    Cluster(Box<cluster::ClusterArgs>),
    /// Create, list and revoke the tokens of callers and of new servers
    Token(Box<token::TokenArgs>),
    /// Create, schedule, list and verify backups, and read their archive
    Backup(Box<backup::BackupArgs>),
    /// Print the keys of the cluster or of a backup as JSON Lines
    Export(Box<export::ExportArgs>),
    /// Write the keys of an export, a CSV file, Consul, etcd or Redis to the cluster
    Import(Box<import::ImportArgs>),
    /// Find problems in a cluster or in data directories, and show how to fix them
    Doctor(Box<doctor::DoctorArgs>),
    /// Check that the server on this machine answers, for a container's health check
    Health(Box<health::HealthArgs>),
    /// Continue after the loss of most servers, or of the administrator's token
    Recover(Box<recover::RecoverArgs>),
    /// Set, get, delete, list and watch keys
    Kv(Box<kv::KvArgs>),
    /// Add to counters, run transactions, and watch the events of any service
    Client(Box<client::ClientArgs>),
    /// Run a command under a lock, and inspect locks
    Lock(Box<lock::LockArgs>),
    /// Run a command as the leader of an election, or print the leader
    Elect(Box<lock::elect::ElectArgs>),
    /// Create, renew, revoke and show leases
    Lease(Box<lock::lease::LeaseArgs>),
    /// Take tokens from a rate limit, or reset it
    Limit(Box<limit::LimitArgs>),
    /// Chat in the terminal
    Chat(Box<chat::ChatArgs>),
    /// Buy and sell stocks
    Exchange(Box<exchange::ExchangeArgs>),
    /// Submit jobs to queues, and run them
    Jobs(Box<jobs::JobsArgs>),
    /// Send a command to any service, or list the commands
    Call(Box<call::CallArgs>),
    /// Send a query to any service, or list the queries
    Query(Box<call::QueryArgs>),
    /// Save the address of a secured cluster and your token, for the other commands
    Login(Box<login::LoginArgs>),
    /// Measure the throughput and latency of a cluster
    Bench(Box<bench::BenchArgs>),
    /// Print a completion script for a shell
    #[command(after_help = COMPLETIONS_EXAMPLE)]
    Completions {
        /// Shell for which to print the script
        shell: Shell,
    },
    /// Write the manual pages to a directory
    #[command(after_help = "Example:\n  quorate man ~/.local/share/man/man1")]
    Man {
        /// Directory for the pages
        dir: PathBuf,
    },
}

impl Command {
    /// Returns whether the command runs a server, detector, manager or node.
    fn is_role(&self) -> bool {
        match self {
            Self::Server(_) | Self::Lfd(_) | Self::Gfd(_) => true,
            Self::Rm(flags) => flags.is_role(),
            Self::Node(arguments) => arguments.is_role(),
            _ => false,
        }
    }
}

/// Runs the command line, and returns the exit code of the process. `--version` prints `commit`.
pub fn run(arguments: Vec<OsString>, services: Services, commit: &str) -> ExitCode {
    COMMIT.get_or_init(|| commit.to_owned());
    // A restore replays the commands of the services that a server has.
    let services = Services { registry: quorate_server::with_kv(services.registry), ..services };
    if arguments == [supervisor::watchdog::NAME] {
        return supervisor::watchdog::run(Output::note);
    }
    let cli = match parse(arguments) {
        Ok(cli) => cli,
        Err(error) => {
            let exit = if error.use_stderr() { Exit::Usage } else { Exit::Done };
            let text = error.render().to_string();
            if error.use_stderr() && (!std::io::stderr().is_terminal() || secrets::contains(&text)) {
                // Unlike `print`, this hides tokens, and does not block on a pipe that nobody reads.
                outlet::note(text);
            } else {
                // If printing fails, there is no other place to report it.
                let _ = error.print();
            }
            return exit.into();
        }
    };
    logging::log_panics();
    // The hints of a role are about other machines.
    let (data, file) = (cli.data.clone().filter(|_| !cli.command.is_role()), cli.config.clone());
    let ended = catch_unwind(AssertUnwindSafe(|| dispatch(cli, services)));
    let exit = match ended {
        Ok(Ok(exit)) => exit.into(),
        Ok(Err(error)) => {
            Output::error(&hints::message(&error, data.as_deref(), file.as_deref()));
            error.exit.into()
        }
        // The panic hook has logged the cause.
        Err(_) => ExitCode::from(PANICKED),
    };
    outlet::finish();
    exit
}

/// Returns the definition of all commands and flags.
fn grammar() -> clap::Command {
    help::grouped(flags::expand_paths(flags::hide_refused(Cli::command())))
}

fn parse(arguments: impl IntoIterator<Item = impl Into<OsString>>) -> Result<Cli, clap::Error> {
    let arguments: Vec<OsString> = arguments.into_iter().map(Into::into).collect();
    let words: Vec<String> = arguments.iter().map(|word| word.to_string_lossy().into_owned()).collect();
    let mut grammar = if words.iter().any(|word| word == "-h") { help::brief(grammar()) } else { grammar() };
    let matches = grammar
        .try_get_matches_from_mut(arguments)
        .map_err(|error| tips::improve_unknown(tips::with_group_tip(error, &grammar), &words))?;
    flags::check_repeated(&grammar, &matches, &words)?;
    Ok(Cli { data: hints::data_flag(&matches), ..Cli::from_arg_matches(&matches)? })
}

fn dispatch(cli: Cli, services: Services) -> Result<Exit, CliError> {
    children::reap_as_init();
    // A role does this when it knows the format of its log.
    if !cli.command.is_role() {
        config::warn_of_variables();
    }
    let file = cli.config.as_deref();
    match cli.command {
        Command::Dev(arguments) => dev::run(*arguments, file, &services.registry),
        Command::Server(flags) => {
            let config = flags.log.load(file, "server")?;
            let (redis_scripts, slow_request) = (flags.redis_scripts(&config)?, flags.slow_request(&config)?);
            let (threads, sentinel) = (flags.threads(&config)?, flags.sentinel_listen(&config)?);
            let memory = flags.memory(&config)?;
            let mut restore_check = flags.restore_check();
            // The server needs the secret only if it was removed, and must rejoin.
            let secret = restore_check.secret_file.as_deref().and_then(|file| ClusterSecret::read(file).ok());
            let arguments = flags.resolve(&config)?;
            role_log(&arguments.log_level)?;
            // Not flags: after a rollback, a running node launches a program that would not know them.
            let store = Store::of(&arguments.data);
            let in_node = arguments.incarnation > 0 && store.exists();
            // The node reports a damaged file.
            let settings = store.settings().ok().flatten().filter(|_| in_node);
            restore_check.is_only_stored = settings.as_ref().is_some_and(|settings| settings.omits_restore);
            restore_check.consent = settings.as_ref().map(Settings::consent).unwrap_or_default();
            restore_check.consent.confirmation =
                config.pick("replaces", restore_check.consent.confirmation.take(), crate::config::parsed)?;
            // The node has already chosen between its flag and the settings.
            if let Some(bytes) = settings.as_ref().and_then(|settings| settings.memory).or(memory) {
                quorate_storage::ram::Ram::set_limit(bytes);
            }
            let cluster_name = settings.and_then(|settings| settings.cluster_name);
            crate::server::run_with(arguments, services, |mut builder| {
                if let Some(address) = sentinel {
                    builder = builder.sentinel_listen(address);
                }
                builder = builder.secret(secret).restore_check(restore_check).cluster_name(cluster_name);
                builder
                    .managed(in_node)
                    .redis_scripts(redis_scripts)
                    .slow_request(slow_request)
                    .threads(threads)
            })?;
            Ok(Exit::Done)
        }
        Command::Lfd(flags) => {
            let (arguments, log_level) = flags.resolve(file)?;
            role_log(&log_level)?;
            quorate_agent::detectors::run(quorate_agent::detectors::lfd::run(arguments))
                .map_err(CliError::failed)?;
            Ok(Exit::Done)
        }
        Command::Gfd(flags) => {
            let (arguments, log_level) = flags.resolve(file)?;
            role_log(&log_level)?;
            quorate_agent::detectors::run(quorate_agent::detectors::gfd::run(arguments))
                .map_err(CliError::failed)?;
            Ok(Exit::Done)
        }
        Command::Rm(flags) => manager::run(*flags, file),
        Command::Node(arguments) => node::run(*arguments, file, &services.registry),
        Command::Cluster(arguments) => cluster::run(*arguments, file, &services.registry),
        Command::Token(arguments) => token::run(*arguments, &Config::load(file, "cluster")?),
        Command::Recover(arguments) => recover::run(*arguments, file, &services.registry),
        Command::Backup(arguments) => {
            backup::run(*arguments, &Config::load(file, "cluster")?, &services.registry)
        }
        Command::Export(arguments) => {
            export::run(*arguments, &Config::load(file, "cluster")?, &services.registry)
        }
        Command::Import(arguments) => import::run(*arguments, &Config::load(file, "cluster")?),
        Command::Doctor(arguments) => {
            doctor::run(*arguments, &Config::load(file, "cluster")?, &services.registry)
        }
        Command::Health(arguments) => health::run(*arguments, &Config::load(file, "server")?),
        Command::Man { dir } => {
            let written =
                std::fs::create_dir_all(&dir).and_then(|()| clap_mangen::generate_to(grammar(), &dir));
            written
                .map_err(|error| CliError::failed(format!("cannot write to {}: {error}", dir.display())))?;
            Ok(Exit::Done)
        }
        Command::Kv(arguments) => kv::run(*arguments, &Config::load(file, "client")?),
        Command::Client(arguments) => client::run(*arguments, &Config::load(file, "client")?),
        Command::Limit(arguments) => limit::run(*arguments, &Config::load(file, "client")?),
        Command::Lock(arguments) => lock::run(*arguments, &Config::load(file, "client")?),
        Command::Elect(arguments) => lock::elect::run(*arguments, &Config::load(file, "client")?),
        Command::Lease(arguments) => lock::lease::run(*arguments, &Config::load(file, "client")?),
        Command::Chat(arguments) => chat::run(*arguments, &Config::load(file, "chat")?),
        Command::Exchange(arguments) => exchange::run(*arguments, &Config::load(file, "exchange")?),
        Command::Jobs(arguments) => jobs::run(*arguments, &Config::load(file, "jobs")?),
        Command::Call(arguments) => {
            call::call(*arguments, &Config::load(file, "client")?, &services.registry)
        }
        Command::Query(arguments) => {
            call::query(*arguments, &Config::load(file, "client")?, &services.registry)
        }
        Command::Login(arguments) => login::run(*arguments, &Config::load(file, "cluster")?),
        Command::Bench(arguments) => bench::run(*arguments, &Config::load(file, "bench")?),
        Command::Completions { shell } => {
            Output::raw(completions::script(shell, grammar()).as_bytes())?;
            Ok(Exit::Done)
        }
    }
}

/// Sends the log to stderr. `directives` is a level, or a list such as `quorate=debug,info`.
fn log_to_stderr(directives: &str) -> Result<(), CliError> {
    logging::start(directives).map_err(|error| CliError::usage(format!("--log-level: {error}")))
}

/// Starts the log of a server, detector or manager. Such a process never waits until somebody reads
/// its log.
fn role_log(directives: &str) -> Result<(), CliError> {
    outlet::never_wait();
    log_to_stderr(directives)
}
