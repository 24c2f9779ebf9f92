//! `quorate chat`: a chat in the terminal, or for scripts.

mod cursor;
mod device;
mod events;
mod input;
mod printer;
mod words;

use std::io::IsTerminal as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_client::{Chat, ChatLine, Error, Failure};
use quorate_machine::TTL_BOUNDS;
use quorate_storage::task;
use regex::RegexBuilder;
use serde_json::json;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use self::device::{Device, taken_over};
use self::events::EventPrinter;
use self::input::{Input, Terminal};
use self::printer::{Printer, plain};
use self::words::{Command, HELP};
use crate::cli::connection::connect::{ConnectFlags, background_runtime};
use crate::cli::connection::delivery::DeliveryFlags;
use crate::cli::text::lines::{Lines, Typed};
use crate::cli::text::output::{CliError, Exit, Output};
use crate::cli::text::terminal::cell;
use crate::config::{self, Config};
use quorate_agent::process::signals::Signals;
use quorate_services::chat::{DEFAULT_DEVICE, MAX_TEXT_BYTES};

/// Default time after which the cluster logs a killed client out.
const SESSION_TTL: Duration = Duration::from_secs(10);
/// Interval at which the client checks whether to report shown and read messages to the cluster.
const MARK: Duration = Duration::from_secs(1);
/// Timeout of each request to the cluster at exit.
const LEAVE: Duration = Duration::from_secs(2);
/// How long the client waits at exit for a line that the reading thread has not passed on yet.
const UNSENT: Duration = Duration::from_millis(500);
/// Maximum size of a compiled search pattern, in bytes.
const PATTERN_MAX: usize = 1 << 20;
/// Default number of messages of `/history`.
const HISTORY: u32 = 20;
/// The next step if the outcome of a line is unknown.
const HOW_TO_CHECK: &str = "/history and /list show whether it was applied";

const EXAMPLE: &str = "\
Examples:
  quorate chat --name ada
  quorate chat --name ada --device phone
  echo 'hello, all' | quorate chat --name bot

Each line that you type goes to everyone, and `>> bob: text` only to bob. /help lists the commands.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct ChatArgs {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
    /// Account to log in to; a new name creates an account (required)
    #[arg(long, value_parser = config::name)]
    name: Option<String>,
    /// Device of the account. Each device shows every message once [default: default]
    #[arg(long, value_parser = config::name)]
    device: Option<String>,
    /// Disconnect the chat that is logged in on this device, and replace it. Not needed after a crash
    #[arg(long)]
    takeover: bool,
    /// Time after which a killed client is logged out, clamped to 1s to 24h [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = session_ttl)]
    session_ttl: Option<Duration>,
    /// Allow /delete to delete any account
    #[arg(long)]
    admin: bool,
    /// File that records the last message shown on this device [default: a file under ~/.local/state/quorate]
    #[arg(long, value_name = "FILE")]
    cursor: Option<PathBuf>,
}

/// Parses a TTL, and clamps it as servers do.
fn session_ttl(text: &str) -> Result<Duration, String> {
    let (least, most) = TTL_BOUNDS;
    Ok(config::timeout(text)?.clamp(Duration::from_millis(least), Duration::from_millis(most)))
}

