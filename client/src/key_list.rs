//! Counters and registers as one set of keys, as the Redis port shows them: a counter's value is its
//! decimal digits, and a counter hides the register with the same name.

use std::collections::BTreeMap;

use quorate_service::Service as _;
use quorate_services::keys::{Keys, Kind, Value};
use serde::Deserialize;

use crate::{Client, ListQuery, ReadLevel, Reply, Result};

/// The API's limit for a page.
const PAGE_ROWS: u32 = 1_000;

/// The value of a key that exists.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Found {
    /// Whether a counter or a register holds it.
    pub kind: Kind,
    /// The register's bytes, or the counter's digits.
    pub bytes: Vec<u8>,
    /// The revision at which it was read.
    pub revision: u64,
}

impl Found {
    pub(crate) fn new(value: &Value, revision: u64) -> Self {
        match value.as_number() {
            Some(number) => Self { kind: Kind::Counter, bytes: number.to_string().into_bytes(), revision },
            None => {
                Self { kind: Kind::Register, bytes: value.as_bytes().unwrap_or_default().to_vec(), revision }
            }
        }
    }

    /// Reads the counter or the register `name`. Returns `None` if it does not exist.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn read(client: &Client, kind: Kind, name: &str) -> Result<Option<Self>> {
        #[derive(Deserialize)]
        struct Answer {
            exists: bool,
            value: Option<Value>,
            revision: u64,
        }

        let params = [(kind.service(), name)];
        let reply: Reply<Answer> = client.query(Keys::NAME, "get", &params, ReadLevel::Linearizable).await?;
        let Answer { exists, value, revision } = reply.data;
        Ok(value.filter(|_| exists).map(|value| Self::new(&value, revision)))
    }
}

/// The keys with a prefix, in the order of their names. It reads page after page, so it is no snapshot.
#[derive(Debug)]
pub struct KeyList {
    client: Client,
    counters: Pages,
    registers: Pages,
    revision: u64,
}

impl KeyList {
    /// Reads the first page of counters.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn begin(client: &Client, prefix: &str) -> Result<Self> {
        let query = ListQuery { prefix: prefix.to_owned(), after: None, limit: Some(PAGE_ROWS) };
        let pages = |kind| Pages { kind, query: query.clone(), rows: BTreeMap::new(), has_more: true };
        let mut counters = pages(Kind::Counter);
        let revision = counters.read(client).await?;
        Ok(Self { client: client.clone(), counters, registers: pages(Kind::Register), revision })
    }

    /// The revision of the first page. A watch from there misses no change of the list.
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// Returns the next key, or `None` after the last one.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn next(&mut self) -> Result<Option<(String, Found)>> {
        for pages in [&mut self.counters, &mut self.registers] {
            // A page of expired keys is empty.
            while pages.rows.is_empty() && pages.has_more {
                pages.read(&self.client).await?;
            }
        }
        let firsts = [&self.counters, &self.registers].map(|pages| pages.rows.keys().next());
        let Some(name) = firsts.into_iter().flatten().min().cloned() else { return Ok(None) };
        let counter = self.counters.rows.remove(&name);
        let register = self.registers.rows.remove(&name);
        Ok(counter.or(register).map(|found| (name, found)))
    }
}

/// The list of one kind.
#[derive(Debug)]
struct Pages {
    kind: Kind,
    /// Selects the next page.
    query: ListQuery,
    /// The rest of the last page.
    rows: BTreeMap<String, Found>,
    has_more: bool,
}

impl Pages {
    /// Reads the next page, and returns its revision.
    async fn read(&mut self, client: &Client) -> Result<u64> {
        #[derive(Deserialize)]
        struct Page {
            #[serde(rename = "counters", alias = "registers")]
            rows: Vec<Row>,
            #[serde(default)]
            binary: Vec<Row>,
            next: Option<String>,
            revision: u64,
        }
        #[derive(Deserialize)]
        struct Row {
            name: String,
            #[serde(alias = "text")]
            value: Value,
        }

        let reply: Reply<Page> =
            client.list(self.kind.service(), &self.query, ReadLevel::Linearizable).await?;
        let Page { rows, binary, next, revision } = reply.data;
        self.rows
            .extend(rows.into_iter().chain(binary).map(|row| (row.name, Found::new(&row.value, revision))));
        self.has_more = next.is_some();
        self.query.after = next;
        Ok(revision)
    }
}
