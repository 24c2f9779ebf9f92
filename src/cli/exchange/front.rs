//! `quorate exchange front`: an HTTP server with a cache, for programs that use the exchange
//! without a Quorate client.

use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{StatusCode, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use quorate_api::headers::PROBLEM_JSON;
use quorate_api::problem::{Outcome, Problem, code};
use quorate_client::{CacheStats, Client, Error, Exchange, OrdersQuery};
use quorate_machine::number::whole;
use quorate_machine::registry::strict;
use quorate_ports::ClusterHeader;
use quorate_ports::Port;
use quorate_ports::bind_hint;
use quorate_ports::identity::{Kind, alive};
use quorate_ports::input;
use quorate_ports::origin::Allowed;
use quorate_ports::outlet;
use serde::Deserialize;
use serde_json::json;
use tokio::net::TcpListener;

use super::Caching;
use crate::cli::output::{CliError, Exit, Output};
use crate::services::exchange::Side;
use quorate_agent::detectors::{terminated, web};

/// Error detail for an unknown path or method.
const ADDRESSES: &str = "unknown path or method; this front end has GET /stocks/{name}, POST /orders, \
                         GET /orders/{number}, GET /cache, GET /metrics and GET /healthz";
/// Maximum time to look for a server at the start.
const LOOK: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Front {
    exchange: Exchange,
    legacy_codes: bool,
}

/// Serves requests until SIGTERM, SIGINT or SIGQUIT.
pub(super) async fn serve(
    client: &Client,
    listen: SocketAddr,
    cache: Caching,
    legacy_codes: bool,
    allowed: Allowed,
) -> Result<Exit, CliError> {
    outlet::never_wait();
    let cannot = |error: std::io::Error| {
        CliError::failed(format!("cannot listen on {listen}: {error}. {}", bind_hint(&error)))
    };
    let listener = TcpListener::bind(listen).await.map_err(cannot)?;
    let address = listener.local_addr().map_err(cannot)?;
    let front = Front { exchange: cache.exchange(client), legacy_codes };
    let router = Router::new()
        .route("/stocks/{name}", get(stock))
        .route("/orders", post(order))
        .route("/orders/{number}", get(one_order))
        .route("/cache", get(hits))
        .route("/healthz", get(async || alive(Kind::Front, None)))
        .route_layer(from_fn(input::no_params))
        .fallback(async || problem(StatusCode::NOT_FOUND, code::NOT_FOUND, ADDRESSES))
        .method_not_allowed_fallback(async || {
            problem(StatusCode::METHOD_NOT_ALLOWED, code::BAD_REQUEST, ADDRESSES)
        })
        .with_state(front);
    let stopped = terminated().map_err(CliError::failed)?;
    Output::note(&format!("the front end listens on http://{address}"));
    if let Err(error) = client.with_timeout(LOOK).cluster().await {
        Output::note(&format!("waiting for the cluster: {error}"));
    }
    let known = client.clone();
    let cluster = move || known.cluster_id().and_then(ClusterHeader::new);
    let port = Port::new(allowed, |_, uri| uri.path() == "/healthz", cluster);
    tokio::select! {
        never = web::serve(listener, Kind::Front, router, port, None) => match never {},
        () = stopped => {}
    }
    let _ = client.close().await;
    Ok(Exit::Done)
}

/// `GET /stocks/{name}`
async fn stock(State(front): State<Front>, name: Result<Path<String>, PathRejection>) -> Response {
    let name = match name {
        Ok(Path(name)) => name,
        Err(error) => return problem(StatusCode::BAD_REQUEST, code::BAD_REQUEST, &error.to_string()),
    };
    match front.exchange.lookup(&name).await {
        Ok(stock) => Json(stock).into_response(),
        Err(error) => front.problem(&error),
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct NewOrder {
    stock: String,
    side: Side,
    quantity: u64,
    #[serde(default)]
    client: String,
}

/// `POST /orders`
async fn order(State(front): State<Front>, body: axum::body::Bytes) -> Response {
    let new: NewOrder = match strict::from_json(&body) {
        Ok(new) => new,
        Err(error) => {
            let text = format!(
                "invalid order: {error}. The fields are stock, side (buy or sell), quantity, and optionally \
                 client"
            );
            return problem(StatusCode::BAD_REQUEST, code::BAD_REQUEST, &text);
        }
    };
    match front.exchange.order(new.side, &new.stock, new.quantity, &new.client).await {
        Ok(reply) => Json(reply.data).into_response(),
        Err(error) => front.problem(&error),
    }
}

/// `GET /orders/{number}`
async fn one_order(State(front): State<Front>, number: Result<Path<String>, PathRejection>) -> Response {
    let number = match number.ok().and_then(|Path(text)| whole(&text)) {
        Some(number) => number,
        None => {
            let text = "the path needs the number of an order, such as /orders/0";
            return problem(StatusCode::BAD_REQUEST, code::BAD_REQUEST, text);
        }
    };
    let query = OrdersQuery { numbers: vec![number], ..OrdersQuery::default() };
    match front.exchange.orders(&query).await {
        Ok(page) => match page.data.orders.into_iter().next() {
            Some(order) => Json(order).into_response(),
            None => problem(StatusCode::NOT_FOUND, "unknown_order", &format!("there is no order {number}")),
        },
        Err(error) => front.problem(&error),
    }
}

/// `GET /cache`: the statistics of the cache.
async fn hits(State(front): State<Front>) -> Json<CacheStats> {
    Json(front.exchange.cache_stats())
}

impl Front {
    fn problem(&self, error: &Error) -> Response {
        let (status, code) = match error {
            Error::Refused(refused) => {
                let code = refused.refusal.as_deref().unwrap_or(&refused.code);
                let status = match code {
                    "unknown_stock" if self.legacy_codes => StatusCode::PAYMENT_REQUIRED,
                    "not_enough" if self.legacy_codes => StatusCode::NOT_FOUND,
                    // The front end is configured for another cluster; the request is correct.
                    code::WRONG_CLUSTER => StatusCode::SERVICE_UNAVAILABLE,
                    _ => StatusCode::from_u16(refused.status).unwrap_or(StatusCode::BAD_GATEWAY),
                };
                (status, code)
            }
            Error::NotApplied(failure) => {
                (StatusCode::SERVICE_UNAVAILABLE, failure.code.as_deref().unwrap_or("no_server"))
            }
            Error::Unknown(failure) => {
                (StatusCode::GATEWAY_TIMEOUT, failure.code.as_deref().unwrap_or(code::TIMEOUT))
            }
        };
        problem(status, code, &error.to_string())
    }
}

fn problem(status: StatusCode, code: &str, detail: &str) -> Response {
    let unknown = status == StatusCode::GATEWAY_TIMEOUT;
    let outcome = Some(if unknown { Outcome::Unknown } else { Outcome::NotApplied });
    let (code, detail) = (code.to_owned().into(), detail.to_owned());
    let body = json!(Problem { code, detail, outcome, ..Problem::default() }).to_string();
    (status, [(header::CONTENT_TYPE, PROBLEM_JSON)], body).into_response()
}
