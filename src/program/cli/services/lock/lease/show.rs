//! `quorate lease list` and `lease show`.

use quorate_client::api::problem::code;
use quorate_client::{ClaimState, Error, LeaseKeys, LeaseLock, LeaseTimes, ListQuery, Locks, Reply};
use serde::Serialize;

use crate::cli::connection::connect::Connection;
use crate::cli::services::lock::inspect::seconds;
use crate::cli::services::lock::request::{print_list, send};
use crate::cli::text::list::{LimitFlag, List, PAGE_ROWS, Page};
use crate::cli::text::output::{CliError, Exit, Printed};
use crate::cli::text::status::{table, trimmed};
use crate::cli::text::terminal::cell;

pub(super) fn list(connection: &Connection, after: Option<u64>, limit: LimitFlag) -> Result<Exit, CliError> {
    let list = List::new("leases", &["lease", "ttl", "expires in", "owner"], limit);
    print_list(connection, &list, after, async |client, after, rows| {
        let reply = client.locks().leases(after, rows).await?;
        let rows = reply.leases.iter().map(|row| {
            vec![row.lease.to_string(), seconds(row.ttl_ms), seconds(row.remaining_ms), number(row.owner)]
        });
        Ok(Page { rows: rows.collect(), body: reply.body, next: reply.data.next.map(Some) })
    })?;
    Ok(Exit::Done)
}

pub(super) fn one(connection: &Connection, lease: u64, prefix: &str) -> Result<Exit, CliError> {
    let shown = send(connection, async |client| Shown::read(&client.locks(), lease, prefix).await)?;
    connection.output().reply(&Printed { note: shown.note(), ..Printed::local(shown.text(), &shown) })?;
    Ok(Exit::Done)
}

/// A lease with its locks and keys. A list is `None` if the caller may not read it.
#[derive(Serialize)]
struct Shown {
    lease: u64,
    #[serde(flatten)]
    times: LeaseTimes,
    locks: Option<Vec<LeaseLock>>,
    counters: Option<Vec<String>>,
    registers: Option<Vec<String>>,
}

impl Shown {
    async fn read(handle: &Locks, lease: u64, prefix: &str) -> Result<Self, Error> {
        let keys = |page: Reply<LeaseKeys>| (page.data.names, page.data.next);
        let times = handle.lease(lease).await?.data;
        let locks = all_pages(prefix, async |list| {
            handle.lease_locks(lease, list).await.map(|page| (page.data.locks, page.data.next))
        });
        let counters = all_pages(prefix, async |list| handle.lease_counters(lease, list).await.map(keys));
        let registers = all_pages(prefix, async |list| handle.lease_registers(lease, list).await.map(keys));
        let (locks, counters, registers) = tokio::try_join!(locks, counters, registers)?;
        Ok(Self { lease, times, locks, counters, registers })
    }

    fn text(&self) -> String {
        let (ttl, remaining) = (seconds(self.times.ttl_ms), seconds(self.times.remaining_ms));
        let mut rows = table(&["kind", "name", "state", "token"]);
        for lock in self.locks.iter().flatten() {
            let state = match lock.state {
                ClaimState::Held => "held",
                ClaimState::Offered => "offered",
                _ => "waiting",
            };
            rows.add_row(["lock".to_owned(), cell(&lock.name), state.to_owned(), number(lock.token)]);
        }
        for (kind, names) in [("counter", &self.counters), ("register", &self.registers)] {
            for name in names.iter().flatten() {
                rows.add_row([kind.to_owned(), cell(name), "-".to_owned(), "-".to_owned()]);
            }
        }
        format!("lease {}: TTL {ttl}, expires in {remaining}\n{}", self.lease, trimmed(&rows))
    }

    fn note(&self) -> Option<String> {
        let hidden = [
            self.locks.is_none().then_some("locks"),
            self.counters.is_none().then_some("counters"),
            self.registers.is_none().then_some("registers"),
        ];
        let hidden = Vec::from_iter(hidden.into_iter().flatten()).join(", ");
        (!hidden.is_empty())
            .then(|| format!("not shown, for lack of permission: {hidden}. Try a --prefix that you may read"))
    }
}

/// Reads a whole list. `page` returns rows and their `next`. Returns `None` if the list is forbidden.
async fn all_pages<T>(
    prefix: &str,
    page: impl AsyncFn(&ListQuery) -> Result<(Vec<T>, Option<String>), Error>,
) -> Result<Option<Vec<T>>, Error> {
    let mut list = ListQuery { prefix: prefix.to_owned(), after: None, limit: Some(PAGE_ROWS) };
    let mut all = Vec::new();
    loop {
        let (rows, next) = match page(&list).await {
            Err(error) if error.code() == Some(code::FORBIDDEN) => return Ok(None),
            result => result?,
        };
        all.extend(rows);
        if next.is_none() {
            return Ok(Some(all));
        }
        list.after = next;
    }
}

fn number(number: Option<u64>) -> String {
    number.map_or_else(|| "-".to_owned(), |number| number.to_string())
}
