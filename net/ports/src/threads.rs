//! Distributes the connections of a port between two runtimes.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tokio::runtime::Handle;
use tokio::task::AbortHandle;

use crate::slots::Slots;
use crate::socket::Movable;

/// If this many connections are in use, new ones go to the second runtime while that has fewer.
const MANY: usize = 80;

/// Chooses the runtime for each connection: the node's own, or a second one if there are many
/// connections.
///
/// Clients' connections use most of a primary's CPU time, so a second thread helps. But with few clients, waking
/// that thread would only add latency. So watches, long polls and the resting connections in clients'
/// pools do not count.
pub struct Threads {
    slots: Arc<Slots>,
    second: Option<Handle>,
    /// The load of this runtime, and of the second one.
    live: [Load; 2],
}

/// The number of connections in a runtime, without watches.
#[derive(Debug, Clone, Default)]
pub struct Load(Arc<AtomicUsize>);

impl Load {
    fn add(&self) -> Counted {
        self.0.fetch_add(1, Ordering::Relaxed);
        Counted(self.clone())
    }

    /// Does not count one of the connections until the result is dropped.
    pub fn without_one(&self) -> Uncounted {
        self.0.fetch_sub(1, Ordering::Relaxed);
        Uncounted(self.clone())
    }
}

impl Threads {
    /// Without a `second` runtime, all connections run on the current one.
    pub fn new(slots: &Arc<Slots>, second: Option<Handle>) -> Self {
        Self { slots: Arc::clone(slots), second, live: Default::default() }
    }

    /// Serves a connection in a new task.
    pub fn spawn<S: Movable, F>(
        &self,
        stream: S,
        serve: impl FnOnce(S, Load) -> F + Send + 'static,
    ) -> AbortHandle
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let [here, there] = &self.live;
        let [here_now, there_now] = [here, there].map(|load| load.0.load(Ordering::Relaxed));
        let is_busy = here_now + there_now >= MANY + self.slots.resting() && there_now < here_now;
        let second = self.second.as_ref().filter(|_| is_busy);
        let load = if second.is_some() { there.clone() } else { here.clone() };
        let counted = load.add();
        let Some(second) = second else {
            let task = tokio::spawn(async move {
                serve(stream, load).await;
                drop(counted);
            });
            return task.abort_handle();
        };
        let task = second.spawn(async move {
            match stream.move_here() {
                Ok(stream) => serve(stream, load).await,
                Err(e) => {
                    tracing::warn!(error = %e, "connection dropped: cannot move it to the second runtime")
                }
            }
            drop(counted);
        });
        task.abort_handle()
    }
}

/// Counts a connection until it is dropped, even if its task is aborted.
struct Counted(Load);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.0.fetch_sub(1, Ordering::Relaxed);
    }
}

/// See [`Load::without_one`].
pub struct Uncounted(Load);

impl Drop for Uncounted {
    fn drop(&mut self) {
        self.0.0.fetch_add(1, Ordering::Relaxed);
    }
}
