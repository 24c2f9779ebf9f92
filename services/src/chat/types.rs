//! The commands, replies, queries and answers of the service `chat`.

use serde::{Deserialize, Serialize};

use super::query::DEFAULT_PAGE;
use super::stored::Stored;
use super::{DEFAULT_DEVICE, Listing};

/// A command of the service `chat`. Its variants and fields are final: the log stores them by
/// position, and programs match them exhaustively.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Logs the session in.
    Login {
        /// Account name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_NAME_BYTES)))]
        name: String,
        /// Device name. Each device of an account has its own marks. With the suffix `!`, the
        /// login replaces that of another session.
        #[serde(default = "default_device")]
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_NAME_BYTES + 1)))]
        device: String,
        /// Whether to create the account if it does not exist. If false, an unknown name is
        /// refused.
        #[serde(default = "yes")]
        create: bool,
    },
    /// Logs the session out.
    Logout {},
    /// Sends a message.
    Say {
        /// The receiver; null for everybody.
        #[serde(default)]
        to: Option<String>,
        /// The text, from 1 to 4,096 bytes.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_TEXT_BYTES)))]
        text: String,
    },
    /// Sets the marks of the session's device. Marks never decrease.
    Mark {
        /// The last message that the device has received.
        delivered: u64,
        /// The last message that the user has read.
        #[serde(default)]
        read: u64,
    },
    /// Deletes an account.
    Delete {
        /// Account name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_NAME_BYTES)))]
        name: String,
        /// Whether to delete any account. Otherwise only the session's own account can be deleted.
        /// This prevents mistakes. Only the permissions of a secured cluster prevent misuse.
        #[serde(default)]
        admin: bool,
    },
    /// Sets how many messages the service keeps.
    Retain {
        /// The number of messages, at least 1.
        #[cfg_attr(feature = "schemas", schemars(range(min = 1)))]
        messages: u64,
    },
    /// Deletes a device of the session's account. Nobody may be logged in on it.
    Forget {
        /// Device name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_NAME_BYTES)))]
        device: String,
    },
}

fn default_device() -> String {
    DEFAULT_DEVICE.to_owned()
}

fn yes() -> bool {
    true
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub enum Reply {
    /// Replies to [`Command::Login`].
    LoggedIn {
        /// Account name.
        name: String,
        /// Device name.
        device: String,
        /// Whether the login created the account.
        created: bool,
        /// The last message that the device has received. Continue after it.
        delivered: u64,
        /// Number of messages that were dropped before the device received them.
        dropped: u64,
        /// The last message; 0 if there was none.
        newest: u64,
    },
    /// Replies to [`Command::Say`].
    Said {
        /// Message number.
        number: u64,
        /// Time of the message, in logged milliseconds since 1970.
        time_ms: u64,
    },
    /// Replies to [`Command::Mark`] with the new marks.
    Marked {
        /// The last message that the device has received.
        delivered: u64,
        /// The last message that the user has read.
        read: u64,
    },
    /// Replies to all other commands.
    Done,
}

/// A query of the service `chat`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    /// Returns the messages that an account may see, the oldest first.
    Inbox {
        /// Account name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_NAME_BYTES)))]
        name: String,
        /// Return only messages after this one.
        #[serde(default)]
        after: u64,
        /// Maximum number of messages, from 1 to 1,000.
        #[serde(default = "default_page")]
        #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = super::MAX_PAGE)))]
        limit: u32,
    },
    /// Returns the last messages that an account may see, and how many accounts have received and
    /// read each.
    History {
        /// Account name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_NAME_BYTES)))]
        name: String,
        /// Return only messages from or to this account.
        #[serde(default)]
        with: Option<String>,
        /// Return only messages before this one.
        #[serde(default)]
        before: Option<u64>,
        /// Maximum number of messages, from 1 to 200.
        #[serde(default = "default_page")]
        #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = super::MAX_HISTORY)))]
        limit: u32,
    },
    /// Lists accounts, ordered by name.
    Accounts(Listing),
}

fn default_page() -> u32 {
    DEFAULT_PAGE
}

/// A message, in answers and events.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Message {
    /// Message number. Numbers begin at 1 and have no gap.
    pub number: u64,
    /// The account that sent it.
    pub from: String,
    /// The receiver; null for everybody.
    pub to: Option<String>,
    /// The text.
    pub text: String,
    /// Time of the message, in logged milliseconds since 1970.
    pub time_ms: u64,
}

impl Message {
    pub(super) fn new(number: u64, Stored { from, to, text, time_ms }: Stored) -> Self {
        Self { number, from, to, text, time_ms }
    }

    pub(super) fn is_for(&self, name: &str) -> bool {
        self.to.as_ref().is_none_or(|to| to == name || self.from == name)
    }
}

/// A message in the answer to the query `history`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct MarkedMessage {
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

/// An account in the answer to the query `accounts`, and the event that a change of an account
/// emits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AccountRow {
    /// Account name.
    pub name: String,
    /// Whether a device of the account is logged in.
    pub online: bool,
    /// False only in the event that reports the deletion of the account.
    pub exists: bool,
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Answer {
    /// Answers [`Query::Inbox`].
    Inbox {
        /// The messages, the oldest first.
        messages: Vec<Message>,
        /// The number to pass as `after` for the next page.
        upto: u64,
        /// Whether there may be more messages.
        more: bool,
        /// Number of messages after `after` that were dropped by retention.
        dropped: u64,
    },
    /// Answers [`Query::History`].
    History {
        /// The messages, the oldest first.
        messages: Vec<MarkedMessage>,
        /// The number to pass as `before` for older messages; null if there are none.
        before: Option<u64>,
    },
    /// Answers [`Query::Accounts`].
    Accounts {
        /// One page of accounts.
        accounts: Vec<AccountRow>,
        /// The name to pass as `after` for the next page; null on the last page.
        next: Option<String>,
    },
}
