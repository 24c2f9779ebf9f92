//! The task that accepts the connections of a port, and gives each a slot.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpListener;
use tokio::time::Interval;

use super::{FreeSlot, Slots, TICK};
use crate::socket::Accept;

/// The pause after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// Says what to do if a process cannot listen on an address because of `error`.
pub fn bind_hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "Another process uses this port; `ss -ltnp` shows which",
        io::ErrorKind::AddrNotAvailable => {
            "This machine has no such address; `ip address` shows its addresses"
        }
        io::ErrorKind::PermissionDenied => "Only root may use this port; choose one from 1024 up",
        _ => "Choose another address",
    }
}

/// Accepts the connections of a port.
pub struct Acceptor<'a, L: Accept = TcpListener> {
    slots: Arc<Slots>,
    listener: &'a L,
    /// Handles a connection for which there is no slot.
    reject: &'a (dyn Fn(L::Connection) + Send + Sync),
    ticks: Interval,
}

impl<'a, L: Accept> Acceptor<'a, L> {
    /// Accepts from `listener`, and passes a connection that gets no slot to `reject`.
    pub fn new(
        slots: &Arc<Slots>,
        listener: &'a L,
        reject: &'a (dyn Fn(L::Connection) + Send + Sync),
    ) -> Self {
        Self { slots: Arc::clone(slots), listener, reject, ticks: tokio::time::interval(TICK) }
    }

    /// Returns the next connection that has a slot. While it waits, it closes silent connections.
    pub async fn next(&mut self) -> (L::Connection, FreeSlot) {
        loop {
            let accepted = tokio::select! {
                accepted = self.listener.connection() => accepted,
                _ = self.ticks.tick() => {
                    self.slots.end_silent();
                    continue;
                }
            };
            let stream = match accepted {
                Ok(stream) => stream,
                Err(error) => {
                    self.failed(&error).await;
                    continue;
                }
            };
            if let Some(failures) = self.slots.failed_accepts.over() {
                tracing::info!(port = self.slots.limits.port, failures, "accepting connections again");
            }
            match self.slots.acquire().await {
                Some(free) => return (stream, free),
                None => (self.reject)(stream),
            }
        }
    }

    /// Handles a failed accept. The usual cause is a lack of file descriptors, so this closes an
    /// idle connection.
    async fn failed(&self, error: &io::Error) {
        let made_room = self.slots.end_idlest(|_| true);
        if let Some(failures) = self.slots.failed_accepts.note() {
            let port = self.slots.limits.port;
            tracing::warn!(%error, failures, port, made_room, "accept failed, retrying");
        }
        tokio::time::sleep(ACCEPT_PAUSE).await;
    }
}
