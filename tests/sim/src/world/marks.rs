//! The "sometimes" marks that a run has reached, and the faults that lie in wait for one.

use std::cell::RefCell;
use std::collections::BTreeSet;

use tokio::sync::oneshot;

use super::process::{Process, is_zombie};

thread_local! {
    static REACHED: RefCell<BTreeSet<&'static str>> = const { RefCell::new(BTreeSet::new()) };
    static WAITERS: RefCell<Vec<Waiter>> = const { RefCell::new(Vec::new()) };
}

struct Waiter {
    mark: &'static str,
    process: Process,
    reached_by: oneshot::Sender<Process>,
}

/// Records that the current process has reached the mark `name`.
pub(crate) fn mark(name: &'static str) {
    if is_zombie() {
        return;
    }
    tracing::debug!("mark: {name}");
    REACHED.with_borrow_mut(|reached| reached.insert(name));
    WAITERS.with_borrow_mut(|waiters| {
        for waiter in waiters.extract_if(.., |waiter| waiter.mark == name) {
            _ = waiter.reached_by.send(Process::current());
            waiter.process.wake();
        }
    });
}

pub(crate) fn marks_reached() -> BTreeSet<&'static str> {
    REACHED.with_borrow(Clone::clone)
}

/// Returns the next process that reaches `mark`, in the millisecond in which it does.
pub(crate) async fn next_mark(mark: &'static str) -> Process {
    let (reached_by, process) = oneshot::channel();
    WAITERS.with_borrow_mut(|waiters| waiters.push(Waiter { mark, process: Process::current(), reached_by }));
    process.await.expect("a waiter is removed only with an answer")
}
