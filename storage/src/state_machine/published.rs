//! What other tasks follow without the state's lock: the position, the permissions, events and checkpoints.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use quorate_machine::Checkpoint;
use tokio::sync::watch;

use super::State;
use crate::raft_types::LogId;

/// How far this replica has applied.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Applied {
    /// The last applied log id.
    pub log_id: Option<LogId>,
    /// The revision after that entry.
    pub revision: u64,
}

/// Receives the events of each entry right after it was applied. See [`State::publish_to`].
pub trait EventSink: Send + Sync {
    /// Whether the events of the next entry are wanted. Collecting them costs a copy.
    fn wants_events(&self) -> bool;

    /// Takes the events of an entry, as encoded blocks ([`quorate_service::events::stored`]).
    /// `revision` is the one after the entry. With `None`, there may have been events up to this
    /// revision, and only [`State::read`] has them: nobody wanted them, or a snapshot was
    /// installed.
    fn publish(&self, revision: u64, events: Option<&[Vec<u8>]>);
}

pub(super) struct Published {
    pub(super) applied: watch::Sender<Applied>,
    /// A copy of [`quorate_machine::Reader::permissions`].
    pub(super) permissions: AtomicU64,
    pub(super) events: OnceLock<Arc<dyn EventSink>>,
    pub(super) checkpoints: watch::Sender<Vec<Checkpoint>>,
    /// Why no snapshot can be written from these tables.
    pub(super) damage: watch::Sender<Option<String>>,
}

impl Published {
    pub(super) fn new(applied: Applied, permissions: u64, checkpoints: Vec<Checkpoint>) -> Self {
        Self {
            applied: watch::Sender::new(applied),
            permissions: AtomicU64::new(permissions),
            events: OnceLock::new(),
            checkpoints: watch::Sender::new(checkpoints),
            damage: watch::Sender::new(None),
        }
    }
}

impl State {
    /// Subscribes to the position of the last applied entry.
    pub fn applied(&self) -> watch::Receiver<Applied> {
        self.shared.published.applied.subscribe()
    }

    /// The revision of the permissions, as [`quorate_machine::Reader::permissions`] returns it, but without a lock.
    pub fn permissions(&self) -> u64 {
        self.shared.published.permissions.load(Ordering::Acquire)
    }

    /// From now on, passes the events of each applied entry to `sink`, before [`Self::applied`]
    /// shows that entry. Only the first call has an effect.
    pub async fn publish_to(&self, sink: Arc<dyn EventSink>) {
        let _applying = self.shared.applying.lock.lock().await;
        self.shared
            .published
            .events
            .get_or_init(|| sink)
            .publish(self.shared.published.applied.borrow().revision, None);
    }

    /// Subscribes to the last checkpoints, oldest first.
    pub fn checkpoints(&self) -> watch::Receiver<Vec<Checkpoint>> {
        self.shared.published.checkpoints.subscribe()
    }

    /// Subscribes to the damage that a snapshot has met in the tables. An install ends it.
    pub fn damage(&self) -> watch::Receiver<Option<String>> {
        self.shared.published.damage.subscribe()
    }
}
