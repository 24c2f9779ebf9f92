//! `quorate client console`: runs the commands of `quorate client` interactively, with history and
//! completion.

use std::collections::VecDeque;
use std::io::{self, BufRead, IsTerminal as _};
use std::net::Ipv6Addr;

use clap::{CommandFactory, FromArgMatches as _, Parser, Subcommand};
use quorate_client::{Background, Client};
use quorate_text::Reader;
use rustyline::completion::{Completer, Pair};
use rustyline::error::ReadlineError;
use rustyline::hint::HistoryHinter;
use rustyline::history::FileHistory;
use rustyline::{
    CompletionType, Config, Context, Editor, ExternalPrinter as _, Helper, Highlighter, Hinter, Validator,
};
use tokio::task::block_in_place;

use super::counter::{Single, print_single};
use crate::cli::args::tips;
use crate::cli::connection::common::{CommonFlags, Defaults, Uses};
use crate::cli::connection::connect::{Connection, close};
use crate::cli::connection::delivery::DeliveryFlags;
use crate::cli::services::members;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::cli::text::{status, words};
use crate::config;
use quorate_agent::process::runtime::Runtime;

const WELCOME: &str = "quorate console: `help` lists the commands, Tab completes, Ctrl-D exits.";
/// Maximum number of lines in the history file.
const HISTORY_MAX: usize = 1_000;
/// Maximum length of a line of a script. It has room for two texts of a register, with escapes.
const MAX_LINE_BYTES: usize = 2 << 20;

/// A line of input: a command with its flags.
#[derive(Debug, Parser)]
#[command(no_binary_name = true, name = "", disable_help_flag = true, about = "Commands of the console")]
#[command(override_usage = "<COMMAND> [OPTIONS]")]
struct Line {
    #[command(flatten)]
    common: CommonFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
    #[command(subcommand)]
    action: LineAction,
}

#[derive(Debug, Subcommand)]
enum LineAction {
    #[command(flatten)]
    Single(Single),
    /// Show the servers, their roles and their progress
    Status,
    /// Print each server that joins or leaves, while you type other commands
    Sub {
        /// Host of a GFD, a manager or a server to ask [default: the console's servers]
        #[arg(requires = "port")]
        host: Option<String>,
        /// Its port
        #[arg(value_parser = config::whole(1..=u16::MAX))]
        port: Option<u16>,
    },
    /// Stop printing the servers that join or leave
    Unsub,
    /// Leave the console
    #[command(alias = "exit")]
    Quit,
}

/// What the lines of a console share.
struct Console<'a> {
    editor: Editor<Assistant, FileHistory>,
    client: &'a Client,
    defaults: &'a Defaults,
    connection: &'a Connection,
    /// The task of `sub`.
    subscription: Option<Background>,
}

pub(crate) fn run(
    runtime: &Runtime,
    client: &Client,
    defaults: &Defaults,
    connection: &Connection,
) -> Result<Exit, CliError> {
    let settings = Config::builder().completion_type(CompletionType::List).max_history_size(HISTORY_MAX);
    let mut editor = settings
        .map(|settings| settings.auto_add_history(true).build())
        .and_then(Editor::<Assistant, FileHistory>::with_config)
        .map_err(|error| CliError::failed(format!("cannot start the console: {error}")))?;
    editor.set_helper(Some(Assistant { completer: Words::new(), hinter: HistoryHinter::new() }));
    let history = config::history_file();
    if let Some(file) = &history {
        // The file does not exist before the first use.
        let _ = editor.load_history(file);
    }
    if io::stdin().is_terminal() {
        Output::note(WELCOME);
    }
    let mut console = Console { editor, client, defaults, connection, subscription: None };
    let result = read_lines(&mut console, runtime);
    console.subscription = None;
    runtime.block_on(close(client));
    if let Some(file) = &history
        && let Err(error) = console.editor.append_history(file)
    {
        Output::note(&format!("cannot write the history to {}: {error}", file.display()));
    }
    result
}

