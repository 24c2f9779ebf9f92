//! Local calls: the routes that the embedding program adds below `/local`. They use neither the log
//! nor the primary, so every member answers them.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::request::Parts;
use axum::http::{Method, Uri};
use futures_util::FutureExt as _;
use quorate_api::local::{PERMISSION, PREFIX};
use quorate_api::problem::code;
use quorate_machine::access::Level;
use quorate_ports::{Caller, ErrorResponse, input};
use quorate_service::Names;
use tokio::time::timeout;
use tower::ServiceExt as _;

use super::{Answer, App};
use crate::access::User;
use crate::pipeline::RequestError;

/// The time limit for a handler, until it returns the head of its response.
const HANDLER_TIMEOUT: Duration = Duration::from_secs(30);

/// Where a call to one of the program's own [routes](crate::Builder::routes) runs, and who sent it.
/// A handler gets it with the extractor `Extension<LocalCall>`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalCall {
    /// The name of this server, such as `S1`.
    pub server: String,
    /// Whether this server was the primary when the call began. That can change at any time, so it
    /// is no lock.
    pub is_primary: bool,
    /// The name of the caller's token. `None` if the cluster is not secured, or if the caller has a
    /// certificate of the cluster instead.
    pub token: Option<String>,
}

/// Returns the rest of the path if this is a local call: `load` for `/local/load`.
pub(super) fn name(uri: &Uri) -> Option<&str> {
    match uri.path().strip_prefix(PREFIX)? {
        "" => Some(""),
        rest => rest.strip_prefix('/'),
    }
}

/// Puts the program's routes below [`PREFIX`].
pub(super) fn router(routes: Router) -> Router {
    // `Bodies` has already limited the body.
    Router::new().nest(PREFIX, routes).fallback(not_found).layer(DefaultBodyLimit::disable())
}

async fn not_found(uri: Uri) -> ErrorResponse {
    let text = format!(
        "this server has no local call at {}; the program that embeds a server adds them with \
         `Builder::routes`",
        uri.path()
    );
    ErrorResponse::new(404, code::NOT_FOUND, text)
}

/// Checks a local call, and passes it to the program's handler. Its response stays as it is.
pub(super) async fn call(app: &App, caller: &Caller, request: Request) -> Answer {
    let (mut head, body) = request.into_parts();
    let token = check(app, caller, &head).await?;
    let body = app.bodies.read_raw(body).await?;
    let (server, is_primary) = (app.node.name().to_owned(), app.node.is_primary());
    head.extensions.insert(LocalCall { server, is_primary, token });
    let handled = app.local.clone().oneshot(Request::from_parts(head, Body::from(body)));
    match timeout(HANDLER_TIMEOUT, AssertUnwindSafe(handled).catch_unwind()).await {
        Ok(Ok(Ok(response))) => Ok(response),
        Ok(Err(_)) => {
            let text = "the handler of this local call panicked; the server's output has the cause";
            Err(ErrorResponse::new(500, code::FAILED, text).unknown())
        }
        Err(_) => {
            let text = format!(
                "the handler of this local call did not answer within {HANDLER_TIMEOUT:?}, and was cancelled"
            );
            Err(ErrorResponse::new(504, code::TIMEOUT, text).unknown())
        }
    }
}

/// Checks the caller's permission and the headers. Returns the name of the caller's token.
async fn check(app: &App, caller: &Caller, head: &Parts) -> Result<Option<String>, ErrorResponse> {
    let mut user = app.pipeline.identify(caller).await?;
    if matches!(user, User::Holder { .. }) {
        // A server that is cut off does not learn that the token was revoked.
        app.pipeline.check_recent().await?;
        user = app.pipeline.identify(caller).await?;
    }
    let level = if matches!(head.method, Method::GET | Method::HEAD) { Level::Read } else { Level::Write };
    let names = Names::Prefix(name(&head.uri).unwrap_or_default());
    user.check(PERMISSION, names, level).map_err(RequestError::from)?;
    if level == Level::Write {
        input::check_no_session(&head.headers)?;
        input::check_no_fence(&head.method, &head.headers)?;
    }
    Ok(match user {
        User::Holder { principal, .. } => Some(principal.name.clone()),
        User::Unlimited => None,
    })
}
