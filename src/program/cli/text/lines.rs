//! Reads lines from stdin, with bounded memory.

use std::io::{self, IsTerminal as _};

use quorate_text::{Line, Reader, trim};
use tokio::sync::mpsc;

use super::output::Output;

/// Maximum number of lines in the queue. While it is full, the thread reads no more.
pub(crate) const WAITING: usize = 64;
/// Maximum length of the answer to a question.
const ANSWER_BYTES: usize = 4096;

/// The next input from stdin.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Typed {
    Line(String),
    /// A line that was too long and was skipped, with its length in bytes.
    TooLong(usize),
    /// Reading failed, with the reason. No more lines follow.
    Broken(String),
}

pub(crate) type Lines = mpsc::Receiver<Typed>;

/// Starts a thread that reads stdin. Lines with more than `most` bytes are skipped.
pub(crate) fn from_stdin(most: usize) -> Lines {
    let (typed, lines) = mpsc::channel(WAITING);
    std::thread::spawn(move || {
        let mut stdin = Reader::new(io::stdin().lock());
        loop {
            let line = match stdin.line(most) {
                Ok(None) => return,
                Ok(Some(Line::Text(line))) => Typed::Line(line),
                Ok(Some(Line::TooLong(bytes))) => Typed::TooLong(bytes),
                Err(error) => Typed::Broken(error.to_string()),
            };
            let broken = matches!(line, Typed::Broken(_));
            if typed.blocking_send(line).is_err() || broken {
                return;
            }
        }
    });
    lines
}

/// Reads the answer to a question from stdin, without surrounding blanks. On a terminal, it may be
/// empty. Otherwise it is the first line that is not blank.
pub(crate) fn answer() -> io::Result<String> {
    let mut stdin = Reader::new(io::stdin().lock());
    loop {
        match stdin.line(ANSWER_BYTES)? {
            None => return Ok(String::new()),
            Some(Line::TooLong(_)) => {
                return Err(io::Error::other(format!("the line is longer than {ANSWER_BYTES} bytes")));
            }
            Some(Line::Text(line)) if trim(&line).is_empty() && !io::stdin().is_terminal() => {}
            Some(Line::Text(line)) => return Ok(trim(&line).to_owned()),
        }
    }
}

/// If stdin is a terminal, prints a note that the command reads from it.
pub(crate) fn announce_stdin(what: &str) {
    if std::io::stdin().is_terminal() {
        Output::note(&format!("reading {what} from stdin; press Ctrl-D to finish"));
    }
}
