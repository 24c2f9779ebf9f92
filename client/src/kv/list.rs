//! Reads the pages of a list of keys.

use std::collections::VecDeque;

use quorate_api::problem::code;
use quorate_service::Service as _;
use quorate_services::kv::{self, Page, Row};

use super::Kv;
use super::by_kind::{KeyList, PAGE_ROWS};
use crate::{ListQuery, Result};

/// The result of [`Kv::list`].
#[derive(Debug)]
pub struct KvList {
    kv: Kv,
    /// Selects the next page; `None` after the last one.
    query: Option<ListQuery>,
    rows: VecDeque<Row>,
    /// The rest of the list, once a server has turned out to be older than 0.6.0.
    by_kind: Option<KeyList>,
}

impl KvList {
    pub(super) fn new(kv: Kv, prefix: &str) -> Self {
        let query = ListQuery { prefix: prefix.to_owned(), after: None, limit: Some(PAGE_ROWS) };
        Self { kv, query: Some(query), rows: VecDeque::new(), by_kind: None }
    }

    /// Returns the next key, or `None` after the last one.
    ///
    /// # Errors
    /// As [`Client::query`](crate::Client::query). The next call continues at the same key.
    pub async fn next(&mut self) -> Result<Option<Row>> {
        let Kv { client, level } = &self.kv;
        while let Some(query) = self.query.as_ref().filter(|_| self.rows.is_empty()) {
            self.query = match client.list::<Page>(kv::Kv::NAME, query, *level).await {
                Err(error) if error.code() == Some(code::UNKNOWN_SERVICE) => {
                    self.by_kind = Some(KeyList::begin(client, query, *level).await?);
                    None
                }
                reply => {
                    let page = reply?.data;
                    self.rows = page.keys.into();
                    page.next.map(|after| ListQuery { after: Some(after), ..query.clone() })
                }
            };
        }
        match &mut self.by_kind {
            Some(list) => Ok(list.next().await?.map(|reading| reading.row)),
            None => Ok(self.rows.pop_front()),
        }
    }
}
