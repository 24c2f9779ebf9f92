//! Cancels a write whose client hangs up while an overload delays it.
//!
//! At its timeout, a Redis client closes the connection and sends the write again on a new one. If the first
//! copy kept waiting, it would count twice, or overwrite a later write of that client.
//!
//! TCP shows the same end of input for a client that still reads, such as `nc -N`. So that end means nothing
//! for a request without such a delay, however long it takes.
//!
//! The request's state travels with the task, so no function between the port and the wait needs a parameter.

use std::cell::Cell;
use std::future::poll_fn;
use std::io;
use std::pin::Pin;

use quorate_ports::pipelined::Pipelined;

#[derive(Default)]
struct Progress {
    has_met_overload: Cell<bool>,
    is_half_done: Cell<bool>,
    has_lost_client: Cell<bool>,
}

tokio::task_local! {
    static PROGRESS: Progress;
}

/// Runs a request that may write. Once it has met an overload, this looks for the end of the input each time
/// before the request continues. After that end, the request makes no new attempt. It is not dropped, because
/// hooks and the later steps of a removal need the outcomes of its earlier ones.
///
/// # Errors
/// `UnexpectedEof` if the client has hung up. The outcome is then unknown.
pub(crate) async fn unless_hung_up<F: Future>(
    input: &mut Pipelined,
    mut request: Pin<&mut F>,
) -> io::Result<F::Output> {
    let mut is_delayed = false;
    let watching = poll_fn(|context| {
        if is_delayed && !is_half_done() && !is_cancelled() && input.poll_end(context).is_ready() {
            PROGRESS.with(|progress| progress.has_lost_client.set(true));
        }
        let polled = request.as_mut().poll(context);
        if !is_delayed && PROGRESS.with(|progress| progress.has_met_overload.get()) {
            is_delayed = true;
            // Reading up to the end takes time, so it begins with the pause.
            context.waker().wake_by_ref();
        }
        polled
            .map(|output| if is_cancelled() { Err(io::ErrorKind::UnexpectedEof.into()) } else { Ok(output) })
    });
    PROGRESS.scope(Progress::default(), watching).await
}

/// Notes that this task's request waits for the end of an overload.
pub(super) fn note_overload() {
    // An error means that no connection watches the request.
    let _ = PROGRESS.try_with(|progress| progress.has_met_overload.set(true));
}

/// Runs a step of a removal that has already removed keys. To give up would leave it half done, so the step
/// outlasts its client, and waits longer for the end of an overload.
pub(crate) async fn later_step<F: Future>(step: F) -> F::Output {
    let _ = PROGRESS.try_with(|progress| progress.is_half_done.set(true));
    let output = step.await;
    let _ = PROGRESS.try_with(|progress| progress.is_half_done.set(false));
    output
}

/// Whether this task's request must make no new attempt.
pub(super) fn is_cancelled() -> bool {
    PROGRESS.try_with(|progress| progress.has_lost_client.get()).unwrap_or(false) && !is_half_done()
}

/// Whether this task runs a [`later_step`].
pub(super) fn is_half_done() -> bool {
    PROGRESS.try_with(|progress| progress.is_half_done.get()).unwrap_or(false)
}
