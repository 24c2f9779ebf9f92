//! The requests of `quorate export` and `quorate import`.

use std::sync::OnceLock;
use std::time::Duration;

use quorate_api::paths;
use quorate_services::records::{Import, Imported};

use crate::error::History;
use crate::request::{Repeat, Request};
use crate::{Client, Reply, Result, decode, encode};

/// The time that a busy cluster may need for the keys of one request. An earlier retry would find the
/// keys of the first attempt, and miscount them.
const IMPORT_EFFORT: Duration = Duration::from_secs(20);

impl Client {
    /// Begins an export of the keys with this prefix. The body of the response has its lines.
    #[doc(hidden)]
    pub async fn export(&self, prefix: &str) -> Result<reqwest::Response> {
        let lines = OnceLock::new();
        let request = Request::get(paths::cluster::EXPORT, vec![("prefix", prefix.to_owned())]);
        let answer = self.call(&Request { lines: Some(&lines), ..request }, self.deadline()).await?;
        lines.into_inner().ok_or_else(|| {
            History::default().fail_query(format!("the answer of {} is not an export", answer.server))
        })
    }

    /// Writes the keys of an import. A second attempt does no harm, but may count a key as kept.
    #[doc(hidden)]
    pub async fn import(&self, import: &Import) -> Result<Reply<Imported>> {
        let deadline = self.deadline() + IMPORT_EFFORT;
        let send = |fences: Vec<u64>| async move {
            let request = Request::post(paths::IMPORT, encode(import)?, Repeat::Harmless);
            self.call(&Request { effort: IMPORT_EFFORT, fences: &fences, ..request }, deadline).await
        };
        decode(self.with_all_fences(self.deadline(), send).await?, !import.dry_run)
    }
}
