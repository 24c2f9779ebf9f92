//! Implements openraft's state machine and snapshot builder on [`State`]. Their tasks lock the state,
//! so they leave the [`standby`] thread first.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};
use quorate_standby as standby;
use tokio::time::{Instant, sleep};

use super::{Built, State};
use crate::fs::Open;
use crate::raft_types::{LogId, Outcomes, SnapshotMeta, StoredMembership, TypeConfig};
use crate::store::FlushMeta;
use crate::task::panic_to_error;

type Snapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, SnapshotHandle>;

/// Apply yields after an entry that took this long. One command can write thousands of rows.
const LONG: Duration = Duration::from_millis(1);
/// It also yields after this many commands, which take about as long. In a simulation, they take no time.
const MANY: u64 = 256;
/// After an entry that took this long, a yield is not enough: a request needs many polls, and each would
/// wait for another entry. So apply pauses for a fraction of that time, up to a limit.
const SLOW: Duration = Duration::from_millis(20);
const PAUSE_FRACTION: u32 = 8;
const MAX_PAUSE: Duration = Duration::from_millis(50);

/// The data of a snapshot, as openraft passes it on.
pub enum SnapshotHandle {
    /// The last flush of a replica in this process. [`State::snapshot_file`] writes the file when a
    /// peer needs it.
    Flush(State),
    /// A snapshot from the primary, built beside the current state.
    Received(Built),
}

/// The state machine that openraft drives, and its snapshot builder.
#[derive(Clone)]
pub struct StateMachine {
    state: State,
}

impl StateMachine {
    /// Creates a state machine for `state`.
    pub fn new(state: State) -> Self {
        Self { state }
    }

    fn snapshot_of(&self, meta: FlushMeta) -> Snapshot {
        let meta = SnapshotMeta { last_log_id: meta.applied, last_membership: meta.membership };
        Snapshot { meta, snapshot: SnapshotHandle::Flush(self.state.clone()) }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotHandle;

    /// Flushes if necessary, and returns a handle to the flush as the snapshot.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        standby::leave().await;
        Ok(self.snapshot_of(self.state.next_snapshot().await?))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = SnapshotHandle;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        self.state.applied_state()
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        standby::leave().await;
        // openraft does not notice if the task that runs this panics: commands would wait forever.
        panic_to_error("apply", async {
            while let Some((entry, responder)) = entries.try_next().await? {
                // Unlike the outcomes, the steps count each command of an atomic batch.
                let steps = self.state.steps();
                let begun = Instant::now();
                let outcomes = self.state.apply(entry.log_id, &entry.payload).await?;
                let commands = self.state.steps() - steps;
                let took = begun.elapsed();
                self.state.note_commands(commands, took);
                if let Some(responder) = responder {
                    responder.send(Outcomes(outcomes));
                }
                if took >= LONG || commands >= MANY {
                    yield_thread(took).await;
                }
            }
            Ok(())
        })
        .await
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, _: &SnapshotMeta, snapshot: SnapshotHandle) -> io::Result<()> {
        standby::leave().await;
        match snapshot {
            SnapshotHandle::Received(built) => self.state.install(built).await.map(|_| ()),
            // At start, openraft installs its current snapshot if that is ahead of the state. It
            // never is.
            SnapshotHandle::Flush(own) if own.is(&self.state) => Ok(()),
            SnapshotHandle::Flush(other) => {
                let (file, _) = other.snapshot_file().await?;
                let copy = self.state.incoming_file(0)?;
                let to = copy.clone();
                let fs = Arc::clone(self.state.fs());
                let copying = move || {
                    io::copy(&mut other.fs().open(&file, Open::READ)?, &mut fs.open(&to, Open::REPLACE)?)
                };
                self.state.run(copying).await?;
                let built = self.state.build(copy).await?;
                self.state.install(built).await.map(|_| ())
            }
        }
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let last = self.state.last_flush();
        Ok(last.applied.is_some().then(|| self.snapshot_of(last)))
    }
}

/// Lets heartbeats, requests and replies run after a long entry, which has taken the time `took`.
async fn yield_thread(took: Duration) {
    if took >= SLOW {
        sleep(MAX_PAUSE.min(took / PAUSE_FRACTION)).await;
    } else {
        tokio::task::yield_now().await;
    }
}
