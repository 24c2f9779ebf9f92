//! Chat: accounts, and messages to everybody or to one account. All clients see the same order.
//!
//! - Messages are numbered from 1 without a gap. Each device has a cursor: the number of the last
//!   message that it received. So each message is offered to each device once, even after a restart
//!   or a lost connection.
//! - A session logs an account in on a device. When the session ends, the device is logged out; the
//!   account stays. A device has one login at a time, and another session can take it over.
//! - An account sees messages sent after its creation: to everybody, to it, and from it.
//! - The service drops old messages beyond a configurable number. A device that missed some learns
//!   how many were dropped.
//! - Events: a message to everybody appears on the topic `all`, a message to one account on `@NAME`
//!   of both accounts, and changes of accounts (such as logins) on `accounts`.

mod apply;
mod query;
mod refusals;
mod stored;
mod types;

#[cfg(test)]
pub(crate) mod tests;

use quorate_service::{Context, Names, QueryContext, Refusal, Service, Tables, View};

use self::query::{MAX_HISTORY, MAX_PAGE};
use self::stored::{ACCOUNTS, Account, LOGINS, STATE, State};
pub use self::types::{AccountRow, Answer, Command, MarkedMessage, Message, Query, Reply};
use super::names::{self, Listing};

const SERVICE: &str = "chat";

/// Maximum size of a message's text, in bytes.
pub const MAX_TEXT_BYTES: usize = 4_096;
/// Maximum length of the name of an account or a device, in bytes.
pub const MAX_NAME_BYTES: usize = 32;
/// Maximum number of devices of an account.
pub const MAX_DEVICES: u32 = 16;
/// Maximum number of accounts.
pub const MAX_ACCOUNTS: u64 = 100_000;
/// Default number of messages to keep.
pub const DEFAULT_RETENTION: u64 = 100_000;
/// The device of a client that names none.
pub const DEFAULT_DEVICE: &str = "default";
/// The suffix of a device's name in a login that takes the device over, as in `phone!`. The session
/// that was logged in there then gets the refusal `taken_over`.
pub const TAKEOVER: char = '!';

/// The service `chat`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Chat;

impl Service for Chat {
    const NAME: &'static str = SERVICE;
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Reply, Refusal> {
        match command {
            Command::Login { name, device, create } => apply::login(tables, context, (name, device), create),
            Command::Logout {} => {
                let (name, device) = apply::logged_in(tables, context)?;
                apply::log_out(tables, context, &name, &device);
                Ok(Reply::Done)
            }
            Command::Say { to, text } => apply::say(tables, context, to, text),
            Command::Mark { delivered, read } => apply::mark(tables, context, delivered, read),
            Command::Delete { name, admin } => apply::delete(tables, context, &name, admin),
            Command::Forget { device } => apply::forget(tables, context, &device),
            Command::Retain { messages } => {
                if messages == 0 {
                    return Err(Refusal::of("bad_retention").with_status(400));
                }
                tables.put(&STATE, &(), &State { retention: messages, ..State::of(tables) });
                Ok(Reply::Done)
            }
        }
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        match query {
            Query::Inbox { name, after, limit } => {
                query::inbox(view, &name, after, check_limit(limit, MAX_PAGE)?)
            }
            Query::History { name, with, before, limit } => {
                query::history(view, &name, with.as_deref(), before, check_limit(limit, MAX_HISTORY)?)
            }
            Query::Accounts(listing) => {
                let page = names::page(view, &ACCOUNTS, &listing, |_| size_of::<Account>())?;
                let row = |(name, account): (String, Account)| AccountRow {
                    name,
                    online: account.online > 0,
                    exists: true,
                };
                Ok(Answer::Accounts { accounts: page.rows.into_iter().map(row).collect(), next: page.next })
            }
        }
    }

    fn next_deadline(&self, view: &View<'_>) -> Option<u64> {
        let state = State::of(view);
        (state.kept() > state.retention).then_some(0)
    }

    fn tick(&self, tables: &mut Tables<'_>, _: &mut Context<'_>) {
        let before = State::of(tables);
        let after = apply::drop_old(tables, before, apply::DROPS_PER_TICK);
        if after.oldest != before.oldest {
            tables.put(&STATE, &(), &after);
        }
    }

    fn session_ended(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        if let Some((name, device)) = tables.get(&LOGINS, &context.session()) {
            apply::log_out(tables, context, &name, &device);
        }
        apply::forget_takeover(tables, context.session());
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Answer>("Accounts, and messages to everybody or to one account.")
            .reply_to(&["login"], "LoggedIn")
            .reply_to(&["say"], "Said")
            .reply_to(&["mark"], "Marked")
            .reply_to(&["logout", "delete", "retain", "forget"], "Done")
            .answer_to(&["inbox"], "Inbox")
            .answer_to(&["history"], "History")
            .answer_to(&["accounts"], "Accounts")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusals::text(key)
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        // People log in to read, and to delete their accounts.
        !matches!(command, Command::Say { .. })
    }

    fn command_names<'a>(&self, command: &'a Command) -> Names<'a> {
        match command {
            Command::Login { name, .. } => Names::Prefix(name),
            Command::Delete { admin: true, .. } | Command::Retain { .. } => Names::All,
            // These act for the account that the session has logged in.
            Command::Logout {}
            | Command::Say { .. }
            | Command::Mark { .. }
            | Command::Delete { admin: false, .. }
            | Command::Forget { .. } => Names::Any,
        }
    }

    fn query_names<'a>(&self, query: &'a Query) -> Names<'a> {
        match query {
            Query::Inbox { name, .. } | Query::History { name, .. } => Names::Prefix(name),
            Query::Accounts(_) => Names::Any,
        }
    }

    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a> {
        // The other topics are `all` and `accounts`.
        topic.strip_prefix('@').map_or(Names::Any, Names::Prefix)
    }
}

fn unknown_account(name: &str) -> Refusal {
    Refusal::of("unknown_account").with("account", name).with_status(404)
}

fn check_limit(limit: u32, most: u32) -> Result<usize, Refusal> {
    if (1..=most).contains(&limit) {
        return Ok(limit as usize);
    }
    Err(Refusal::new("bad_limit", format!("the limit is {limit}; use 1 to {most}")).with_status(400))
}

/// Refuses an invalid name of an account or a device. `what` is the word for it in the refusal.
pub fn check_name(what: &str, name: &str) -> Result<(), Refusal> {
    // Clients call this too, and need the text.
    names::check_plain(what, name, MAX_NAME_BYTES).map_err(|refusal| refusal.rendered(names::refusal_text))
}
