//! Where a trader sends its requests: to the cluster, or to a front end.
//!
//! A trader sends no idempotency keys to a front end. So an order that may have reached it
//! is never retried: its outcome is unknown until the comparison with the cluster's log.

use std::ops::Range;
use std::sync::OnceLock;
use std::time::Duration;

use quorate_api::headers;
use quorate_api::problem::{Outcome, Problem, code};
use quorate_client::{CacheStats, Client, Error, Exchange, Orders, OrdersQuery, Stock};
use quorate_ports::client::{self as http, Keys, chain};
use quorate_resolver::Resolver;
use reqwest::{RequestBuilder, StatusCode, Url};
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};

use super::Caching;
use super::front::{Catalog, NewOrder};
use crate::cli::args::addresses;
use crate::cli::text::output::CliError;
use quorate_services::exchange::{Order, Side, StockRow};

/// Number of orders in a page of the cluster's log.
const PAGE: u32 = 1_000;
/// The pause before a request to a front end is retried.
const PAUSE: Duration = Duration::from_millis(100);
/// Added to the time limit of a request, so that a front end with the same limit can say why it failed.
const GRACE: Duration = Duration::from_secs(1);
/// Maximum size of a front end's answer, in bytes.
const MAX_ANSWER: usize = 64 << 20;

/// A request without a result.
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) error: CliError,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FaultKind {
    /// The exchange refused the request.
    Refused,
    NotApplied,
    /// An order may have been carried out.
    Unknown,
    /// Another cluster has replaced the trader's.
    WrongCluster,
}

impl From<Error> for Fault {
    fn from(error: Error) -> Self {
        let kind = match &error {
            Error::Unknown(_) => FaultKind::Unknown,
            Error::Refused(refused) if refused.is_by_service() => FaultKind::Refused,
            error if error.is_wrong_cluster() => FaultKind::WrongCluster,
            _ => FaultKind::NotApplied,
        };
        Self { kind, error: error.into() }
    }
}

impl From<Fault> for CliError {
    fn from(fault: Fault) -> Self {
        fault.error
    }
}

pub(super) enum Market {
    Cluster(Client, Exchange),
    Front(FrontEnd),
}

impl Market {
    /// With the address of a `front` end, `client` only says which cluster the user expects.
    pub(super) fn new(
        client: &Client,
        cache: Caching,
        front: Option<&str>,
        timeout: Duration,
    ) -> Result<Self, CliError> {
        let Some(front) = front else { return Ok(Self::Cluster(client.clone(), cache.exchange(client))) };
        let url = addresses::url_of("--front", front)?;
        Resolver::system().wait_for_any(url.domain().as_slice());
        Ok(Self::Front(FrontEnd {
            url,
            http: http::Client::new(Keys::default()).map_err(CliError::failed)?,
            cluster: client.cluster_id().map_or_else(OnceLock::new, |id| id.to_owned().into()),
            timeout,
        }))
    }

    /// The id of the cluster, once it has answered.
    pub(super) fn cluster_id(&self) -> Option<String> {
        match self {
            Self::Cluster(client, _) => client.cluster_id().map(str::to_owned),
            Self::Front(front) => front.cluster.get().cloned(),
        }
    }

    pub(super) async fn catalog(&self) -> Result<Vec<StockRow>, Fault> {
        match self {
            Self::Cluster(_, exchange) => Ok(exchange.catalog().await?),
            Self::Front(front) => Ok(front.call::<Catalog>(front.url(&["stocks"]), None).await?.stocks),
        }
    }

    pub(super) async fn lookup(&self, name: &str) -> Result<Stock, Fault> {
        match self {
            Self::Cluster(_, exchange) => Ok(exchange.lookup(name).await?),
            Self::Front(front) => front.call(front.url(&["stocks", name]), None).await,
        }
    }

    pub(super) async fn order(
        &self,
        side: Side,
        stock: &str,
        quantity: u64,
        account: &str,
    ) -> Result<Order, Fault> {
        match self {
            Self::Cluster(_, exchange) => {
                Ok(exchange.order(side, stock, quantity, account).await?.data.order)
            }
            Self::Front(front) => {
                let order = NewOrder { stock: stock.to_owned(), side, quantity, client: account.to_owned() };
                front.call(front.url(&["orders"]), Some(&order)).await
            }
        }
    }

    /// All values are 0 if a front end does not answer.
    pub(super) async fn cache_stats(&self) -> CacheStats {
        match self {
            Self::Cluster(_, exchange) => exchange.cache_stats(),
            Self::Front(front) => front.call(front.url(&["cache"]), None).await.unwrap_or_default(),
        }
    }

