//! `quorate exchange front`: an HTTP server with a cache, for programs that use the exchange
//! without a Quorate client.

use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::rejection::PathRejection;
use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, Uri, header};
use axum::middleware::from_fn;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use quorate_api::headers::PROBLEM_JSON;
use quorate_api::paths;
use quorate_api::problem::{Outcome, Problem, code};
use quorate_api::status::Role;
use quorate_client::{CacheStats, Client, ClusterStatus, Error, Exchange, MemberStatus, OrdersQuery};
use quorate_machine::number::whole;
use quorate_machine::registry::strict;
use quorate_policy::quorum::majority;
use quorate_ports::ClusterHeader;
use quorate_ports::Port;
use quorate_ports::bind_hint;
use quorate_ports::idempotency;
use quorate_ports::identity::{Kind, alive};
use quorate_ports::input;
use quorate_ports::metrics::Scrape;
use quorate_ports::origin::Allowed;
use quorate_ports::outlet;
use serde::{Deserialize, Serialize};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::Caching;
use crate::cli::text::output::{CliError, Exit, Output};
use quorate_agent::detectors::{terminated, web};
use quorate_agent::host::Os;
use quorate_services::exchange::{Side, StockRow, Wanted};

/// Error detail for an unknown path or method.
const ADDRESSES: &str = "unknown path or method; this front end has GET /stocks, GET /stocks/{name}, \
                         POST /orders, GET /orders, GET /orders/{numbers}, GET /leader, GET /cache, \
                         GET /metrics and GET /healthz";
/// Maximum time to look for a server at the start.
const CHECK_LIMIT: Duration = Duration::from_secs(1);
/// The pause before the cluster is asked again for its leader.
const PAUSE: Duration = Duration::from_millis(100);
/// Maximum number of order numbers in a request. The service has the same limit.
const MAX_NUMBERS: u32 = 1_000;

#[derive(Clone)]
struct Front {
    client: Client,
    /// How long a request waits for a leader.
    timeout: Duration,
    exchange: Exchange,
    legacy_codes: bool,
}

/// Serves requests until SIGTERM, SIGINT or SIGQUIT.
pub(super) async fn serve(
    client: &Client,
    timeout: Duration,
    listen: SocketAddr,
    cache: Caching,
    legacy_codes: bool,
    allowed: Allowed,
) -> Result<Exit, CliError> {
    outlet::never_wait();
    let cannot = |error: std::io::Error| {
        CliError::failed(format!("cannot listen on {listen}: {error}. {}", bind_hint(&error)))
    };
    let listener = quorate_ports::socket::bind(listen).await.map_err(cannot)?;
    let address = listener.local_addr().map_err(cannot)?;
    let front = Front { client: client.clone(), timeout, exchange: cache.exchange(client), legacy_codes };
    let router = Router::new()
        .route("/stocks", get(catalog))
        .route("/stocks/{name}", get(stock))
        .route("/orders", get(orders).post(order))
        .route("/orders/{numbers}", get(numbered))
        .route("/leader", get(leader))
        .route("/cache", get(cached))
        .route(paths::HEALTH, get(async || alive(Kind::Front, None)))
        .route_layer(from_fn(input::no_params))
        .fallback(async || problem(StatusCode::NOT_FOUND, code::NOT_FOUND, ADDRESSES))
        .method_not_allowed_fallback(async || {
            problem(StatusCode::METHOD_NOT_ALLOWED, code::BAD_REQUEST, ADDRESSES)
        })
        .with_state(front);
    let stopped = terminated(&Os).map_err(CliError::failed)?;
    Output::note(&format!("the front end listens on http://{address}"));
    if let Err(error) = client.with_timeout(CHECK_LIMIT).cluster().await {
        Output::note(&format!("waiting for the cluster: {error}"));
    }
    let known = client.clone();
    let cluster = move || known.cluster_id().and_then(ClusterHeader::new);
    let port = Port::new(allowed, |_, uri| uri.path() == paths::HEALTH, cluster);
    tokio::select! {
        never = web::serve(listener.into(), Kind::Front, router, Scrape::default, port, None) => match never {},
        () = stopped => {}
    }
    let _ = client.close().await;
    Ok(Exit::Done)
}

/// The answer to `GET /stocks`.
#[derive(Serialize, Deserialize)]
pub(super) struct Catalog {
    pub(super) stocks: Vec<StockRow>,
}

/// `GET /stocks`
async fn catalog(State(front): State<Front>) -> Response {
    match front.exchange.catalog().await {
        Ok(stocks) => Json(Catalog { stocks }).into_response(),
        Err(error) => front.problem(&error),
    }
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

/// The body of `POST /orders`.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NewOrder {
    pub(super) stock: String,
    pub(super) side: Side,
    pub(super) quantity: u64,
    #[serde(default)]
    pub(super) client: String,
}

/// `POST /orders`
async fn order(State(front): State<Front>, headers: HeaderMap, body: axum::body::Bytes) -> Response {
    let key = match idempotency::standard(&headers) {
        Ok(key) => key,
        Err(problem) => return problem.into_response(),
    };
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
    let NewOrder { stock, side, quantity, client } = new;
    let ordered = match key {
        Some(key) => front.exchange.order_once(&key, side, &stock, quantity, &client).await,
        None => front.exchange.order(side, &stock, quantity, &client).await.map(|reply| reply.data),
    };
    match ordered {
        Ok(ordered) => Json(ordered).into_response(),
        Err(error) => front.problem(&error),
    }
}

