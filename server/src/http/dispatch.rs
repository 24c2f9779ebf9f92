//! Passes commands, queries and local calls directly to their handlers, and all other requests to
//! axum's router, which costs as much as a handler.
//!
//! The parts of a request point into hyper's read buffer, so hyper allocates a new one for each request.
//! Commands and queries copy what they need, and drop the rest before they wait. The next connection then
//! gets the same memory, which is still in the caches.

use std::mem::take;

use axum::Router;
use axum::extract::Request;
use axum::http::Method;
use axum::response::{IntoResponse as _, Response};
use quorate_ports::{Caller, input, unify};
use quorate_service::Service as _;
use quorate_services::kv::Kv;
use tower::ServiceExt as _;

use super::options::{self, StringInts};
use super::query::many_keys;
use super::{Answer, App, gateway, local, query};

/// Answers one request, with integers as strings if its URL says `ints=string`. The request is
/// borrowed, so that the futures on its way do not each hold a copy.
pub(super) async fn answer(app: &App, router: &Router, caller: &Caller, request: &mut Request) -> Response {
    let strings = match options::take_ints(request) {
        Ok(strings) => strings,
        Err(problem) => return problem.into_response(),
    };
    if strings {
        request.extensions_mut().insert(StringInts);
    }
    let checked = input::check_headers(request.headers()).and_then(|()| input::check_bodiless(request));
    let named = gateway::named(app, request.uri()).map(|(service, name)| (service, name.to_owned()));
    let answer = match (checked, named) {
        (Err(problem), _) => Err(problem),
        (_, Some((service, name))) if name == many_keys::NAME && service.name() == Kv::NAME => {
            Box::pin(many_keys::ask(app, caller, request)).await
        }
        (_, Some((service, name))) if request.method() == Method::POST => {
            gateway::run(app, caller, service, &name, request).await
        }
        (_, Some((service, name))) if request.method() == Method::GET => {
            query::ask(app, caller, service.name(), &name, request).await
        }
        // The rare steps are boxed, so that the future of each command and query stays small.
        _ => Box::pin(route(app, router, caller, take(request))).await,
    };
    let response = answer.unwrap_or_else(|problem| problem.into_response());
    if strings { Box::pin(options::with_string_ints(response, &app.responses)).await } else { response }
}

async fn route(app: &App, router: &Router, caller: &Caller, mut request: Request) -> Answer {
    if local::name(request.uri()).is_some() {
        return local::call(app, caller, request).await;
    }
    request.extensions_mut().insert(caller.clone());
    let Ok(response) = router.clone().oneshot(request).await;
    Ok(unify(response).await)
}
