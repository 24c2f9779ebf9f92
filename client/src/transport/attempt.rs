//! The result of one attempt, from a response or from an error of the HTTP library.

use std::time::Duration;

use std::io::ErrorKind;

use bytes::{Bytes, BytesMut};
use quorate_api::batch::Outcome;
use quorate_api::problem::{Problem, code};
use reqwest::header::CONTENT_TYPE;
use serde_json::Value;
use tokio::time::timeout;

use crate::access;
use crate::error::AttemptEnd;
use crate::problem::{ErrorAction, judge, means_wrong_address};

/// An answer that may take any time has failed if no byte arrives for this long.
const BODY_SILENCE: Duration = Duration::from_secs(3);
/// The maximum number of bytes in a reply. Replies of servers are much smaller.
const BODY_MAX: usize = 64 << 20;

/// The result of one attempt.
#[derive(Debug, Clone)]
pub(crate) enum Attempt {
    Reply(Bytes),
    /// An error response, with its HTTP status.
    Error(u16, ErrorAction),
    /// The answer was not HTTP.
    NotHttp(String),
    /// The server's certificate is not accepted, or the server does not use TLS. Nothing was sent.
    Distrusted(String),
    /// A server of another cluster answered. It may only have applied the request if that did not
    /// name a cluster.
    WrongCluster {
        cluster: String,
        maybe_applied: bool,
    },
    /// There was no answer, or it could not be read.
    Broken {
        cause: String,
        sent: bool,
        how: AttemptEnd,
    },
}

impl Attempt {
    pub(super) fn broken(error: &reqwest::Error) -> Self {
        if causes(error).filter_map(|cause| cause.downcast_ref::<hyper::Error>()).any(hyper::Error::is_parse)
        {
            return Self::NotHttp(describe(error));
        }
        if let Some(cause) = io_errors(error).find_map(access::distrust) {
            return Self::Distrusted(cause);
        }
        // Only if the connection failed is it certain that the request was not sent.
        Self::Broken { cause: describe(error), sent: !error.is_connect(), how: how_ended(error) }
    }

    /// Whether a server that is no longer a member could be the cause.
    pub(super) fn may_have_left(&self) -> bool {
        match self {
            Self::Error(_, ErrorAction::Final(received)) => means_wrong_address(&received.problem.code),
            Self::Reply(_) | Self::Error(_, ErrorAction::SessionLost(_)) => false,
            _ => true,
        }
    }

    /// Whether the connection leads to another host than the expected one.
    pub(super) fn is_from_stranger(&self) -> bool {
        match self {
            Self::Error(_, ErrorAction::Final(received)) => received.problem.code == code::WRONG_HOST,
            _ => matches!(self, Self::WrongCluster { .. }),
        }
    }

    pub(super) fn timed_out() -> Self {
        Self::Broken { cause: "no answer in time".to_owned(), sent: true, how: AttemptEnd::NetworkTimeout }
    }
}

pub(super) fn has_type(response: &reqwest::Response, content_type: &str) -> bool {
    response
        .headers()
        .get(CONTENT_TYPE)
        .is_some_and(|value| value.as_bytes().starts_with(content_type.as_bytes()))
}

pub(super) async fn read_answer(response: reqwest::Response) -> Attempt {
    let status = response.status();
    match read_body(response).await {
        Ok(body) if status.is_success() => Attempt::Reply(body),
        Ok(body) => Attempt::Error(status.as_u16(), judge(status.as_u16(), &body)),
        Err(broken) => broken,
    }
}

/// Reads a successful answer for as long as its bytes keep arriving.
pub(super) async fn read_slowly(response: reqwest::Response) -> Attempt {
    read_chunks(response, Some(BODY_SILENCE)).await.map_or_else(|broken| broken, Attempt::Reply)
}

pub(super) async fn read_body(response: reqwest::Response) -> Result<Bytes, Attempt> {
    read_chunks(response, None).await
}

async fn read_chunks(mut response: reqwest::Response, silence: Option<Duration>) -> Result<Bytes, Attempt> {
    let mut body = BytesMut::new();
    loop {
        let chunk = match silence {
            Some(limit) => timeout(limit, response.chunk()).await.map_err(|_| Attempt::timed_out())?,
            None => response.chunk().await,
        };
        match chunk {
            Ok(Some(chunk)) if body.len() + chunk.len() <= BODY_MAX => body.extend_from_slice(&chunk),
            Ok(Some(_)) => {
                let cause = format!("its answer is larger than {BODY_MAX} bytes");
                return Err(Attempt::Broken { cause, sent: true, how: AttemptEnd::Answered });
            }
            Ok(None) => return Ok(body.freeze()),
            Err(error) => {
                return Err(Attempt::Broken { cause: describe(&error), sent: true, how: how_ended(&error) });
            }
        }
    }
}

/// The result if a request has asked for copies, and the response does not confirm them. A proxy may have
/// dropped the header, so its reply is no success. A batch whose commands were all refused has no copies.
pub(super) fn unconfirmed(attempt: Attempt) -> Attempt {
    let Attempt::Reply(body) = &attempt else { return attempt };
    let outcomes = serde_json::from_slice::<Vec<Outcome<Value>>>(body);
    if outcomes
        .is_ok_and(|outcomes| outcomes.iter().all(|outcome| matches!(outcome, Outcome::Refused { .. })))
    {
        return attempt;
    }
    let detail =
        "the command was applied, but the server has not confirmed its copies. Let the proxy pass on the header Quorate-Copies"
            .to_owned();
    let problem = Box::new(Problem { code: code::TOO_FEW_COPIES.into(), detail, ..Problem::default() });
    Attempt::Error(504, ErrorAction::Retry { problem, maybe_applied: true, wait: None })
}

/// The error and all its causes.
fn causes(error: &reqwest::Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |error| error.source())
}

fn io_errors(error: &reqwest::Error) -> impl Iterator<Item = &std::io::Error> {
    causes(error).filter_map(|cause| cause.downcast_ref())
}

fn how_ended(error: &reqwest::Error) -> AttemptEnd {
    let refused = |error: &std::io::Error| error.kind() == ErrorKind::ConnectionRefused;
    match error.is_timeout() {
        true => AttemptEnd::NetworkTimeout,
        false if io_errors(error).any(refused) => AttemptEnd::ConnectionRefused,
        false => AttemptEnd::Broken,
    }
}

/// The text of the innermost cause. The other layers of the error only repeat the address.
fn describe(error: &reqwest::Error) -> String {
    if error.is_timeout() && error.is_connect() {
        return "no connection in time".to_owned();
    }
    let Some(cause) = causes(error).last() else { return error.to_string() };
    match cause.downcast_ref::<std::io::Error>().map(std::io::Error::kind) {
        // Without the system's error number.
        Some(kind @ ErrorKind::ConnectionRefused) => kind.to_string(),
        _ => cause.to_string(),
    }
}
