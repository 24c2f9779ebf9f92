//! Error responses (`application/problem+json`): the cause, what to do next, and whether the
//! command may have been applied.

use axum::body::Body;
use axum::http::{HeaderValue, StatusCode, header};
use axum::response::{IntoResponse, Response};
use quorate_api::batch::FailedCommand;
use quorate_api::headers::PROBLEM_JSON;
use quorate_api::problem::{self as api, Outcome, code};
use quorate_api::watch::Position;
use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_machine::secrets;
use quorate_service::Refusal;
use serde::Serialize;

use crate::caller::{Missing, UNAUTHENTICATED};

const CONTENT_TYPE: HeaderValue = HeaderValue::from_static(PROBLEM_JSON);
/// Maximum number of bytes that [`unify`] takes from an error response.
const MAX_TEXT: usize = 4096;
/// Maximum length of an error's text, in bytes. It may quote a whole request, and nothing else limits the
/// memory of unread errors.
const MAX_DETAIL: usize = 16 << 10;

/// Turns axum's own error responses, which are plain text, into problems. axum sends them for
/// example for a path that is not UTF-8.
pub async fn unify(response: Response) -> Response {
    let status = response.status();
    let fails = status.is_client_error() || status.is_server_error();
    if !fails || response.headers().get(header::CONTENT_TYPE) == Some(&CONTENT_TYPE) {
        return response;
    }
    let text = axum::body::to_bytes(response.into_body(), MAX_TEXT).await.unwrap_or_default();
    let text = match text.trim_ascii() {
        // axum sends an empty body if the path is unknown or does not support the method.
        b"" => {
            "this path does not exist, or does not support this method; the Quorate book lists the requests"
                .into()
        }
        text => String::from_utf8_lossy(text),
    };
    let code = match status.as_u16() {
        404 => code::NOT_FOUND,
        409 => code::REFUSED,
        429 => code::OVERLOADED,
        503 => code::SHUTTING_DOWN,
        400..500 => code::BAD_REQUEST,
        _ => code::FAILED,
    };
    let problem = ErrorResponse::new(status.as_u16(), code, text);
    let problem = if status.is_server_error() { problem.unknown() } else { problem };
    problem.into_response()
}

/// Leaves out the middle of a text beyond [`MAX_DETAIL`]. The remedy is at its end.
fn abridged(text: &str) -> String {
    if text.len() <= MAX_DETAIL {
        return text.to_owned();
    }
    let head = text.floor_char_boundary(MAX_DETAIL / 4);
    let tail = text.ceil_char_boundary(text.len() - MAX_DETAIL / 4);
    format!("{}…{}", &text[..head], &text[tail..])
}

/// An error response: an [`api::Problem`] with its HTTP status.
#[derive(Debug, Clone)]
pub struct ErrorResponse {
    status: u16,
    /// Boxed to keep every handler's result small: errors are rare.
    pub(crate) body: Box<api::Problem>,
    cause: Option<Box<FailedCommand>>,
}

/// The JSON of an [`ErrorResponse`].
#[derive(Serialize)]
struct Fields<'a> {
    #[serde(flatten)]
    problem: &'a api::Problem,
    #[serde(flatten)]
    cause: Option<&'a FailedCommand>,
}

impl ErrorResponse {
    /// An error whose request had no effect. `code` is one of [`code`]. Tokens in `detail` are
    /// redacted: it may quote any part of the request, and clients log it.
    pub fn new(status: u16, code: &'static str, detail: impl Into<String>) -> Self {
        let body = api::Problem {
            code: code.into(),
            detail: abridged(&secrets::redact(&detail.into())),
            outcome: Some(Outcome::NotApplied),
            ..api::Problem::default()
        };
        Self { status, body: Box::new(body), cause: None }
    }

    /// Marks the outcome as unknown: the command may have been applied.
    pub fn unknown(mut self) -> Self {
        self.body.outcome = Some(Outcome::Unknown);
        self
    }

    /// Marks the command as not applied.
    pub fn not_applied(mut self) -> Self {
        self.body.outcome = Some(Outcome::NotApplied);
        self
    }

    /// 400 `bad_request`.
    pub fn bad_request(detail: impl Into<String>) -> Self {
        Self::new(400, code::BAD_REQUEST, detail)
    }

    /// The request needs a token, and has none that is valid.
    pub fn unauthenticated() -> Self {
        Self::new(401, code::UNAUTHENTICATED, UNAUTHENTICATED)
    }

    /// Reports any error of the node as 503 `not_ready`.
    pub fn not_ready(reason: NodeError) -> Self {
        let mut problem = Self::from(reason);
        (problem.status, problem.body.code) = (503, code::NOT_READY.into());
        problem
    }

    /// Asks the client to retry after `ms` milliseconds.
    pub fn retry_after(mut self, ms: u64) -> Self {
        self.body.retry_after_ms = Some(ms);
        self
    }

