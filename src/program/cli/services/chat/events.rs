//! Receives the events of the chat, and prints new messages.

use std::time::Duration;

use quorate_client::{Chat, ChatEvent};

use super::device::taken_over;
use super::printer::Printer;

/// Pause before the client subscribes again after an error.
const PAUSE: Duration = Duration::from_millis(500);

pub(super) struct EventPrinter {
    pub(super) chat: Chat,
    pub(super) printer: Printer,
    pub(super) after: u64,
    /// The message that an earlier client may have shown already.
    pub(super) repeated: Option<u64>,
}

impl EventPrinter {
    pub(super) async fn run(self) {
        let mut events = self.chat.events(self.after);
        let mut silent = false;
        loop {
            match events.next().await {
                Ok(event) => {
                    if std::mem::take(&mut silent) {
                        self.printer.note("connected again".to_owned()).await;
                    }
                    self.show(event).await;
                }
                // Message numbers and logins are not valid in another cluster.
                Err(error) if error.is_wrong_cluster() && error.refused().is_some() => {
                    self.printer.end(error.to_string());
                    return;
                }
                Err(error) => {
                    if !std::mem::replace(&mut silent, true) {
                        self.printer.note(format!("cannot receive messages: {error}; retrying")).await;
                    }
                    tokio::time::sleep(PAUSE).await;
                }
            }
        }
    }

    async fn show(&self, event: ChatEvent) {
        match event {
            ChatEvent::Message(message) => {
                let repeated = self.repeated == Some(message.number);
                self.printer.message(message, repeated).await;
            }
            ChatEvent::Account(account) if account.name == self.chat.name() && !account.exists => {
                self.printer.end("this account was deleted".to_owned());
            }
            // This may be a takeover. Marks never decrease, so this one only checks the login.
            ChatEvent::Account(account) if account.name == self.chat.name() && account.online => {
                if let Some(why) = self.chat.mark(0, 0).await.err().as_ref().and_then(taken_over) {
                    self.printer.end(why);
                    // Later messages are for the other client.
                    std::future::pending::<()>().await;
                }
            }
            ChatEvent::Account(_) => {}
            ChatEvent::Dropped(count) => {
                self.printer
                    .note(format!("up to {count} messages were deleted before they could be shown"))
                    .await;
            }
        }
    }
}
