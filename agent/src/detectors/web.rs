//! The HTTP server of the detectors, the manager and the exchange's front end. It expects few
//! clients and small requests, and limits connections, times and sizes.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::request::Parts;
use axum::middleware::{Next, from_fn};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{any, get};
use futures_util::StreamExt as _;
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_ports::identity::Kind;
use quorate_ports::input;
use quorate_ports::metrics::Scrape;
use quorate_ports::slots::{Acceptor, Limits, Slots};
use quorate_ports::socket::Listener;
use quorate_ports::threads::Threads;
use quorate_ports::tls::Tls;
use quorate_ports::{ErrorResponse, Port, unify};
use quorate_tls::Keyring;
use tokio::time::timeout;
use tower::ServiceExt as _;

use super::guard::Guard;

/// Connection limits of an HTTP port. A low limit on open files reduces them.
pub const LIMITS: Limits = Limits { port: "http", slots: 256, spare: 32, silence: 30, stall: 20 };
/// The port's share of the connections that the limit on open files allows, in quarters. The rest
/// is for connections that this process opens.
const QUARTERS: usize = 3;
const MAX_BODY: usize = 64 << 10;
/// Maximum time to receive a body after its head.
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

/// Serves `router` and `metrics` until the future is dropped. `kind` is the kind of this process. In a
/// secured cluster, `secured` has the keys for TLS, and decides who may use the port.
pub async fn serve(
    listener: Listener,
    kind: Kind,
    router: Router,
    metrics: impl Fn() -> Scrape + Clone + Send + Sync + 'static,
    port: Port,
    secured: Option<(Keyring, Guard)>,
) -> Infallible {
    let (keyring, guard) = secured.unzip();
    let port = port.secured(keyring.map(|keyring| Tls::http(keyring, LIMITS.port, Threads::own(1))));
    let guard = guard.map(Arc::new);
    let router = router
        .route_layer(from_fn(input::no_session))
        // A client that sends commands here by mistake gets an error that names the right port.
        .route(&format!("{}{{*path}}", paths::API), any(async move || not_a_server(kind)))
        .route(paths::METRICS, get(async move || metrics()).route_layer(from_fn(input::no_params)))
        .layer(DefaultBodyLimit::max(MAX_BODY))
        .layer(from_fn(whole));
    let (slots, port) = (Slots::new(LIMITS.within(QUARTERS)), Arc::new(port));
    let reject = |stream| port.reject(stream);
    let mut acceptor = Acceptor::new(&slots, &listener, &reject);
    loop {
        let (stream, free) = acceptor.next().await;
        let (router, port, guard) = (router.clone(), Arc::clone(&port), guard.clone());
        slots.open(free, |slot| {
            let serving = async move {
                port.serve(stream, slot, async |request| {
                    let (head, body) = request.into_parts();
                    if let Some(guard) = &guard
                        && let Err(problem) = guard.check(&head).await
                    {
                        return problem.into_response();
                    }
                    let watch = (head.uri.path() == paths::gfd::WATCH).then(|| head.clone());
                    let Ok(mut response) = router.clone().oneshot(Request::from_parts(head, body)).await;
                    if let (Some(guard), Some(head)) = (&guard, watch)
                        && response.status().is_success()
                    {
                        response = response.map(|events| until_refused(events, Arc::clone(guard), head));
                    }
                    unify(response).await
                })
                .await;
            };
            tokio::spawn(serving).abort_handle()
        });
    }
}

/// Ends the events of a watch when its token is revoked.
fn until_refused(events: Body, guard: Arc<Guard>, request: Parts) -> Body {
    Body::from_stream(events.into_data_stream().take_until(async move { guard.refused(&request).await }))
}

/// Answers a request that is meant for a server. The error code makes a Quorate client try its next
/// address.
fn not_a_server(kind: Kind) -> Response {
    let text = format!(
        "{kind} listens here, and it has nothing at this path. Send commands and queries to the --listen \
         address of a server"
    );
    ErrorResponse::new(404, code::NOT_A_SERVER, text).into_response()
}

/// Reads the whole body before the request is handled.
async fn whole(request: Request, next: Next) -> Response {
    let checked = input::check_headers(request.headers())
        .and_then(|()| input::check_no_fence(request.method(), request.headers()))
        .and_then(|()| input::check_bodiless(&request));
    if let Err(problem) = checked {
        return problem.into_response();
    }
    let (head, body) = request.into_parts();
    match timeout(BODY_TIMEOUT, to_bytes(body, MAX_BODY)).await {
        Ok(Ok(body)) => next.run(Request::from_parts(head, Body::from(body))).await,
        Ok(Err(_)) => {
            let text = format!(
                "the body cannot be read or exceeds {MAX_BODY} bytes: nothing was done; send a smaller one"
            );
            ErrorResponse::new(413, code::TOO_LARGE, text).into_response()
        }
        Err(_) => {
            let text =
                format!("the body did not arrive within {BODY_TIMEOUT:?}: nothing was done; send it again");
            ErrorResponse::new(408, code::BAD_REQUEST, text).into_response()
        }
    }
}
