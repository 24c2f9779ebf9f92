//! Reads the rest of a request's body if the answer has not needed it.
//!
//! Otherwise hyper closes an HTTP/1.1 connection without announcing that, and the client's next request on
//! it fails with an unknown outcome. And if a socket is closed while it holds unread bytes, the client may
//! never see the response.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::time::timeout;

/// How many bytes of a body are discarded at most, and for how long.
const MAX_DISCARDED: usize = 64 << 20;
const DISCARD_LIMIT: Duration = Duration::from_secs(3);

/// A body whose unread rest is discarded in the background when it is dropped.
pub(crate) struct RequestBody {
    /// `None` after its end.
    rest: Option<Incoming>,
}

impl RequestBody {
    pub(crate) fn new(body: Incoming) -> Self {
        Self { rest: Some(body) }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, hyper::Error>>> {
        let Some(rest) = &mut self.rest else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(rest).poll_frame(context));
        if !matches!(frame, Some(Ok(_))) {
            self.rest = None;
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.rest.as_ref().is_none_or(Incoming::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.rest.as_ref().map_or(SizeHint::with_exact(0), Incoming::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(rest) = self.rest.take()
            && !rest.is_end_stream()
            && let Ok(runtime) = Handle::try_current()
        {
            runtime.spawn(timeout(DISCARD_LIMIT, discard(rest)));
        }
    }
}

async fn discard(mut body: Incoming) {
    let mut seen = 0;
    while seen <= MAX_DISCARDED
        && let Some(Ok(frame)) = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
    {
        seen += frame.data_ref().map_or(0, Bytes::len);
    }
}
