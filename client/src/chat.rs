//! The chat: logins, messages and accounts.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_api::problem::code;
use quorate_services::chat::{Chat as Service, Command, Message, TAKEOVER};
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{Client, Position, ReadLevel, Reply, Result, Watch};

/// The number of messages that one request reads.
const PAGE: &str = "500";
/// The number of old messages that one request reads. It is lower, because the server looks up for
/// each message who has received it.
const HISTORY_PAGE: usize = 200;

/// The reply to a login.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct ChatLogin {
    /// The account's name.
    pub name: String,
    /// The device's name.
    pub device: String,
    /// Whether the login has created the account.
    pub created: bool,
    /// The number of the last message that the device has received.
    pub delivered: u64,
    /// The number of messages that were dropped before the device received them.
    pub dropped: u64,
    /// The number of the newest message in the chat.
    pub newest: u64,
}

/// The reply to a message that was sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
pub struct ChatSaid {
    /// The message's number.
    pub number: u64,
    /// The logged time of the message, in milliseconds since 1970.
    pub time_ms: u64,
}

/// A message with its receipts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatLine {
    /// The message.
    #[serde(flatten)]
    pub message: Message,
    /// Number of other accounts that have received the message.
    pub delivered: u64,
    /// Number of other accounts that have read the message.
    pub read: u64,
    /// Number of other accounts that the message is for.
    pub of: u64,
}

/// The state of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChatAccount {
    /// The account's name.
    pub name: String,
    /// Whether the account is logged in on any device.
    pub online: bool,
    /// Whether the account exists. False in the event of its deletion.
    #[serde(default)]
    pub exists: bool,
}

#[derive(Debug, Deserialize)]
struct Inbox {
    messages: Vec<Message>,
    upto: u64,
    more: bool,
    dropped: u64,
    revision: u64,
}

#[derive(Debug, Deserialize)]
struct Lines {
    messages: Vec<ChatLine>,
    before: Option<u64>,
}

#[derive(Debug, Deserialize)]
struct Accounts {
    accounts: Vec<ChatAccount>,
    next: Option<String>,
}

/// A login of an account on a device. Clones share the login.
#[derive(Debug, Clone)]
pub struct Chat {
    client: Client,
    name: String,
    device: String,
}

impl Client {
    /// Logs in to the chat. Creates the account if it does not exist. The login lasts as long as
    /// this client's session.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::ChatEvent;
    ///
    /// let (chat, login) = client.chat("ada", "laptop").await?;
    /// chat.say(None, "hello, everyone").await?;
    /// let mut events = chat.events(login.delivered);
    /// loop {
    ///     if let ChatEvent::Message(message) = events.next().await? {
    ///         println!("{}: {}", message.from, message.text);
    ///         chat.mark(message.number, message.number).await?;
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// Refused with `active_elsewhere` if another session is logged in to the account on this
    /// device. A program with a [named session](crate::SessionMode::Named) continues its own login
    /// after a crash. Others can wait until the session expires, or use [`Self::take_over_chat`].
    pub async fn chat(&self, name: &str, device: &str) -> Result<(Chat, Reply<ChatLogin>)> {
        let login = Command::Login { name: name.to_owned(), device: device.to_owned(), create: true };
        let login: Reply<ChatLogin> = self.service::<Service>().call(&login).await?;
        let chat = Chat { client: self.clone(), name: name.to_owned(), device: login.device.clone() };
        Ok((chat, login))
    }

    /// Logs in as [`Self::chat`] does, and replaces the login of another session on this device. The
    /// commands of that session are then refused with `taken_over`.
    ///
    /// # Errors
    /// As [`Self::chat`].
    pub async fn take_over_chat(&self, name: &str, device: &str) -> Result<(Chat, Reply<ChatLogin>)> {
        self.chat(name, &format!("{device}{TAKEOVER}")).await
    }
}

impl Chat {
    /// The account's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns a handle on the same login with another time limit for its requests.
    #[must_use]
    pub fn with_timeout(&self, timeout: Duration) -> Self {
        Self { client: self.client.with_timeout(timeout), ..self.clone() }
    }

    /// Sends a message to one account, or to all.
    ///
    /// # Errors
    /// Refused if the text is empty or too long, or if the account does not exist.
    pub async fn say(&self, to: Option<&str>, text: &str) -> Result<Reply<ChatSaid>> {
        self.command(&Command::Say { to: to.map(str::to_owned), text: text.to_owned() }).await
    }

    /// Records that the device has received all messages up to `delivered`, and that the user has
    /// read all messages up to `read`.
    ///
    /// # Errors
    /// As any command.
    pub async fn mark(&self, delivered: u64, read: u64) -> Result<()> {
        self.without_copies().command::<Value>(&Command::Mark { delivered, read }).await.map(drop)
    }

    /// Logs out. The account continues to exist.
    ///
    /// # Errors
    /// As any command.
    pub async fn logout(&self) -> Result<()> {
        self.without_copies().client.service::<Service>().call::<Value>(&Command::Logout {}).await.map(drop)
    }

    /// Deletes the record of another device of this account.
    ///
    /// # Errors
    /// Refused if the device does not exist, or if the account is logged in on it.
    pub async fn forget(&self, device: &str) -> Result<()> {
        self.command::<Value>(&Command::Forget { device: device.to_owned() }).await.map(drop)
    }

    /// Deletes this account, or any account if `admin` is set. In a secured cluster, `admin` needs
    /// the permission `chat=write`.
    ///
    /// # Errors
    /// Refused if the account does not exist, or if it is another one and `admin` is not set.
    pub async fn delete(&self, name: &str, admin: bool) -> Result<()> {
        self.command::<Value>(&Command::Delete { name: name.to_owned(), admin }).await.map(drop)
    }

