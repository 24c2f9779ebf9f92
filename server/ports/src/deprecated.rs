//! Constructors of [`ErrorResponse`] that only programs for release 0.2.0 use.

use quorate_api::problem::code;
use quorate_machine::Registry;
use quorate_machine::delta::DeltaResult;
use quorate_service::Refusal;

use crate::problem::ErrorResponse;

impl ErrorResponse {
    /// 404 `unknown_service`, with the names of the services that exist.
    #[deprecated = "the server reports these errors itself"]
    pub fn unknown_service(name: &str, registry: &Registry) -> Self {
        let text = format!("no service is called {name:?}; there are: {}", registry.names().join(", "));
        Self::new(404, code::UNKNOWN_SERVICE, text)
    }

    /// Names the item of a batch that caused the error. Items are counted from 0.
    #[deprecated = "the server reports these errors itself"]
    pub fn in_item(mut self, n: usize) -> Self {
        self.body.detail = format!("item {n}: {}", self.body.detail);
        self
    }

    /// The error for the client whose command had this result. `None` if the result is a reply.
    #[deprecated = "the server reports these errors itself"]
    pub fn of_result(result: &DeltaResult) -> Option<Self> {
        let unknown = |status, code, detail: &str| Some(Self::new(status, code, detail).unknown());
        match result {
            DeltaResult::Reply(_) => None,
            DeltaResult::Refused(refusal) => Some(Refusal::clone(refusal).into()),
            DeltaResult::SessionExpired => unknown(
                410,
                code::SESSION_EXPIRED,
                "the session is unknown or has expired, so the server cannot know whether it has applied \
                 this command before. Open a new session, and read the state before you repeat the command",
            ),
            DeltaResult::SequenceReused => unknown(
                409,
                code::SEQUENCE_REUSED,
                "the session has used this sequence number for another command. Give each new command a new \
                 number; a retry must have the same body",
            ),
            DeltaResult::SequenceAcked => unknown(
                409,
                code::SEQUENCE_ACKED,
                "the client has acknowledged the reply to this sequence number (Quorate-Acked), so the reply \
                 is no longer stored. Give each new command a new number",
            ),
            DeltaResult::SessionFull => {
                let text = "the session has too many unacknowledged replies; acknowledge those that you have \
                            received (Quorate-Acked)";
                Some(Self::new(429, code::OVERLOADED, text).retry_after(50))
            }
            DeltaResult::Unsupported(detail) => Some(Self::new(404, code::UNKNOWN_SERVICE, detail.clone())),
            DeltaResult::PermissionsChanged => {
                let text = "tokens were revoked while the command was waiting, again and again: nothing was \
                            done. Retry later";
                Some(Self::new(503, code::NOT_READY, text).retry_after(50))
            }
        }
    }
}
