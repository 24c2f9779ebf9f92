//! Timers that follow their task to the standby thread and back.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::runtime::{Handle, Id};
use tokio::time::Instant;

/// Like tokio's `Sleep`, but it depends only on the runtime that polls it.
#[derive(Debug)]
pub struct Sleep {
    timer: Pin<Box<tokio::time::Sleep>>,
    runtime: Id,
}

/// Like tokio's `Timeout`, with a [`Sleep`].
pub struct Timeout<F> {
    work: Pin<Box<F>>,
    limit: Sleep,
}

/// The error of a [`Timeout`].
#[derive(Debug, thiserror::Error)]
#[error("deadline has elapsed")]
pub struct Elapsed;

/// Waits for `duration`.
pub fn sleep(duration: Duration) -> Sleep {
    Sleep::new(tokio::time::sleep(duration))
}

/// Waits until `deadline`.
pub fn sleep_until(deadline: Instant) -> Sleep {
    Sleep::new(tokio::time::sleep_until(deadline))
}

/// Returns the result of `work`, or `None` if it takes longer than `limit`.
pub async fn timeout<F: Future>(limit: Duration, work: F) -> Option<F::Output> {
    tokio::select! {
        biased;
        output = work => Some(output),
        () = sleep(limit) => None,
    }
}

impl Sleep {
    fn new(timer: tokio::time::Sleep) -> Self {
        Self { timer: Box::pin(timer), runtime: Handle::current().id() }
    }

    /// Makes this timer the time limit of `work`.
    pub fn limit<F>(self, work: F) -> Timeout<F> {
        Timeout { work: Box::pin(work), limit: self }
    }

    /// Sets a new deadline, also after the old one has passed.
    pub fn reset(&mut self, deadline: Instant) {
        self.timer.as_mut().reset(deadline);
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.runtime != Handle::current().id() {
            *self = sleep_until(self.timer.deadline());
        }
        self.timer.as_mut().poll(context)
    }
}

impl<F: Future> Future for Timeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.work.as_mut().poll(context) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => Pin::new(&mut self.limit).poll(context).map(|()| Err(Elapsed)),
        }
    }
}
