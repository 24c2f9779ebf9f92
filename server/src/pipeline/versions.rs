//! Refuses clients until an old cluster is finalized.
//!
//! A server opens the data of every cluster version, and elects a primary. Below [`OLDEST_SERVED`], it accepts only
//! what an administrator needs to finalize: the status, tokens, settings, changes of the members, and backups.

use std::sync::atomic::Ordering;

use quorate_cluster::error::Code;
use quorate_machine::versions::OLDEST_SERVED;

use super::lookups::catch_up;
use super::{ErrorKind, Pipeline, RequestError};

const RETRY_MS: u64 = 500;

impl Pipeline {
    /// Fails if the cluster's version is too old to serve clients.
    pub(crate) async fn check_served(&self) -> Result<(), RequestError> {
        if self.is_served.load(Ordering::Relaxed) {
            return Ok(());
        }
        // Boxed, because it is rare, and would make the future of every request larger.
        if !Box::pin(self.has_version(OLDEST_SERVED)).await? {
            let text = format!(
                "this cluster is below cluster version {OLDEST_SERVED}, so it serves no clients yet: nothing was \
                 done. Run `quorate cluster upgrade finalize`"
            );
            // Workers and watches wait through this error, as they have through the stop before it.
            return Err(RequestError::new(ErrorKind::Node(Code::NotReady), text).retry_after(RETRY_MS));
        }
        self.is_served.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Whether the cluster has finalized this version.
    pub(crate) async fn has_version(&self, version: u32) -> Result<bool, RequestError> {
        let has = || self.read_state(|reader| Ok(reader.versions().cluster >= version));
        if has()? {
            return Ok(true);
        }
        // This server may not know yet that the upgrade was finalized. An empty replica reads as version 1 too.
        catch_up(self).await?;
        has()
    }
}
