//! Recognises the token of `quorate node dashboard`. The pipeline does not know such a token, so every
//! route and port refuses it, except those that ask here.

use axum::http::HeaderMap;
use quorate_api::problem::code;
use quorate_ports::{Caller, ErrorResponse};
use quorate_tls::DiagnosisToken;

use super::App;

/// Returns when the request's diagnosis token expires; `None` if it has no such token.
///
/// # Errors
/// If the token has expired.
pub(super) fn expiry(app: &App, headers: &HeaderMap) -> Result<Option<u64>, ErrorResponse> {
    let check = || app.node.keyring()?.check_diagnosis_token(&Caller::secret(headers)?, app.node.wall());
    match check() {
        None => Ok(None),
        Some(DiagnosisToken::ValidUntil(time)) => Ok(Some(time)),
        Some(DiagnosisToken::Expired) => {
            let text = "this token has expired by this server's clock. For a new one, run `quorate node \
                        dashboard` on a node";
            Err(ErrorResponse::new(401, code::UNAUTHENTICATED, text))
        }
    }
}
