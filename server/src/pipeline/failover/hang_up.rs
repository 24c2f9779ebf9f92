//! Notices that a client gives up while its write waits for the end of an overload.
//!
//! At its timeout, a Redis client closes the connection and sends the write again on a new one. If the first
//! copy kept waiting, it would count twice, or overwrite a later write of that client.
//!
//! The client's state travels with the task, so no function between the port and the wait needs a parameter.

use std::cell::Cell;
use std::future::{pending, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt as _};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

/// Input that ends after a shorter silence is complete. Its client, such as `nc`, still wants it to run.
const MIN_SILENCE: Duration = Duration::from_millis(50);
/// The search for the end of the input stops after this many bytes.
const MAX_READ_AHEAD: usize = 64 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Client {
    /// Its request has met no overload.
    Unwatched,
    Watched,
    Gone,
}

tokio::task_local! {
    static CLIENT: Cell<Client>;
}

/// Runs a request. If it meets an overload, this watches the client's `input`, and reads it into `ahead`.
///
/// # Errors
/// If the client has hung up meanwhile.
pub(crate) async fn unless_hung_up<F: Future, R: AsyncRead + Unpin>(
    input: &mut R,
    ahead: &mut Vec<u8>,
    mut request: Pin<&mut F>,
) -> io::Result<F::Output> {
    let mut hung_up = pin!(await_hang_up(input, ahead));
    let watching = poll_fn(|context| {
        if CLIENT.with(Cell::get) == Client::Watched && hung_up.as_mut().poll(context).is_ready() {
            CLIENT.with(|client| client.set(Client::Gone));
        }
        request.as_mut().poll(context).map(|output| (output, has_hung_up()))
    });
    let (output, is_gone) = CLIENT.scope(Cell::new(Client::Unwatched), watching).await;
    if is_gone { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(output) }
}

async fn await_hang_up<R: AsyncRead + Unpin>(input: &mut R, ahead: &mut Vec<u8>) {
    while ahead.len() < MAX_READ_AHEAD {
        let begun = Instant::now();
        match input.read_buf(&mut *ahead).await {
            Ok(1..) => {}
            _ if begun.elapsed() < MIN_SILENCE => break,
            _ => return,
        }
    }
    pending::<()>().await;
}

/// Waits for `time`, and has the client of this task watched from now on.
pub(super) async fn watch_for(time: Duration) {
    if CLIENT.try_with(Cell::get).ok() == Some(Client::Unwatched) {
        CLIENT.with(|client| client.set(Client::Watched));
        // The watch begins with the next poll.
        yield_now().await;
    }
    sleep(time).await;
}

pub(super) fn has_hung_up() -> bool {
    CLIENT.try_with(Cell::get).ok() == Some(Client::Gone)
}
