//! One connection of the requesting side. It has no task: its owner queues requests, and calls
//! [`Connection::advance`] to write them and to read the replies.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use quorate_service::codec;
use tokio::io::{ReadHalf, WriteHalf};

use super::frame::{Frame, FrameReader, FrameWriter, Kind, Route};
use super::{Dial, Stream};
use crate::error::NodeError;
use crate::message::{Hello, Incompatible, Reply, Request, decode_answer};

/// The id of the first request on each connection, [`Request::Hello`]. Nobody waits for its reply.
const HELLO: u64 = 0;

/// Why a call got no reply, or an error.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError {
    /// The request was not sent.
    #[error("{peer} cannot be reached: {cause}")]
    Unreachable {
        /// The peer's address.
        peer: String,
        /// The error of the connection.
        cause: String,
        /// The kind of that error.
        kind: io::ErrorKind,
    },
    /// The connection broke before the reply. The peer may have received the request.
    #[error("the connection to {peer} broke: {cause}")]
    Lost {
        /// The peer's address.
        peer: String,
        /// The error of the connection.
        cause: String,
    },
    /// No reply arrived within the time limit. The peer may have received the request.
    #[error("{peer} did not answer within {after:?}")]
    TimedOut {
        /// The peer's address.
        peer: String,
        /// The time limit.
        after: Duration,
    },
    /// The peer answered with an error.
    #[error("{0}")]
    Peer(#[from] NodeError),
}

/// Why a request did not get the reply that belongs to it.
#[derive(Debug, Clone, thiserror::Error)]
pub enum AskError {
    /// There was no reply, or an error.
    #[error(transparent)]
    Call(#[from] CallError),
    /// The reply belongs to another kind of request.
    #[error("{peer} sent a reply of the wrong type")]
    WrongReply {
        /// The peer's address.
        peer: String,
    },
}

/// Why a connection is no longer usable.
#[derive(Debug, thiserror::Error)]
pub(super) enum Broken {
    #[error("closed by the peer")]
    Closed,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Incompatible(#[from] Incompatible),
}

impl CallError {
    /// Returns true if the peer certainly did not receive the request.
    pub fn not_sent(&self) -> bool {
        matches!(self, Self::Unreachable { .. })
    }
}

/// A peer, and how to reach it.
#[derive(Clone)]
pub(crate) struct Endpoint {
    pub(crate) dial: Arc<dyn Dial>,
    /// `host:port`.
    pub(crate) peer: String,
    pub(crate) route: Route,
}

impl Endpoint {
    /// Opens a connection. Its requests must have ids from 1 on.
    pub(super) async fn connect(&self) -> Result<Connection, CallError> {
        let stream =
            self.dial.dial_node(&self.peer, self.route.to).await.map_err(|e| self.unreachable(&e))?;
        let (reader, writer) = tokio::io::split(stream);
        let reader = FrameReader::new(reader).for_cluster(self.route.cluster);
        let mut writer = FrameWriter::new(writer);
        writer.push_message(Kind::Request, HELLO, self.route, &Request::Hello(Hello::of(self.route.cluster)));
        Ok(Connection { reader, writer })
    }

    /// Decodes a reply, and checks that it comes from this peer.
    pub(super) fn decode(&self, frame: &Frame) -> Result<Reply, CallError> {
        let reply = decode_answer(&frame.content).map_err(|e| self.lost(e))?;
        if reply.is_ok() && !self.route.is_answered_by(frame.route) {
            return Err(self.lost(format!("another server answered, node {}", frame.route.from)));
        }
        Ok(reply?)
    }

    pub(super) fn unreachable(&self, error: &io::Error) -> CallError {
        CallError::Unreachable { peer: self.peer.clone(), cause: error.to_string(), kind: error.kind() }
    }

    pub(super) fn lost(&self, cause: impl ToString) -> CallError {
        CallError::Lost { peer: self.peer.clone(), cause: cause.to_string() }
    }

    pub(super) fn timed_out(&self, after: Duration) -> CallError {
        CallError::TimedOut { peer: self.peer.clone(), after }
    }
}

/// An open connection. Dropping it closes it.
pub(super) struct Connection {
    reader: FrameReader<ReadHalf<Box<dyn Stream>>>,
    pub(super) writer: FrameWriter<WriteHalf<Box<dyn Stream>>>,
}

impl Connection {
    /// Writes and reads until all queued requests are written, or a reply has arrived. Cancelling it
    /// loses nothing.
    pub(super) async fn advance(&mut self) -> Result<Option<Frame>, Broken> {
        let read = tokio::select! {
            biased;
            written = self.writer.flush(), if !self.writer.is_empty() => written.map(|()| None),
            frame = self.reader.next() => match frame {
                Ok(None) => return Err(Broken::Closed),
                frame => frame,
            },
        };
        match read? {
            Some(frame) if frame.id == HELLO => {
                check_hello(&frame)?;
                Ok(None)
            }
            reply => Ok(reply),
        }
    }
}

/// Any other reply comes from a server that refuses the other requests as well.
fn check_hello(frame: &Frame) -> Result<(), Incompatible> {
    match codec::decode::<Result<Reply, NodeError>>(&frame.content) {
        Ok(Ok(Reply::Hello(peer))) => peer.check(),
        _ => Ok(()),
    }
}
