//! `quorate exchange`: shows and changes the catalog, places orders, serves a front end, trades at
//! random, and checks a trader's log.

mod cents;
mod compare;
mod front;
mod ledger;
mod log_file;
mod market;
mod numbers;
mod sheet;
mod stocks;
mod trade;

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand, ValueEnum};
use quorate_client::{Client, Error, Exchange, OrdersQuery};
use serde_json::json;

use crate::cli::args::addresses;
use crate::cli::args::allow::AllowFlags;
use crate::cli::connection::connect::{ConnectFlags, Connection, background_runtime, runtime};
use crate::cli::connection::delivery::DeliveryFlags;
use crate::cli::text::list::{LimitFlag, List, Page};
use crate::cli::text::output::{CliError, Exit, Printed};
use crate::cli::text::status;
use crate::cli::text::terminal::cell;
use crate::config::{self, Config};
use quorate_services::exchange::{NewStock, Order, Side, StockRow};

const EXAMPLE: &str = "\
Examples:
  quorate exchange catalog
  quorate exchange order buy GameStart 3 --account ada
  quorate exchange orders --account ada
  quorate exchange trade --seconds 30 --probability 0.7";
const LOAD_EXAMPLE: &str = "\
Examples:
  quorate exchange load stocks.csv
  quorate exchange load stocks.toml

A CSV file, as a spreadsheet saves it:
  name,price,quantity
  TurtleCo,12.50,40

A TOML file:
  [[stocks]]
  name = \"TurtleCo\"
  price = 12.50
  quantity = 40";
const FRONT_EXAMPLE: &str = "\
Example:
  quorate exchange front --listen 127.0.0.1:8300
  curl http://127.0.0.1:8300/stocks/GameStart
  curl -d '{\"stock\":\"GameStart\",\"side\":\"buy\",\"quantity\":3}' http://127.0.0.1:8300/orders
  curl http://127.0.0.1:8300/orders/0,1,5
  curl http://127.0.0.1:8300/leader
  curl http://127.0.0.1:8300/cache";
const TRADE_EXAMPLE: &str = "\
Examples:
  quorate exchange trade --seconds 30 --probability 0.7
  quorate exchange trade --front http://127.0.0.1:8300 --log ada.jsonl

At the end, or after Ctrl-C, the command compares its orders with the cluster's log. Exit code 1:
they differ. Exit code 3: it could not read the cluster's log.";
const COMPARE_EXAMPLE: &str = "\
Example:
  quorate exchange compare ada.jsonl

Exit code 1: the file and the cluster's log differ. Exit code 3: the command could not read the
cluster's log.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct ExchangeArgs {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Way {
    /// Buy from the exchange
    Buy,
    /// Sell to the exchange
    Sell,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
enum Caching {
    /// Answer repeated look-ups from a cache, which the cluster keeps up to date
    #[default]
    On,
    /// Ask the cluster for each look-up
    Off,
}

impl Caching {
    fn exchange(self, client: &Client) -> Exchange {
        match self {
            Self::On => client.cached_exchange(),
            Self::Off => client.exchange(),
        }
    }
}

#[derive(Debug, Subcommand)]
enum Action {
    #[command(flatten)]
    Request(Request),
    /// List the orders that match all given filters
    #[command(after_help = "Examples:\n  quorate exchange orders --number 0,5\n  \
                      quorate exchange orders --stock GameStart --since 100")]
    Orders(OrdersArgs),
    /// Serve look-ups and orders over HTTP
    #[command(after_help = FRONT_EXAMPLE)]
    Front {
        /// Address to listen on, such as 127.0.0.1:8300
        #[arg(long, value_name = "IP:PORT", value_parser = addresses::socket)]
        listen: SocketAddr,
        /// Whether to cache look-ups
        #[arg(long, default_value = "on")]
        cache: Caching,
        /// Answer with status 402 if the stock is unknown, and 404 if too few shares are available
        #[arg(long)]
        legacy_codes: bool,
        /// Accept connections from other machines: anyone who can reach the front end can then place
        /// orders with your token
        #[arg(long)]
        insecure: bool,
        #[command(flatten)]
        allow: AllowFlags,
    },
    /// Send random look-ups and orders, then check the cluster's log of orders
    #[command(after_help = TRADE_EXAMPLE)]
    Trade(trade::TradeArgs),
    /// Check a trader's log file against the cluster's log of orders
    #[command(after_help = COMPARE_EXAMPLE)]
    Compare(compare::CompareArgs),
}

