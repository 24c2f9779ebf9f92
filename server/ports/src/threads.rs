//! Decides on which threads the connections of a process run.
//!
//! They begin on the main thread, which runs Raft and apply: waking another thread costs more
//! than a request. While the `Demand` is high, each connection moves *away* at its next poll, to
//! a work-stealing pool. It returns in the same way. So a connection can change threads in the
//! middle of a request. Its socket follows it (`transport::socket`). A connection that the
//! [`standby`] thread covers stays on the main thread, because queries can block the pool.
//!
//! TLS handshakes have threads of their own. So strangers cannot delay heartbeats or requests with
//! them.

mod demand;
mod pool;
#[cfg(test)]
mod tests;

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use quorate_standby as standby;
use tokio::runtime::Handle;
use tokio::task::{AbortHandle, JoinSet};

use self::demand::{Demand, Meter, Size};
use self::pool::Pool;

/// Maximum number of threads, including the main thread.
pub const MAX: usize = 256;
/// With this many handshakes in progress on their first thread, further ones go to a pool.
const MANY_HANDSHAKES: usize = 16;

/// The threads for connections and handshakes. By default, everything runs on the main thread. Own threads
/// end when the last clone is dropped.
#[derive(Debug, Clone, Default)]
pub struct Threads(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    clients: Pool,
    handshakes: Pool,
    more_handshakes: Pool,
    demand: Demand,
    /// Alternates, if only every second connection moves.
    moves_next: AtomicBool,
}

impl Threads {
    /// Connections use up to `count` threads, including the main thread. `count` is clamped to
    /// 1 – [`MAX`]. Threads start when they are first needed.
    pub fn own(count: usize) -> Self {
        let count = count.clamp(1, MAX);
        Self(Arc::new(Shared {
            clients: Pool::own("clients", count - 1),
            handshakes: Pool::own("tls", 1),
            more_handshakes: Pool::own("tls", (count / 2).saturating_sub(1)),
            demand: Demand::new(if count > 2 { Size::Large } else { Size::Small }),
            moves_next: AtomicBool::default(),
        }))
    }

    /// `runtime` takes all handshakes, and half of the connections while there are many.
    pub fn second(runtime: Handle) -> Self {
        let (clients, handshakes) = (Pool::Given(runtime.clone()), Pool::Given(runtime));
        Self(Arc::new(Shared { clients, handshakes, ..Shared::default() }))
    }

    /// Serves a connection in a new task. The task begins on the caller's main thread. The standby thread
    /// covers it if it covers the caller.
    pub fn spawn(&self, connection: impl Future<Output = ()> + Send + 'static) -> AbortHandle {
        if matches!(self.0.clients, Pool::None) {
            return standby::spawn_abortable(connection);
        }
        let (future, shared) = (Box::pin(connection), Arc::clone(&self.0));
        let connection = Connection { future, meter: shared.demand.meter(), moves: None, shared };
        standby::spawn_abortable(connection.serve().map(drop))
    }

    /// The runtime for handshakes, if there is one. This starts its thread.
    pub fn handshakes(&self) -> Option<&Handle> {
        self.0.handshakes.handle()
    }

    /// Runs a handshake. Dropping the future ends it.
    pub(crate) async fn shake_hands<T: Send + 'static>(
        &self,
        handshake: impl Future<Output = io::Result<T>> + Send + 'static,
    ) -> io::Result<T> {
        let Some(first) = self.handshakes() else { return handshake.await };
        let is_busy = first.metrics().num_alive_tasks() >= MANY_HANDSHAKES;
        let more = if is_busy { self.0.more_handshakes.handle() } else { None };
        run_on(more.unwrap_or(first), handshake).await.ok_or(io::ErrorKind::Interrupted)?
    }
}

/// Runs `work` in a task of `runtime`, until it ends or this future is dropped. Returns `None` if
/// it panics, or the runtime shuts down.
async fn run_on<T: Send + 'static>(
    runtime: &Handle,
    work: impl Future<Output = T> + Send + 'static,
) -> Option<T> {
    let mut task = JoinSet::new();
    task.spawn_on(work, runtime);
    task.join_next().await?.ok()
}

/// A connection that can move between runtimes.
struct Connection {
    future: BoxFuture<'static, ()>,
    meter: Meter,
    /// Whether it leaves the main thread when the demand is high. `None` until that first happens.
    moves: Option<bool>,
    shared: Arc<Shared>,
}

impl Connection {
    /// The task on the main thread. It waits while the connection is away, so aborting it always ends the
    /// connection.
    async fn serve(mut self) -> Option<()> {
        let shared = Arc::clone(&self.shared);
        loop {
            let leaving = self.stay(false).await?;
            self = run_on(shared.clients.handle()?, leaving.stay(true)).await??;
        }
    }

    /// Runs the connection in this task. Returns it when it has to move, or `None` when it has ended.
    async fn stay(mut self, is_away: bool) -> Option<Self> {
        let has_to_move = poll_fn(|context| {
            if self.belongs_away() != is_away {
                return Poll::Ready(true);
            }
            let poll = || self.future.as_mut().poll(context);
            self.shared.demand.measure(&mut self.meter, poll).map(|()| false)
        });
        has_to_move.await.then_some(self)
    }

    fn belongs_away(&mut self) -> bool {
        let Shared { clients, demand, moves_next, .. } = &*self.shared;
        demand.is_high()
            && !standby::is_covered()
            && *self.moves.get_or_insert_with(|| {
                let has_turn = demand.size == Size::Large || moves_next.fetch_not(Ordering::Relaxed);
                has_turn && clients.handle().is_some()
            })
    }
}
