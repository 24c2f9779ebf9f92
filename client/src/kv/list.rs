//! Reads the keys with a prefix as one state.

use std::collections::BTreeMap;

use quorate_services::kv::Row;

use super::KvParts;
use crate::Result;

/// The result of [`Kv::list`](super::Kv::list).
#[derive(Debug)]
pub struct KvList {
    /// `None` once `rows` are one state.
    parts: Option<KvParts>,
    rows: BTreeMap<String, Row>,
}

impl KvList {
    pub(super) fn new(parts: KvParts) -> Self {
        Self { parts: Some(parts), rows: BTreeMap::new() }
    }

    /// Returns the next key, or `None` after the last one. The first call reads all keys.
    ///
    /// # Errors
    /// As [`KvParts::next`].
    pub async fn next(&mut self) -> Result<Option<Row>> {
        while let Some(parts) = &mut self.parts {
            let part = parts.next().await?;
            if part.all {
                self.rows.clear();
            }
            for row in part.keys {
                match row.value {
                    Some(_) => self.rows.insert(row.key.clone(), row),
                    None => self.rows.remove(&row.key),
                };
            }
            if part.next.is_none() {
                self.parts = None;
            }
        }
        Ok(self.rows.pop_first().map(|(_, row)| row))
    }
}
