//! Answers and time limits, the same for HTTP/1.1 and HTTP/2.

use std::io::{self, Error, ErrorKind};
use std::ops::Range;
use std::pin::{Pin, pin};
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

/// Maximum time to wait for an answer.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which the timeout is checked. A timer for each request would take too much CPU time.
const TICK: Duration = Duration::from_millis(500);

/// An answer. Its body stays in the connection's buffer until the next request.
#[derive(Debug)]
pub(super) struct Answer {
    pub(super) status: u16,
    pub(super) body: Range<usize>,
    /// Whether the server keeps the connection open.
    pub(super) keep: bool,
}

/// Limits the time of a client's requests.
#[derive(Debug)]
pub(super) struct Patience(Pin<Box<Sleep>>);

impl Patience {
    pub(super) fn new() -> Self {
        Self(Box::pin(sleep(TICK)))
    }

    /// Waits for a step of the request that began at `started`.
    pub(super) async fn wait<T>(&mut self, started: Instant, step: impl Future<Output = T>) -> io::Result<T> {
        let mut step = pin!(step);
        loop {
            tokio::select! {
                biased;
                result = &mut step => return Ok(result),
                () = self.0.as_mut() => {
                    let now = Instant::now();
                    self.0.as_mut().reset(now + TICK);
                    if now - started >= ANSWER_TIMEOUT {
                        return Err(no_answer());
                    }
                }
            }
        }
    }
}

pub(super) fn bad(cause: &str) -> Error {
    Error::new(ErrorKind::InvalidData, cause)
}

pub(super) fn no_answer() -> Error {
    Error::new(ErrorKind::TimedOut, "the request timed out")
}
