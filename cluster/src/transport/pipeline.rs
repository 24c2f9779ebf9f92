//! Sends appends to one peer and reads their replies, on the task of the caller.
//!
//! Invariant: each reply is returned with the tag of the request that it answers, in the order of the
//! requests. Any error closes the connection, so no reply arrives after a request was given up.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use tokio::time::{Instant, Sleep, sleep};

use super::ANSWER_LIMIT;
use super::connection::{CallError, Connection, Endpoint};
use super::frame::Kind;
use crate::message::raft::{Append, AppendReply};
use crate::message::{Reply, Request};

/// Maximum number of appends in flight.
pub(super) const IN_FLIGHT: usize = 64;
/// No further append is sent while this many bytes are in flight. The peer keeps them in memory, twice, until
/// its disk has them.
const IN_FLIGHT_BYTES: usize = 8 << 20;
/// A peer that answers no append for this long is presumed unreachable. The limit is longer than a
/// slow disk's sync.
pub(super) const REPLY_TIMEOUT: Duration = ANSWER_LIMIT;
/// A large append gets a second more for each part of this size, so that it can pass a slow link.
const SLOWEST_BYTES_PER_SECOND: usize = 256 << 10;

/// The appends in flight to one peer, each with a tag `T`. It connects at the first one.
pub(crate) struct Pipeline<T> {
    endpoint: Endpoint,
    open: Option<Open<T>>,
}

struct Open<T> {
    connection: Connection,
    /// The id of the last request that was answered.
    answered: u64,
    /// The tags of the requests after it, and their sizes in bytes.
    in_flight: VecDeque<(T, usize)>,
    /// The time limit for the next reply. Postponing a timer costs less than creating one.
    deadline: Pin<Box<Sleep>>,
}

impl<T> Pipeline<T> {
    pub(crate) fn new(endpoint: Endpoint) -> Self {
        Self { endpoint, open: None }
    }

    /// Whether all requests are answered.
    pub(crate) fn is_idle(&self) -> bool {
        self.open.as_ref().is_none_or(|open| open.in_flight.is_empty())
    }

    /// Whether another request may be sent. Otherwise the peer or the network is behind.
    pub(crate) fn has_room(&self) -> bool {
        let Some(open) = &self.open else { return true };
        let bytes: usize = open.in_flight.iter().map(|(_, bytes)| bytes).sum();
        open.in_flight.len() < IN_FLIGHT && bytes < IN_FLIGHT_BYTES && open.connection.writer.has_room()
    }

    /// Gives up the requests in flight, if there are any.
    pub(crate) fn abandon(&mut self) {
        self.open.take_if(|open| !open.in_flight.is_empty());
    }

    /// Queues a request for [`Self::advance`]. It waits only to connect.
    pub(crate) async fn send(&mut self, append: Append, tag: T) -> Result<(), CallError> {
        let open = match &mut self.open {
            Some(open) => open,
            closed => closed.insert(Open {
                connection: self.endpoint.connect().await?,
                answered: 0,
                in_flight: VecDeque::new(),
                deadline: Box::pin(sleep(REPLY_TIMEOUT)),
            }),
        };
        let id = open.answered + open.in_flight.len() as u64 + 1;
        let writer = &mut open.connection.writer;
        let before = writer.len();
        writer.push_message(Kind::Ordered, id, self.endpoint.route, &Request::StreamAppend(append));
        open.in_flight.push_back((tag, writer.len() - before));
        if open.in_flight.len() == 1 {
            open.await_oldest();
        }
        Ok(())
    }

    /// Writes and reads until a reply has arrived, or until [`Self::has_room`] may have changed.
    /// Cancelling it loses nothing.
    pub(crate) async fn advance(&mut self) -> Result<Option<(T, AppendReply)>, CallError> {
        let Some(open) = &mut self.open else { return std::future::pending().await };
        let reply = open.advance(&self.endpoint).await;
        let was_idle = open.in_flight.is_empty();
        self.open.take_if(|_| reply.is_err());
        // The end of an unused connection is no error: the next request opens a new one.
        reply.or_else(|error| if was_idle { Ok(None) } else { Err(error) })
    }
}

impl<T> Open<T> {
    /// The time limit of the oldest request.
    fn limit(&self) -> Option<Duration> {
        let (_, bytes) = self.in_flight.front()?;
        Some(REPLY_TIMEOUT + Duration::from_secs((bytes / SLOWEST_BYTES_PER_SECOND) as u64))
    }

    /// Starts the time limit of the oldest request.
    fn await_oldest(&mut self) {
        if let Some(limit) = self.limit() {
            self.deadline.as_mut().reset(Instant::now() + limit);
        }
    }

    async fn advance(&mut self, endpoint: &Endpoint) -> Result<Option<(T, AppendReply)>, CallError> {
        let limit = self.limit();
        let frame = tokio::select! {
            biased;
            frame = self.connection.advance() => frame.map_err(|cause| endpoint.lost(cause))?,
            () = &mut self.deadline, if limit.is_some() => {
                return Err(endpoint.timed_out(limit.unwrap_or_default()));
            }
        };
        let Some(frame) = frame else { return Ok(None) };
        let Reply::StreamAppend(reply) = endpoint.decode(&frame)? else {
            return Err(endpoint.lost("the peer sent a reply of the wrong type"));
        };
        let Some((tag, _)) = self.in_flight.pop_front_if(|_| frame.id == self.answered + 1) else {
            return Err(endpoint.lost("the peer sent a reply out of order"));
        };
        self.answered = frame.id;
        self.await_oldest();
        Ok(Some((tag, reply)))
    }
}
