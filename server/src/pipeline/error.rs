//! The errors of client requests, independent of any protocol. Each port turns them into replies of
//! its own: `http::errors`, `redis::value` and `text_port`.

use quorate_api::problem::code;
use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_machine::delta::DeltaResult;
use quorate_machine::{Registry, secrets};
use quorate_ports::{Missing, UNAUTHENTICATED};
use quorate_service::Refusal;

use super::service_names;
use crate::hooks::Veto;
use crate::panics::Panicked;

const UNSENT: &str = "quorate_unsent";

/// Why a request failed, and whether its command may have been applied. The text contains no token.
/// Boxed to keep every result small: errors are rare.
#[derive(Debug, Clone)]
pub(crate) struct RequestError(Box<Details>);

#[derive(Debug, Clone)]
struct Details {
    kind: ErrorKind,
    detail: String,
    attempt: Attempt,
    primary: Option<String>,
    retry_after_ms: Option<u64>,
    item: Option<usize>,
}

/// The cause of a [`RequestError`], from which a port chooses its error code.
#[derive(Debug, Clone, PartialEq)]
pub(crate) enum ErrorKind {
    /// The request has no valid token.
    Unauthenticated,
    /// The token lacks a permission.
    Forbidden,
    /// This build does not have the service or the command.
    UnknownService,
    /// The session is unknown or has expired.
    SessionExpired,
    /// The session has used the sequence for another command.
    SequenceReused,
    /// The session no longer stores the reply for the sequence.
    SequenceAcked,
    /// The service or the machine refused the command.
    Refusal(Refusal),
    /// A hook refused the command before it was proposed.
    Hook(Refusal),
    /// A condition that the node also reports, such as overload or the lack of a primary.
    Node(Code),
    /// A user's code has panicked before anything was proposed.
    Panicked,
    /// The command has no outcome that this server can read.
    Internal,
}

impl RequestError {
    /// An error whose request had no effect. Tokens in `detail` are redacted: it may quote any part of
    /// the request, and clients log it.
    pub(super) fn new(kind: ErrorKind, detail: impl AsRef<str>) -> Self {
        let detail = secrets::redact(detail.as_ref()).into_owned();
        Self(Box::new(Details {
            kind,
            detail,
            attempt: Attempt::NotApplied,
            primary: None,
            retry_after_ms: None,
            item: None,
        }))
    }

    /// A fault of this server, after which the command's outcome is unknown.
    pub(crate) fn internal(detail: impl AsRef<str>) -> Self {
        Self::new(ErrorKind::Internal, detail).unknown()
    }

    pub(crate) fn unauthenticated() -> Self {
        Self::new(ErrorKind::Unauthenticated, UNAUTHENTICATED)
    }

    pub(crate) fn unknown_service(name: &str, registry: &Registry) -> Self {
        let text =
            format!("no service is called {name:?}; there are: {}", service_names(registry).join(", "));
        Self::new(ErrorKind::UnknownService, text)
    }

    /// The error for the client whose command had this result. `None` if the result is a reply.
    pub(crate) fn of_result(result: &DeltaResult) -> Option<Self> {
        let unknown = |kind, detail: &str| Some(Self::new(kind, detail).unknown());
        match result {
            DeltaResult::Reply(_) => None,
            DeltaResult::Refused(refusal) => Some(Refusal::clone(refusal).into()),
            DeltaResult::SessionExpired => unknown(
                ErrorKind::SessionExpired,
                "the session is unknown or has expired, so the server cannot know whether it has applied \
                 this command before. Open a new session, and read the state before you repeat the command",
            ),
            DeltaResult::SequenceReused => unknown(
                ErrorKind::SequenceReused,
                "the session has used this sequence number for another command. Give each new command a new \
                 number; a retry must have the same body",
            ),
            DeltaResult::SequenceAcked => unknown(
                ErrorKind::SequenceAcked,
                "the client has acknowledged the reply to this sequence number (Quorate-Acked), so the reply \
                 is no longer stored. Give each new command a new number",
            ),
            DeltaResult::SessionFull => {
                let text = "the session has too many unacknowledged replies; acknowledge those that you have \
                            received (Quorate-Acked)";
                Some(Self::new(ErrorKind::Node(Code::Overloaded), text).retry_after(50))
            }
            DeltaResult::Unsupported(detail) => Some(Self::new(ErrorKind::UnknownService, detail)),
            DeltaResult::PermissionsChanged => {
                let text = "tokens were changed while the command was waiting, again and again: nothing was \
                            done. Retry later";
                Some(Self::new(ErrorKind::Node(Code::NotReady), text).retry_after(50))
            }
        }
    }

