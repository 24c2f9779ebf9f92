//! A stock exchange: a catalog of stocks, and a log of orders, numbered from 0 without a gap.
//!
//! - One command carries out an order: it changes the stock and appends the order to the log. A
//!   refused order changes nothing and takes no number.
//! - Prices are in cents. A purchase decreases the quantity on offer, and a sale increases it. Both
//!   increase the volume.
//! - The catalog begins with [`OPENING`]. A load can replace it before the first order.
//! - A change of a stock's price, quantity or volume emits an event on the topic named after the
//!   stock.

mod apply;
mod query;
mod refusals;
mod stored;
mod types;

use quorate_service::{Context, Names, QueryContext, Refusal, Service, Tables, View};

use self::stored::Stock;
pub use self::types::{Answer, Command, NewStock, Order, Query, Reply, Side, StockRow, Wanted};
use super::names::{self, Listing};

/// The stocks of a new exchange.
pub const OPENING: [&str; 4] = ["GameStart", "BoarCo", "MenhirCo", "FishCo"];
/// Quantity on offer of each opening stock.
const OPENING_QUANTITY: u64 = 100;
/// Price of each opening stock, in cents.
const OPENING_PRICE: u64 = 10_000;
/// Maximum number of stocks in one load, which is a single command.
pub const MAX_LOAD: usize = 256;
/// Maximum number of orders in one answer.
const MAX_ORDERS: u32 = 1_000;
const DEFAULT_ORDERS: u32 = 100;

/// The service `exchange`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Exchange;

impl Service for Exchange {
    const NAME: &'static str = "exchange";
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    const LIMITS_LISTS: bool = true;
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Reply, Refusal> {
        match command {
            Command::Order { stock, side, quantity, client } => {
                apply::order(tables, context, stock, (side, quantity), client).map(Reply::Ordered)
            }
            Command::AddStock(NewStock { name, price, quantity }) => {
                names::check(&name)?;
                check_price(price)?;
                if apply::stock(tables, &name).is_some() {
                    return Err(Refusal::of("stock_exists").with("stock", name));
                }
                apply::open(tables);
                Ok(Reply::Stock(apply::put(tables, context, name, Stock { price, quantity, volume: 0 })))
            }
            Command::Reprice { stock: name, price } => {
                names::check(&name)?;
                check_price(price)?;
                let before = apply::stock(tables, &name).ok_or_else(|| unknown_stock(&name))?;
                apply::open(tables);
                Ok(Reply::Stock(apply::put(tables, context, name, Stock { price, ..before })))
            }
            Command::Load { stocks } => apply::load(tables, context, stocks),
        }
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        match query {
            Query::Lookup { name } => {
                names::check(&name)?;
                let stock = apply::stock(view, &name).ok_or_else(|| unknown_stock(&name))?;
                Ok(Answer::Lookup(StockRow::new(name, stock)))
            }
            Query::Catalog(listing) => query::catalog(view, &listing),
            Query::Orders(wanted) => query::orders(view, &wanted),
        }
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Answer>("A stock exchange: a catalog of stocks, and a log of orders.")
            .reply_to(&["order"], "Ordered")
            .reply_to(&["add_stock", "reprice"], "Stock")
            .reply_to(&["load"], "Loaded")
            .answer_to(&["lookup"], "Lookup")
            .answer_to(&["catalog"], "Catalog")
            .answer_to(&["orders"], "Orders")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusals::text(key)
    }

    fn command_names<'a>(&self, command: &'a Command) -> Names<'a> {
        match command {
            Command::Order { stock, .. } => Names::Prefix(stock),
            Command::AddStock(new) => Names::Prefix(&new.name),
            Command::Reprice { stock, .. } => Names::Prefix(stock),
            Command::Load { .. } => Names::All,
        }
    }

    fn query_names<'a>(&self, query: &'a Query) -> Names<'a> {
        match query {
            Query::Lookup { name } => Names::Prefix(name),
            Query::Catalog(listing) => Names::Prefix(&listing.prefix),
            Query::Orders(wanted) => wanted.stock.as_deref().map_or(Names::All, Names::Prefix),
        }
    }

    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a> {
        Names::Prefix(topic)
    }
}

fn check_price(price: u64) -> Result<(), Refusal> {
    if price > 0 {
        return Ok(());
    }
    Err(Refusal::of("bad_price").with_status(400))
}

fn unknown_stock(name: &str) -> Refusal {
    Refusal::of("unknown_stock").with("stock", name).with_status(404)
}

fn overflow(name: &str) -> Refusal {
    Refusal::of("overflow").with("stock", name)
}