/// Parses order numbers, such as `0,1,5`.
fn numbers(text: &str) -> Result<Vec<u64>, String> {
    let numbers: Option<Vec<u64>> = text.split(',').map(|number| whole(number.trim())).collect();
    match numbers {
        Some(numbers) if numbers.len() <= MAX_NUMBERS as usize => Ok(numbers),
        Some(numbers) => Err(format!(
            "the request has {} order numbers, but the limit is {MAX_NUMBERS}; send several requests",
            numbers.len()
        )),
        None => {
            Err("invalid order numbers; give one, or several with commas, such as /orders/0,1,5".to_owned())
        }
    }
}

/// `GET /orders/{numbers}`: one order, or a list if there are several numbers.
async fn numbered(State(front): State<Front>, path: Result<Path<String>, PathRejection>) -> Response {
    let query = match numbers(&path.map(|Path(text)| text).unwrap_or_default()) {
        Ok(numbers) => OrdersQuery { numbers, ..OrdersQuery::default() },
        Err(text) => return problem(StatusCode::BAD_REQUEST, code::BAD_REQUEST, &text),
    };
    let [number] = query.numbers[..] else { return front.list(query).await };
    match front.exchange.orders(&query).await {
        Ok(page) => match page.data.orders.into_iter().next() {
            Some(order) => Json(order).into_response(),
            None => problem(StatusCode::NOT_FOUND, "unknown_order", &format!("there is no order {number}")),
        },
        Err(error) => front.problem(&error),
    }
}

/// `GET /orders`, with the parameters of the service's query `orders`.
async fn orders(State(front): State<Front>, uri: Uri) -> Response {
    let Wanted { numbers: listed, since, stock, client, from_ms, until_ms, limit } = match input::params(&uri)
    {
        Ok(wanted) => wanted,
        Err(problem) => return problem.into_response(),
    };
    let numbers = match listed.as_deref().map(numbers).transpose() {
        Ok(numbers) => numbers.unwrap_or_default(),
        Err(text) => return problem(StatusCode::BAD_REQUEST, code::BAD_REQUEST, &text),
    };
    front.list(OrdersQuery { numbers, since, stock, client, from_ms, until_ms, limit: Some(limit) }).await
}

/// `GET /leader`. During an election, it waits for the result.
async fn leader(State(front): State<Front>) -> Response {
    let end = Instant::now() + front.timeout;
    loop {
        let status = match front.client.cluster().await {
            Ok(status) => status.data,
            Err(error) => return front.problem(&error),
        };
        if let Some(leader) = confirmed_leader(&status) {
            return Json(json!({ "leader": leader.name, "url": leader.url, "term": leader.term }))
                .into_response();
        }
        if Instant::now() >= end {
            let text = "the cluster has no leader; see `quorate cluster status`, or retry";
            return problem(StatusCode::SERVICE_UNAVAILABLE, code::NO_PRIMARY, text);
        }
        sleep(PAUSE).await;
    }
}

/// Returns the server that says it leads, if a majority of the voters is in its term. Followers name a
/// dead leader until the next election, and a leader may not know yet that it has lost its majority.
fn confirmed_leader(status: &ClusterStatus) -> Option<&MemberStatus> {
    let voters = &status.membership.voters;
    status.servers.iter().filter(|member| member.role == Some(Role::Primary)).find(|leader| {
        let follows = |member: &&MemberStatus| member.term == leader.term && voters.contains(&member.name);
        leader.term.is_some() && status.servers.iter().filter(follows).count() >= majority(voters.len())
    })
}

/// `GET /cache`: the statistics and the entries of the cache.
async fn cached(State(front): State<Front>) -> Response {
    let CacheStats { hits, misses, pushes } = front.exchange.cache_stats();
    let stocks = front.exchange.cached_stocks();
    let entries: Vec<_> =
        stocks.iter().map(|stock| json!({ "name": stock.row.name, "revision": stock.revision })).collect();
    Json(json!({ "hits": hits, "misses": misses, "pushes": pushes, "entries": entries })).into_response()
}

impl Front {
    /// Answers with a page of orders, and with the requested numbers that are not in it.
    async fn list(&self, mut query: OrdersQuery) -> Response {
        if !query.numbers.is_empty() {
            query.limit = Some(MAX_NUMBERS);
        }
        let page = match self.exchange.orders(&query).await {
            Ok(page) => page.data,
            Err(error) => return self.problem(&error),
        };
        let mut missing = query.numbers;
        missing.retain(|number| page.orders.iter().all(|order| order.number != *number));
        Json(json!({ "orders": page.orders, "missing": missing, "next": page.next, "revision": page.revision }))
            .into_response()
    }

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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_needs_a_majority_in_its_term() {
        let leader = |servers: [(&str, Option<u64>); 3]| {
            let servers: Vec<_> = (1..)
                .zip(servers)
                .map(|(n, (role, term))| json!({"name": format!("S{n}"), "role": role, "term": term}))
                .collect();
            let status = json!({"servers": servers, "membership": {"voters": ["S1", "S2", "S3"]}});
            confirmed_leader(&serde_json::from_value(status).unwrap()).map(|leader| leader.name.clone())
        };
        let replaced = [("primary", Some(1)), ("primary", Some(2)), ("backup", Some(2))];
        assert_eq!(leader(replaced).as_deref(), Some("S2"));
        assert_eq!(leader([("primary", Some(1)), ("backup", None), ("backup", None)]), None);
        assert_eq!(leader([("primary", None), ("backup", Some(1)), ("backup", Some(1))]), None);
    }
}
