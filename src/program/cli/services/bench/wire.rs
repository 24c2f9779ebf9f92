//! The connection of one client: its own with HTTP/1.1, or a shared one with HTTP/2.

use std::io;

use tokio::time::Instant;

use super::answer::Answer;
use super::network::Network;
use super::{http1, http2};

/// A connection with one request of this client in flight.
#[derive(Debug)]
pub(super) enum Wire {
    Own(http1::Connection),
    Shared(http2::Share),
}

impl Wire {
    /// Opens a connection of its own.
    pub(super) async fn open(network: &Network, address: &str) -> io::Result<Self> {
        http1::Connection::open(network, address).await.map(Self::Own)
    }

    /// Sends an HTTP/1.1 request, or its equivalent, and reads the answer.
    pub(super) async fn exchange(&mut self, request: &[u8], started: Instant) -> io::Result<Answer> {
        match self {
            Self::Own(connection) => connection.exchange(request, started).await,
            Self::Shared(share) => share.exchange(request, started).await,
        }
    }

    pub(super) fn body(&self, answer: &Answer) -> &[u8] {
        match self {
            Self::Own(connection) => connection.body(answer),
            Self::Shared(share) => share.body(answer),
        }
    }
}