    /// Reads the last `limit` messages that this account may see, oldest first. If `with` is set,
    /// reads only the messages to and from that account.
    ///
    /// # Errors
    /// As any query.
    pub async fn history(&self, with: Option<&str>, limit: usize) -> Result<Vec<ChatLine>> {
        let mut pages: Vec<Vec<ChatLine>> = Vec::new();
        let (mut left, mut before) = (limit, None::<u64>);
        while left > 0 {
            let page = left.min(HISTORY_PAGE).to_string();
            let end = before.map(|before| before.to_string());
            let mut params = vec![("name", self.name.as_str()), ("limit", &page)];
            params.extend(with.map(|with| ("with", with)));
            params.extend(end.as_deref().map(|end| ("before", end)));
            let lines: Reply<Lines> =
                self.client.query("chat", "history", &params, ReadLevel::Linearizable).await?;
            left -= lines.messages.len().min(left);
            before = lines.before;
            pages.push(lines.data.messages);
            if before.is_none() {
                break;
            }
        }
        Ok(pages.into_iter().rev().flatten().collect())
    }

    /// Reads all accounts, sorted by name.
    ///
    /// # Errors
    /// As any query.
    pub async fn accounts(&self) -> Result<Vec<ChatAccount>> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let mut params = vec![("limit", "1000")];
            params.extend(after.as_deref().map(|after| ("after", after)));
            let page: Reply<Accounts> =
                self.client.query("chat", "accounts", &params, ReadLevel::Linearizable).await?;
            all.extend(page.data.accounts);
            match page.data.next {
                Some(next) => after = Some(next),
                None => return Ok(all),
            }
        }
    }

    /// Returns the events for this account: all messages after number `after`, in order and without
    /// duplicates, and changes of accounts.
    pub fn events(&self, after: u64) -> ChatEvents {
        ChatEvents { chat: self.clone(), after, ready: VecDeque::new(), watch: None }
    }

    /// Sends a command of this login. If the login has ended because the session has expired, this
    /// logs in again first. It does not create a deleted account again, and does not undo a takeover.
    async fn command<T: serde::de::DeserializeOwned>(&self, command: &Command) -> Result<Reply<T>> {
        let chat = self.client.service::<Service>();
        match chat.call(command).await {
            Err(error) if error.is_refusal("not_logged_in") => {
                self.login_again().await?;
                chat.call(command).await
            }
            result => result,
        }
    }

    /// For commands that carry nothing of the user's. They must not wait while a voter is down.
    fn without_copies(&self) -> Self {
        Self { client: Client { copies: None, ..self.client.clone() }, ..self.clone() }
    }

    async fn login_again(&self) -> Result<Reply<ChatLogin>> {
        let login = Command::Login { name: self.name.clone(), device: self.device.clone(), create: false };
        self.client.service::<Service>().call(&login).await
    }
}

/// An event in the chat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ChatEvent {
    /// A new message.
    Message(Message),
    /// An account has logged in or out, or was created or deleted. A takeover counts as a login.
    Account(ChatAccount),
    /// This many messages were dropped by retention before the device received them.
    Dropped(u64),
}

/// The events for an account. They only arrive through [`ChatEvents::next`]: nothing is buffered in
/// the background.
#[derive(Debug)]
pub struct ChatEvents {
    chat: Chat,
    /// The number of the last message that was returned.
    after: u64,
    ready: VecDeque<ChatEvent>,
    /// `None` while older messages are read from the state.
    watch: Option<Watch>,
}

impl ChatEvents {
    /// Waits for the next event, without a time limit. After an error, the next call continues at
    /// the same position.
    ///
    /// # Errors
    /// If no server answers within the client's time limit.
    pub async fn next(&mut self) -> Result<ChatEvent> {
        loop {
            if let Some(event) = self.ready.pop_front() {
                if let ChatEvent::Message(message) = &event {
                    self.after = message.number;
                }
                return Ok(event);
            }
            let Some(watch) = &mut self.watch else {
                self.catch_up().await?;
                continue;
            };
            match watch.next().await {
                Ok(event) if event.topic == "accounts" => {
                    self.ready.extend(serde_json::from_value(event.data).ok().map(ChatEvent::Account));
                }
                Ok(event) => {
                    let message = serde_json::from_value::<Message>(event.data).ok();
                    let new = message.filter(|message| message.number > self.after);
                    self.ready.extend(new.map(ChatEvent::Message));
                }
                // The events after this position are no longer kept, but the state still has the
                // messages.
                Err(error) if error.code() == Some(code::COMPACTED) => self.watch = None,
                Err(error) => return Err(error),
            }
        }
    }

    /// Reads a page of messages from the state. After the last page, starts a watch.
    async fn catch_up(&mut self) -> Result<()> {
        let (name, after) = (&self.chat.name, self.after.to_string());
        let params = [("name", name.as_str()), ("after", &after), ("limit", PAGE)];
        let client = &self.chat.client;
        let inbox: Reply<Inbox> = client.query("chat", "inbox", &params, ReadLevel::Linearizable).await?;
        let Inbox { messages, upto, more, dropped, revision } = inbox.data;
        if dropped > 0 {
            self.ready.push_back(ChatEvent::Dropped(dropped));
        }
        if messages.is_empty() {
            // All messages in this range are for other accounts.
            self.after = upto;
        }
        self.ready.extend(messages.into_iter().map(ChatEvent::Message));
        if !more {
            let own = format!("@{name}");
            let topics = ["all", own.as_str(), "accounts"];
            self.watch = Some(client.watch("chat", &topics, Some(Position::after(revision))));
        }
        Ok(())
    }
}
