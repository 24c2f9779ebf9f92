//! Prints the output of the chat on a separate thread, so that a terminal or pipe that blocks does
//! not stop the rest. A message counts as shown only after it was written.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use quorate_storage::task::panic_text;
use serde_json::json;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::timeout;

use super::cursor::Cursor;
use super::input::Above;
use crate::cli::text::output::Output;
use crate::cli::text::terminal::line;
use quorate_services::chat::Message;

/// Maximum number of elements in the queue.
const WAITING: usize = 64;
/// Maximum time to wait for a message that is known to exist.
const COMING: Duration = Duration::from_secs(5);
/// Maximum time to wait for pending output at exit.
const REST: Duration = Duration::from_secs(2);

enum Out {
    Line(String),
    Note(String),
    Message { message: Message, repeated: bool },
    End(oneshot::Sender<()>),
}

/// Sends output to the printing thread. All clones use the same thread.
#[derive(Clone)]
pub(super) struct Printer {
    out: mpsc::Sender<Out>,
    shown: watch::Sender<u64>,
    /// The reason to end the chat, if there is one.
    over: watch::Sender<Option<String>>,
}

impl Printer {
    /// Starts the thread. With `above`, it prints above the line that the user types. Messages up
    /// to `after` were shown before.
    pub(super) fn start(above: Option<Above>, cursor: Cursor, after: u64, json: bool) -> Self {
        let (out, inbox) = mpsc::channel(WAITING);
        let shown = watch::Sender::new(after);
        let printer = Self { out, shown: shown.clone(), over: watch::Sender::new(None) };
        let mut thread = Thread { above, cursor, json, shown, unsure: None };
        let over = printer.over.clone();
        std::thread::spawn(move || {
            let printing = catch_unwind(AssertUnwindSafe(|| thread.run(inbox)));
            let ended =
                printing.unwrap_or_else(|panic| Err(io::Error::other(panic_text(&*panic).to_owned())));
            if let Err(error) = ended {
                over.send_replace(Some(format!("cannot print messages: {error}")));
            }
        });
        printer
    }

    /// Returns the number of the last message that was shown.
    pub(super) fn shown(&self) -> u64 {
        *self.shown.borrow()
    }

    /// Waits until the message with this number is shown. Gives up if no message arrives for
    /// [`COMING`].
    pub(super) async fn until_shown(&self, number: u64) {
        let mut shown = self.shown.subscribe();
        while *shown.borrow_and_update() < number {
            if timeout(COMING, shown.changed()).await.is_err() {
                return;
            }
        }
    }

    pub(super) async fn print(&self, line: String) {
        self.send(Out::Line(line)).await;
    }

    /// Prints a note on stderr, or above the prompt.
    pub(super) async fn note(&self, text: String) {
        self.send(Out::Note(text)).await;
    }

    pub(super) async fn message(&self, message: Message, repeated: bool) {
        self.send(Out::Message { message, repeated }).await;
    }

    async fn send(&self, out: Out) {
        // If the thread has ended, the chat is ending, too.
        let _ = self.out.send(out).await;
    }

    /// Waits until everything is printed, but at most for [`REST`].
    pub(super) async fn finish(&self) {
        let (done, printed) = oneshot::channel();
        let _ = timeout(REST, async {
            self.send(Out::End(done)).await;
            let _ = printed.await;
        })
        .await;
    }

    /// Ends the chat.
    pub(super) fn end(&self, why: String) {
        self.over.send_replace(Some(why));
    }

    /// Waits for a reason to end the chat, and returns it.
    pub(super) async fn over(&self) -> String {
        let mut over = self.over.subscribe();
        match over.wait_for(Option::is_some).await {
            Ok(why) => why.clone().unwrap_or_default(),
            // Cannot happen, because `self` has the sender.
            Err(_) => std::future::pending().await,
        }
    }
}

struct Thread {
    above: Option<Above>,
    cursor: Cursor,
    json: bool,
    shown: watch::Sender<u64>,
    /// The number and the text of a message that may not be on the terminal yet.
    unsure: Option<(u64, String)>,
}

impl Thread {
    fn run(&mut self, mut inbox: mpsc::Receiver<Out>) -> io::Result<()> {
        while let Some(out) = inbox.blocking_recv() {
            match out {
                Out::Line(line) => drop(self.line(&line)?),
                Out::Note(text) => self.note(&text),
                Out::Message { message, repeated } => {
                    self.cursor.showing(message.number)?;
                    let text = match self.json {
                        true => json!({ "message": message, "repeated": repeated }).to_string(),
                        false => format!("{}{}", plain(&message), if repeated { "  (repeated)" } else { "" }),
                    };
                    if self.line(&text)? {
                        self.was_shown(message.number)?;
                    } else {
                        self.unsure = Some((message.number, text));
                    }
                }
                Out::End(done) => {
                    self.make_sure()?;
                    // The caller may have stopped waiting.
                    let _ = done.send(());
                }
            }
        }
        Ok(())
    }

    /// Prints a line. Returns false if it may not be on the terminal yet.
    fn line(&mut self, line: &str) -> io::Result<bool> {
        let Some(above) = &mut self.above else {
            return match Output::is_wanted(line)? {
                true => Ok(true),
                false => Err(io::Error::other("the output is closed")),
            };
        };
        let is_sure = above.print(line)?;
        // Lines appear in order, so the uncertain one before this is visible, too.
        if is_sure && let Some((number, _)) = self.unsure.take() {
            self.was_shown(number)?;
        }
        Ok(is_sure)
    }

    fn was_shown(&mut self, number: u64) -> io::Result<()> {
        self.cursor.shown_up_to(number)?;
        self.shown.send_replace(number);
        Ok(())
    }

    /// At the end of the chat, prints the uncertain message again: twice is better than not at all.
    fn make_sure(&mut self) -> io::Result<()> {
        if self.above.as_ref().is_some_and(Above::has_ended)
            && let Some((number, text)) = self.unsure.take()
        {
            Output::line(&format!("{text}  (repeated)"))?;
            self.was_shown(number)?;
        }
        Ok(())
    }

    fn note(&mut self, text: &str) {
        match &mut self.above {
            Some(above) => {
                drop(above.print(&format!("quorate: {}", line(&quorate_machine::secrets::redact(text)))))
            }
            None => Output::note(text),
        }
    }
}

/// Formats a message as one line.
pub(super) fn plain(message: &Message) -> String {
    let to = message.to.as_ref().map_or_else(String::new, |to| format!(" >> {to}"));
    format!("[{}] {}{to}: {}", message.number, message.from, line(&message.text))
}
