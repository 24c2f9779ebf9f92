//! Reads the pages of a list of keys.

use std::collections::VecDeque;

use quorate_service::Service as _;
use quorate_services::kv::{self, Page, Row};

use super::Kv;
use crate::{ListQuery, Result};

/// The API's limit for a page.
const PAGE_ROWS: u32 = 1_000;

/// The result of [`Kv::list`].
#[derive(Debug)]
pub struct KvList {
    kv: Kv,
    /// Selects the next page; `None` after the last one.
    query: Option<ListQuery>,
    rows: VecDeque<Row>,
}

impl KvList {
    pub(super) fn new(kv: Kv, prefix: &str) -> Self {
        let query = ListQuery { prefix: prefix.to_owned(), after: None, limit: Some(PAGE_ROWS) };
        Self { kv, query: Some(query), rows: VecDeque::new() }
    }

    /// Returns the next key, or `None` after the last one.
    ///
    /// # Errors
    /// As [`Client::query`](crate::Client::query). The next call continues at the same key.
    pub async fn next(&mut self) -> Result<Option<Row>> {
        let Kv { client, level } = &self.kv;
        while let Some(query) = self.query.as_ref().filter(|_| self.rows.is_empty()) {
            let page = client.list::<Page>(kv::Kv::NAME, query, *level).await?.data;
            self.rows = page.keys.into();
            self.query = page.next.map(|after| ListQuery { after: Some(after), ..query.clone() });
        }
        Ok(self.rows.pop_front())
    }
}