fn read_lines(console: &mut Console<'_>, runtime: &Runtime) -> Result<Exit, CliError> {
    let script = !io::stdin().is_terminal();
    // If the input comes from a script, the exit code is that of the first line that fails.
    let mut ended = Exit::Done;
    // A terminal with bracketed paste sends several pasted lines as one.
    let mut waiting: VecDeque<String> = VecDeque::new();
    let mut stdin = script.then(|| Reader::new(io::stdin().lock()));
    for number in 1_u64.. {
        let line = match (waiting.pop_front(), &mut stdin) {
            (Some(line), _) => line,
            (None, Some(stdin)) => match read_script(stdin) {
                Ok(Some(line)) => {
                    let _ = console.editor.add_history_entry(&line);
                    line
                }
                Ok(None) => break,
                Err(cause) => {
                    let exit = if ended == Exit::Done { Exit::Failed } else { ended };
                    return Err(CliError::new(
                        exit,
                        format!("cannot read line {number}: {cause}; the remaining lines were not run"),
                    ));
                }
            },
            (None, None) => match console.editor.readline("quorate> ") {
                Ok(lines) => {
                    waiting = lines.split(['\n', '\r']).map(str::to_owned).collect();
                    waiting.pop_front().unwrap_or_default()
                }
                // Ctrl-C discards the line, but does not exit.
                Err(ReadlineError::Interrupted) => continue,
                Err(ReadlineError::Eof) => break,
                Err(error) => return Err(CliError::failed(format!("cannot read the next line: {error}"))),
            },
        };
        let error = match carry_out(console, &line, runtime) {
            Ok(Next::Line) => continue,
            Ok(Next::End) => break,
            Err(error) => error,
        };
        if !script {
            Output::note(&error.message);
            continue;
        }
        Output::note(&format!("line {number}, `{}`: {}", line.trim(), error.message));
        if ended == Exit::Done {
            ended = error.exit;
        }
        if error.no_server {
            // The remaining lines would fail in the same way, each after the whole timeout.
            Output::note("the remaining lines were not run");
            break;
        }
    }
    Ok(ended)
}

fn read_script(stdin: &mut Reader<impl BufRead>) -> Result<Option<String>, String> {
    match stdin.line(MAX_LINE_BYTES).map_err(|error| error.to_string())? {
        None => Ok(None),
        Some(quorate_text::Line::Text(line)) => Ok(Some(line)),
        Some(quorate_text::Line::TooLong(bytes)) => {
            Err(format!("it has {bytes} bytes, and the limit is {MAX_LINE_BYTES}"))
        }
    }
}

fn grammar() -> clap::Command {
    crate::cli::args::flags::hide_in_client(Line::command())
}

fn parse(words: Vec<String>) -> Result<Line, clap::Error> {
    let mut grammar = grammar();
    let matches =
        grammar.try_get_matches_from_mut(&words).map_err(|error| tips::improve_unknown(error, &words))?;
    crate::cli::args::flags::check_repeated(&grammar, &matches, &words)?;
    Line::from_arg_matches(&matches)
}

/// Whether the console continues after a line.
enum Next {
    Line,
    End,
}

fn carry_out(console: &mut Console<'_>, line: &str, runtime: &Runtime) -> Result<Next, CliError> {
    let words = words::split(line).map_err(CliError::usage)?;
    if words.is_empty() {
        return Ok(Next::Line);
    }
    match parse(words) {
        Ok(Line { action: LineAction::Quit, .. }) => return Ok(Next::End),
        Ok(line) => drop(runtime.block_on(interruptible(console, line))?),
        // clap returns both errors and help texts as errors.
        Err(error) if error.use_stderr() => {
            return Err(CliError::usage(error.render().to_string().trim_end()));
        }
        Err(help) => Output::note(help.render().to_string().trim_end()),
    }
    Ok(Next::Line)
}

/// Runs a command until it ends or the user presses Ctrl-C, which does not exit the console.
async fn interruptible(console: &mut Console<'_>, line: Line) -> Result<Exit, CliError> {
    tokio::select! {
        // The handler must be registered before the command is sent.
        biased;
        _ = tokio::signal::ctrl_c() => {
            Err(CliError::new(Exit::Unknown, "interrupted; if this was a change, its outcome is unknown"))
        }
        done = perform(console, line) => done,
    }
}

async fn perform(console: &mut Console<'_>, mut line: Line) -> Result<Exit, CliError> {
    let (uses, changes) = match &line.action {
        LineAction::Single(single) => (single.uses(), single.changes()),
        _ => (Uses::default(), false),
    };
    line.common.check(uses)?;
    line.delivery.check(changes)?;
    let (client, defaults, connection) =
        (&line.delivery.apply(console.client), console.defaults, console.connection);
    match line.action {
        LineAction::Single(mut single) => {
            let no_stdin = |word: &str| {
                CliError::usage(format!("{word} is not for the console, which reads its commands from stdin"))
            };
            match &mut single {
                Single::Register(register) => register.complete(|| Err(no_stdin("--stdin")))?,
                Single::Transaction(transaction) if transaction.reads_stdin() => return Err(no_stdin("`-`")),
                Single::Transaction(transaction) => transaction.complete()?,
                _ => {}
            }
            line.common.name_counter(single.counter())?;
            print_single(client, &single, &defaults.with(line.common)?, connection.json).await
        }
        LineAction::Status => {
            let reply = client.detailed_cluster().await?;
            Output::line(&status::render(&reply, None))?;
            Ok(Exit::Done)
        }
        LineAction::Sub { host: Some(host), port: Some(port) } => {
            let is_ipv6 = host.parse::<Ipv6Addr>().is_ok();
            let address = if is_ipv6 { format!("[{host}]:{port}") } else { format!("{host}:{port}") };
            let mut builder = connection.moved_to(&address)?.builder();
            if let Some(id) = client.cluster_id() {
                builder = builder.cluster(id);
            }
            // The console's own servers may be up.
            let subscribed = subscribe(console, &builder.build()?).await;
            subscribed.map_err(|error| CliError { no_server: false, ..error })
        }
        LineAction::Sub { .. } => subscribe(console, client).await,
        LineAction::Unsub => {
            if console.subscription.take().is_none() {
                Output::note("there is no subscription; `sub` starts one");
            }
            Ok(Exit::Done)
        }
        LineAction::Quit => Ok(Exit::Done),
    }
}

