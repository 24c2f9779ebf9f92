//! Shows a caller its own permissions, so that the dashboard can hide what it may not do.

use axum::extract::{Extension, State};
use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use quorate_api::problem::code;
use quorate_api::whoami::Whoami;
use quorate_machine::access::Grant;
use quorate_ports::{Caller, ErrorResponse};

use crate::access::User;
use crate::http::{Answer, Shared, diagnosis_token, to_json};
use crate::pipeline::ErrorKind;

/// `GET /v1/cluster/whoami`
pub(in crate::http) async fn whoami(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    headers: HeaderMap,
) -> Answer {
    let mut whoami = Whoami::default();
    whoami.secured = app.pipeline.is_secured();
    // A page that has not asked for a token yet is no failed authentication.
    if whoami.secured && matches!(caller, Caller::Anonymous) && !headers.contains_key(AUTHORIZATION) {
        return to_json(&whoami);
    }
    if let Some(expiry) = diagnosis_token::expiry(&app, &headers)? {
        (whoami.diagnosis_only, whoami.expires_ms) = (true, Some(expiry));
        return to_json(&whoami);
    }
    match app.pipeline.identify(&caller).await {
        Ok(User::Unlimited) => whoami.allow = vec![Grant::everything().to_string()],
        Ok(User::Holder { principal, .. }) => {
            whoami.allow = principal.allow.iter().map(Grant::to_string).collect();
            (whoami.name, whoami.expires_ms) = (Some(principal.name.clone()), principal.expires);
        }
        // Other routes ask the caller to retry, which would hide a typing error during an outage.
        Err(error) if matches!(error.kind(), ErrorKind::Node(_)) && app.node.state().permissions() != 0 => {
            let text = "this server does not know the token, and reaches no primary that could know it. Check \
                        the token, or get one for the diagnosis: run `quorate node dashboard` on a node";
            return Err(ErrorResponse::new(401, code::UNAUTHENTICATED, text));
        }
        Err(error) => return Err(error.into()),
    }
    to_json(&whoami)
}