/// A command that sends a single request.
#[derive(Debug, Subcommand)]
enum Request {
    /// List all stocks
    #[command(after_help = "Example:\n  quorate exchange catalog")]
    Catalog,
    /// Show one stock
    #[command(after_help = "Example:\n  quorate exchange lookup GameStart")]
    Lookup {
        /// Name of the stock
        stock: String,
    },
    /// Buy or sell a stock, and print the number of the order
    #[command(after_help = "Example:\n  quorate exchange order buy GameStart 3 --account ada")]
    Order {
        /// Whether to buy or sell
        way: Way,
        /// Name of the stock
        #[arg(value_parser = config::name)]
        stock: String,
        /// Quantity, 1 or more
        #[arg(value_parser = config::whole(1..=u64::MAX))]
        quantity: u64,
        /// Account of the order [default: the id of the session]
        #[arg(long, value_name = "NAME", value_parser = config::name)]
        account: Option<String>,
    },
    /// Add a stock to the catalog
    #[command(after_help = "Example:\n  quorate exchange add TurtleCo 12.50 40")]
    Add {
        /// Name of the stock
        #[arg(value_parser = config::name)]
        stock: String,
        /// Price, at least 0.01, with up to two decimals, such as 12.50
        #[arg(value_parser = cents::parse)]
        price: u64,
        /// Quantity available
        #[arg(value_parser = config::whole(0..=u64::MAX))]
        quantity: u64,
    },
    /// Change the price of a stock
    #[command(after_help = "Example:\n  quorate exchange reprice TurtleCo 13")]
    Reprice {
        /// Name of the stock
        #[arg(value_parser = config::name)]
        stock: String,
        /// New price, at least 0.01, with up to two decimals, such as 13 or 12.50
        #[arg(value_parser = cents::parse)]
        price: u64,
    },
    /// Replace the whole catalog. Allowed only before the first order
    #[command(after_help = LOAD_EXAMPLE)]
    Load {
        /// CSV or TOML file with up to 256 stocks
        file: PathBuf,
        /// Read the prices as whole cents: `price = 1250` is 12.50
        #[arg(long)]
        cents: bool,
    },
}

#[derive(Debug, Args)]
struct OrdersArgs {
    /// List only the orders with these numbers
    #[arg(long, value_name = "N,…", value_delimiter = ',', value_parser = config::whole(0..=u64::MAX))]
    number: Vec<u64>,
    /// List only orders with this number or a higher one
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = config::whole(0..=u64::MAX))]
    since: u64,
    /// List only orders of this stock
    #[arg(long)]
    stock: Option<String>,
    /// List only orders of this account
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// List only orders at or after this time, in milliseconds since 1970
    #[arg(long, value_name = "MS", value_parser = config::whole(0..=u64::MAX))]
    from: Option<u64>,
    /// List only orders before this time, in milliseconds since 1970
    #[arg(long, value_name = "MS", value_parser = config::whole(0..=u64::MAX))]
    until: Option<u64>,
    #[command(flatten)]
    limit: LimitFlag,
}

pub(crate) fn run(arguments: ExchangeArgs, config: &Config) -> Result<Exit, CliError> {
    let delivery = arguments.delivery;
    let (changes, front) = match &arguments.action {
        Action::Request(request) => (request.changes(), None),
        Action::Orders(_) => (false, None),
        Action::Front { .. } => (true, None),
        Action::Trade(arguments) => (true, arguments.front.as_ref()),
        Action::Compare(arguments) => (false, arguments.front.as_ref()),
    };
    delivery.check(changes)?;
    if front.is_some() && (delivery.to.is_some() || delivery.check(false).is_err()) {
        return Err(CliError::usage(
            "--to and --copies have no effect with --front; give them to `quorate exchange front`",
        ));
    }
    let connection = arguments.connect.resolve(config)?;
    let client = delivery.resolve(config)?.apply(&connection.builder().build()?);
    crate::cli::log_to_stderr("warn")?;
    match arguments.action {
        Action::Front { listen, cache, legacy_codes, insecure, allow } => {
            let insecure = config.pick("insecure", insecure.then_some(true), config::truth)?;
            addresses::check_open("--listen", listen, insecure == Some(true))?;
            let allowed = allow.resolve(config)?;
            background_runtime()?.block_on(front::serve(
                &client,
                connection.timeout,
                listen,
                cache,
                legacy_codes,
                allowed,
            ))
        }
        Action::Trade(arguments) => {
            background_runtime()?.block_on(trade::run(&client, &arguments, &connection))
        }
        Action::Compare(arguments) => runtime()?.block_on(compare::run(&client, &arguments, &connection)),
        Action::Orders(wanted) => {
            runtime()?.block_on(list_orders(&client.exchange(), &wanted, connection.json))
        }
        Action::Request(request) => runtime()?.block_on(async {
            let result = perform(&client.exchange(), &request).await;
            let ended = finish(&connection, result, request.changes());
            crate::cli::connection::connect::close(&client).await;
            ended
        }),
    }
}

