//! Reads the user's lines from a terminal or a pipe.

use std::io::{self, IsTerminal as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use rustix::termios::{OptionalActions, Termios, tcgetattr, tcsetattr};
use rustyline::error::ReadlineError;
use rustyline::{DefaultEditor, ExternalPrinter};
use tokio::runtime::Handle;
use tokio::sync::mpsc;

use super::words::Command;
use crate::cli::text::lines::{self, Lines, Typed};
use crate::cli::text::output::{CliError, Output};

const PROMPT: &str = "> ";
/// Maximum length of a line. Longer ones are skipped.
const MAX_LINE_BYTES: usize = 16_384;

/// The source of the user's lines.
pub(super) enum Input {
    Terminal(Box<DefaultEditor>, Above),
    Pipe,
}

/// Prints text above the line that the user is typing.
pub(super) struct Above {
    printer: Box<dyn ExternalPrinter + Send>,
    /// Increases when the prompt appears and when a line ends, so it is odd while the user types.
    turns: Arc<AtomicU64>,
}

impl Input {
    pub(super) fn open() -> Result<Self, CliError> {
        if !io::stdin().is_terminal() || !io::stdout().is_terminal() {
            return Ok(Self::Pipe);
        }
        let cannot = |error: ReadlineError| CliError::failed(format!("cannot start the chat: {error}"));
        let mut editor = DefaultEditor::new().map_err(cannot)?;
        let printer = Box::new(editor.create_external_printer().map_err(cannot)?);
        Ok(Self::Terminal(Box::new(editor), Above { printer, turns: Arc::default() }))
    }

    /// Starts to read lines on a separate thread, because reading from a terminal blocks. On a
    /// terminal, also returns the printer for text above the prompt.
    pub(super) fn read_lines(self) -> (Lines, Option<Above>) {
        match self {
            Self::Pipe => (lines::from_stdin(MAX_LINE_BYTES), None),
            Self::Terminal(mut editor, above) => {
                let (typed, lines) = mpsc::channel(lines::WAITING);
                let turns = Arc::clone(&above.turns);
                let runtime = Handle::current();
                std::thread::spawn(move || {
                    loop {
                        turns.fetch_add(1, Ordering::SeqCst);
                        let line = editor.readline(PROMPT);
                        turns.fetch_add(1, Ordering::SeqCst);
                        // Ctrl-C and Ctrl-D end the thread, and so close the channel.
                        let Ok(line) = line else { return };
                        let _ = editor.add_history_entry(&line);
                        // A terminal with bracketed paste sends several pasted lines as one.
                        for line in line.split(['\n', '\r']) {
                            if !runtime.block_on(pass_on(line, &typed)) {
                                return;
                            }
                        }
                    }
                });
                (lines, Some(above))
            }
        }
    }
}

/// Passes a line to the chat, and returns whether the chat goes on. If it does not, no new prompt may
/// appear, because a prompt changes the terminal's settings.
async fn pass_on(line: &str, typed: &mpsc::Sender<Typed>) -> bool {
    let send = async |line: &str| typed.send(Typed::Line(line.to_owned())).await.is_ok();
    send(line).await
        && match Command::parse(line) {
            Ok(Command::Logout) => false,
            // This may be the user's own account. Only a chat that goes on takes the empty line.
            Ok(Command::Delete(_)) => send("").await && typed.reserve_many(lines::WAITING).await.is_ok(),
            _ => true,
        }
}

impl Above {
    /// Prints a line. Returns false if it is uncertain whether the line was written, because a
    /// prompt appeared or a line ended in the meantime.
    ///
    /// While the user types, the text goes through a queue with room for one element to the thread
    /// that reads the keys. When a second element enters the queue, that thread has taken the first
    /// one. When a third one enters, the first is on the screen. So this function sends two more
    /// elements that only move the cursor up and down.
    pub(super) fn print(&mut self, line: &str) -> io::Result<bool> {
        const NOTHING: &str = "\u{1b}[A\n";
        let before = self.turns.load(Ordering::SeqCst);
        for text in [format!("{line}\n"), NOTHING.to_owned(), NOTHING.to_owned()] {
            match self.printer.print(text) {
                // The last line ended during the wait.
                Err(_) if self.has_ended() => return Ok(false),
                printed => printed.map_err(io::Error::other)?,
            }
        }
        Ok(self.turns.load(Ordering::SeqCst) == before)
    }

    /// Returns whether no line is being typed, so that text is printed at once.
    pub(super) fn has_ended(&self) -> bool {
        self.turns.load(Ordering::SeqCst).is_multiple_of(2)
    }
}

/// The terminal's settings before the chat, which are restored at the end. The thread that reads
/// the keys cannot restore them if the chat ends while that thread waits for a key.
pub(super) struct Terminal(Option<Termios>);

impl Terminal {
    pub(super) fn keep() -> Self {
        Self(tcgetattr(io::stdin()).ok())
    }

    pub(super) fn restore(&self) {
        let Some(before) = &self.0 else { return };
        let changed = tcgetattr(io::stdin()).is_ok_and(|now| now.local_modes != before.local_modes);
        if changed {
            // If this fails, nothing else can be done.
            let _ = tcsetattr(io::stdin(), OptionalActions::Now, before);
            // Turns bracketed paste off, and ends the unfinished line.
            let _ = Output::raw(b"\x1b[?2004l\n");
        }
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        self.restore();
    }
}
