//! Measures the size of the tables on disk. Unlike the size of the rows, it is known without reading any.

use std::sync::Arc;
use std::time::Duration;

use quorate_storage::files::tree_size;
use quorate_storage::state_machine::State;
use tokio::sync::Mutex;
use tokio::time::timeout;

/// A scrape waits no longer for the disk than for a silent member.
const LIMIT: Duration = Duration::from_millis(500);

pub(crate) struct Tables {
    state: State,
    /// Held while the disk is asked, so that a disk that hangs occupies only one thread.
    turn: Arc<Mutex<()>>,
}

impl Tables {
    pub(super) fn new(state: State) -> Self {
        Self { state, turn: Arc::default() }
    }

    /// The size of the files; `None` if the disk does not answer in time.
    pub(crate) async fn bytes(&self) -> Option<u64> {
        let (fs, dir) = (Arc::clone(self.state.fs()), self.state.store().ok()?.dir().to_owned());
        let measuring = async {
            let turn = Arc::clone(&self.turn).lock_owned().await;
            let measure = move || {
                let _turn = turn;
                tree_size(&*fs, &dir).map(|size| size.len)
            };
            self.state.blocking().run(measure).await
        };
        timeout(LIMIT, measuring).await.ok()?.flatten().ok()
    }
}
