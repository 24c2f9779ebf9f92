//! The rows of accounts and messages. Stored by position: never change their fields. New data needs
//! a new table.

use quorate_service::{Readable, Table};
use serde::{Deserialize, Serialize};

use super::super::blocks::Blocks;
use super::DEFAULT_RETENTION;

pub(super) const ACCOUNTS: Table<String, Account> = Table::new("accounts");
pub(super) const DEVICES: Table<(String, String), Device> = Table::new("devices");
/// The account and the device that a session is logged in as.
pub(super) const LOGINS: Table<u64, (String, String)> = Table::new("logins");
/// The sessions whose login another session has taken over, with its account and device. Only from
/// cluster version 3 on.
pub(super) const TAKEN_OVER: Table<u64, (String, String)> = Table::new("taken_over");
/// Message N is stored as number N - 1, because messages begin at 1.
pub(super) const MESSAGES: Blocks<Stored> = Blocks::new("message_blocks");
pub(super) const STATE: Table<(), State> = Table::new("state");

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Account {
    /// The last message before the account was created.
    pub(super) since: u64,
    pub(super) created_ms: u64,
    pub(super) devices: u32,
    pub(super) online: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Device {
    /// The `since` of its account.
    pub(super) since: u64,
    /// The session that the device is logged in with; 0: none.
    pub(super) session: u64,
    /// The last message that the device has received.
    pub(super) delivered: u64,
    /// The last message that the user has read on the device.
    pub(super) read: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Stored {
    pub(super) from: String,
    pub(super) to: Option<String>,
    pub(super) text: String,
    pub(super) time_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct State {
    /// The last message; 0 if there was none.
    pub(super) newest: u64,
    /// The oldest message that is kept. If none is, the next one.
    pub(super) oldest: u64,
    pub(super) retention: u64,
    pub(super) accounts: u64,
}

impl State {
    pub(super) fn of(view: &impl Readable) -> Self {
        let first = Self { newest: 0, oldest: 1, retention: DEFAULT_RETENTION, accounts: 0 };
        view.get(&STATE, &()).unwrap_or(first)
    }

    pub(super) fn kept(self) -> u64 {
        self.newest + 1 - self.oldest
    }
}
