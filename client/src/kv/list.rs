//! Reads the keys with a prefix as one state.

use std::collections::VecDeque;

use quorate_services::kv::Row;

use super::KvParts;
use crate::Result;

/// The result of [`Kv::list`](super::Kv::list).
#[derive(Debug)]
pub struct KvList {
    /// `None` once `rows` are one state.
    parts: Option<KvParts>,
    /// Sorted by name. Until the last part, it also has the keys that were deleted meanwhile.
    rows: VecDeque<Row>,
}

impl KvList {
    pub(super) fn new(parts: KvParts) -> Self {
        Self { parts: Some(parts), rows: VecDeque::new() }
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
            let follows = self.rows.back().zip(part.keys.first()).is_none_or(|(old, new)| old.key < new.key);
            self.rows.extend(part.keys);
            if !follows {
                self.keep_last_rows();
            }
            if part.next.is_none() {
                self.parts = None;
                self.rows.retain(|row| row.value.is_some());
            }
        }
        Ok(self.rows.pop_front())
    }

    /// Sorts the rows by name, after a part has corrected keys of earlier ones.
    fn keep_last_rows(&mut self) {
        let mut rows = Vec::from(std::mem::take(&mut self.rows));
        rows.sort_by(|one, other| one.key.cmp(&other.key));
        rows.dedup_by(|later, earlier| {
            let is_correction = later.key == earlier.key;
            if is_correction {
                std::mem::swap(later, earlier);
            }
            is_correction
        });
        self.rows = rows.into();
    }
}
