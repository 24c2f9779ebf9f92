//! Lets requests that arrive together share one item in a queue, one timer and one answer.
//!
//! Clients' connections may run on many threads, but the queues are emptied on Raft's thread. A group
//! keeps the work there independent of the number of requests: Raft's thread answers the group's task,
//! which runs beside the first request and wakes the others.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::SetOnce;
use tokio::time::Instant;

/// A request may time out this much before or after its own deadline.
const SLACK: Duration = Duration::from_millis(5);

/// Requests that wait for the same `T`.
pub(super) struct Group<T> {
    deadline: Instant,
    answer: Arc<SetOnce<T>>,
}

impl<T: Send + Sync + 'static> Group<T> {
    /// Opens a group that gets the output of `wait`, which must end by `deadline`. It runs in a task of
    /// its own, so it does not depend on any request that may be cancelled. If the runtime of that task
    /// shuts down first, the group gets `lost()`.
    pub(super) fn open(
        deadline: Instant,
        wait: impl Future<Output = T> + Send + 'static,
        lost: fn() -> T,
    ) -> Self {
        let answer = Arc::new(SetOnce::new());
        let promise = Promise { answer: Arc::clone(&answer), lost };
        tokio::spawn(async move { promise.keep(wait.await) });
        Self { deadline, answer }
    }

    /// Whether a request with this deadline may join.
    pub(super) fn suits(&self, deadline: Instant) -> bool {
        // A request that repeats an attempt may find the group that has just timed out.
        deadline.max(self.deadline) - deadline.min(self.deadline) <= SLACK && !self.answer.initialized()
    }

    pub(super) fn deadline(&self) -> Instant {
        self.deadline
    }

    /// Whether all requests that have joined are gone.
    pub(super) fn is_empty(&self) -> bool {
        // The group and its task hold the answer, too.
        Arc::strong_count(&self.answer) <= 2
    }

    /// Returns the answer, to wait for.
    pub(super) fn join(&self) -> Arc<SetOnce<T>> {
        Arc::clone(&self.answer)
    }
}

/// Sets an answer, at the latest when it is dropped.
struct Promise<T> {
    answer: Arc<SetOnce<T>>,
    lost: fn() -> T,
}

impl<T> Promise<T> {
    fn keep(&self, answer: T) {
        // Nothing else sets it.
        let _ = self.answer.set(answer);
    }
}

impl<T> Drop for Promise<T> {
    fn drop(&mut self) {
        if !self.answer.initialized() {
            self.keep((self.lost)());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_is_answered_when_its_runtime_shuts_down() {
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        let answer =
            runtime.block_on(async { Group::open(Instant::now(), std::future::pending(), || "lost").join() });
        assert_eq!(answer.get(), None);
        drop(runtime);
        assert_eq!(answer.get(), Some(&"lost"));
    }
}
