//! The exchange: its catalog of stocks, its orders, and a cache of the catalog.

mod cache;

use std::sync::Arc;

use quorate_services::exchange::{self as service, Command, NewStock, Order, Side, StockRow};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use self::cache::Cache;
use super::{Client, Pipeline, ReadLevel, Reply, Result};

/// A stock at a revision.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stock {
    /// The name, price and quantities of the stock.
    #[serde(flatten)]
    pub row: StockRow,
    /// The revision at which the stock was read or changed.
    pub revision: u64,
}

/// An order that was executed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ordered {
    /// The order, as the exchange has recorded it.
    #[serde(flatten)]
    pub order: Order,
    /// The revision of the order.
    pub revision: u64,
}

/// Selects orders. An order must match all fields that are set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OrdersQuery {
    /// Only orders with these numbers. Empty: any number.
    pub numbers: Vec<u64>,
    /// Only orders from this number on.
    pub since: u64,
    /// Only orders of this stock.
    pub stock: Option<String>,
    /// Only orders of this account.
    pub client: Option<String>,
    /// Only orders at or after this time, in milliseconds since 1970.
    pub from_ms: Option<u64>,
    /// Only orders before this time, in milliseconds since 1970.
    pub until_ms: Option<u64>,
    /// Maximum number of results, up to 1,000.
    pub limit: Option<u32>,
}

/// A page of orders.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub struct Orders {
    /// The orders, sorted by number.
    pub orders: Vec<Order>,
    /// The value of [`OrdersQuery::since`] for the next page, if there may be one.
    pub next: Option<u64>,
    /// The revision at which the orders were read.
    pub revision: u64,
}

#[derive(Debug, Deserialize)]
struct Loaded {
    revision: u64,
}

#[derive(Debug, Deserialize)]
struct Catalog {
    stocks: Vec<StockRow>,
    next: Option<String>,
}

/// The statistics of a cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct CacheStats {
    /// Number of look-ups that the cache answered.
    pub hits: u64,
    /// Number of look-ups that the cache could not answer.
    pub misses: u64,
    /// Number of entries that a push from the cluster updated.
    pub pushes: u64,
}

/// A handle on the exchange. Clones share the cache.
#[derive(Debug, Clone)]
pub struct Exchange {
    client: Client,
    cache: Option<Arc<Cache>>,
}

impl Client {
    /// Returns a handle on the exchange without a cache: each look-up sends a query to the cluster.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_services::exchange::Side;
    ///
    /// let exchange = client.exchange();
    /// let stock = exchange.lookup("GameStart").await?;
    /// println!("{} at {} cents", stock.row.quantity, stock.row.price);
    /// let reply = exchange.order(Side::Buy, "GameStart", 3, "ada").await?;
    /// println!("order {} was executed", reply.order.number);
    /// # Ok(())
    /// # }
    /// ```
    pub fn exchange(&self) -> Exchange {
        Exchange { client: self.clone(), cache: None }
    }

    /// Returns a handle on the exchange with a cache of the stocks that were looked up. The cluster
    /// pushes changes to the cache, so an entry is usually outdated for no longer than a push
    /// takes. If the client is cut off from the cluster, an entry may be up to 5 s old. The cache
    /// needs a Tokio runtime.
    pub fn cached_exchange(&self) -> Exchange {
        Exchange { client: self.clone(), cache: Some(Cache::start(self.clone())) }
    }
}

impl Exchange {
    /// Looks up a stock, in the cache if possible.
    ///
    /// # Errors
    /// Refused with `unknown_stock`.
    pub async fn lookup(&self, name: &str) -> Result<Stock> {
        let Some(cache) = &self.cache else {
            return Ok(self.ask(name).await?.data);
        };
        if let Some(stock) = cache.get(name) {
            return Ok(stock);
        }
        let asked = cache.ask(name).then(Instant::now);
        let result = self.ask(name).await;
        match (&result, asked) {
            (Ok(stock), Some(asked)) => cache.fill(name, stock, asked),
            _ => cache.forget(name),
        }
        Ok(result?.data)
    }

    async fn ask(&self, name: &str) -> Result<Reply<Stock>> {
        self.client.query("exchange", "lookup", &[("name", name)], ReadLevel::Linearizable).await
    }

    /// The statistics of the cache. All values are 0 if there is none.
    pub fn cache_stats(&self) -> CacheStats {
        self.cache.as_ref().map_or_else(CacheStats::default, |cache| cache.stats())
    }

    /// The stocks in the cache, sorted by name. The list is empty if there is no cache. It includes
    /// entries that are too old to answer a look-up.
    pub fn cached_stocks(&self) -> Vec<Stock> {
        self.cache.as_ref().map_or_else(Vec::new, |cache| cache.stocks())
    }

