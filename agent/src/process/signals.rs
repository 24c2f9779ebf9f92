//! Signal handling. SIGTERM, SIGINT and SIGQUIT shut a server, detector or manager down gracefully,
//! and end a client. SIGHUP has no effect on a server, detector or manager.
//! docs/book/src/operations/deploying.md lists the signals for operators.

use std::future::pending;
use std::io;

use futures_util::future::select_all;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// What a signal means.
#[derive(Debug, PartialEq, Eq)]
pub enum Received {
    /// SIGTERM, SIGINT or SIGQUIT.
    Stop,
    /// SIGHUP.
    Hangup,
}

/// The signals that a program handles if it must clean up before it exits.
pub struct Signals {
    terminate: Signal,
    interrupt: Signal,
    quit: Signal,
    hangup: Signal,
}

impl Signals {
    /// Registers the signal handlers.
    ///
    /// # Errors
    /// If the system refuses to register a handler.
    pub fn listen() -> io::Result<Self> {
        Ok(Self {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
            quit: signal(SignalKind::quit())?,
            hangup: signal(SignalKind::hangup())?,
        })
    }

    /// Waits for the next signal. Cancel safe.
    pub async fn next(&mut self) -> Received {
        tokio::select! {
            _ = self.terminate.recv() => Received::Stop,
            _ = self.interrupt.recv() => Received::Stop,
            _ = self.quit.recv() => Received::Stop,
            _ = self.hangup.recv() => Received::Hangup,
        }
    }

    /// Waits for a signal to stop, and ignores SIGHUP. Cancel safe.
    pub async fn stop(&mut self) {
        while self.next().await == Received::Hangup {
            tracing::info!("ignoring SIGHUP: no configuration to reload");
        }
    }
}

/// Waits for a signal that ends a client. Handlers are registered when this function is called, not
/// when its future is polled.
///
/// A client needs them in a container: the kernel does not deliver a signal without a handler to
/// process 1. There is no handler for SIGHUP, so `nohup` works.
pub fn ended() -> impl Future<Output = ()> {
    let listening = [SignalKind::terminate(), SignalKind::interrupt(), SignalKind::quit()].map(signal);
    async move {
        // A signal whose handler cannot be registered keeps its default action.
        let waiting =
            listening.into_iter().flatten().map(|mut signal| Box::pin(async move { signal.recv().await }));
        match waiting.collect::<Vec<_>>() {
            none if none.is_empty() => pending().await,
            waiting => drop(select_all(waiting).await),
        }
    }
}
