//! Serves the connections of the HTTP API, and closes them when the server shuts down.
//! `ports::slots` limits their number.
//!
//! The [`standby`] thread covers the listener, and each connection for as long as it carries only
//! probes. So a detector gets its answers while the main thread is blocked.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::http::{Method, Request, StatusCode, Uri};
use axum::response::{IntoResponse as _, Response};
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_ports::slots::{Acceptor, ConnectionSlot, Kind, Limits};
use quorate_ports::socket::Listener;
use quorate_ports::{Caller, ErrorResponse, Full, Port, RETRY_MS, closing};
use quorate_standby as standby;
use tokio::sync::{SemaphorePermit, watch};

use super::{App, dispatch, renewals};
use crate::pipeline::Afterwards;

/// The maximum. It is lower if the system allows few open files
/// (docs/book/src/reference/limits.md).
pub(super) const LIMITS: Limits = Limits { port: "http", slots: 14_304, spare: 32, silence: 60, stall: 20 };
/// A new connection loses its cover after this time without a probe. Each covered task makes a takeover
/// slower.
const FIRST_PROBE: Duration = Duration::from_secs(1);
/// How often a probe checks whether the server is still stuck.
const STUCK_POLL: Duration = Duration::from_millis(200);

/// Whether a request is served even if all slots are taken: those of detectors and managers, and
/// those that show the server's state.
pub(super) fn urgent(_: &Method, uri: &Uri) -> bool {
    let path = uri.path();
    matches!(path, paths::HEALTH | paths::READY | paths::METRICS | paths::STATUS)
        || paths::is_within(path, paths::CLUSTER)
}

/// Serves `router` on `listener` until `stop` becomes true, and then finishes the requests in
/// progress.
pub(super) async fn serve(
    listener: Listener,
    app: Arc<App>,
    router: Router,
    port: Arc<Port>,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()> {
    let slots = Arc::clone(&app.slots);
    let threads = app.options.threads.clone();
    let reject = |stream| port.reject(stream);
    let mut acceptor = Acceptor::new(&slots, &listener, &reject);
    loop {
        let (stream, free) = tokio::select! {
            () = stopped(&mut stop) => break,
            accepted = acceptor.next() => accepted,
        };
        let (app, router, port) = (Arc::clone(&app), router.clone(), Arc::clone(&port));
        slots.open(free, |slot| {
            let slot = Arc::new(slot);
            threads.spawn(async move {
                // Only needed for requests without a valid token.
                let address = app.pipeline.is_secured().then(|| stream.peer_addr()).flatten();
                let connection =
                    Connection { app, router, address, slot: Arc::clone(&slot), has_probed: false.into() };
                tokio::select! {
                    biased;
                    () = port.serve_all(stream, slot, |request, full| connection.handle(request, full)) => {}
                    never = connection.leave_unless_probed() => match never {},
                }
            })
        });
    }
    drop(listener);
    slots.close().await;
    Ok(())
}

/// What the requests of one connection share.
struct Connection {
    app: Arc<App>,
    router: Router,
    /// The client's address, if it needs a token.
    address: Option<SocketAddr>,
    slot: Arc<ConnectionSlot>,
    has_probed: AtomicBool,
}

impl Connection {
    /// Answers one request, and counts it. A `tower` layer would need one more allocation for each
    /// request.
    async fn handle(&self, mut request: Request<Body>, full: Option<Full>) -> Response {
        let app = &*self.app;
        let caller = caller(app, &mut request);
        // The check of a token reads the state.
        if request.uri().path() == paths::HEALTH && caller.token().is_none() {
            self.admit_probe().await;
        } else {
            standby::leave().await;
        }
        let (may_stay, _spare) = match self.admit(&caller, full) {
            Ok(may_stay) => (may_stay, None),
            // Boxed, so that it takes no memory in requests for which there is room.
            Err(refusal) => match Box::pin(self.admit_renewal(&caller, &mut request)).await {
                Some(permit) => (matches!(full, Some(Full::Requests)), Some(permit)),
                None => {
                    // Only now: an administrator may keep a spare slot long after the port was full.
                    if full.is_some() {
                        app.node.note_full_port();
                    }
                    return *refusal;
                }
            },
        };
        app.requests.fetch_add(1, Ordering::Relaxed);
        let response = dispatch::answer(app, &self.router, &caller, &mut request).await;
        if response.status().is_server_error() {
            app.errors.fetch_add(1, Ordering::Relaxed);
        }
        let is_unwelcome = response.status() == StatusCode::UNAUTHORIZED
            && app.pipeline.auth_failures().refuse(self.address).await == Afterwards::Close;
        if is_unwelcome || !may_stay || app.node.draining() { closing(response) } else { response }
    }

    /// Waits while the server is stuck, so that its detector finds it dead.
    async fn admit_probe(&self) {
        self.has_probed.store(true, Ordering::Relaxed);
        while self.app.node.is_stuck() {
            standby::sleep(STUCK_POLL).await;
        }
    }

    async fn leave_unless_probed(&self) -> Infallible {
        if standby::is_covered() {
            standby::sleep(FIRST_PROBE).await;
            if !self.has_probed.load(Ordering::Relaxed) {
                standby::leave().await;
            }
        }
        std::future::pending().await
    }

    /// Counts the connection against the caller. Returns whether it may stay open after the response.
    ///
    /// # Errors
    /// The response, if there is no room for the request.
    fn admit(&self, caller: &Caller, full: Option<Full>) -> Result<bool, Box<Response>> {
        let pipeline = &self.app.pipeline;
        if !pipeline.is_secured() {
            return full.map_or(Ok(true), |full| Err(full.into_response().into()));
        }
        let claimant = self.slot.held_by(caller.token()).or_else(|| pipeline.claimant(caller));
        let is_administrator = claimant.is_some_and(|claimant| claimant.is_administrator);
        if let Some(full) = full.filter(|_| !is_administrator) {
            return Err(full.into_response().into());
        }
        match claimant.filter(|claimant| claimant.token.is_some()) {
            None => self.slot.release(),
            Some(claimant) => self.slot.hold(claimant).map_err(|exhausted| {
                let problem =
                    ErrorResponse::new(429, code::OVERLOADED, exhausted.describe("busy connections"));
                closing(problem.retry_after(RETRY_MS).into_response())
            })?,
        }
        // Nobody else may keep one of the few additional slots.
        Ok(is_administrator || self.slot.kind == Kind::Normal)
    }

    /// Admits a request for which there is no room, if it is a renewal. Hold the permit until it ends.
    async fn admit_renewal(
        &self,
        caller: &Caller,
        request: &mut Request<Body>,
    ) -> Option<SemaphorePermit<'_>> {
        let (app, kind) = (&*self.app, self.slot.kind);
        if kind == Kind::Reserved || app.pipeline.claimant(caller).is_none() {
            return None;
        }
        // Before the body is read, so that slow bodies cannot take all spare slots.
        let permit = app.spare_for_renewals.try_acquire_many(u32::from(kind == Kind::Spare)).ok()?;
        renewals::is_renewal(app, request).await.then_some(permit)
    }
}

