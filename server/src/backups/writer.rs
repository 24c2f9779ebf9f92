//! Lets only one history of a cluster write to its location (design/identity.md).
//!
//! Invariant: a scheduled object is completed only if, after its contents were read, the last epoch has named the
//! current term of this server's state. So the object ends before the next term.

use std::sync::atomic::Ordering;

use quorate_backup::{Epochs, Location};
use quorate_cluster::node::ReadLevel;
use quorate_machine::SystemCommand;
use quorate_machine::backups::MAX_WRITER_TERMS;
use quorate_machine::versions::VERSION_6;
use quorate_policy::epochs::{Epoch, History, Kind, WriterTerm};

use super::Backups;
use super::error::Result;
use crate::pipeline::deadline;

impl Backups {
    /// Logs a token once in each term of this process. That must not wait for the location: until then, old
    /// disks would count their new writes as part of the last term.
    pub(super) async fn begin_writer_term(&self) -> Result<()> {
        if let Some(term) =
            self.node.leading_term().filter(|term| *term != self.writer_term.load(Ordering::Relaxed))
            && self.schedule()?.is_some()
            && self.pipeline.read_state(|reader| Ok(reader.versions().cluster >= VERSION_6))?
        {
            self.node
                .run_system(&SystemCommand::BeginWriterTerm { token: rand::random() }, deadline())
                .await?;
            self.writer_term.store(term, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) fn current_writer_term(&self) -> Result<Option<WriterTerm>> {
        let terms = self.pipeline.read_state(|reader| reader.writer_terms())?;
        Ok(terms.last().map(|&(token, begun)| WriterTerm { token, begun }))
    }

    fn history(&self, location: &Location) -> Result<History> {
        let (terms, last) =
            self.pipeline.read_state(|reader| Ok((reader.writer_terms()?, reader.last_backup()?)))?;
        let has_written = last.is_some_and(|last| last.run.is_some() && location.is_named_by(&last.to));
        Ok(History {
            is_truncated: terms.len() == MAX_WRITER_TERMS,
            terms: terms.into_iter().map(|(token, begun)| WriterTerm { token, begun }).collect(),
            backed_up: if has_written { self.backed_up_revision()? } else { None },
        })
    }

    /// Returns whether the `last` epoch names the current term. Otherwise it tries to create one that does.
    pub(super) async fn become_writer(&self, epochs: &Epochs, last: &Epoch) -> Result<bool> {
        if last.writer == self.current_writer_term()? {
            return Ok(true);
        }
        let end = epochs.location().objects_of(self.node.cluster_id()).await?.scheduled_end();
        let history = self.history_for(epochs.location(), last).await?;
        if !history.includes(last.writer, end) {
            return Err(self.conflict(epochs.location(), end.unwrap_or_default()));
        }
        if last.kind == Kind::Challenge {
            // The new epoch also answers it.
            self.node.read_point(ReadLevel::Linearizable, deadline()).await?;
        }
        epochs.create(&last.written_by(&self.server()?, history.current())).await?;
        Ok(false)
    }

    /// Fails if the epochs show that another history of this cluster has written there. `end` is the last revision
    /// of the scheduled objects.
    pub(super) async fn check_history(&self, location: &Location, end: Option<u64>) -> Result<()> {
        let Some(revision) = end else { return Ok(()) };
        let id = self.node.cluster_id();
        let last = Epochs::new(location, self.provenance()?.root(id)).last(&Epoch::assumed(id)).await;
        // A requested backup must also work beside a damaged epoch, and on a survivor that lags.
        if let Some(last) = last.ok().filter(|last| last.owner == id)
            && self
                .history_for(location, &last)
                .await
                .is_ok_and(|history| !history.includes(last.writer, end))
        {
            return Err(self.conflict(location, revision));
        }
        Ok(())
    }

    /// Catches up first if this server does not know the writer, which may be a later primary.
    async fn history_for(&self, location: &Location, last: &Epoch) -> Result<History> {
        let known = self.history(location)?;
        if last.writer.is_none_or(|writer| known.terms.contains(&writer)) {
            return Ok(known);
        }
        self.node.read_point(ReadLevel::Linearizable, deadline()).await?;
        self.history(location)
    }
}