    /// Names the oldest position at which a watch can still begin.
    pub fn with_oldest(mut self, oldest: Position) -> Self {
        self.body.oldest = Some(oldest);
        self
    }

    /// Names the command that made an atomic batch fail. A service's refusal then has the status 409,
    /// and its own one in the body.
    pub fn caused_by(mut self, failed: FailedCommand) -> Self {
        if self.body.refusal.is_some() {
            self.body.status = Some(std::mem::replace(&mut self.status, 409));
        }
        let FailedCommand { index, service, command, .. } = &failed;
        if let Some(text) = self.body.detail.strip_prefix(&format!("item {index}: ")) {
            self.body.detail = format!("item {index} ({service}.{command}): {text}");
        }
        self.cause = Some(Box::new(failed));
        self
    }

    /// The cause of the error, and what to do next.
    pub fn detail(&self) -> String {
        self.body.detail.clone()
    }

    /// The body of the response.
    pub fn body(&self) -> &api::Problem {
        &self.body
    }

    /// The body with the HTTP status, for an error that does not have a response of its own.
    pub fn into_item(mut self) -> api::Problem {
        self.body.status = Some(self.status);
        *self.body
    }
}

impl From<Missing> for ErrorResponse {
    fn from(missing: Missing) -> Self {
        Self::new(403, code::FORBIDDEN, missing.to_string())
    }
}

impl From<Refusal> for ErrorResponse {
    fn from(refusal: Refusal) -> Self {
        let code = match refusal.status {
            400 => code::BAD_REQUEST,
            404 => code::NOT_FOUND,
            410 if refusal.code == code::SESSION_EXPIRED => code::SESSION_EXPIRED,
            413 => code::TOO_LARGE,
            429 => code::OVERLOADED,
            500 if refusal.code == code::PANICKED => code::PANICKED,
            _ => code::REFUSED,
        };
        let mut problem = Self::new(refusal.status, code, refusal.detail);
        if code == code::SESSION_EXPIRED {
            // As for a command: nobody knows what was applied under the expired session.
            problem = problem.unknown();
        }
        problem.body.refusal = Some(refusal.code);
        problem.body.current = refusal.current.and_then(|current| serde_json::from_str(&current).ok());
        problem
    }
}

impl ErrorResponse {
    /// The error for a command that a hook refused.
    pub fn of_hook(refusal: Refusal) -> Self {
        let mut problem = Self::from(refusal);
        problem.body.hook = problem.body.refusal.take();
        problem.body.outcome = Some(Outcome::NotApplied);
        problem
    }
}

impl From<NodeError> for ErrorResponse {
    fn from(error: NodeError) -> Self {
        let (status, code) = match error.code {
            Code::Overloaded => (429, code::OVERLOADED),
            // In active mode any server accepts commands, so the client needs no other server. What
            // is missing is a primary to forward to.
            Code::NoPrimary | Code::NotPrimary | Code::Misdirected => (503, code::NO_PRIMARY),
            Code::NotServing => (421, code::NOT_PRIMARY),
            Code::NotReady => (503, code::NOT_READY),
            Code::ShuttingDown | Code::Failed => (503, code::SHUTTING_DOWN),
            Code::Timeout => (504, code::TIMEOUT),
            Code::DiskFull => (507, code::DISK_FULL),
            Code::Changed => (412, code::CHANGED),
            Code::BadRequest => (400, code::BAD_REQUEST),
            Code::NotFound => (404, code::NOT_FOUND),
            Code::Refused => (409, code::REFUSED),
        };
        let mut problem = Self::new(status, code, error.detail);
        problem.body.outcome = Some(match error.attempt {
            Attempt::NotApplied => Outcome::NotApplied,
            Attempt::Unknown => Outcome::Unknown,
        });
        problem.body.primary = error.primary;
        problem.body.retry_after_ms = error.retry_after_ms;
        problem
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        let fields = Fields { problem: &self.body, cause: self.cause.as_deref() };
        let body = serde_json::to_vec(&fields).unwrap_or_default();
        let mut response = Response::new(Body::from(body));
        *response.status_mut() =
            StatusCode::from_u16(self.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, CONTENT_TYPE);
        if self.status == 401 {
            headers.insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }
        if let Some(ms) = self.body.retry_after_ms
            && let Ok(value) = HeaderValue::from_str(&ms.div_ceil(1000).to_string())
        {
            headers.insert(header::RETRY_AFTER, value);
        }
        response
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_loses_its_middle() {
        let detail = ErrorResponse::bad_request(format!("the {} is wrong", "€".repeat(MAX_DETAIL))).detail();
        assert!(detail.len() <= MAX_DETAIL && detail.starts_with("the €") && detail.ends_with("€ is wrong"));
    }
}
