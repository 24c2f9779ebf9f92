//! `quorate lock list`, `show`, `held` and `release`.

use clap::Subcommand;
use quorate_client::{LockRow, LockState};
use quorate_service::Millis;
use quorate_services::locks::SHARED;
use serde_json::json;

use super::request::{print_change, print_list, send};
use crate::cli::connection::connect::Connection;
use crate::cli::text::list::{List, ListArgs, Page};
use crate::cli::text::output::{CliError, Exit, Printed};
use crate::cli::text::status::{table, trimmed};
use crate::cli::text::terminal::cell;
use crate::config;

const HELD_EXAMPLE: &str = "\
Example:
  quorate lock held $QUORATE_FENCE && ./deploy

The exit code is 0 only if the lock is held with this token. The lock can be lost right after the
check, so a resource that can compare fencing tokens should do that instead.";
const RELEASE_EXAMPLE: &str = "\
Example:
  quorate lock release reports --force

The next waiter gets the lock immediately, even if the old holders are still running. Their fenced
commands are rejected. In a secured cluster, this requires the admin permission, and is audited.";

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// List the locks that have holders or waiters
    #[command(after_help = "Example:\n  quorate lock list --prefix cron/")]
    List(ListArgs),
    /// Show the holders and waiters of a lock
    #[command(after_help = "Example:\n  quorate lock show reports")]
    Show {
        /// Name of the lock
        #[arg(value_parser = config::name)]
        name: String,
    },
    /// Check whether a lock is still held with this fencing token
    #[command(after_help = HELD_EXAMPLE)]
    Held {
        /// The fencing token
        #[arg(value_parser = config::whole(1..=u64::MAX))]
        token: u64,
    },
    /// Forcibly release a lock from all its holders
    #[command(after_help = RELEASE_EXAMPLE)]
    Release {
        /// Name of the lock
        #[arg(value_parser = config::name)]
        name: String,
        /// Confirm that the holders lose the lock even if they are still running
        #[arg(long, required = true)]
        force: bool,
    },
}

pub(super) fn run(connection: &Connection, action: &Action) -> Result<Exit, CliError> {
    let output = connection.output();
    match action {
        Action::List(names) => {
            let list = List::new("locks", &["lock", "permits", "held", "waiting"], names.limit);
            print_list(connection, &list, names.after.clone(), async |client, after, rows| {
                let reply = client.locks().list(&names.query(after, rows)).await?;
                let rows = reply.locks.iter().map(cells).collect();
                Ok(Page { rows, body: reply.body, next: reply.data.next.map(Some) })
            })?;
        }
        Action::Show { name } => {
            let reply = send(connection, async |client| client.locks().show(name).await)?;
            output.reply(&Printed::new(describe(&reply), reply.body))?;
        }
        Action::Held { token } => {
            let held = send(connection, async |client| client.locks().is_held(*token).await)?;
            let text = if held { "held" } else { "not held" };
            output.reply(&Printed::local(text.to_owned(), &json!({"held": held})))?;
            if !held {
                return Ok(Exit::Failed);
            }
        }
        Action::Release { name, .. } => {
            let reply = send(connection, async |client| client.locks().force_release(name).await)?;
            let text = match reply.released {
                0 => "nobody holds the lock".to_owned(),
                1 => "released 1 holder".to_owned(),
                holders => format!("released {holders} holders"),
            };
            print_change(connection, &Printed::new(text, reply.body))?;
        }
    }
    Ok(Exit::Done)
}

fn cells(lock: &LockRow) -> Vec<String> {
    vec![cell(&lock.name), permits(lock.permits), lock.held.to_string(), lock.waiting.to_string()]
}

fn describe(lock: &LockState) -> String {
    let name = cell(&lock.name);
    if lock.holders.is_empty() && lock.waiters.is_empty() {
        return format!("{name}: free");
    }
    let mut rows = table(&["state", "token", "permits", "lease", "expires in", "value"]);
    let mut add = |state: &str, token: String, number: u32, lease: u64, remaining: Millis, value: &str| {
        let seconds = seconds(remaining);
        rows.add_row([state.to_owned(), token, permits(number), lease.to_string(), seconds, cell(value)]);
    };
    for holder in &lock.holders {
        add("held", holder.token.to_string(), lock.permits, holder.lease, holder.remaining_ms, &holder.value);
    }
    for waiter in &lock.waiters {
        add("waiting", "-".to_owned(), waiter.permits, waiter.lease, waiter.remaining_ms, &waiter.value);
    }
    format!("{name}: {} held, {} waiting\n{}", lock.held, lock.waiting, trimmed(&rows))
}

pub(super) fn seconds(time: Millis) -> String {
    format!("{:.1}s", time as f64 / 1_000.0)
}

fn permits(permits: u32) -> String {
    if permits == SHARED { "shared".to_owned() } else { permits.to_string() }
}
