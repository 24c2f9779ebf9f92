//! `quorate lock list`, `show` and `release`.

use std::io;

use clap::Subcommand;
use quorate_client::{Error, LockRow, LockState, Locks};
use quorate_service::Millis;
use quorate_services::locks::SHARED;

use crate::cli::connect::{Connection, close, runtime};
use crate::cli::list::{ListArgs, more_after};
use crate::cli::output::{CliError, Exit, Printed};
use crate::cli::status::{table, trimmed};
use crate::cli::terminal::cell;
use crate::config;

const RELEASE_EXAMPLE: &str = "\
Example:
  quorate lock release reports --force

The lock passes on at once, while its holders may still run. Their fenced commands are refused. In a
secured cluster, this needs the permission admin, and is audited.";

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
    /// Take a lock away from all its holders
    #[command(after_help = RELEASE_EXAMPLE)]
    Release {
        /// Name of the lock
        #[arg(value_parser = config::name)]
        name: String,
        /// Confirm that the holders lose the lock while they may still run
        #[arg(long, required = true)]
        force: bool,
    },
}

pub(super) fn run(connection: &Connection, action: &Action) -> Result<Exit, CliError> {
    let client = connection.builder().build()?;
    let result = runtime()?.block_on(async {
        let result = perform(&client.locks(), action).await;
        close(&client).await;
        result
    });
    match result {
        Ok(printed) => {
            let is_change = matches!(action, Action::Release { .. });
            let unwritten =
                |error: io::Error| if is_change { CliError::unseen(&error) } else { CliError::from(error) };
            connection.output().reply(&printed).map_err(unwritten)?;
            Ok(Exit::Done)
        }
        Err(error) => {
            connection.output().refusal(&error)?;
            Err(error.into())
        }
    }
}

async fn perform(locks: &Locks, action: &Action) -> Result<Printed, Error> {
    Ok(match action {
        Action::List(list) => {
            let reply = locks.list(&list.query()).await?;
            let note = more_after(reply.next.as_deref());
            Printed { note, ..Printed::new(lock_table(&reply.locks), reply.body) }
        }
        Action::Show { name } => {
            let reply = locks.show(name).await?;
            Printed::new(describe(&reply), reply.body)
        }
        Action::Release { name, .. } => {
            let reply = locks.force_release(name).await?;
            let text = match reply.released {
                0 => "nobody holds the lock".to_owned(),
                1 => "released 1 holder".to_owned(),
                holders => format!("released {holders} holders"),
            };
            Printed::new(text, reply.body)
        }
    })
}

fn lock_table(locks: &[LockRow]) -> String {
    let mut rows = table(&["lock", "permits", "held", "waiting"]);
    for lock in locks {
        rows.add_row([
            cell(&lock.name),
            permits(lock.permits),
            lock.held.to_string(),
            lock.waiting.to_string(),
        ]);
    }
    trimmed(&rows)
}

fn describe(lock: &LockState) -> String {
    let name = cell(&lock.name);
    if lock.holders.is_empty() && lock.waiters.is_empty() {
        return format!("{name}: free");
    }
    let mut rows = table(&["state", "token", "permits", "lease", "expires in", "value"]);
    let mut add = |state: &str, token: String, number: u32, lease: u64, remaining: Millis, value: &str| {
        let seconds = format!("{:.1}s", remaining as f64 / 1_000.0);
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

fn permits(permits: u32) -> String {
    if permits == SHARED { "shared".to_owned() } else { permits.to_string() }
}
