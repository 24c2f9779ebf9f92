//! `quorate exchange compare`: checks a trader's log file against the cluster's log of orders.

use std::path::PathBuf;

use clap::Args;
use quorate_client::Client;
use serde_json::json;

use super::Caching;
use super::ledger::Ledger;
use super::log_file::{self, Trading};
use super::market::{Fault, Market};
use crate::cli::connection::connect::Connection;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::terminal::cell;
use quorate_services::exchange::Order;

#[derive(Debug, Args)]
pub(super) struct CompareArgs {
    /// Log file of `exchange trade`
    file: PathBuf,
    /// Read the cluster's log through this front end
    #[arg(long, value_name = "URL")]
    pub(super) front: Option<String>,
    /// Print only the summary
    #[arg(long)]
    quiet: bool,
}

pub(super) async fn run(
    client: &Client,
    arguments: &CompareArgs,
    connection: &Connection,
) -> Result<Exit, CliError> {
    let Trading { start, mut ledger, until } = log_file::read(&arguments.file)?;
    let market = Market::new(client, Caching::Off, arguments.front.as_deref(), connection.timeout)?;
    let numbers = start.since..until.unwrap_or(u64::MAX);
    let logged = market.orders(&start.account, numbers).await.map_err(impossible)?;
    let wrong = differences(&mut ledger, &logged, !arguments.quiet && !connection.json)?;
    let (orders, unknown) = (ledger.orders(), ledger.unknown());
    connection.output().reply(&Printed::local(
        format!("{}: {orders} orders; {wrong} differences", cell(&start.account)),
        &json!({ "account": start.account, "orders": orders, "unknown": unknown, "differences": wrong }),
    ))?;
    // A cluster that was restored from a backup has another id, so this alone is no difference.
    if let Some((then, now)) = start.cluster.zip(market.cluster_id()).filter(|(then, now)| then != now) {
        Output::note(&format!("quorate: warning: the trader used cluster {then}, but this is cluster {now}"));
    }
    if wrong == 0 {
        return Ok(Exit::Done);
    }
    Output::note(&format!("{wrong} orders differ from the cluster's log"));
    if until.is_none() {
        Output::note("the file has no end, so all later orders of the account count as differences");
    }
    Ok(Exit::Failed)
}

/// Returns the number of differences. With `verbose`, it prints a line for each order.
pub(super) fn differences(ledger: &mut Ledger, logged: &[Order], verbose: bool) -> Result<usize, CliError> {
    let verdicts = ledger.compare(logged);
    if verbose {
        for verdict in &verdicts {
            Output::line(&verdict.text)?;
        }
    }
    Ok(verdicts.iter().filter(|verdict| verdict.wrong).count())
}

/// The error if the cluster's log cannot be read.
pub(super) fn impossible(fault: Fault) -> CliError {
    let text = format!("cannot compare the orders with the cluster's log: {}", fault.error.message);
    CliError::new(Exit::Unknown, text)
}