/// Starts a task that prints the servers that join or leave. It replaces an earlier one.
async fn subscribe(console: &mut Console<'_>, client: &Client) -> Result<Exit, CliError> {
    let watch = members::begin(client).await?;
    // This prints above the line that the user is typing. It exists only for a terminal.
    let mut above = console.editor.create_external_printer().ok();
    let print = move |line: &str| match &mut above {
        // This waits while the editor has not taken the previous line.
        Some(above) => {
            block_in_place(|| above.print(format!("{line}\n"))).map(|()| true).map_err(io::Error::other)
        }
        None => Output::is_wanted(line),
    };
    let json = console.connection.json;
    console.subscription = Some(client.in_background(async move {
        if let Err(error) = members::follow(watch, u64::MAX, json, print).await {
            Output::note(&format!("the subscription has ended: {}", error.message));
        }
    }));
    Ok(Exit::Done)
}

/// Completion and hints while the user types.
#[derive(Helper, Highlighter, Hinter, Validator)]
struct Assistant {
    completer: Words,
    #[rustyline(Hinter)]
    hinter: HistoryHinter,
}

impl Completer for Assistant {
    type Candidate = Pair;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<Pair>)> {
        let (start, words) = self.completer.complete(line.get(..at).unwrap_or(line));
        let pairs = words.into_iter().map(|word| Pair { display: word.clone(), replacement: word }).collect();
        Ok((start, pairs))
    }
}

/// Completes words from the definition of the commands.
struct Words {
    grammar: clap::Command,
}

impl Words {
    fn new() -> Self {
        let mut grammar = grammar();
        grammar.build();
        Self { grammar }
    }

    /// Returns the position of the last word, and its possible completions.
    fn complete(&self, typed: &str) -> (usize, Vec<String>) {
        let start = typed.rfind(char::is_whitespace).map_or(0, |at| at + 1);
        let (before, last) = typed.split_at(start);
        let mut command = &self.grammar;
        for word in before.split_whitespace() {
            command = command.find_subcommand(word).unwrap_or(command);
        }
        let flags = command
            .get_arguments()
            .filter(|argument| !argument.is_hide_set())
            .filter_map(|argument| argument.get_long())
            .map(|long| format!("--{long}"));
        let mut words: Vec<String> =
            command.get_subcommands().map(|command| command.get_name().to_owned()).collect();
        if last.starts_with('-') {
            words.extend(flags);
        }
        words.retain(|word| word.starts_with(last));
        words.sort();
        (start, words)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn completes_commands_and_flags() {
        let words = Words::new();
        assert_eq!(words.complete("de"), (0, vec!["delete".to_owned()]));
        assert_eq!(words.complete("uns"), (0, vec!["unsub".to_owned()]));
        assert_eq!(words.complete("register ap"), (9, vec!["append".to_owned()]));
        assert_eq!(words.complete("get --co"), (4, vec!["--counter".to_owned()]));
        assert!(words.complete("").1.contains(&"status".to_owned()));
    }

    #[test]
    fn parses_a_line_like_a_command_line() {
        let line = Line::try_parse_from(["add", "-5", "--counter", "hits"]).unwrap();
        assert!(matches!(line.action, LineAction::Single(Single::Add(add)) if add.operands.numbers == [-5]));
        assert!(matches!(Line::try_parse_from(["exit"]).unwrap().action, LineAction::Quit));
        for (line, is_valid) in [("sub", true), ("sub h 8101", true), ("sub h", false), ("sub h 0", false)] {
            assert_eq!(Line::try_parse_from(line.split(' ')).is_ok(), is_valid, "{line}");
        }
        assert!(Line::try_parse_from(["ad", "5"]).unwrap_err().to_string().contains("add"));
        let help = Line::try_parse_from(["help"]).unwrap_err().to_string();
        assert!(help.contains("register") && help.contains("status"), "{help}");
    }
}