pub(crate) fn run(arguments: ChatArgs, config: &Config) -> Result<Exit, CliError> {
    let connection = arguments.connect.resolve(config)?;
    let delivery = arguments.delivery.resolve(config)?;
    let name: String = config.require("name", arguments.name, config::parsed)?;
    let device = arguments.device.unwrap_or_else(|| DEFAULT_DEVICE.to_owned());
    let ttl = arguments.session_ttl.unwrap_or(SESSION_TTL);
    let builder = connection.builder().session_ttl(ttl);
    crate::cli::log_to_stderr("warn")?;
    let ChatArgs { takeover, admin, cursor, .. } = arguments;
    let settings = Settings { name, device, takeover, cursor, ttl, admin, json: connection.json };
    background_runtime()?.block_on(async {
        // The handlers come first. Without them, a signal would kill a client that has logged in,
        // read lines or changed the terminal's settings.
        let mut signals = Signals::listen()?;
        let interrupted = || CliError::failed("interrupted during the login; no message was sent");
        let device = tokio::select! {
            device = Device::lock(builder, &delivery, &settings) => device?,
            _ = signals.next() => return Err(interrupted()),
        };
        let client = device.client.clone();
        let ended = tokio::select! {
            begun = Session::begin(device, settings) => match begun {
                Ok((session, lines, events)) => session.run(lines, events, &mut signals).await,
                Err(error) => Err(error),
            },
            _ = signals.next() => Err(interrupted()),
        };
        let _ = client.with_timeout(LEAVE).close().await;
        ended
    })
}

struct Settings {
    name: String,
    device: String,
    takeover: bool,
    cursor: Option<PathBuf>,
    ttl: Duration,
    admin: bool,
    json: bool,
}

/// A client that is logged in to the chat.
struct Session {
    chat: Chat,
    settings: Settings,
    printer: Printer,
    /// The user has read the messages up to this number.
    read: u64,
    /// The positions that the client last sent to the cluster, and when.
    marked: ((u64, u64), Instant),
    terminal: Terminal,
    /// The line that is being executed.
    under_way: Option<String>,
    /// Whether the user is deleting the own account.
    deletes_own: bool,
    ended: Exit,
}

/// How the chat ended.
enum End {
    /// At the end of the input, or by `/logout`.
    Left,
    /// By an error.
    Cut(String),
    /// By a signal.
    Signal,
}

impl Session {
    async fn begin(device: Device, settings: Settings) -> Result<(Self, Lines, EventPrinter), CliError> {
        let terminal = Terminal::keep();
        let input = Input::open()?;
        // The login comes last, so that a client that cannot start does not block the device.
        let (chat, login, cursor) = device.log_in(&settings).await?;
        let (after, repeated) = cursor.resume(login.delivered);
        let what = if login.created { "new account" } else { "logged in" };
        // The count may include private messages between others.
        let since = match login.newest.saturating_sub(after) {
            0 => "no new messages".to_owned(),
            waiting => format!("up to {waiting} new messages"),
        };
        Output::note(&format!("{}: {what}; {since}. /help lists the commands", settings.name));
        if login.dropped > 0 {
            Output::note(&format!("up to {} older messages were deleted before you saw them", login.dropped));
        }
        let (lines, above) = input.read_lines();
        let printer = Printer::start(above, cursor, after, settings.json);
        let events = EventPrinter { chat: chat.clone(), printer: printer.clone(), after, repeated };
        let marked = ((0, 0), Instant::now());
        let session = Self {
            chat,
            settings,
            printer,
            read: 0,
            marked,
            terminal,
            under_way: None,
            deletes_own: false,
            ended: Exit::Done,
        };
        Ok((session, lines, events))
    }

    async fn run(
        mut self,
        mut lines: Lines,
        events: EventPrinter,
        signals: &mut Signals,
    ) -> Result<Exit, CliError> {
        let printer = self.printer.clone();
        let failed = printer.clone();
        let showing = task::spawn_vital("watching the chat", events.run(), move |cause| failed.end(cause));
        let talking = async {
            self.talk(&mut lines).await;
            self.show_the_rest().await;
        };
        let end = tokio::select! {
            // An error counts, even if the input has ended at the same time.
            biased;
            why = printer.over() => End::Cut(why),
            _ = signals.next() => End::Signal,
            () = talking => End::Left,
        };
        showing.abort();
        self.printer.finish().await;
        if std::io::stdin().is_terminal() {
            // No new prompt may appear after the settings are restored.
            lines.close();
        }
        self.terminal.restore();
        match end {
            End::Left => {}
            End::Cut(_) if self.deletes_own => {}
            End::Cut(why) => {
                self.cut_short(&mut lines).await;
                let exit = if self.ended == Exit::Unknown { Exit::Unknown } else { Exit::Failed };
                return Err(CliError::new(exit, why));
            }
            End::Signal => self.cut_short(&mut lines).await,
        }
        let leaving = async {
            let chat = self.chat.with_timeout(LEAVE);
            let _ = chat.mark(self.printer.shown(), self.read).await;
            match chat.logout().await {
                Err(error) if !error.is_refusal("not_logged_in") && taken_over(&error).is_none() => {
                    Output::note(&format!("logout failed: {error}"));
                }
                _ => {}
            }
        };
        tokio::select! {
            () = leaving => {}
            _ = signals.next() => {}
        }
        Ok(self.ended)
    }