    /// Whether nothing was done because disks are short of space. Deletes may succeed on their own.
    pub(crate) fn lacks_space(&self) -> bool {
        matches!(self.kind(), ErrorKind::Node(Code::DiskFull)) && self.attempt() == Attempt::NotApplied
    }

    /// The error for the last commands of a pipeline, if the earlier replies must go to the client first.
    pub(super) fn unsent() -> Self {
        Refusal::new(UNSENT, "the earlier replies are too long: nothing was done. Send the command again")
            .into()
    }

    /// Whether neither this command nor a later one was applied, and the port should pass them again.
    pub(crate) fn is_unsent(&self) -> bool {
        matches!(self.kind(), ErrorKind::Refusal(refusal) if refusal.code == UNSENT)
    }

    /// Whether a service refused the command because of its size.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self.kind(), ErrorKind::Refusal(refusal) if refusal.code == "too_large")
    }

    fn unknown(mut self) -> Self {
        self.0.attempt = Attempt::Unknown;
        self
    }

    /// Marks the client's command as not applied, because the error concerns an earlier step.
    pub(crate) fn not_applied(mut self) -> Self {
        self.0.attempt = Attempt::NotApplied;
        self
    }

    pub(super) fn retry_after(mut self, ms: u64) -> Self {
        self.0.retry_after_ms = Some(ms);
        self
    }

    /// Names the item of a batch that caused the error. Items are counted from 0.
    pub(crate) fn in_item(mut self, n: usize) -> Self {
        self.0.detail = format!("item {n}: {}", self.0.detail);
        self.0.item = Some(n);
        self
    }

    /// Undoes [`Self::in_item`], for a command that only the server has put into a batch.
    pub(crate) fn without_item(mut self) -> Self {
        if let Some(n) = self.0.item.take() {
            self.0.detail = self.0.detail.replacen(&format!("item {n}: "), "", 1);
        }
        self
    }

    /// See [`Self::in_item`].
    pub(crate) fn item(&self) -> Option<usize> {
        self.0.item
    }

    pub(crate) fn kind(&self) -> &ErrorKind {
        &self.0.kind
    }

    /// The cause of the error, and what to do next.
    pub(crate) fn detail(&self) -> &str {
        &self.0.detail
    }

    /// [`Self::detail`] with the primary's URL, for protocols whose errors are one line of text.
    pub(crate) fn detail_with_primary(&self) -> String {
        match self.primary() {
            Some(url) => format!("{} (the primary is {url})", self.detail()),
            None => self.detail().to_owned(),
        }
    }

    pub(crate) fn attempt(&self) -> Attempt {
        self.0.attempt
    }

    /// The URL of the primary, if the client should send the request there.
    pub(crate) fn primary(&self) -> Option<&str> {
        self.0.primary.as_deref()
    }

    pub(crate) fn retry_after_ms(&self) -> Option<u64> {
        self.0.retry_after_ms
    }
}

impl From<Missing> for RequestError {
    fn from(missing: Missing) -> Self {
        Self::new(ErrorKind::Forbidden, missing.to_string())
    }
}

impl From<Panicked> for RequestError {
    fn from(panicked: Panicked) -> Self {
        Self::new(ErrorKind::Panicked, panicked.to_string())
    }
}

impl From<Veto> for RequestError {
    fn from(veto: Veto) -> Self {
        match veto {
            Veto::Refused(refusal) => {
                let detail = refusal.detail.clone();
                Self::new(ErrorKind::Hook(refusal), detail)
            }
            Veto::Panicked(panicked) => panicked.into(),
        }
    }
}

impl From<Refusal> for RequestError {
    fn from(refusal: Refusal) -> Self {
        let has_expired = refusal.status == 410 && refusal.code == code::SESSION_EXPIRED;
        let detail = refusal.detail.clone();
        let error = Self::new(ErrorKind::Refusal(refusal), detail);
        // As for a command: nobody knows what was applied under the expired session.
        if has_expired { error.unknown() } else { error }
    }
}

impl From<NodeError> for RequestError {
    fn from(NodeError { code, detail, attempt, primary, retry_after_ms }: NodeError) -> Self {
        let mut error = Self::new(ErrorKind::Node(code), detail);
        (error.0.attempt, error.0.primary, error.0.retry_after_ms) = (attempt, primary, retry_after_ms);
        error
    }
}
