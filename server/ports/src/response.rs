//! What a port's service returns to hyper.

use std::pin::Pin;
use std::task::{Context, Poll};

use axum::body::{Body, Bytes, HttpBody};
use hyper::body::{Frame, SizeHint};

use crate::slots::InFlight;

/// A request came after its connection had been closed.
#[derive(Debug, thiserror::Error)]
#[error("the connection was closed")]
pub(crate) struct ConnectionClosed;

/// The body of a response. While it exists, its request counts as in progress.
pub(crate) struct TrackedBody {
    pub(crate) body: Body,
    pub(crate) in_flight: InFlight,
}

impl HttpBody for TrackedBody {
    type Data = Bytes;
    type Error = axum::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, axum::Error>>> {
        Pin::new(&mut self.body).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