    /// Reports the lines of a script that were not executed, or may not have been.
    async fn cut_short(&mut self, lines: &mut Lines) {
        if let Some(line) = self.under_way.take() {
            self.note_end(Exit::Unknown);
            Output::note(&format!(
                "`{}`: outcome unknown, because the chat ended; {HOW_TO_CHECK}",
                line.trim()
            ));
        }
        if let Ok(Some(_)) = timeout(UNSENT, lines.recv()).await {
            self.note_end(Exit::Failed);
            Output::note("the chat ended; the remaining input was not sent");
        }
    }

    /// Executes the input line by line, until it ends.
    async fn talk(&mut self, lines: &mut Lines) {
        let mut marks = interval(MARK);
        marks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            tokio::select! {
                line = lines.recv() => match line {
                    None => return,
                    Some(Typed::Broken(error)) => {
                        self.printer.note(format!("cannot read the input: {error}")).await;
                        return self.note_end(Exit::Failed);
                    }
                    Some(Typed::TooLong(bytes)) => {
                        self.printer.note(too_long(bytes)).await;
                        self.note_end(Exit::Failed);
                    }
                    Some(Typed::Line(line)) => {
                        // A user who types has read the messages on the screen.
                        self.read = self.printer.shown();
                        self.under_way = Some(line.clone());
                        let goes_on = self.carry_out(&line).await;
                        self.under_way = None;
                        if !goes_on {
                            return;
                        }
                    }
                },
                _ = marks.tick() => self.mark().await,
            }
        }
    }

    /// Waits until all messages up to now are shown, also those of this client. The input from a
    /// pipe may end earlier.
    async fn show_the_rest(&self) {
        // If no server answers, the messages appear after the next login.
        if let Ok(last) = self.chat.with_timeout(LEAVE).history(None, 1).await
            && let Some(last) = last.last()
        {
            self.printer.until_shown(last.message.number).await;
        }
    }

    /// Reports to the cluster which messages were shown and read. Repeats this even without news:
    /// if the session expired during an outage, the client then notices it and logs in again.
    async fn mark(&mut self) {
        let now = (self.printer.shown(), self.read);
        let (marked, at) = self.marked;
        if now == marked && at.elapsed() < self.settings.ttl / 2 {
            return;
        }
        match self.chat.mark(now.0, now.1).await {
            Ok(()) => self.marked = (now, Instant::now()),
            Err(error) if error.refused().is_some_and(|refused| refused.is_by_service()) => {
                self.printer.end(taken_over(&error).unwrap_or_else(|| format!("logged out: {error}")));
            }
            // The next report includes the same messages.
            Err(_) => {}
        }
    }

    /// Executes a line. Returns false if it ends the chat.
    async fn carry_out(&mut self, line: &str) -> bool {
        let result = match Command::parse(line) {
            Ok(Command::Nothing) => Ok(()),
            Ok(Command::Say { to, text }) => self.say(to, text).await,
            Ok(Command::List(pattern)) => self.list(pattern).await,
            Ok(Command::History { with, limit }) => self.history(with, limit.unwrap_or(HISTORY)).await,
            Ok(Command::Delete(name)) => {
                self.deletes_own = name == self.settings.name;
                match self.chat.delete(name, self.settings.admin).await {
                    Ok(()) => {
                        self.printer.note(format!("deleted the account {}", cell(name))).await;
                        if self.deletes_own {
                            return false;
                        }
                        Ok(())
                    }
                    Err(error) => Err(CommandError::Request(error)),
                }
            }
            Ok(Command::Forget(device)) => self.chat.forget(device).await.map_err(CommandError::Request),
            Ok(Command::Help) => {
                self.printer.print(HELP.to_owned()).await;
                Ok(())
            }
            Ok(Command::Logout) => return false,
            Err(mistake) => Err(CommandError::Usage(mistake)),
        };
        match result {
            Ok(()) => {}
            Err(CommandError::Usage(text)) => {
                self.printer.note(text).await;
                self.note_end(Exit::Failed);
            }
            Err(CommandError::Request(error)) => {
                self.note_end(if error.is_unknown() { Exit::Unknown } else { Exit::Failed });
                if let Some(why) = taken_over(&error) {
                    self.printer.note(format!("`{}`: not sent", line.trim())).await;
                    self.printer.end(why);
                    return false;
                }
                let error = match error {
                    Error::Unknown(failure) => {
                        Error::Unknown(Box::new(Failure { next: HOW_TO_CHECK, ..*failure }))
                    }
                    error => error,
                };
                self.printer.note(format!("`{}`: {error}", line.trim())).await;
            }
        }
        true
    }

    async fn say(&self, to: Option<&str>, text: &str) -> Result<(), CommandError> {
        if text.len() > MAX_TEXT_BYTES {
            return Err(CommandError::Usage(too_long(text.len())));
        }
        self.chat.say(to, text).await?;
        Ok(())
    }

    async fn list(&self, pattern: Option<&str>) -> Result<(), CommandError> {
        let compile = |pattern: &str| RegexBuilder::new(pattern).size_limit(PATTERN_MAX).build();
        let pattern = pattern.unwrap_or_default();
        // Checks the pattern alone first, because an extra parenthesis would close the group.
        let anchored = compile(pattern).and_then(|_| compile(&format!("^(?:{pattern})")));
        let pattern = anchored.map_err(|error| {
            CommandError::Usage(format!("/list needs a valid regular expression: {error}"))
        })?;
        for account in self.chat.accounts().await? {
            if pattern.is_match(&account.name) {
                let line = match self.settings.json {
                    true => json!({ "account": account }).to_string(),
                    false => format!("{}{}", account.name, if account.online { " (online)" } else { "" }),
                };
                self.printer.print(line).await;
            }
        }
        Ok(())
    }

    async fn history(&self, with: Option<&str>, limit: u32) -> Result<(), CommandError> {
        let lines = self.chat.history(with, limit as usize).await?;
        if lines.is_empty() {
            let whose = with.map_or_else(String::new, |name| format!(" from or to {}", cell(name)));
            self.printer.note(format!("there are no messages{whose}")).await;
        }
        for line in lines {
            let text = match self.settings.json {
                true => json!({ "history": line }).to_string(),
                false => {
                    let ChatLine { message, delivered, read, of } = &line;
                    format!("{}  (delivered to {delivered} of {of}, read by {read})", plain(message))
                }
            };
            self.printer.print(text).await;
        }
        Ok(())
    }

    /// Sets the exit code for a script. An interactive chat ends with 0, because the user has seen
    /// the errors.
    fn note_end(&mut self, exit: Exit) {
        if !std::io::stdin().is_terminal() && self.ended != Exit::Unknown {
            self.ended = exit;
        }
    }
}

fn too_long(bytes: usize) -> String {
    format!("not sent: the text has {bytes} bytes, and a message at most {MAX_TEXT_BYTES}; send it in parts")
}

/// The reason why a line failed.
enum CommandError {
    /// The line is invalid.
    Usage(String),
    /// The cluster did not execute it, or may not have.
    Request(Error),
}

impl From<Error> for CommandError {
    fn from(error: Error) -> Self {
        Self::Request(error)
    }
}