/// Returns who sent a request. The port may have found out from a certificate.
fn caller(app: &App, request: &mut Request<Body>) -> Caller {
    if !app.pipeline.is_secured() {
        return Caller::Anonymous;
    }
    let known = request.extensions_mut().remove::<Caller>();
    known.unwrap_or_else(|| Caller::of_headers(request.headers()))
}

/// Returns when the server has to stop.
async fn stopped(stop: &mut watch::Receiver<bool>) {
    // An error means that the sender was dropped. Then the server has to stop, too.
    let _ = stop.wait_for(|stop| *stop).await;
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;
    use quorate_ports::origin::Allowed;
    use quorate_ports::{ClusterHeader, input};

    use super::*;
    use crate::http::options;

    /// Texts that are often nearly valid as a header or a URL.
    fn text() -> impl Strategy<Value = String> {
        let pieces = "http://|https://|127.0.0.1|localhost|[|]|::1|:|.|/|?|&|=|%|%ff|ints|string|Bearer |q1.|\
                      8001|99999999999999999999|@|é| ";
        vec(select(pieces.split('|').collect::<Vec<_>>()), 0..6).prop_map(|pieces| pieces.concat())
    }

    fn header() -> impl Strategy<Value = (&'static str, String)> {
        let names = "host origin authorization sec-fetch-site content-encoding content-length quorate-cluster \
                     quorate-session access-control-request-method access-control-request-headers";
        (select(names.split(' ').collect::<Vec<_>>()), text())
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 10_000, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn no_head_causes_a_panic_before_its_token_is_checked(
            method in select(&["GET", "POST", "OPTIONS"][..]),
            query in text(),
            headers in vec(header(), 0..4),
        ) {
            let uri: Uri = format!("/v1/status?{query}").parse().unwrap_or_default();
            let request = Request::builder().method(method).uri(uri).header("host", "127.0.0.1");
            let mut request = request.body(Body::empty()).unwrap();
            for (name, value) in headers {
                request.headers_mut().insert(name, HeaderValue::from_bytes(value.as_bytes()).unwrap());
            }
            let _ = Allowed::default().over_tls().check(&request);
            let _ = ClusterHeader::new(&"0".repeat(32)).unwrap().check(request.headers());
            let _ = (options::take_ints(&mut request), input::check_bodiless(&request));
            let _ = input::check_headers(request.headers());
            prop_assert!(matches!(Caller::of_headers(request.headers()), Caller::Anonymous));
        }
    }
}
