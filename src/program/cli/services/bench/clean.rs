//! `--clean`: removes the benchmark's counters or registers, and its chat accounts.
//!
//! After an interrupt or an outage, commands may still be on their way. So this module first closes
//! the sessions of the load: then no late command can create a counter again.

use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_client::internals::Received;
use quorate_client::{BatchCommand, Client, ListQuery, ReadLevel};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::counted;
use super::find::cause_of;
use super::load::{Created, Shared};
use super::request::{Keys, plain};
use super::wire::Wire;
use crate::cli::text::output::Output;

/// Number of names in a page of the list, and in a batch.
const PAGE: u32 = 1_000;
/// Maximum number of sessions that are closed at the same time.
const AT_ONCE: usize = 32;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Removes what a load on `keys` keys of `service` creates. Each step waits up to `patience` for a
/// primary.
pub(super) async fn run(shared: &Shared, service: &str, keys: u32, patience: Duration) -> Result<(), String> {
    let Created { sessions, accounts, client: of_load } = std::mem::take(&mut *shared.created());
    let closing = stream::iter(sessions).map(|session| close(shared, session, patience));
    closing.buffer_unordered(AT_ONCE).try_collect::<()>().await?;
    if let Some(client) = of_load {
        client.with_timeout(patience).close().await.map_err(|error| error.to_string())?;
    }
    let client = shared.client().await.timeout(patience).build().map_err(|error| error.to_string())?;
    let keys = if service == "register" { Keys::new(keys, 0).of_registers() } else { Keys::new(keys, 0) };
    let removed = remove(&client, service, keys, &Vec::from_iter(accounts)).await;
    crate::cli::connection::connect::close(&client).await;
    removed
}

async fn remove(client: &Client, service: &str, keys: Keys, accounts: &[String]) -> Result<(), String> {
    for names in accounts.chunks(PAGE as usize) {
        let delete = |name| BatchCommand::new("chat", "delete", json!({"name": name, "admin": true}));
        delete_all(client, names.iter().map(delete).collect()).await?;
    }
    if !accounts.is_empty() {
        let accounts = counted(accounts.len() as u64, "chat account");
        Output::note(&format!("removed {accounts}; the chat cannot delete their messages"));
    }
    let mut query = ListQuery { prefix: keys.prefix.to_owned(), after: None, limit: Some(PAGE) };
    let (mut removed, mut others) = (0, 0);
    loop {
        let (names, next) = list(client, service, &query).await.map_err(|error| error.to_string())?;
        let (own, foreign): (Vec<_>, Vec<_>) = names.iter().partition(|name| keys.contains(name));
        let deletes = own.iter().map(|name| BatchCommand::new(service, "delete", json!({"name": name})));
        delete_all(client, deletes.collect()).await?;
        removed += own.len() as u64;
        others += foreign.len() as u64;
        query.after = next;
        if query.after.is_none() {
            break;
        }
    }
    let kept = match others {
        0 => String::new(),
        _ => format!(
            "; kept {} with the prefix {}, which these --keys do not use",
            counted(others, "other"),
            keys.prefix
        ),
    };
    Output::note(&format!("removed {}{kept}", counted(removed, service)));
    Ok(())
}

/// Returns a page of names, and where the next page begins.
async fn list(
    client: &Client,
    service: &str,
    query: &ListQuery,
) -> quorate_client::Result<(Vec<String>, Option<String>)> {
    Ok(if service == "register" {
        let page = client.registers(query, ReadLevel::Linearizable).await?.data;
        (page.registers.into_iter().map(|row| row.name).collect(), page.next)
    } else {
        let page = client.counters(query, ReadLevel::Linearizable).await?.data;
        (page.counters.into_iter().map(|row| row.name).collect(), page.next)
    })
}

async fn delete_all(client: &Client, commands: Vec<BatchCommand>) -> Result<(), String> {
    if commands.is_empty() {
        return Ok(());
    }
    let results = client.batch(&commands).await.map_err(|error| error.to_string())?.data;
    // An interrupted login may not have created its account.
    let mut refusals = results.into_iter().filter_map(Result::err);
    match refusals.find(|refused| refused.refusal.as_deref() != Some("unknown_account")) {
        Some(refused) => Err(refused.to_string()),
        None => Ok(()),
    }
}

/// Closes a session at the primary, with retries.
async fn close(shared: &Shared, session: u64, patience: Duration) -> Result<(), String> {
    let (deadline, mut turn) = (Instant::now() + patience, 0);
    loop {
        match close_once(shared, session, &mut turn).await {
            Ok(()) => return Ok(()),
            Err(cause) if Instant::now() >= deadline => {
                return Err(format!("cannot close session {session}: {cause}"));
            }
            Err(_) => sleep(RETRY_PAUSE).await,
        }
    }
}

async fn close_once(shared: &Shared, session: u64, turn: &mut u64) -> Result<(), String> {
    let address;
    (*turn, address) = shared.finder.primary(*turn).await?;
    let request = plain("DELETE", &paths::session(session), &address, &shared.finder.header_lines(), "");
    let failed = |error| format!("{address}: {error}");
    let mut wire = Wire::open(shared.network(), &address).await.map_err(failed)?;
    let answer = wire.exchange(&request, Instant::now()).await.map_err(failed)?;
    let body = wire.body(&answer);
    match answer.status {
        200 => Ok(()),
        status if Received::read(status, body).problem.code == code::SESSION_EXPIRED => Ok(()),
        status => Err(format!("{address}: {}", cause_of(status, body))),
    }
}
