//! The requests of `--op lock`. One operation is an acquire, long polls until the lock is granted,
//! and a release.

use std::time::Duration;

use quorate_api::{headers, paths};
use quorate_services::locks::MAX_WAIT_MS;
use serde::Deserialize;

use super::answer::ANSWER_TIMEOUT;
use super::request::plain;

/// How long a long poll waits. It must be answered before its time limit.
const POLL: Duration = Duration::from_millis(ANSWER_TIMEOUT.as_millis() as u64 / 2);

/// The next request of a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    /// Also renews the lease, and keeps the client's place in the queue.
    Acquire,
    Poll {
        lease: u64,
    },
    Release {
        token: u64,
    },
}

/// The fields of the replies to an acquire and to a poll.
#[derive(Deserialize)]
struct Claim {
    lease: Option<u64>,
    token: Option<u64>,
}

/// Builds the requests of one client, which always takes the same lock.
#[derive(Debug)]
pub(super) struct Locker {
    name: String,
    /// The first acquire creates it.
    lease: Option<u64>,
    step: Step,
    host: String,
    lines: String,
    session: u64,
    bytes: Vec<u8>,
}

impl Locker {
    pub(super) fn new(name: String) -> Self {
        let (host, lines, bytes) = Default::default();
        Self { name, lease: None, step: Step::Acquire, host, lines, session: 0, bytes }
    }

    /// Prepares the requests for a new connection to `host`. `lines` are further header lines.
    pub(super) fn connect(&mut self, host: &str, lines: &str, session: u64) {
        (self.host, self.lines, self.session) = (host.to_owned(), lines.to_owned(), session);
    }

    /// Whether the next request is a command, which takes a sequence.
    pub(super) fn is_command(&self) -> bool {
        !matches!(self.step, Step::Poll { .. })
    }

    /// Returns the next request. A command acknowledges all replies before `sequence`.
    pub(super) fn request(&mut self, sequence: u64) -> &[u8] {
        let name = &self.name;
        self.bytes = match self.step {
            Step::Acquire => {
                let lease = self.lease.map(|lease| format!(r#","lease":{lease}"#)).unwrap_or_default();
                self.command(
                    "acquire",
                    sequence,
                    &format!(r#"{{"name":"{name}","wait_ms":{MAX_WAIT_MS}{lease}}}"#),
                )
            }
            Step::Poll { lease } => {
                // A lease read, as in the Rust client.
                let wait = POLL.as_millis();
                let claim = paths::service("quorate-locks", "claim");
                let path = format!("{claim}?name={name}&lease={lease}&wait_ms={wait}&read=lease");
                plain("GET", &path, &self.host, &self.lines, "")
            }
            Step::Release { token } => {
                self.command("release", sequence, &format!(r#"{{"name":"{name}","token":{token}}}"#))
            }
        };
        &self.bytes
    }

    fn command(&self, command: &str, sequence: u64, body: &str) -> Vec<u8> {
        let lines = format!(
            "{}{}: {}\r\n{}: {sequence}\r\n{}: {}\r\n",
            self.lines,
            headers::SESSION,
            self.session,
            headers::SEQUENCE,
            headers::ACKED,
            sequence - 1
        );
        plain("POST", &paths::service("quorate-locks", command), &self.host, &lines, body)
    }

    /// Takes the body of a successful answer. Returns whether it completes an operation.
    pub(super) fn advance(&mut self, body: &[u8]) -> serde_json::Result<bool> {
        if matches!(self.step, Step::Release { .. }) {
            self.step = Step::Acquire;
            return Ok(true);
        }
        let Claim { lease, token } = serde_json::from_slice(body)?;
        self.lease = self.lease.or(lease);
        self.step = match (token, self.step, self.lease) {
            (Some(token), _, _) => Step::Release { token },
            (None, Step::Acquire, Some(lease)) => Step::Poll { lease },
            (None, _, _) => Step::Acquire,
        };
        Ok(false)
    }

    /// Begins again after a refusal with this code.
    pub(super) fn restart(&mut self, refusal: Option<&str>) {
        self.step = Step::Acquire;
        if refusal == Some("lease_ended") {
            self.lease = None;
        }
    }

    /// The request that revokes the lease, so that the client leaves no lock behind.
    pub(super) fn revocation(&self) -> Option<Vec<u8>> {
        let body = format!(r#"{{"lease":{}}}"#, self.lease?);
        Some(plain("POST", &paths::service("quorate-locks", "revoke_lease"), &self.host, &self.lines, &body))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Checks the next request, and answers it.
    fn exchange(locker: &mut Locker, parts: [&str; 2], answer: &str) -> bool {
        let request = String::from_utf8(locker.request(5).to_vec()).unwrap();
        assert!(parts.iter().all(|part| request.contains(part)), "{request}");
        assert_eq!(request.contains("quorate-sequence: 5\r\nquorate-acked: 4\r\n"), locker.is_command());
        locker.advance(answer.as_bytes()).unwrap()
    }

    #[test]
    fn a_waiter_renews_its_lease_between_polls_and_only_the_release_counts() {
        let mut locker = Locker::new("x".to_owned());
        let (queued, poll) = (r#"{"lease":7,"token":null}"#, ["GET ", "/claim?name=x&lease=7&wait_ms=500&"]);
        assert!(!exchange(&mut locker, ["/acquire ", r#""name":"x""#], queued));
        assert!(!exchange(&mut locker, poll, r#"{"state":"waiting","token":null}"#));
        assert!(!exchange(&mut locker, ["/acquire ", r#""lease":7}"#], queued));
        assert!(!exchange(&mut locker, poll, r#"{"state":"held","token":9}"#));
        assert!(exchange(&mut locker, ["/release ", r#"{"name":"x","token":9}"#], r#"{"ended":true}"#));
    }

    #[test]
    fn only_a_lease_that_has_ended_is_replaced() {
        let mut locker = Locker::new("x".to_owned());
        locker.advance(br#"{"lease":7,"token":9}"#).unwrap();
        locker.restart(None);
        assert_eq!((locker.step, locker.lease), (Step::Acquire, Some(7)));
        locker.restart(Some("lease_ended"));
        assert_eq!(locker.revocation(), None);
    }
}
