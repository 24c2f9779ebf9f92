//! The header `Quorate-Copies`, in requests and in their responses.
//!
//! Few requests have it. So its futures are boxed, and do not make those of other requests larger.

use axum::extract::Request;
use axum::http::HeaderMap;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use quorate_api::copies::{Copies, NotCopies};
use quorate_api::headers;
use quorate_api::problem::code;
use quorate_machine::delta::Outcome;
use quorate_ports::ErrorResponse;

use super::{Answer, App};
use crate::pipeline::PendingCopies;

/// Reads the header.
pub(super) fn read(headers: &HeaderMap) -> Result<Option<Copies>, ErrorResponse> {
    // A request has few headers, so a search is cheaper than a hash of the name.
    let Some((_, value)) = headers.iter().find(|(name, _)| name.as_str() == headers::COPIES) else {
        return Ok(None);
    };
    value.to_str().unwrap_or_default().parse().map(Some).map_err(|error: NotCopies| {
        ErrorResponse::bad_request(format!("the header Quorate-Copies is invalid: {error}"))
    })
}

/// What the response to a command or a batch waits for. Without the header, that is nothing.
pub(super) struct Awaited(Option<Box<PendingCopies>>);

impl Awaited {
    /// Checks `copies`. Call it before the commands are proposed.
    pub(super) async fn begin(app: &App, copies: Option<Copies>) -> Result<Self, ErrorResponse> {
        let Some(copies) = copies else { return Ok(Self(None)) };
        let pending = Box::pin(app.pipeline.expect_copies(copies)).await?;
        Ok(Self(Some(Box::new(pending))))
    }

    /// Records the outcomes of the commands.
    pub(super) fn note<'a>(&mut self, outcomes: impl IntoIterator<Item = &'a Outcome>) {
        if let Some(pending) = &mut self.0 {
            pending.note(outcomes);
        }
    }

    /// Waits for the copies, and returns the `response` with their number.
    pub(super) async fn respond(self, response: impl FnOnce() -> Response) -> Answer {
        let Some(pending) = self.0 else { return Ok(response()) };
        let count = Box::pin(pending.wait()).await;
        let count =
            count.map_err(|few| ErrorResponse::new(504, code::TOO_FEW_COPIES, few.to_string()).unknown())?;
        let mut response = response();
        if let Some(count) = count {
            response.headers_mut().insert(headers::COPIES, count.into());
        }
        Ok(response)
    }
}

/// A middleware that refuses the header on a change of the cluster, which would not wait.
pub(super) async fn refuse(request: Request, next: Next) -> Response {
    if request.method().is_safe() || !request.headers().contains_key(headers::COPIES) {
        return next.run(request).await;
    }
    let text = "the header Quorate-Copies has no effect on this request; leave it out. Only commands (POST \
                /v1/SERVICE/COMMAND) and batches (POST /v1/batch) use it";
    ErrorResponse::bad_request(text).into_response()
}
