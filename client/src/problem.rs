//! Parses error responses, and decides whether a retry can succeed.

use std::time::Duration;

use quorate_api::problem::{Outcome, Problem, code};
use serde_json::Value;

/// The field that the client adds to the refusal of a token whose file may still change.
pub(crate) const AWAITS_TOKEN: &str = "awaits_token";

/// An error response, as it was received.
#[derive(Debug, Clone, Default)]
pub struct Received {
    /// The parsed error.
    pub problem: Problem,
    /// The whole body, with fields that this version does not know. Null if it is not JSON, or if
    /// the client itself made the error.
    pub body: Value,
}

impl Received {
    /// Parses the body of an error response. If it does not come from Quorate, such as the HTML
    /// page of another program, the error gets the code `http_STATUS`.
    pub fn read(status: u16, body: &[u8]) -> Self {
        let mut received = Self::from_json(serde_json::from_slice(body).unwrap_or_default());
        let problem = &mut received.problem;
        if problem.code.is_empty() {
            problem.code = format!("http_{status}").into();
        }
        if problem.detail.is_empty() {
            problem.detail =
                format!("HTTP status {status} from a program that is not part of Quorate; check the address");
            let text = String::from_utf8_lossy(body);
            let line: String = text.trim().lines().next().unwrap_or_default().chars().take(200).collect();
            // The first line of an HTML page does not help a person.
            if !line.is_empty() && !line.starts_with('<') {
                problem.detail.push_str(&format!(". Its answer: {line}"));
            }
        }
        received
    }

    /// Wraps an error whose body is not at hand.
    pub(crate) fn of(problem: Problem) -> Self {
        Self { body: serde_json::to_value(&problem).unwrap_or_default(), problem }
    }

    /// Sets [`AWAITS_TOKEN`].
    pub(crate) fn await_token(&mut self) {
        if let Some(fields) = self.body.as_object_mut() {
            fields.insert(AWAITS_TOKEN.to_owned(), true.into());
        }
    }

    /// Parses an error from a JSON value.
    pub fn from_json(body: Value) -> Self {
        // serde would also accept a list of values as the fields.
        let problem = Some(&body).filter(|body| body.is_object());
        let problem = problem.and_then(|body| serde_json::from_value(body.clone()).ok());
        Self { problem: problem.unwrap_or_default(), body }
    }
}

/// Whether an error means that the session cannot tell whether the request was applied. A service
/// may use the same codes for its own refusals.
pub(crate) fn is_of_session(code: &str, refusal: Option<&String>) -> bool {
    refusal.is_none() && matches!(code, code::SEQUENCE_ACKED | code::SEQUENCE_REUSED | code::SESSION_EXPIRED)
}

/// Whether the attempt may have been applied. If the response does not say so, it may, except that
/// with a status below 500 the server refused the request.
fn maybe_applied(status: u16, outcome: Option<Outcome>) -> bool {
    match outcome {
        Some(outcome) => outcome == Outcome::Unknown,
        None => status >= 500 || status == 408,
    }
}

/// The error if all servers that answer belong to another cluster.
pub(crate) fn wrong_cluster(ours: &str, cluster: &str) -> Received {
    let detail = format!(
        "this client uses cluster {ours}, but the servers that answer belong to cluster {cluster}: the \
         request was not applied. Check --servers and --cluster. If the new cluster has replaced the old \
         one, as after a restore or a recovery, start this program again: sessions, watch positions and \
         fencing tokens of the old cluster are no longer valid"
    );
    let (code, outcome) = (code::WRONG_CLUSTER.into(), Some(Outcome::NotApplied));
    Received::of(Problem { code, detail, outcome, ..Problem::default() })
}

/// Whether an error's code means that the address is not usable for any request: it belongs to
/// another program or to a peer port, or the server does not accept its host name or its scheme.
pub fn means_wrong_address(code: &str) -> bool {
    code.starts_with("http_")
        || [code::PEER_PORT, code::WRONG_HOST, code::NOT_A_SERVER, code::TLS_REQUIRED].contains(&code)
}

/// What an error response means for the request.
#[derive(Debug, Clone)]
pub(crate) enum ErrorAction {
    /// The request was refused, and would be refused again.
    Final(Box<Received>),
    /// The session cannot tell whether the request was applied. The outcome is unknown, and the
    /// session cannot be used any more.
    SessionLost(Box<Received>),
    /// A retry on this or another server may succeed.
    Retry { problem: Box<Problem>, maybe_applied: bool, wait: Option<Duration> },
}

/// Classifies an error response.
pub(crate) fn judge(status: u16, body: &[u8]) -> ErrorAction {
    let received = Box::new(Received::read(status, body));
    let problem = &received.problem;
    if is_of_session(&problem.code, problem.refusal.as_ref()) {
        return ErrorAction::SessionLost(received);
    }
    // A refusal by the service is stored like a reply.
    if problem.refusal.is_some() || [code::WRONG_HOST, code::PANICKED].contains(&&*problem.code) {
        return ErrorAction::Final(received);
    }
    // 421: this server serves no clients. 429, 507: this server cannot accept the request now. 408,
    // other 5xx: it failed.
    if matches!(status, 408 | 421 | 429) || status >= 500 {
        let maybe_applied = maybe_applied(status, problem.outcome);
        let wait = problem.retry_after_ms.map(Duration::from_millis);
        return ErrorAction::Retry { problem: Box::new(received.problem), maybe_applied, wait };
    }
    ErrorAction::Final(received)
}
