//! Reads keys through the services for each kind, because servers before release 0.6.0 lack the service `kv`.

use std::collections::BTreeMap;

use quorate_service::Service as _;
use quorate_services::keys::{Keys, Kind, Value};
use quorate_services::kv::Row;
use serde::Deserialize;

use super::Reading;
use crate::{Client, ListQuery, ReadLevel, Reply, Result};

/// The API's limit for a page.
pub(crate) const PAGE_ROWS: u32 = 1_000;

fn row_of(key: String, counter: Option<Value>, register: Option<Value>) -> Row {
    let bytes = register.and_then(|value| value.as_bytes().map(<[u8]>::to_vec));
    Row::new(key, counter.and_then(|value| value.as_number()), bytes)
}

/// The key is at least as new as the revision of the result.
pub(super) async fn read(client: &Client, key: &str, level: ReadLevel) -> Result<Reading> {
    #[derive(Deserialize)]
    struct Answer {
        exists: bool,
        value: Option<Value>,
        revision: u64,
    }

    let read = async |kind: Kind| {
        let reply: Result<Reply<Answer>> =
            client.query(Keys::NAME, "get", &[(kind.service(), key)], level).await;
        reply.map(|Reply { data, .. }| (data.value.filter(|_| data.exists), data.revision))
    };
    let (mut counter, revision) = read(Kind::Counter).await?;
    let register = match read(Kind::Register).await {
        // It would be hidden anyway.
        Err(_) if counter.is_some() => None,
        found => found?.0,
    };
    if counter.is_none() && register.is_none() {
        // The key can turn from a register into a counter between the first two reads.
        counter = read(Kind::Counter).await?.0;
    }
    Ok(Reading { row: row_of(key.to_owned(), counter, register), revision })
}

/// The keys with a prefix, in the order of their names. It reads page after page, so it is no snapshot.
#[derive(Debug)]
pub(crate) struct KeyList {
    client: Client,
    counters: Pages,
    registers: Pages,
    revision: u64,
}

impl KeyList {
    /// Reads the first page of counters.
    pub(crate) async fn begin(client: &Client, query: &ListQuery, level: ReadLevel) -> Result<Self> {
        let pages = |kind| Pages { kind, query: query.clone(), level, rows: BTreeMap::new(), has_more: true };
        let mut counters = pages(Kind::Counter);
        let revision = counters.read(client).await?;
        Ok(Self { client: client.clone(), counters, registers: pages(Kind::Register), revision })
    }

    /// The revision of the first page. A watch from there misses no change of the list.
    pub(crate) fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the next key, or `None` after the last one.
    pub(crate) async fn next(&mut self) -> Result<Option<Reading>> {
        for pages in [&mut self.counters, &mut self.registers] {
            // A page of expired keys is empty.
            while pages.rows.is_empty() && pages.has_more {
                pages.read(&self.client).await?;
            }
        }
        let firsts = [&self.counters, &self.registers].map(|pages| pages.rows.keys().next());
        let Some(name) = firsts.into_iter().flatten().min().cloned() else { return Ok(None) };
        let (counter, at_counter) = self.counters.rows.remove(&name).unzip();
        let (register, at_register) = self.registers.rows.remove(&name).unzip();
        Ok(at_counter
            .or(at_register)
            .map(|revision| Reading { row: row_of(name, counter, register), revision }))
    }
}

/// The list of one kind.
#[derive(Debug)]
struct Pages {
    kind: Kind,
    /// Selects the next page.
    query: ListQuery,
    level: ReadLevel,
    /// The rest of the last page, with its revision.
    rows: BTreeMap<String, (Value, u64)>,
    has_more: bool,
}

impl Pages {
    /// Reads the next page, and returns its revision.
    async fn read(&mut self, client: &Client) -> Result<u64> {
        #[derive(Deserialize)]
        struct Page {
            #[serde(rename = "counters", alias = "registers")]
            rows: Vec<Named>,
            #[serde(default)]
            binary: Vec<Named>,
            next: Option<String>,
            revision: u64,
        }
        #[derive(Deserialize)]
        struct Named {
            name: String,
            #[serde(alias = "text")]
            value: Value,
        }

        let reply: Reply<Page> = client.list(self.kind.service(), &self.query, self.level).await?;
        let Page { rows, binary, next, revision } = reply.data;
        self.rows.extend(rows.into_iter().chain(binary).map(|row| (row.name, (row.value, revision))));
        self.has_more = next.is_some();
        self.query.after = next;
        Ok(revision)
    }
}
