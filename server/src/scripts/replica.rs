//! The committed keys of this server, as a worker reads them.
//!
//! Each read locks the state by itself, so a script never keeps `apply` waiting. Two reads may see
//! different revisions: the conditions of the script's transaction detect that.

use quorate_cluster::error::{Code, NodeError};
use quorate_lua::Aborted;
use quorate_redis::{Database, Entry, Key, Lookup as _, Now, Page};
use quorate_service::{Refusal, Service as _};
use quorate_services::keyspace::{Reading, Stamped, Store};

use crate::pipeline::Pipeline;

pub(super) struct Replica {
    pub(super) pipeline: Pipeline,
    /// The time stands still for the scripts of a batch.
    pub(super) now: Now,
}

impl Replica {
    /// Reads the primary's clocks, which may be ahead of the logged ones.
    pub(super) fn now(pipeline: &Pipeline) -> Result<Self, NodeError> {
        let logged = pipeline
            .read_state(|reader| Ok((reader.uptime(), reader.key_clock().downtime, reader.wall_time())));
        let (uptime, downtime, time) =
            logged.map_err(|error| NodeError::not_applied(Code::Failed, error.detail()))?;
        let node = pipeline.node();
        let primary = node.clocks();
        let key_time = primary.uptime.unwrap_or(0).max(uptime) + primary.downtime.max(downtime);
        let now =
            Now { uptime: key_time, unix: node.cluster_time().unwrap_or_else(|| node.wall()).max(time) };
        Ok(Self { pipeline: pipeline.clone(), now })
    }

    /// Returns a key. Its deadline may have passed since the last entry.
    pub(super) fn get(&self, key: Key<'_>) -> Result<Option<Entry>, Aborted> {
        self.read(|keys| keys.get(key))
    }

    /// See [`Stamped::last_write`].
    pub(super) fn last_write(&self, key: Key<'_>) -> Result<u64, Aborted> {
        self.read(|keys| keys.last_write(key))
    }

    /// Returns the lease of a key, if it has one.
    pub(super) fn lease(&self, key: Key<'_>) -> Result<Option<u64>, Aborted> {
        self.read(|keys| keys.lease(key))
    }

    pub(super) fn scan(
        &self,
        database: Database,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, Aborted> {
        self.read(|keys| keys.scan(database, prefix, after, limit))
    }

    fn read<R>(&self, read: impl FnOnce(&mut Reading<'_>) -> Result<R, Refusal>) -> Result<R, Aborted> {
        let read = (self.pipeline).read_state(|reader| {
            reader.view(Store::NAME, |view| read(&mut Reading::new(view, self.now.unix)))
        });
        let failed = |cause: &str| Aborted::Other(format!("ERR {cause}"));
        let result = read.map_err(|error| failed(error.detail()))?;
        result.map_err(|refusal| failed(&refusal.rendered(|key| Store.refusal_text(key)).detail))
    }
}
