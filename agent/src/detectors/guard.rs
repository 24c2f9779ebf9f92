//! Decides who may use the port of a detector or manager in a secured cluster.
//!
//! The cluster's own processes present a certificate. Others send a token, which only servers can
//! check. So the guard asks a server for something that needs the same permission.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use axum::http::header::AUTHORIZATION;
use axum::http::request::Parts;
use axum::http::{Method, StatusCode};
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_ports::Caller;
use quorate_ports::ErrorResponse;
use quorate_tls::{Keyring, client_config};

use super::{detail, over_tls};
use crate::slow::{ANSWER_LIMIT, first_answer};

/// How long the answer of a server is valid for reads.
const FRESH: Duration = Duration::from_secs(10);
/// How long a refusal is valid. It is short, because the token may just have been created.
const REFUSED: Duration = Duration::from_secs(1);
/// The next server is asked after this time.
const HEAD_START: Duration = Duration::from_secs(1);
/// Maximum number of answers that are kept.
const MAX_KNOWN: usize = 256;

/// Returns the URLs of servers.
pub(crate) type Servers = Box<dyn Fn() -> BoxFuture<'static, Vec<String>> + Send + Sync>;

pub struct Guard {
    keyring: Keyring,
    servers: Servers,
    known: Mutex<HashMap<Question, Answer>>,
    /// The client that asks servers, and the authority that it trusts. Making one takes long.
    client: Mutex<Option<(String, reqwest::Client)>>,
}

/// The hash of a token, and a path of a server that needs the same permission as the request.
type Question = ([u8; 32], &'static str);

/// The answer of a server about a token.
struct Answer {
    at: Instant,
    result: Result<(), ErrorResponse>,
}

impl Answer {
    fn is_fresh(&self) -> bool {
        self.at.elapsed() < if self.result.is_ok() { FRESH } else { REFUSED }
    }
}

impl Guard {
    /// Asks the servers in `servers` about tokens.
    pub(crate) fn new(keyring: Keyring, servers: Servers) -> Self {
        Self { keyring, servers, known: Mutex::default(), client: Mutex::default() }
    }

    /// Checks whether the sender of a request with this head may send it.
    pub(crate) async fn check(&self, request: &Parts) -> Result<(), ErrorResponse> {
        let is_member = matches!(request.extensions.get(), Some(Caller::Member(_)));
        if is_member || request.uri.path() == paths::HEALTH {
            return Ok(());
        }
        // The receiver of a heartbeat believes that it hears a detector.
        if request.uri.path() == paths::lfd::HEARTBEAT {
            let text =
                "in a secured cluster, only detectors with a certificate send heartbeats: nothing was done";
            return Err(ErrorResponse::new(403, code::FORBIDDEN, text));
        }
        // Only an administrator may list the tokens.
        self.ask(request, if request.method == Method::GET { paths::STATUS } else { paths::cluster::TOKENS })
            .await?;
        // This alone would not check the token, because the server's metrics may be open.
        if request.uri.path() == paths::METRICS {
            self.ask(request, paths::METRICS).await?;
        }
        Ok(())
    }

    /// Waits until a server refuses the token of a request that has passed. While no server answers, the
    /// token stays valid, because a watch of the view must work during an outage.
    pub(crate) async fn refused(&self, request: &Parts) {
        while !self.check(request).await.is_err_and(|problem| problem.body().code != code::NO_PRIMARY) {
            tokio::time::sleep(REFUSED).await;
        }
    }

    /// Checks that a server answers `GET path` with the token of `request`.
    async fn ask(&self, request: &Parts, path: &'static str) -> Result<(), ErrorResponse> {
        let (Caller::Token(hash), Some(header)) =
            (Caller::of_headers(&request.headers), request.headers.get(AUTHORIZATION))
        else {
            let text = "this cluster is secured, and the request has no valid token: nothing was done. Send \
                        `Authorization: Bearer TOKEN`; `quorate token create` makes a token";
            return Err(ErrorResponse::new(401, code::UNAUTHENTICATED, text));
        };
        if let Some(answer) = self.known.lock().get(&(hash, path)).filter(|answer| answer.is_fresh()) {
            return answer.result.clone();
        }
        let client = self.client().map_err(|error| ErrorResponse::new(500, code::FAILED, error))?;
        let ask = |server: String| {
            verdict_of(client.get(paths::url(over_tls(&server), path)).header(AUTHORIZATION, header))
        };
        let requests = Vec::from_iter((self.servers)().await.into_iter().map(ask));
        let Some(result) = first_answer(requests, HEAD_START).await else {
            let text = "no server answers that could check the token: nothing was done. Retry later";
            return Err(ErrorResponse::new(503, code::NO_PRIMARY, text));
        };
        // A revoked administrator must not stop one more server.
        if result.is_err() || request.method == Method::GET {
            self.remember((hash, path), result.clone());
        }
        result
    }

    /// Returns a client that presents no certificate, so that only the token counts.
    fn client(&self) -> Result<reqwest::Client, String> {
        let authority = self.keyring.authority_pem();
        let mut known = self.client.lock();
        if let Some((_, client)) = known.as_ref().filter(|(trusted, _)| *trusted == authority) {
            return Ok(client.clone());
        }
        let config = client_config(&authority).map_err(|error| error.to_string())?;
        let builder = quorate_resolver::http::builder().timeout(ANSWER_LIMIT);
        let builder = builder.tls_backend_preconfigured(quorate_tls::rustls::ClientConfig::clone(&config));
        let client = builder.build().map_err(|error| error.to_string())?;
        *known = Some((authority, client.clone()));
        Ok(client)
    }

    fn remember(&self, asked: Question, result: Result<(), ErrorResponse>) {
        let mut known = self.known.lock();
        if known.len() >= MAX_KNOWN {
            // Strangers can cause any number of refusals.
            known.retain(|_, answer| answer.result.is_ok() && answer.is_fresh());
        }
        if known.len() < MAX_KNOWN {
            known.insert(asked, Answer { at: Instant::now(), result });
        }
    }
}

/// Whether a server accepts the token in `request`; `None` if it does not say.
async fn verdict_of(request: reqwest::RequestBuilder) -> Option<Result<(), ErrorResponse>> {
    let answer = request.send().await.ok()?;
    match answer.status() {
        StatusCode::UNAUTHORIZED => {
            Some(Err(ErrorResponse::new(401, code::UNAUTHENTICATED, detail(answer).await)))
        }
        StatusCode::FORBIDDEN => Some(Err(ErrorResponse::new(403, code::FORBIDDEN, detail(answer).await))),
        status if status.is_success() => Some(Ok(())),
        _ => None,
    }
}
