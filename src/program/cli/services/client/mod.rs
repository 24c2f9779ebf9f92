//! `quorate client`: reads and changes counters and registers.

mod console;
mod counter;
pub(crate) mod keys;
mod list;
mod operands;
mod other_kind;
mod register;
mod repeat;
mod transaction;
mod watch;

use clap::{Args, Subcommand};
use quorate_client::{Call, Group, Hooks, SessionMode};
use quorate_ports::transcript::Transcript;

use self::counter::{Single, print_single};
use crate::cli::connection::common::{CommonFlags, Defaults, Uses, session_mode};
use crate::cli::connection::connect::{CONNECTION, ConnectFlags, background_runtime, close, runtime};
use crate::cli::connection::delivery::DeliveryFlags;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::Config;

const EXAMPLE: &str = "\
Examples:
  quorate client add 5                        # counter \"default\"
  quorate client add hits 1                   # counter \"hits\"
  quorate client get hits --read stale --max-age 1s
  quorate client register set hello --name greeting
  quorate client minus seats 1 --min 0
  quorate client add logins/ada 1 --ttl 1m
  quorate client console";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct ClientArgs {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
    #[command(flatten)]
    common: CommonFlags,
    /// Use the session with this name. Only one client may use it at a time; otherwise the servers
    /// can mistake its commands for retries. `off`: use no session; if a reply is lost, the outcome
    /// is then unknown [default: a new session]
    #[arg(long, global = true, value_name = "NAME|off", help_heading = CONNECTION)]
    session: Option<String>,
    /// Send each command to `one` server, or to `all` at once and use the first reply [default:
    /// one]
    #[arg(long, global = true, value_name = "one|all", value_parser = fanout, help_heading = CONNECTION)]
    fanout: Option<Fanout>,
    /// Print each sent command and each received reply on stdout
    #[arg(long, global = true)]
    transcript: bool,
    /// With --fanout all, print duplicate replies on stderr
    #[arg(long, global = true)]
    verbose: bool,
    #[command(subcommand)]
    action: Action,
}

/// The servers to which a command is sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Fanout {
    #[default]
    One,
    All,
}

fn fanout(text: &str) -> Result<Fanout, String> {
    match text {
        "one" => Ok(Fanout::One),
        "all" => Ok(Fanout::All),
        _ => Err(format!("`{text}` is not valid; expected one or all")),
    }
}

/// Prints the transcript of requests and replies.
#[derive(Debug)]
struct TranscriptHooks {
    transcript: Transcript,
    verbose: bool,
    /// The name of the session, if it has one.
    client: Option<String>,
}

impl TranscriptHooks {
    fn client(&self, call: &Call) -> String {
        self.client.clone().unwrap_or_else(|| call.session.to_string())
    }
}

impl Hooks for TranscriptHooks {
    fn before_call(&self, call: &Call) {
        self.transcript.sent(&self.client(call), &call.server, call.sequence);
    }

    fn after_reply(&self, call: &Call) {
        self.transcript.received(&self.client(call), &call.server, call.sequence);
    }

    fn duplicate(&self, call: &Call) {
        if self.verbose {
            let Call { server, sequence, .. } = call;
            Output::note(&format!("duplicate reply from {server} to request {sequence} discarded"));
        }
    }
}

#[derive(Debug, Subcommand)]
enum Action {
    #[command(flatten)]
    Single(Single),
    /// Print events, such as changes of a counter, as they happen
    #[command(after_help = "Examples:\n  quorate client watch hits --from 42\n  \
                      quorate client watch --service register --prefix services/\n  quorate client watch --members")]
    Watch(watch::WatchArgs),
    /// Type commands interactively, with history and completion
    #[command(after_help = "Example:\n  quorate client console")]
    Console,
    /// Set a register repeatedly, to a text with a count
    #[command(after_help = "Example:\n  quorate client loop --every 1s --text hello_world\n\n\
                      The loop ends when a command fails. During an outage, it waits for up to --timeout.")]
    Loop(repeat::LoopArgs),
}

impl Action {
    fn uses(&self) -> Uses {
        match self {
            Self::Single(single) => single.uses(),
            Self::Watch(_) => Uses { counter: true, ..Uses::default() },
            Self::Console => Uses { counter: true, read: true, fence: true },
            Self::Loop(_) => Uses { fence: true, ..Uses::default() },
        }
    }

    fn changes(&self) -> bool {
        match self {
            Self::Single(single) => single.changes(),
            Self::Watch(_) => false,
            Self::Console | Self::Loop(_) => true,
        }
    }
}

pub(crate) fn run(mut arguments: ClientArgs, config: &Config) -> Result<Exit, CliError> {
    arguments.common.check(arguments.action.uses())?;
    arguments.delivery.check(arguments.action.changes())?;
    if arguments.delivery.to.is_some() && arguments.fanout == Some(Fanout::All) {
        return Err(CliError::usage(
            "--to names one server, and --fanout all uses all; leave out one of them",
        ));
    }
    match &mut arguments.action {
        Action::Single(Single::Register(register)) => register.complete(register::read_stdin)?,
        Action::Single(Single::Transaction(transaction)) => transaction.complete()?,
        Action::Single(single) => arguments.common.name_counter(single.counter())?,
        Action::Watch(events) => events.check(arguments.common.counter.as_deref())?,
        Action::Console | Action::Loop(_) => {}
    }
    let topic = arguments.common.counter.clone();
    let mut connection = arguments.connect.resolve(config)?;
    connection.fences.yield_to_flag();
    let defaults = Defaults::resolve(arguments.common, config)?;
    let session = session_mode(arguments.session, config)?;
    let fanout = config.pick("fanout", arguments.fanout, fanout)?.unwrap_or_default();
    if fanout == Fanout::All && session == SessionMode::Off {
        return Err(CliError::usage(
            "--fanout all requires a session; without one, each server would apply the command",
        ));
    }
    let hooks = TranscriptHooks {
        transcript: config.transcript(arguments.transcript)?,
        verbose: arguments.verbose,
        client: match &session {
            SessionMode::Named(name) => Some(name.clone()),
            SessionMode::Anonymous | SessionMode::Off => None,
        },
    };
    let client = connection.builder().session(session).hooks(hooks).build()?;
    let client = if fanout == Fanout::All { client.group(Group::First) } else { client };
    let client = arguments.delivery.resolve(config)?.apply(&client);
    crate::cli::log_to_stderr("warn")?;
    if matches!(arguments.action, Action::Console) {
        return console::run(&background_runtime()?, &client, &defaults, &connection);
    }
    runtime()?.block_on(async {
        let result = match arguments.action {
            Action::Single(single) => print_single(&client, &single, &defaults, connection.json).await,
            Action::Watch(events) => watch::run(&client, &events, topic.as_deref(), &connection).await,
            Action::Loop(every) => {
                repeat::run(&defaults.fenced(&client), &every, &defaults, connection.output()).await
            }
            Action::Console => Ok(Exit::Done),
        };
        close(&client).await;
        result
    })
}
