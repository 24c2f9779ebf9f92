//! Output on stdout and stderr, and the errors of commands with their exit codes.

use std::fmt::Display;
use std::io::{self, ErrorKind, Write};

use quorate_backup::{BackupError, LineageError};
use quorate_client::internals::finds_nobody;
use quorate_client::{BuildError, Error};
use quorate_machine::secrets;
use quorate_ports::outlet;
use quorate_server::restore::RestoreError;
use rustix::fs::{FileType, Mode, fchmod, fstat};
use rustix::process::getegid;

use super::terminal;
use crate::config::ConfigError;
pub(crate) use crate::exit::Exit;
use crate::server::ServerError;

/// The error of a command, with its exit code.
#[derive(Debug)]
pub(crate) struct CliError {
    pub(crate) exit: Exit,
    pub(crate) message: String,
    /// Whether no server was found, so that other commands would fail, too.
    pub(crate) no_server: bool,
    /// Whether no server has sent a reply, and the request has had no effect.
    pub(crate) unanswered: bool,
    /// Whether the node on this machine has not joined a cluster yet.
    pub(crate) unjoined: bool,
    /// The client library's advice, which is a part of `message`.
    pub(crate) advice: Option<Advice>,
}

/// What the client library advises after a request has failed on all servers.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Advice {
    pub(crate) text: &'static str,
    /// Whether it is to start the servers.
    pub(crate) is_to_start: bool,
}

impl CliError {
    pub(crate) fn new(exit: Exit, cause: impl Display) -> Self {
        Self {
            exit,
            message: cause.to_string(),
            no_server: false,
            unanswered: false,
            unjoined: false,
            advice: None,
        }
    }

    pub(crate) fn failed(cause: impl Display) -> Self {
        Self::new(Exit::Failed, cause)
    }

    /// The command succeeded, but its result could not be printed. The exit code is 3, so that
    /// scripts do not repeat the command.
    pub(crate) fn unseen(error: &io::Error) -> Self {
        Self::new(
            Exit::Unknown,
            format!("the command was applied, but its result cannot be written to stdout: {error}"),
        )
    }

    pub(crate) fn usage(cause: impl Display) -> Self {
        Self::new(Exit::Usage, cause)
    }
}

impl From<Error> for CliError {
    fn from(error: Error) -> Self {
        let exit = if error.is_unknown() { Exit::Unknown } else { Exit::Failed };
        let unanswered = matches!(&error, Error::NotApplied(failure) if failure.code.is_none());
        let advice = match &error {
            Error::NotApplied(failure) | Error::Unknown(failure) => {
                Some(Advice { text: failure.next, is_to_start: finds_nobody(failure) })
            }
            Error::Refused(_) => None,
        };
        Self { no_server: error.finds_no_server(), unanswered, advice, ..Self::new(exit, &error) }
    }
}

impl From<ConfigError> for CliError {
    fn from(error: ConfigError) -> Self {
        Self::usage(error)
    }
}

impl From<ServerError> for CliError {
    fn from(error: ServerError) -> Self {
        Self::new(error.exit(), &error)
    }
}

impl From<BackupError> for CliError {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Invalid => Self::usage(error),
            BackupError::Lineage { cause: LineageError::Rivals(_), .. } => Self::failed(format!(
                "{error}. Or name one backup from `quorate backup list`; with `--at end`, a restore or an export also \
                 replays its archive"
            )),
            _ => Self::failed(error),
        }
    }
}

impl From<RestoreError> for CliError {
    fn from(error: RestoreError) -> Self {
        match error {
            RestoreError::Backup(error) => error.into(),
            error => Self::failed(error),
        }
    }
}

impl From<BuildError> for CliError {
    fn from(error: BuildError) -> Self {
        Self::usage(error)
    }
}

impl From<io::Error> for CliError {
    fn from(error: io::Error) -> Self {
        Self::failed(format!("cannot write to stdout: {error}"))
    }
}

