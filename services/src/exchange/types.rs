//! The commands, replies, queries and answers of the service `exchange`.

use serde::{Deserialize, Serialize};

use super::stored::{Entry, Stock};
use super::{DEFAULT_ORDERS, Listing};

/// The direction of an order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Side {
    /// The client buys from the exchange.
    Buy,
    /// The client sells to the exchange.
    Sell,
}

/// A command of the service `exchange`. Its variants and fields are final: the log stores them by
/// position, and programs match them exhaustively.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Command {
    /// Buys or sells shares of a stock.
    Order {
        /// Stock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
        stock: String,
        /// The direction of the order.
        side: Side,
        /// Number of shares, at least 1.
        #[cfg_attr(feature = "schemas", schemars(range(min = 1)))]
        quantity: u64,
        /// The client's name. Empty: the name is derived from the session.
        #[serde(default)]
        #[cfg_attr(feature = "schemas", schemars(length(max = crate::names::MAX_NAME_BYTES)))]
        client: String,
    },
    /// Adds a stock to the catalog.
    AddStock(NewStock),
    /// Changes the price of a stock.
    Reprice {
        /// Stock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
        stock: String,
        /// The new price, in cents.
        #[cfg_attr(feature = "schemas", schemars(range(min = 1)))]
        price: u64,
    },
    /// Replaces the catalog. Refused after the first order.
    Load {
        /// The stocks of the new catalog.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = super::MAX_LOAD)))]
        stocks: Vec<NewStock>,
    },
}

/// A stock that is added to the catalog.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct NewStock {
    /// Stock name.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
    pub name: String,
    /// Price, in cents.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1)))]
    pub price: u64,
    /// Number of shares on offer.
    pub quantity: u64,
}

/// The reply to a [`Command`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub enum Reply {
    /// Replies to [`Command::Order`].
    Ordered(Order),
    /// Replies to [`Command::AddStock`] and [`Command::Reprice`].
    Stock(StockRow),
    /// Replies to [`Command::Load`].
    Loaded {
        /// Number of stocks in the new catalog.
        stocks: u64,
    },
}

/// An order in the log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Order {
    /// Order number. Numbers begin at 0 and have no gap.
    pub number: u64,
    /// Stock name.
    pub stock: String,
    /// The direction of the order.
    pub side: Side,
    /// Number of shares.
    pub quantity: u64,
    /// Price of one share at the time of the order, in cents.
    pub price: u64,
    /// The client's name.
    pub client: String,
    /// Time of the order, in logged milliseconds since 1970.
    pub time_ms: u64,
}

impl Order {
    pub(super) fn new(number: u64, entry: Entry) -> Self {
        let Entry { stock, side, quantity, price, client, time_ms } = entry;
        Self { number, stock, side, quantity, price, client, time_ms }
    }
}

/// A stock in the catalog, and the event that a change of it emits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct StockRow {
    /// Stock name.
    pub name: String,
    /// Price, in cents.
    pub price: u64,
    /// Number of shares on offer.
    pub quantity: u64,
    /// Number of shares bought and sold so far.
    pub volume: u64,
}

/// The event that the removal of a stock emits.
#[derive(Serialize)]
pub(super) struct Removed<'a> {
    pub(super) name: &'a str,
    pub(super) removed: bool,
}

impl StockRow {
    pub(super) fn new(name: String, stock: Stock) -> Self {
        let Stock { price, quantity, volume } = stock;
        Self { name, price, quantity, volume }
    }
}

/// A query of the service `exchange`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum Query {
    /// Returns one stock.
    Lookup {
        /// Stock name.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = crate::names::MAX_NAME_BYTES)))]
        name: String,
    },
    /// Lists the catalog, ordered by name.
    Catalog(Listing),
    /// Lists the orders that match all given conditions, ordered by number.
    Orders(Wanted),
}

/// The conditions of [`Query::Orders`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Wanted {
    /// Order numbers, separated by commas.
    #[serde(default)]
    pub numbers: Option<String>,
    /// The lowest order number.
    #[serde(default)]
    pub since: u64,
    /// Stock name.
    #[serde(default)]
    pub stock: Option<String>,
    /// Client name.
    #[serde(default)]
    pub client: Option<String>,
    /// Orders at this time or later, in logged milliseconds since 1970.
    #[serde(default)]
    pub from_ms: Option<u64>,
    /// Orders before this time, in logged milliseconds since 1970.
    #[serde(default)]
    pub until_ms: Option<u64>,
    /// Maximum number of results, from 1 to 1,000.
    #[serde(default = "default_orders")]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = super::MAX_ORDERS)))]
    pub limit: u32,
}

fn default_orders() -> u32 {
    DEFAULT_ORDERS
}

/// The answer to a [`Query`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(untagged)]
pub enum Answer {
    /// Answers [`Query::Lookup`].
    Lookup(StockRow),
    /// Answers [`Query::Catalog`].
    Catalog {
        /// One page of stocks.
        stocks: Vec<StockRow>,
        /// The name to pass as `after` for the next page; null on the last page.
        next: Option<String>,
    },
    /// Answers [`Query::Orders`].
    Orders {
        /// One page of orders.
        orders: Vec<Order>,
        /// The number to pass as `since` for the next page; null if there is none.
        next: Option<u64>,
    },
}
