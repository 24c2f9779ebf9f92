//! Turns the pipeline's errors into HTTP statuses and the error codes of the API.

use quorate_api::problem::code;
use quorate_cluster::error::{Attempt, NodeError};
use quorate_ports::ErrorResponse;
use quorate_service::Refusal;

use crate::pipeline::{ErrorKind, RequestError};

impl From<RequestError> for ErrorResponse {
    fn from(error: RequestError) -> Self {
        let detail = error.detail().to_owned();
        let mut response = match error.kind() {
            ErrorKind::Unauthenticated => Self::new(401, code::UNAUTHENTICATED, detail),
            ErrorKind::Forbidden => Self::new(403, code::FORBIDDEN, detail),
            ErrorKind::UnknownService => Self::new(404, code::UNKNOWN_SERVICE, detail),
            ErrorKind::SessionExpired => Self::new(410, code::SESSION_EXPIRED, detail),
            ErrorKind::SequenceReused => Self::new(409, code::SEQUENCE_REUSED, detail),
            ErrorKind::SequenceAcked => Self::new(409, code::SEQUENCE_ACKED, detail),
            ErrorKind::Refusal(refusal) => Refusal { detail, ..refusal.clone() }.into(),
            ErrorKind::Hook(refusal) => Self::of_hook(Refusal { detail, ..refusal.clone() }),
            ErrorKind::Node(code) => {
                NodeError::not_applied(*code, detail).with_primary(error.primary().map(str::to_owned)).into()
            }
            ErrorKind::Panicked => Self::new(500, code::PANICKED, detail),
            ErrorKind::Internal => Self::new(500, code::FAILED, detail),
        };
        if let Some(ms) = error.retry_after_ms() {
            response = response.retry_after(ms);
        }
        match error.attempt() {
            Attempt::NotApplied => response.not_applied(),
            Attempt::Unknown => response.unknown(),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_api::problem::Outcome;
    use quorate_cluster::error::Code;
    use quorate_machine::delta::DeltaResult;

    use super::*;

    #[test]
    fn errors_of_the_node_and_refusals_lose_nothing_in_the_pipeline() {
        let error =
            NodeError::unknown(Code::NotServing, "why").with_primary(Some("URL".to_owned())).retry_after(7);
        let passed = ErrorResponse::from(RequestError::from(error.clone()));
        assert_eq!(passed.into_item(), ErrorResponse::from(error).into_item());
        for (status, code) in [(409, "compare_failed"), (410, code::SESSION_EXPIRED)] {
            let refusal = Refusal { status, current: Some("5".to_owned()), ..Refusal::new(code, "why") };
            let passed = ErrorResponse::from(RequestError::from(refusal.clone()));
            assert_eq!(passed.into_item(), ErrorResponse::from(refusal).into_item());
        }
    }

    #[test]
    fn results_without_a_reply_get_their_status_code_and_outcome() {
        for (result, status, code, outcome) in [
            (DeltaResult::SessionExpired, 410, "session_expired", Outcome::Unknown),
            (DeltaResult::SequenceReused, 409, "sequence_reused", Outcome::Unknown),
            (DeltaResult::SequenceAcked, 409, "sequence_acked", Outcome::Unknown),
            (DeltaResult::SessionFull, 429, "overloaded", Outcome::NotApplied),
            (DeltaResult::Unsupported("why".to_owned()), 404, "unknown_service", Outcome::NotApplied),
            (DeltaResult::PermissionsChanged, 503, "not_ready", Outcome::NotApplied),
        ] {
            let problem = ErrorResponse::from(RequestError::of_result(&result).unwrap()).into_item();
            assert_eq!(
                (problem.status, &*problem.code, problem.outcome),
                (Some(status), code, Some(outcome))
            );
        }
    }
}