/// The result of a command: the value for people, and the JSON body for programs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Printed {
    pub(crate) value: String,
    pub(crate) body: String,
    /// A note for the user, printed on stderr after the value.
    pub(crate) note: Option<String>,
}

impl Printed {
    /// A result that no server has sent as such. `--json` prints `body`.
    pub(crate) fn local(value: String, body: &impl serde::Serialize) -> Self {
        Self::new(value, serde_json::to_string(body).unwrap_or_default())
    }

    pub(crate) fn new(value: String, body: String) -> Self {
        Self { value, body, note: None }
    }
}

/// Prints results and messages.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Output {
    json: bool,
}

impl Output {
    pub(crate) fn new(json: bool) -> Self {
        Self { json }
    }

    /// If stdout is a file, takes it away from other users. Call this before a secret is made, so that a
    /// failure loses nothing.
    pub(crate) fn make_private() -> Result<(), CliError> {
        let file = fstat(io::stdout()).map_err(io::Error::from)?;
        let mode = Mode::from_raw_mode(file.st_mode);
        let is_public = mode.intersects(Mode::RWXO);
        // An operator has given such a file to the group of the program that reads it.
        let has_chosen_group = file.st_gid != getegid().as_raw();
        let is_shared = is_public || (mode.intersects(Mode::RWXG) && !has_chosen_group);
        if !FileType::from_raw_mode(file.st_mode).is_file() || !is_shared {
            return Ok(());
        }
        fchmod(io::stdout(), mode & Mode::RWXU).map_err(|error| {
            CliError::failed(format!(
                "other users can read the file on stdout, and its mode cannot be changed: {error}. Nothing was \
                 done. Run `chmod 600` on the file as its owner, and repeat the command. Or write to a pipe"
            ))
        })
    }

    /// Prints a reply. Returns false if the reader of stdout has closed the pipe.
    pub(crate) fn reply(self, printed: &Printed) -> io::Result<bool> {
        let wanted = Self::is_wanted(if self.json { &printed.body } else { &printed.value })?;
        if let Some(note) = &printed.note {
            Self::note(note);
        }
        Ok(wanted)
    }

    /// With `--json`, prints `body` on stdout. Otherwise prints nothing, because the caller reports
    /// it as text.
    pub(crate) fn body(self, body: &str) -> io::Result<()> {
        if self.json { Self::line(body) } else { Ok(()) }
    }

    /// With `--json`, prints the body of a refusal on stdout.
    pub(crate) fn refusal(self, error: &Error) -> io::Result<()> {
        match error.refused() {
            Some(refused) if self.json && !refused.problem.is_null() => {
                Self::line(&refused.problem.to_string())
            }
            _ => Ok(()),
        }
    }

    /// Prints one line on stdout.
    pub(crate) fn line(text: &str) -> io::Result<()> {
        Self::is_wanted(text).map(drop)
    }

    /// Prints one line on stdout. Returns false if the reader has closed the pipe.
    pub(crate) fn is_wanted(text: &str) -> io::Result<bool> {
        let text = text.strip_suffix('\n').unwrap_or(text);
        Self::written(format!("{text}\n").as_bytes())
    }

    /// Writes bytes to stdout. A closed pipe, as with `| head`, is not an error.
    pub(crate) fn raw(bytes: &[u8]) -> io::Result<()> {
        Self::written(bytes).map(drop)
    }

    fn written(bytes: &[u8]) -> io::Result<bool> {
        let mut stdout = io::stdout().lock();
        match stdout.write_all(bytes).and_then(|()| stdout.flush()) {
            Err(error) if error.kind() == ErrorKind::BrokenPipe => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Prints a message on stderr, without any token in it. It is lost if stderr is closed, full or blocked.
    pub(crate) fn note(text: &str) {
        outlet::note(format!("{}\n", terminal::remark(&secrets::redact(text))));
    }

    /// Prints an error on stderr.
    pub(crate) fn error(text: &str) {
        // Errors in TOML end with a line break.
        Self::note(&format!("quorate: {}", text.trim_end()));
    }
}
