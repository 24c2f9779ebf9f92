//! Deletes the keys with a prefix, step by step.
//!
//! Normally the servers find the keys of a step. They refuse that if they have hooks, which must see each name, or if
//! the token may write only some of the prefix. The client then lists the keys.

use quorate_service::Service as _;
use quorate_services::kv::{self, DeletePrefix, Page};
use serde::Deserialize;
use serde_json::json;

use super::Kv;
use crate::{BatchCommand, Error, ListQuery, ReadLevel, Result, bad_request};

/// Maximum number of deletes in one batch.
const BATCH_KEYS: u32 = 400;
const _: () = assert!(BATCH_KEYS as usize <= crate::WINDOW);

impl Kv {
    /// Deletes all keys whose names begin with `prefix`, and returns how many existed. It takes several steps, so
    /// a key that is created meanwhile may stay.
    ///
    /// # Errors
    /// `bad_request` for an empty prefix. Otherwise as [`Client::command`](crate::Client::command); some keys may
    /// be gone then, so call it again.
    pub async fn delete_prefix(&self, prefix: &str) -> Result<u64> {
        let mut deletion = self.prefix_deletion(prefix)?;
        while deletion.step().await? {}
        Ok(deletion.deleted)
    }

    /// Like [`Self::delete_prefix`], for a caller who may stop between two batches. This method is not stable.
    ///
    /// # Errors
    /// `bad_request` for an empty prefix.
    #[doc(hidden)]
    pub fn prefix_deletion(&self, prefix: &str) -> Result<PrefixDeletion> {
        if prefix.is_empty() {
            let text = "an empty prefix would delete all keys; give at least one character";
            return Err(bad_request(text.to_owned()));
        }
        Ok(PrefixDeletion {
            kv: self.clone(),
            step: DeletePrefix::new(prefix),
            lists_keys: false,
            deleted: 0,
        })
    }

    /// Deletes keys in one batch, and adds those that existed to `deleted`. This method is not stable.
    ///
    /// # Errors
    /// The first failure of a batch, or of one delete.
    #[doc(hidden)]
    pub async fn delete_each(&self, keys: &[String], deleted: &mut u64) -> Result<()> {
        let delete = |key| BatchCommand::new(kv::Kv::NAME, "delete", json!({ "key": key }));
        let results = self.client.batch(&Vec::from_iter(keys.iter().map(delete))).await?.data;
        *deleted += results.iter().flatten().filter(|reply| reply["changed"] == true).count() as u64;
        results
            .into_iter()
            .find_map(std::result::Result::err)
            .map_or(Ok(()), |refused| Err(Error::Refused(refused)))
    }
}

/// The result of [`Kv::prefix_deletion`].
#[doc(hidden)]
#[derive(Debug)]
pub struct PrefixDeletion {
    kv: Kv,
    step: DeletePrefix,
    /// Whether the servers have refused to find the keys.
    lists_keys: bool,
    /// The number of keys that it has deleted so far.
    pub deleted: u64,
}

/// The reply to `delete_prefix`.
#[derive(Deserialize)]
struct Deleted {
    deleted: u64,
    next: Option<String>,
}

impl PrefixDeletion {
    /// Deletes the next page of keys. Returns whether more may follow.
    ///
    /// # Errors
    /// As [`Kv::delete_each`].
    pub async fn step(&mut self) -> Result<bool> {
        self.step.after = if self.lists_keys {
            self.delete_listed().await?
        } else {
            match self.kv.client.command::<Deleted>(kv::Kv::NAME, "delete_prefix", &self.step).await {
                Ok(reply) => {
                    self.deleted += reply.data.deleted;
                    reply.data.next
                }
                Err(Error::Refused(_)) => {
                    self.lists_keys = true;
                    self.delete_listed().await?
                }
                Err(error) => return Err(error),
            }
        };
        Ok(self.step.after.is_some())
    }

    /// Lists a page, and deletes its keys by name. Returns the page's `next`.
    async fn delete_listed(&mut self) -> Result<Option<String>> {
        let DeletePrefix { prefix, after, .. } = self.step.clone();
        let query = ListQuery { prefix, after, limit: Some(BATCH_KEYS) };
        let page = self.kv.client.list::<Page>(kv::Kv::NAME, &query, ReadLevel::Linearizable).await?.data;
        let keys = Vec::from_iter(page.keys.into_iter().map(|row| row.key));
        if !keys.is_empty() {
            self.kv.delete_each(&keys, &mut self.deleted).await?;
        }
        Ok(page.next)
    }
}
