//! The appends of one connection that wait for their replies.
//!
//! Invariant: the handler gets them in the order of their arrival, and they are answered in that
//! order. If one overtook another, its conflict would look like the loss of acknowledged entries.

use std::collections::VecDeque;

use futures_util::stream::{self, BoxStream, StreamExt as _};
use quorate_storage::raft_types::NodeId;
use tokio::sync::mpsc;

use super::{Handler, ReturnAddress};
use crate::error::{Code, NodeError};
use crate::message::Reply;
use crate::message::raft::{Append, AppendReply};

/// Maximum number of appends that wait for the disk.
const MAX_WAITING: usize = 128;

pub(super) struct Appends<'a, H> {
    handler: &'a H,
    /// Oldest first. Those without an error are answered by `stream`.
    waiting: VecDeque<(ReturnAddress, Option<NodeError>)>,
    stream: Option<AppendStream<'a>>,
}

/// Both ends of [`Handler::append`].
struct AppendStream<'a> {
    /// [`MAX_WAITING`] bounds it.
    requests: mpsc::UnboundedSender<Append>,
    replies: BoxStream<'a, Result<AppendReply, NodeError>>,
}

impl<'a, H: Handler> Appends<'a, H> {
    pub(super) fn new(handler: &'a H) -> Self {
        Self { handler, waiting: VecDeque::new(), stream: None }
    }

    pub(super) fn has_room(&self) -> bool {
        self.waiting.len() < MAX_WAITING
    }

    /// Passes an append of node `from` to the handler, unless the handler refuses it.
    pub(super) fn push(&mut self, from: NodeId, append: Append, address: ReturnAddress) {
        if let Err(refusal) = self.handler.check_append(from, &append) {
            return self.waiting.push_back((address, Some(refusal)));
        }
        let stream = self.stream.get_or_insert_with(|| {
            let (requests, mut inbox) = mpsc::unbounded_channel();
            let replies = self.handler.append(stream::poll_fn(move |cx| inbox.poll_recv(cx)).boxed());
            AppendStream { requests, replies }
        });
        let error = stream.requests.send(append).err().map(|_| dropped());
        self.waiting.push_back((address, error));
    }

    /// Waits for the reply to the oldest append. Returns `None` if none is waiting. Cancelling it
    /// loses nothing.
    pub(super) async fn next(&mut self) -> Option<(ReturnAddress, Result<Reply, NodeError>)> {
        let reply = match self.waiting.front_mut()?.1.take() {
            Some(error) => Err(error),
            None => self.next_of_stream().await.map(Reply::StreamAppend),
        };
        self.waiting.pop_front().map(|(address, _)| (address, reply))
    }

    async fn next_of_stream(&mut self) -> Result<AppendReply, NodeError> {
        let stream = self.stream.as_mut().ok_or_else(dropped)?;
        let reply = stream.replies.next().await.unwrap_or_else(|| Err(dropped()));
        if !matches!(reply, Ok(AppendReply::Matches(_))) {
            // The stream has ended. Those who wait for it must not get the replies of the next one.
            self.stream = None;
            for (_, error) in &mut self.waiting {
                error.get_or_insert_with(dropped);
            }
        }
        reply
    }
}

fn dropped() -> NodeError {
    NodeError::unknown(
        Code::Failed,
        "the request was dropped: this server is stopping, or the stream was reset",
    )
}