    /// Returns the account's orders in the cluster's log that have one of these numbers.
    pub(super) async fn orders(&self, account: &str, numbers: Range<u64>) -> Result<Vec<Order>, Fault> {
        let (mut orders, mut next) = (Vec::new(), Some(numbers.start));
        while let Some(since) = next {
            let page = self.page(account, since).await?;
            orders.extend(page.orders.into_iter().filter(|order| numbers.contains(&order.number)));
            next = page.next.filter(|next| numbers.contains(next));
        }
        Ok(orders)
    }

    /// Returns a lower bound for the number of the account's next order.
    pub(super) async fn next_number(&self, account: &str) -> Result<u64, Fault> {
        let (mut number, mut next) = (0, Some(0));
        while let Some(since) = next {
            let page = self.page(account, since).await?;
            number = page.orders.last().map_or(number, |order| order.number + 1);
            next = page.next;
        }
        Ok(number)
    }

    async fn page(&self, account: &str, since: u64) -> Result<Orders, Fault> {
        match self {
            Self::Cluster(_, exchange) => {
                let client = Some(account.to_owned());
                let query = OrdersQuery { since, client, limit: Some(PAGE), ..OrdersQuery::default() };
                Ok(exchange.orders(&query).await?.data)
            }
            Self::Front(front) => {
                let mut url = front.url(&["orders"]);
                let params =
                    [("client", account), ("since", &since.to_string()), ("limit", &PAGE.to_string())];
                url.query_pairs_mut().extend_pairs(params);
                front.call(url, None).await
            }
        }
    }
}

/// A client of `quorate exchange front`.
pub(super) struct FrontEnd {
    url: Url,
    http: http::Client,
    /// The id of the cluster. A front end of another one refuses the requests.
    cluster: OnceLock<String>,
    timeout: Duration,
}

impl FrontEnd {
    fn url(&self, path: &[&str]) -> Url {
        let mut url = self.url.clone();
        if let Ok(mut segments) = url.path_segments_mut() {
            segments.clear().extend(path);
        }
        url
    }

    /// Posts the order, or else gets the URL. Retries broken connections until the time limit, unless
    /// the order may have arrived.
    async fn call<T: DeserializeOwned>(&self, url: Url, order: Option<&NewOrder>) -> Result<T, Fault> {
        let end = Instant::now() + self.timeout;
        let fault = |kind, cause: String| Fault {
            kind: if order.is_none() && kind == FaultKind::Unknown { FaultKind::NotApplied } else { kind },
            error: CliError::failed(format!("the front end at {} {cause}", self.url)),
        };
        let (status, body) = loop {
            let request = match order {
                Some(order) => self.http.post(&url).json(order),
                None => self.http.get(&url),
            };
            let limit = end.saturating_duration_since(Instant::now()) + GRACE;
            let error = match self.send(request.timeout(limit)).await {
                Ok(answer) => break answer,
                Err(error) => error,
            };
            let may_have_arrived = order.is_some() && !error.is_connect();
            if may_have_arrived || Instant::now() >= end {
                let kind = if may_have_arrived { FaultKind::Unknown } else { FaultKind::NotApplied };
                let next = "start `quorate exchange front`, or check --front";
                return Err(fault(kind, format!("does not answer: {}; {next}", chain(&error.without_url()))));
            }
            sleep(PAUSE).await;
        };
        let next = "--front needs the address of `quorate exchange front`, of this version or a later one";
        let strange = || fault(FaultKind::Unknown, format!("gives an unexpected answer ({status}); {next}"));
        if status.is_success() {
            return serde_json::from_slice(&body).map_err(|_| strange());
        }
        let problem: Problem = serde_json::from_slice(&body).unwrap_or_default();
        let kind = match (&*problem.code, problem.outcome) {
            ("" | code::NOT_FOUND, _) => return Err(strange()),
            _ if status == StatusCode::METHOD_NOT_ALLOWED => return Err(strange()),
            (_, None | Some(Outcome::Unknown)) if order.is_some() => FaultKind::Unknown,
            ("not_enough" | "overflow" | "unknown_stock", _) => FaultKind::Refused,
            (code::WRONG_CLUSTER, _) => FaultKind::WrongCluster,
            _ => FaultKind::NotApplied,
        };
        Err(fault(kind, format!("answers: {}", problem.detail)))
    }

    /// Returns the status and the body. It cuts off a body that exceeds the limit.
    async fn send(&self, mut request: RequestBuilder) -> reqwest::Result<(StatusCode, Vec<u8>)> {
        if let Some(id) = self.cluster.get() {
            request = request.header(headers::CLUSTER, id);
        }
        let mut response = request.send().await?;
        if let Some(id) = response.headers().get(headers::CLUSTER).and_then(|id| id.to_str().ok()) {
            self.cluster.get_or_init(|| id.to_owned());
        }
        let mut body = Vec::new();
        while body.len() <= MAX_ANSWER
            && let Some(chunk) = response.chunk().await?
        {
            body.extend_from_slice(&chunk);
        }
        Ok((response.status(), body))
    }
}
