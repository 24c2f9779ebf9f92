//! A tokio runtime that abandons blocking work when the program ends.

use std::io;
use std::ops::Deref;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::LocalBoxFuture;
use tokio::runtime::Builder;

/// How long the program waits for blocking work whose result nobody needs any more.
const GRACE: Duration = Duration::from_secs(1);

/// A runtime that waits at most a second for blocking work when it is dropped.
///
/// Tokio's own runtime waits for all of it. That includes reads of a disk that hangs, which cannot be
/// cancelled.
pub struct Runtime(Option<tokio::runtime::Runtime>);

impl Runtime {
    /// Creates a runtime that works only while the calling thread is in `block_on`.
    pub fn on_this_thread() -> io::Result<Self> {
        Builder::new_current_thread().enable_all().build().map(Some).map(Self)
    }

    /// Creates a runtime with one thread of its own.
    pub fn in_background() -> io::Result<Self> {
        Builder::new_multi_thread().worker_threads(1).enable_all().build().map(Some).map(Self)
    }

    /// Runs `future` to its end.
    pub fn block_on<T>(&self, future: impl Future<Output = T>) -> T {
        let mut output = None;
        self.block_on_boxed(future.map(|done| output = Some(done)).boxed_local());
        output.expect("the future has ended")
    }

    /// Not generic, so that tokio's schedulers are compiled only once.
    fn block_on_boxed(&self, future: LocalBoxFuture<'_, ()>) {
        (**self).block_on(future);
    }
}

impl Deref for Runtime {
    type Target = tokio::runtime::Runtime;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().expect("only `drop` takes the runtime")
    }
}

impl Drop for Runtime {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_timeout(GRACE);
        }
    }
}
