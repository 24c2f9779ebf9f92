//! `quorate jobs limit`: sets or removes a rate limit of a queue.

use std::time::Duration;

use clap::Args;
use quorate_client::Jobs;
use quorate_machine::span;
use quorate_services::queues::{Limit, Rate, Rates};

use super::{done, refused};
use crate::cli::services::limit;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::config;

pub(super) const EXAMPLE: &str = "\
Examples:
  quorate jobs limit --queue hooks --rate 100/s
  quorate jobs limit --queue hooks --rate 10/m --per-key
  quorate jobs limit --queue hooks --off

Each attempt counts, and the starts are spread evenly. A queue can have both limits at once.";

#[derive(Debug, Args)]
pub(super) struct LimitArgs {
    /// Name of the queue [default: default]
    #[arg(long, value_parser = config::name)]
    queue: Option<String>,
    /// How many attempts may start, such as 100/m, 5/s or 1/10s
    #[arg(long, value_name = "N/TIME", value_parser = limit::rate, required_unless_present = "off")]
    rate: Option<limit::Rate>,
    /// Remove the limit
    #[arg(long, conflicts_with = "rate")]
    off: bool,
    /// Change the limit for the jobs of each key, instead of that for the whole queue
    #[arg(long)]
    per_key: bool,
}

/// `queue` is the default one.
pub(super) async fn run(
    jobs: &Jobs,
    queue: &str,
    arguments: LimitArgs,
    output: Output,
) -> Result<Exit, CliError> {
    let rate = arguments.rate.map(|rate| Rate::new(rate.tokens, rate.per));
    let mut limit = Limit::new(arguments.queue.as_deref().unwrap_or(queue), rate);
    limit.per_key = arguments.per_key;
    match jobs.limit(limit).await {
        Ok(reply) => done(&Printed::new(describe(reply.data), reply.body), output),
        Err(error) => refused(error, output),
    }
}

pub(super) fn describe(rates: Rates) -> String {
    let show = |rate: Rate| format!("{}/{}", rate.rate, span::show(Duration::from_millis(rate.per_ms)));
    match (rates.limit.map(show), rates.key_limit.map(show)) {
        (None, None) => "no limit".to_owned(),
        (Some(all), None) => all,
        (None, Some(each)) => format!("{each} per key"),
        (Some(all), Some(each)) => format!("{all}, {each} per key"),
    }
}