    /// Reads all stocks, sorted by name.
    ///
    /// # Errors
    /// As any query.
    pub async fn catalog(&self) -> Result<Vec<StockRow>> {
        let (mut all, mut after) = (Vec::new(), None);
        loop {
            let mut params = vec![("limit", "1000")];
            params.extend(after.as_deref().map(|after| ("after", after)));
            let page: Reply<Catalog> =
                self.client.query("exchange", "catalog", &params, ReadLevel::Linearizable).await?;
            all.extend(page.data.stocks);
            match page.data.next {
                Some(next) => after = Some(next),
                None => return Ok(all),
            }
        }
    }

    /// Buys or sells a stock for the account `client`. If `client` is empty, the account is that of
    /// the session.
    ///
    /// # Errors
    /// Refused with `unknown_stock` or `not_enough`.
    pub async fn order(
        &self,
        side: Side,
        stock: &str,
        quantity: u64,
        client: &str,
    ) -> Result<Reply<Ordered>> {
        let (on, client) = (stock.to_owned(), client.to_owned());
        let reply: Reply<Ordered> = self.call(&Command::Order { stock: on, side, quantity, client }).await?;
        self.changed(Some(stock), reply.revision);
        Ok(reply)
    }

    /// Like [`Self::order`], with an [idempotency key](Pipeline::idempotency_key).
    ///
    /// # Errors
    /// Also refused with `idempotency_key_reused`.
    pub async fn order_once(
        &self,
        key: &str,
        side: Side,
        stock: &str,
        quantity: u64,
        client: &str,
    ) -> Result<Ordered> {
        let order = Command::Order { stock: stock.to_owned(), side, quantity, client: client.to_owned() };
        let mut pipeline = Pipeline::new().idempotency_key(key);
        let pending = pipeline.call::<service::Exchange, Ordered>(&order)?;
        let ordered = self.client.execute(&pipeline).await?.get(&pending)?;
        self.changed(Some(stock), ordered.revision);
        Ok(ordered)
    }

    async fn call<T: DeserializeOwned>(&self, command: &Command) -> Result<Reply<T>> {
        self.client.service::<service::Exchange>().call(command).await
    }

    /// Updates the cache after a command through this handle has changed one stock, or all if
    /// `stock` is `None`. So a later look-up does not return the old state.
    fn changed(&self, stock: Option<&str>, revision: u64) {
        if let Some(cache) = &self.cache {
            cache.changed(stock, revision);
        }
    }

    /// Reads a page of orders.
    ///
    /// # Errors
    /// As any query.
    pub async fn orders(&self, query: &OrdersQuery) -> Result<Reply<Orders>> {
        let numbers: Vec<String> = query.numbers.iter().map(ToString::to_string).collect();
        let mut params = vec![("since", query.since.to_string())];
        if !numbers.is_empty() {
            params.push(("numbers", numbers.join(",")));
        }
        params.extend(query.stock.clone().map(|stock| ("stock", stock)));
        params.extend(query.client.clone().map(|client| ("client", client)));
        params.extend(query.from_ms.map(|from| ("from_ms", from.to_string())));
        params.extend(query.until_ms.map(|until| ("until_ms", until.to_string())));
        params.extend(query.limit.map(|limit| ("limit", limit.to_string())));
        let params: Vec<(&str, &str)> = params.iter().map(|(name, value)| (*name, value.as_str())).collect();
        self.client.query("exchange", "orders", &params, ReadLevel::Linearizable).await
    }

    /// Adds a stock to the catalog.
    ///
    /// # Errors
    /// Refused with `stock_exists`.
    pub async fn add_stock(&self, stock: &NewStock) -> Result<Reply<Stock>> {
        let reply: Reply<Stock> = self.call(&Command::AddStock(stock.clone())).await?;
        self.changed(Some(&stock.name), reply.revision);
        Ok(reply)
    }

    /// Changes the price of a stock, in cents.
    ///
    /// # Errors
    /// Refused with `unknown_stock`.
    pub async fn reprice(&self, stock: &str, price: u64) -> Result<Reply<Stock>> {
        let reply: Reply<Stock> = self.call(&Command::Reprice { stock: stock.to_owned(), price }).await?;
        self.changed(Some(stock), reply.revision);
        Ok(reply)
    }

    /// Replaces the whole catalog.
    ///
    /// # Errors
    /// Refused with `already_traded` after the first order.
    pub async fn load(&self, stocks: &[NewStock]) -> Result<()> {
        let reply: Reply<Loaded> = self.call(&Command::Load { stocks: stocks.to_vec() }).await?;
        self.changed(None, reply.revision);
        Ok(())
    }
}
