//! `quorate exchange trade`: trades at random, and compares its own record of orders with the
//! cluster's log.

use std::cell::Cell;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use hdrhistogram::Histogram;
use quorate_client::{CacheStats, Client};
use quorate_text::shell;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::json;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::Instant;

use super::ledger::Ledger;
use super::log_file::{LogFile, Record, Start};
use super::market::{Fault, FaultKind, Market};
use super::{Caching, compare};
use crate::cli::connection::connect::Connection;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config;
use quorate_services::exchange::Side;

/// Maximum quantity of an order.
const MOST: u64 = 5;
/// Maximum number of characters of an error in the log file.
const MAX_CAUSE: usize = 1_000;

#[derive(Debug, Args)]
pub(super) struct TradeArgs {
    /// Duration in seconds, up to 31536000
    #[arg(long, value_name = "N", default_value_t = 30, value_parser = config::whole(0..=31_536_000_u64))]
    seconds: u64,
    /// Probability that an order follows a look-up, 0 to 1
    #[arg(long, value_name = "0..1", default_value_t = 0.7, value_parser = probability)]
    probability: f64,
    /// Whether to cache look-ups
    #[arg(long, default_value = "on", conflicts_with = "front")]
    cache: Caching,
    /// Send all requests to this front end, and none to the servers
    #[arg(long, value_name = "URL")]
    pub(super) front: Option<String>,
    /// Record the orders in this new file, for `exchange compare` [default: with --front,
    /// trader-ID.jsonl; otherwise no file]
    #[arg(long, value_name = "FILE")]
    log: Option<PathBuf>,
    /// Account of the orders [default: a new name]
    #[arg(long, value_name = "NAME")]
    account: Option<String>,
    /// Seed for the random number generator [default: random]
    #[arg(long, value_parser = config::whole(0..=u64::MAX))]
    seed: Option<u64>,
    /// Print only the summary
    #[arg(long)]
    quiet: bool,
}

fn probability(text: &str) -> Result<f64, String> {
    text.parse()
        .ok()
        .filter(|p| (0.0..=1.0).contains(p))
        .ok_or_else(|| format!("`{text}` is not a number from 0 to 1"))
}

/// The trading client, with its record and its statistics.
struct Trader {
    market: Market,
    account: String,
    random: StdRng,
    ledger: Ledger,
    log: Option<LogFile>,
    refused: u64,
    failed: u64,
    lookups: Histogram<u64>,
    orders: Histogram<u64>,
}

pub(super) async fn run(
    client: &Client,
    arguments: &TradeArgs,
    connection: &Connection,
) -> Result<Exit, CliError> {
    let mut interrupts = signal(SignalKind::interrupt())
        .map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")))?;
    let interrupted = Cell::new(false);
    let twice = async {
        interrupts.recv().await;
        interrupted.set(true);
        Output::note("comparing the orders; press Ctrl-C again to quit at once");
        interrupts.recv().await;
    };
    tokio::select! {
        ended = trade(client, arguments, connection, &interrupted) => ended,
        () = twice => Err(CliError::new(Exit::Unknown, "interrupted before the orders were compared")),
    }
}

async fn trade(
    client: &Client,
    arguments: &TradeArgs,
    connection: &Connection,
    interrupted: &Cell<bool>,
) -> Result<Exit, CliError> {
    // 1 us to 5 minutes, with three significant digits.
    let histogram = || Histogram::new_with_bounds(1, 300_000_000, 3).map_err(CliError::failed);
    let seed = arguments.seed.unwrap_or_else(rand::random);
    let name = format!("trader-{:08x}", rand::random::<u32>());
    let default_log = arguments.front.as_ref().map(|_| PathBuf::from(format!("{name}.jsonl")));
    let account = arguments.account.clone().unwrap_or(name);
    let market = Market::new(client, arguments.cache, arguments.front.as_deref(), connection.timeout)?;
    let stocks: Vec<String> = market.catalog().await?.into_iter().map(|stock| stock.name).collect();
    if stocks.is_empty() {
        return Err(CliError::failed("the catalog is empty; add a stock with `quorate exchange add`"));
    }
    // Earlier orders of this account are not part of the comparison.
    let since = market.next_number(&account).await?;
    let path = arguments.log.clone().or(default_log);
    let start = Start { account: account.clone(), since, cluster: market.cluster_id() };
    let log = path.as_ref().map(|path| LogFile::create(path, start)).transpose()?;
    if let Some(path) = path {
        Output::note(&format!(
            "to check the log file later, run `quorate exchange compare {}`",
            shell::path(path)
        ));
    }
    let before = market.cache_stats().await;
    let mut trader = Trader {
        market,
        account,
        random: StdRng::seed_from_u64(seed),
        ledger: Ledger::default(),
        log,
        refused: 0,
        failed: 0,
        lookups: histogram()?,
        orders: histogram()?,
    };
    let end = Instant::now() + Duration::from_secs(arguments.seconds);
    // If another cluster has replaced this one, the comparison below reports it.
    while Instant::now() < end && !interrupted.get() && trader.turn(&stocks, arguments.probability).await? {
        // Look-ups from the cache never wait, so they alone would keep Ctrl-C from being noticed.
        tokio::task::coop::consume_budget().await;
    }
    let after = trader.market.cache_stats().await;
    // A front end that was restarted counts from 0 again.
    let cache = CacheStats {
        hits: after.hits.saturating_sub(before.hits),
        misses: after.misses.saturating_sub(before.misses),
        pushes: after.pushes.saturating_sub(before.pushes),
    };
    let logged = match trader.market.orders(&trader.account, since..u64::MAX).await {
        Ok(logged) => logged,
        Err(fault) => {
            Output::line(&trader.summary(None, cache, connection.json))?;
            return Err(compare::impossible(fault));
        }
    };
    trader.record(&Record::End { until: logged.last().map_or(since, |order| order.number + 1) })?;
    let _ = client.close().await;
    let wrong = compare::differences(&mut trader.ledger, &logged, !arguments.quiet && !connection.json)?;
    Output::line(&trader.summary(Some(wrong), cache, connection.json))?;
    if wrong > 0 {
        Output::note(&format!("{wrong} orders differ from the cluster's log (--seed {seed})"));
        return Ok(Exit::Failed);
    }
    Ok(Exit::Done)
}

