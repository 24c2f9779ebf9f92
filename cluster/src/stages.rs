//! Divides the time of a request into stages, so that a slow request can be explained.
//!
//! A port runs each request in [`timed`]. The code that the request passes calls [`end`] after each
//! wait, which adds the time since the previous call to a stage. The times travel with the task, so no
//! function between the port and the wait needs a parameter. Outside of [`timed`], nothing is recorded.

use std::cell::RefCell;
use std::pin::{Pin, pin};
use std::time::Duration;

use tokio::time::Instant;

tokio::task_local! {
    static CURRENT: RefCell<Stages>;
}

/// What a request spends time on.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stage {
    /// Receiving, parsing and checking the request, and all else between two other stages.
    Prepare,
    /// Waiting for a primary, or for the next attempt.
    Primary,
    /// Waiting to become part of an entry, or of a message to the primary.
    Queue,
    /// On a follower: waiting for the primary's reply.
    Forward,
    /// On the primary: waiting until a majority has the entry on disk.
    Commit,
    /// On the primary: waiting until the committed entry is applied.
    Apply,
    /// Waiting for an outcome that did not come. It is not known in which stage the command was.
    Unanswered,
    /// Waiting until the primary has confirmed a read.
    Confirm,
    /// Waiting until this server has applied all that a read must see.
    CatchUp,
    /// Waiting for more copies than a majority.
    Copies,
    /// Waiting until the primary has run a script and committed its effects.
    Script,
}

/// The times of one request. It is small, because it moves whenever the request is polled.
#[derive(Debug, Clone, Copy)]
pub struct Stages {
    begun: Instant,
    /// The end of the latest stage.
    last: Instant,
    micros: [u32; Stage::Script as usize + 1],
}

impl Stages {
    /// When the request began.
    pub fn begun(&self) -> Instant {
        self.begun
    }

    /// When its latest stage ended.
    pub fn last(&self) -> Instant {
        self.last
    }

    /// The time that it has spent in `stage`, in all its attempts.
    pub fn of(&self, stage: Stage) -> Duration {
        Duration::from_micros(self.micros[stage as usize].into())
    }

    fn end(&mut self, stage: Stage, at: Instant) {
        let micros = u32::try_from((at - self.last).as_micros()).unwrap_or(u32::MAX);
        self.micros[stage as usize] = self.micros[stage as usize].saturating_add(micros);
        self.last = at;
    }
}

/// Runs a request, and records its stages. It is pinned, so that its large future is not copied.
pub async fn timed<F: Future>(request: Pin<&mut F>) -> (F::Output, Stages) {
    let begun = Instant::now();
    let stages = Stages { begun, last: begun, micros: Default::default() };
    let mut scoped = pin!(CURRENT.scope(RefCell::new(stages), request));
    let output = scoped.as_mut().await;
    (output, scoped.take_value().expect("the value is taken once").into_inner())
}

/// Ends `stage` now.
pub fn end(stage: Stage) {
    change(|stages| stages.end(stage, Instant::now()));
}

/// Ends `stage` at a time that is already known.
pub fn end_at(stage: Stage, at: Instant) {
    change(|stages| stages.end(stage, at));
}

/// Counts the time of `wait` as `stage`.
pub async fn during<T>(stage: Stage, wait: impl Future<Output = T>) -> T {
    end(Stage::Prepare);
    let output = wait.await;
    end(stage);
    output
}

/// Adds the stages of the batch that the request's commands were part of. Until that began, the
/// request was in the queue.
pub(crate) fn add_batch(batch: &Stages) {
    change(|stages| {
        stages.end(Stage::Queue, batch.begun);
        for (own, more) in stages.micros.iter_mut().zip(batch.micros) {
            *own = own.saturating_add(more);
        }
        stages.last = batch.last;
    });
}

fn change(change: impl FnOnce(&mut Stages)) {
    // An error means that nobody measures this task.
    let _ = CURRENT.try_with(|stages| change(&mut stages.borrow_mut()));
}