fn finish(
    connection: &Connection,
    result: Result<Printed, RequestError>,
    changes: bool,
) -> Result<Exit, CliError> {
    match result {
        Ok(printed) => {
            let shown = connection.output().reply(&printed);
            // After exit code 1, a script might repeat the command.
            shown.map_err(|error| if changes { CliError::unseen(&error) } else { error.into() })?;
            Ok(Exit::Done)
        }
        Err(RequestError::Usage(error)) => Err(error),
        Err(RequestError::Request(error)) => {
            connection.output().refusal(&error)?;
            Err(error.into())
        }
    }
}

/// The reason why a command failed: invalid input, or an error of the cluster.
enum RequestError {
    Usage(CliError),
    Request(Error),
}

impl From<Error> for RequestError {
    fn from(error: Error) -> Self {
        Self::Request(error)
    }
}

impl Request {
    fn changes(&self) -> bool {
        matches!(self, Self::Order { .. } | Self::Add { .. } | Self::Reprice { .. } | Self::Load { .. })
    }
}

async fn perform(exchange: &Exchange, request: &Request) -> Result<Printed, RequestError> {
    match request {
        Request::Catalog => {
            let stocks = exchange.catalog().await?;
            Ok(Printed::new(stock_table(&stocks), json!({ "stocks": stocks }).to_string()))
        }
        Request::Lookup { stock } => {
            let stock = exchange.lookup(stock).await?;
            Ok(Printed::new(stock_table(std::slice::from_ref(&stock.row)), json!(stock).to_string()))
        }
        Request::Order { way, stock, quantity, account } => {
            let side = match way {
                Way::Buy => Side::Buy,
                Way::Sell => Side::Sell,
            };
            let account = account.as_deref().unwrap_or_default();
            let reply = exchange.order(side, stock, *quantity, account).await?;
            Ok(Printed::new(reply.order.number.to_string(), reply.body))
        }
        Request::Add { stock, price, quantity } => {
            let new = NewStock { name: stock.clone(), price: *price, quantity: *quantity };
            let reply = exchange.add_stock(&new).await?;
            Ok(Printed::new(stock_table(std::slice::from_ref(&reply.row)), reply.body))
        }
        Request::Reprice { stock, price } => {
            let reply = exchange.reprice(stock, *price).await?;
            Ok(Printed::new(stock_table(std::slice::from_ref(&reply.row)), reply.body))
        }
        Request::Load { file, cents } => {
            let stocks = stocks::read(file, *cents).map_err(RequestError::Usage)?;
            exchange.load(&stocks).await?;
            let text = format!("{} stocks", stocks.len());
            Ok(Printed::new(text, json!({ "stocks": stocks.len() }).to_string()))
        }
    }
}

fn stock_table(stocks: &[StockRow]) -> String {
    let mut table = status::table(&["stock", "price", "on offer", "volume"]);
    for stock in stocks {
        table.add_row([
            cell(&stock.name),
            cents::show(stock.price),
            stock.quantity.to_string(),
            stock.volume.to_string(),
        ]);
    }
    status::trimmed(&table)
}

async fn list_orders(exchange: &Exchange, wanted: &OrdersArgs, json: bool) -> Result<Exit, CliError> {
    let read = async |since, rows| {
        let query = OrdersQuery {
            numbers: wanted.number.clone(),
            since,
            stock: wanted.stock.clone(),
            client: wanted.account.clone(),
            from_ms: wanted.from,
            until_ms: wanted.until,
            limit: Some(rows),
        };
        let reply = exchange.orders(&query).await?;
        Ok(Page {
            rows: reply.orders.iter().map(order_cells).collect(),
            body: reply.body,
            next: reply.data.next,
        })
    };
    let titles = &["number", "time", "account", "", "quantity", "stock", "price"];
    let list = List { resume: "--since", ..List::new("orders", titles, wanted.limit) };
    list.print(json, wanted.since, read, CliError::from).await?;
    Ok(Exit::Done)
}

fn order_cells(order: &Order) -> Vec<String> {
    vec![
        order.number.to_string(),
        status::utc(order.time_ms),
        cell(&order.client),
        if order.side == Side::Buy { "buys" } else { "sells" }.to_owned(),
        order.quantity.to_string(),
        cell(&order.stock),
        cents::show(order.price),
    ]
}