impl Trader {
    fn record(&mut self, record: &Record) -> Result<(), CliError> {
        self.log.as_mut().map_or(Ok(()), |log| log.write(record))
    }

    /// Looks a stock up, and may order it. Returns false if another cluster has replaced this one,
    /// and an error if the log file cannot be written.
    async fn turn(&mut self, stocks: &[String], probability: f64) -> Result<bool, CliError> {
        let name = &stocks[self.random.random_range(0..stocks.len())];
        let begun = Instant::now();
        let looked = self.market.lookup(name).await;
        self.lookups.saturating_record(begun.elapsed().as_micros() as u64);
        let stock = match looked {
            Ok(stock) => stock,
            Err(fault) => {
                self.failed += 1;
                return Ok(fault.kind != FaultKind::WrongCluster);
            }
        };
        if !self.random.random_bool(probability) {
            return Ok(true);
        }
        let quantity = self.random.random_range(1..=MOST);
        // Buys only what is on offer.
        let side = match stock.row.quantity > 0 && self.random.random_bool(0.5) {
            true => Side::Buy,
            false => Side::Sell,
        };
        self.record(&Record::Sent { stock: name.clone(), side, quantity })?;
        let begun = Instant::now();
        let result = self.market.order(side, name, quantity, &self.account).await;
        self.orders.saturating_record(begun.elapsed().as_micros() as u64);
        let Fault { kind, error } = match result {
            Ok(order) => {
                self.ledger.carried_out(order.clone());
                return self.record(&Record::Done(order)).map(|()| true);
            }
            Err(fault) => fault,
        };
        let cause = error.message.chars().take(MAX_CAUSE).collect();
        let record = match kind {
            FaultKind::Unknown => {
                self.ledger.maybe_carried_out(side, name, quantity);
                Record::Unknown { cause }
            }
            FaultKind::Refused => {
                self.refused += 1;
                Record::Refused { cause }
            }
            FaultKind::NotApplied | FaultKind::WrongCluster => {
                self.failed += 1;
                Record::Failed { cause }
            }
        };
        self.record(&record)?;
        Ok(kind != FaultKind::WrongCluster)
    }

    fn summary(&self, wrong: Option<usize>, cache: CacheStats, as_json: bool) -> String {
        let CacheStats { hits, misses, pushes } = cache;
        let (lookups, orders) = (&self.lookups, &self.orders);
        let p = |of: &Histogram<u64>, percentile| of.value_at_percentile(percentile);
        if as_json {
            let value = json!({
                "account": self.account, "orders": self.ledger.orders(), "refused": self.refused, "failed": self.failed,
                "unknown": self.ledger.unknown(), "differences": wrong, "lookups": lookups.len(),
                "hits": hits, "misses": misses, "pushes": pushes,
                "lookup_p50_us": p(lookups, 50.0), "lookup_p99_us": p(lookups, 99.0),
                "order_p50_us": p(orders, 50.0), "order_p99_us": p(orders, 99.0),
            });
            return value.to_string();
        }
        let rate = match hits + misses {
            0 => "no cache".to_owned(),
            all => format!("{:.1} % from the cache", hits as f64 * 100.0 / all as f64),
        };
        let differences =
            wrong.map_or_else(|| "not compared".to_owned(), |wrong| format!("{wrong} differences"));
        format!(
            "{}: {} orders, {} refused, {} failed; {differences}\n\
             look-ups: {}, {rate}, p50 {} us, p99 {} us; orders: p50 {} us, p99 {} us",
            self.account,
            self.ledger.orders(),
            self.refused,
            self.failed,
            lookups.len(),
            p(lookups, 50.0),
            p(lookups, 99.0),
            p(orders, 50.0),
            p(orders, 99.0),
        )
    }
}
