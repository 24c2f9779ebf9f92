//! `quorate bench`: a load generator, with a closed loop or a fixed rate.
//!
//! It often runs on the same machine as the servers, so it must need little CPU time. It uses a
//! single thread. Each client has its own connection, or with `--connections` shares one, and sends
//! a request by changing a few bytes in a buffer. Each add is an HTTP request with a session and a
//! sequence; only `--batch` combines them. A failed request is repeated with the same sequence, and
//! its latency counts from the first attempt.

mod answer;
mod clean;
mod find;
mod http1;
mod http2;
mod load;
mod locker;
mod network;
mod one_client;
mod pace;
mod request;
#[cfg(test)]
mod tests;
mod waiters;
mod watches;
mod wire;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::{Args, ValueEnum};
use indicatif::{ProgressBar, ProgressStyle};
use load::{Plan, Shared, Worker};
use pace::Pace;
use quorate_client::internals::check_servers;
use quorate_client::{Client, WINDOW};
use quorate_machine::TTL_BOUNDS;
use quorate_services::register::MAX_TEXT_BYTES;
use serde::Serialize;
use tokio::time::Instant;

use crate::cli::connection::common::ReadName;
use crate::cli::connection::connect::{CONNECTION, TargetFlags, runtime};
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::{self, Config};
use quorate_agent::process::signals;

const EXAMPLE: &str = "\
Examples:
  quorate bench --clients 64 --secs 10
  quorate bench --clients 256 --secs 10 --rate 5000
  quorate bench --clients 1 --secs 10 --batch 1000
  quorate bench --clients 900 --secs 10 --one-client
  quorate bench --clients 256 --secs 10 --connections 4
  quorate bench --clients 64 --secs 10 --watches 10000
  quorate bench --clients 64 --secs 10 --op get --read lease --json
  quorate bench --clients 64 --secs 10 --op set --size 65536
  quorate bench --clients 16 --secs 10 --op lock --keys 1
  quorate bench --clients 64 --secs 10 --clean
  quorate bench --secs 0 --clean

The benchmark changes the cluster's data: --op add and --op transaction change the counters
bench-000 to bench-999, or with --keys 10, bench-0 to bench-9. --op set writes registers, from
bench-text-000 on. --clean removes exactly these keys, even if an earlier run created them. With
--op lock, each client uses one lock; clients share locks if there are fewer --keys than
--clients.
Latency is measured per request, or for locks from the acquire until the release completes.
With --rate, latency counts from the time at which a request was due, also for requests that have no
reply at the end. A batch is one request. If the result is below that rate, the cluster is
overloaded, or the rate needs more --clients.";
/// Maximum time until there is a primary and all sessions are open.
const PATIENCE: Duration = Duration::from_secs(15);
/// The default of `--size`.
const SIZE: u32 = 4_096;
/// A heading in the help.
const LOAD: &str = "Load";
/// If the clients take longer to connect, the benchmark prints the reason.
const REMARK_AFTER: Duration = Duration::from_secs(1);
const NOTHING_YET: &str = "interrupted before anything was measured";
/// Interval between updates of the progress bar.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct BenchArgs {
    #[command(flatten)]
    target: TargetFlags,
    /// Contact only --servers, not the addresses they advertise; for use behind a proxy
    #[arg(long, help_heading = CONNECTION)]
    no_discover: bool,
    /// Number of clients, 1 to 10000, each with one request in flight
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = config::whole(1_u32..=10_000), help_heading = LOAD)]
    clients: u32,
    /// Duration of the measurement in seconds, up to 86400; 0 with --clean only cleans
    #[arg(long, value_name = "S", default_value_t = 10.0, value_parser = seconds, help_heading = LOAD)]
    secs: f64,
    /// Seconds to run before the measurement, 0 to 86400
    #[arg(long, value_name = "S", default_value_t = 1.0, value_parser = seconds, help_heading = LOAD)]
    warmup: f64,
    /// Requests or locks per second of all clients together, 1 to 10000000 [default: each client
    /// sends as soon as it has a reply]
    #[arg(long, value_name = "N", value_parser = config::whole(1_u32..=10_000_000), help_heading = LOAD)]
    rate: Option<u32>,
    /// Number of adds in each request, 1 to 1000; only with --op add
    #[arg(long, value_name = "B", default_value_t = 1, value_parser = batch, help_heading = LOAD)]
    batch: u32,
    /// Send all requests concurrently through one shared Rust client; only with --op add or get
    #[arg(long, conflicts_with = "batch", help_heading = LOAD)]
    one_client: bool,
    /// Number of HTTP/2 connections per server that carry all requests, 1 to 1000 [default: one
    /// HTTP/1.1 connection per client]
    #[arg(long, value_name = "N", value_parser = config::whole(1_u32..=1_000), conflicts_with = "one_client", help_heading = LOAD)]
    connections: Option<u32>,
    /// Operation to measure
    #[arg(long, value_name = "OP", default_value = "add", help_heading = LOAD)]
    op: Op,
    /// Consistency of reads; only with --op get [default: linearizable]
    #[arg(long, value_name = "LEVEL", help_heading = LOAD)]
    read: Option<ReadName>,
    /// Size of each value in bytes, 0 to 262144; only with --op set [default: 4096]
    #[arg(long, value_name = "BYTES", value_parser = config::whole(0..=MAX_TEXT_BYTES as u32), help_heading = LOAD)]
    size: Option<u32>,
    /// Number of counters, registers or locks over which to spread the load, 1 to 10000000
    #[arg(long, value_name = "N", default_value_t = 1_000, value_parser = config::whole(1_u32..=10_000_000), help_heading = LOAD)]
    keys: u32,
    /// Number of extra clients, 0 to 50000, that watch idle counters
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = config::whole(0_u32..=50_000), help_heading = LOAD)]
    watches: u32,
    /// Number of extra clients, 0 to 50000, that wait for a lock that is never released
    #[arg(long, value_name = "N", default_value_t = 0, value_parser = config::whole(0_u32..=50_000), help_heading = LOAD)]
    waiters: u32,
    /// Give each waiter its own lease to renew, as if it were a separate program
    #[arg(long, requires = "waiters", help_heading = LOAD)]
    own_leases: bool,
    /// Remove the benchmark's counters or registers and chat accounts afterwards, even after Ctrl-C
    #[arg(long)]
    clean: bool,
    /// Print the result as one JSON object
    #[arg(long)]
    json: bool,
}

/// The operation to measure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub(crate) enum Op {
    /// Add 1 to a counter
    Add,
    /// Read a counter
    Get,
    /// Set a register to random letters and digits
    Set,
    /// Sell a stock to the exchange
    Order,
    /// Send a chat message
    Say,
    /// Acquire a lock, and release it
    Lock,
    /// Check a counter, and move 1 from it to another one
    Transaction,
}

impl Op {
    fn name(self) -> &'static str {
        self.into()
    }
}

/// The clients, ready to send.
enum Load {
    Workers(Vec<Worker>),
    OneClient(Client),
}

/// The output of `--json`.
#[derive(Debug, Serialize)]
struct BenchResult {
    op: &'static str,
    clients: u32,
    batch: u32,
    secs: f64,
    ops: u64,
    ops_per_sec: f64,
    p50_us: u64,
    p99_us: u64,
    p999_us: u64,
    errors: u64,
}

fn seconds(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(seconds) if (0.0..=86_400.0).contains(&seconds) => Ok(seconds),
        _ => Err(format!("`{text}` is not a number of seconds from 0 to 86400, such as 0.5 or 10")),
    }
}

fn batch(text: &str) -> Result<u32, String> {
    config::whole(1..=WINDOW as u32)(text)
        .map_err(|error| format!("{error}: a session keeps 1,024 replies, and each add in a batch needs one"))
}

pub(crate) fn run(arguments: BenchArgs, config: &Config) -> Result<Exit, CliError> {
    if arguments.op != Op::Add && arguments.batch > 1 {
        let text = format!("--batch requires --op add; it has no effect on --op {}", arguments.op.name());
        return Err(CliError::usage(text));
    }
    if !matches!(arguments.op, Op::Add | Op::Get) && arguments.one_client {
        let text = format!("--one-client requires --op add or --op get, not --op {}", arguments.op.name());
        return Err(CliError::usage(text));
    }
    if arguments.op != Op::Get && arguments.read.is_some() {
        let text = format!("--read requires --op get; it has no effect on --op {}", arguments.op.name());
        return Err(CliError::usage(text));
    }
    if arguments.op != Op::Set && arguments.size.is_some() {
        let text = format!("--size requires --op set; it has no effect on --op {}", arguments.op.name());
        return Err(CliError::usage(text));
    }
    if arguments.op == Op::Order && arguments.clean {
        return Err(CliError::usage("--clean cannot undo --op order: the exchange keeps all orders"));
    }
    if arguments.secs <= 0.0 && !arguments.clean {
        return Err(CliError::usage("--secs must be more than 0, except with --clean"));
    }
    let target = arguments.target.clone().resolve(config)?;
    target.wait_for_names();
    runtime()?.block_on(async { Ok::<_, CliError>(check_servers(&target.builder().build()?).await?) })?;
    let discovers = config.pick("discover", arguments.no_discover.then_some(false), config::truth)?;
    let shared = Arc::new(Shared::new(target, discovers.unwrap_or(true), arguments.connections)?);
    runtime()?.block_on(async {
        let shown = match arguments.secs > 0.0 {
            true => show(&arguments, &shared, measure(&arguments, &shared, PATIENCE).await),
            false => shared.reach().await.map_err(CliError::failed),
        };
        if arguments.clean && shared.is_reached() {
            let service = if arguments.op == Op::Set { "register" } else { "counter" };
            let cleaned = tokio::select! {
                cleaned = clean::run(&shared, service, arguments.keys, PATIENCE) => cleaned,
                () = signals::ended() => Err("interrupted".to_owned()),
            };
            if let Err(cause) = cleaned {
                if let Err(error) = shown {
                    Output::error(&error.message);
                }
                let op = if arguments.op == Op::Set { " --op set" } else { "" };
                return Err(CliError::failed(format!(
                    "cannot clean up: {cause}. To remove the {service}s later: `quorate bench --secs 0 --clean \
                     --keys {}{op}`",
                    arguments.keys
                )));
            }
        }
        shown.map(|()| Exit::Done)
    })
}

/// Prints the result of [`measure`].
fn show(arguments: &BenchArgs, shared: &Shared, measured: Result<f64, String>) -> Result<(), CliError> {
    if let Some(cause) = shared.replaced() {
        let text = "There is no result. To measure the new cluster, run the benchmark again";
        return Err(CliError::failed(format!(
            "the cluster was replaced during the measurement: {cause}. {text}"
        )));
    }
    let first_error = shared.first_error();
    let report = match measured {
        Ok(secs) => report(arguments, shared, secs),
        Err(cause) => return Err(CliError::failed(cause)),
    };
    if arguments.json {
        Output::line(&serde_json::to_string(&report).map_err(CliError::failed)?)?;
    } else {
        Output::line(&summary(&report))?;
    }
    if report.secs < arguments.secs {
        Output::note(&format!("interrupted after {} s of {}", report.secs, arguments.secs));
    }
    if let Some(error) = first_error {
        Output::note(&format!("first of {}: {error}", counted(report.errors, "error")));
    }
    if report.ops == 0 {
        return Err(CliError::failed(
            "no request succeeded during the measurement; see `quorate cluster status`",
        ));
    }
    Ok(())
}

/// Runs the load until the end of the measurement or until Ctrl-C. Returns the measured time in
/// seconds.
async fn measure(arguments: &BenchArgs, shared: &Arc<Shared>, patience: Duration) -> Result<f64, String> {
    let plan = Plan {
        op: arguments.op,
        read: arguments.read.unwrap_or(ReadName::Linearizable),
        batch: arguments.batch,
        size: arguments.size.unwrap_or(SIZE),
        keys: arguments.keys,
        // Sessions live longer than the run, so they need no keep-alive. In a very long run,
        // requests keep them alive.
        session_ttl: (Duration::from_secs_f64(arguments.warmup + arguments.secs) + Duration::from_secs(60))
            .min(Duration::from_millis(TTL_BOUNDS.1)),
        patience,
    };
    let mut ended = pin!(signals::ended());
    let prepared = async {
        shared.reach().await?;
        let watches = watches::open(shared, arguments.watches).await?;
        let waiters = waiters::queue(shared, arguments.waiters, arguments.own_leases, patience).await?;
        let load = if arguments.one_client {
            Load::OneClient(one_client::prepare(shared, &plan).await?)
        } else {
            Load::Workers(prepare(shared, &plan, arguments.clients).await?)
        };
        Ok::<_, String>((load, watches, waiters))
    };
    // The watches and the waiters stay until the end of this function.
    let (load, _watches, _waiters) = tokio::select! {
        prepared = prepared => prepared?,
        () = &mut ended => return Err(NOTHING_YET.to_owned()),
    };
    let start = Instant::now() + Duration::from_secs_f64(arguments.warmup);
    let end = start + Duration::from_secs_f64(arguments.secs);
    let mut running = tokio::task::JoinSet::new();
    let paces = Pace::of_each(arguments.clients, arguments.rate);
    match load {
        Load::Workers(workers) => workers.into_iter().zip(paces).for_each(|(worker, pace)| {
            running.spawn(worker.run(pace, start, end));
        }),
        Load::OneClient(client) => paces.for_each(|pace| {
            running.spawn(one_client::run(
                client.clone(),
                Arc::clone(shared),
                plan.clone(),
                pace,
                start,
                end,
            ));
        }),
    }
    let finish = async {
        if !arguments.json {
            show_progress(shared, start, end).await;
        }
        while running.join_next().await.is_some() {}
    };
    tokio::select! {
        () = finish => return Ok(arguments.secs),
        () = &mut ended => {}
    }
    let now = Instant::now();
    if now <= start {
        return Err(NOTHING_YET.to_owned());
    }
    // Does not wait for requests in flight. The sessions expire.
    running.abort_all();
    let secs = now.min(end).duration_since(start).as_secs_f64();
    Ok(((secs * 1_000.0).round() / 1_000.0).clamp(0.001, arguments.secs))
}

/// Connects all clients. Prints the reason on stderr if this takes longer than [`REMARK_AFTER`].
async fn prepare(shared: &Arc<Shared>, plan: &Plan, clients: u32) -> Result<Vec<Worker>, String> {
    let mut preparing = tokio::task::JoinSet::new();
    for index in 0..clients {
        preparing.spawn(Worker::prepare(Arc::clone(shared), plan.clone(), index));
    }
    let mut workers = Vec::with_capacity(clients as usize);
    let remark = tokio::time::sleep(REMARK_AFTER);
    tokio::pin!(remark);
    let mut remarked = false;
    loop {
        tokio::select! {
            worker = preparing.join_next() => match worker {
                Some(worker) => workers.push(worker.map_err(|error| error.to_string())??),
                None => return Ok(workers),
            },
            () = &mut remark, if !remarked => {
                remarked = true;
                let cause = shared.waiting_for().unwrap_or_else(|| "the servers are slow".to_owned());
                Output::note(&format!("waiting up to {} s to begin: {cause}", plan.patience.as_secs()));
            }
        }
    }
}

/// Shows a progress bar on stderr if that is a terminal.
async fn show_progress(shared: &Shared, start: Instant, end: Instant) {
    let bar = ProgressBar::new((end - start).as_millis() as u64);
    if let Ok(style) = ProgressStyle::with_template("{bar:40.green} {msg}") {
        bar.set_style(style);
    }
    while Instant::now() < end {
        let done = Instant::now().saturating_duration_since(start);
        bar.set_position(done.as_millis() as u64);
        if done.is_zero() {
            bar.set_message("warming up");
        } else {
            let ops = shared.ops.load(Ordering::Relaxed) as f64;
            bar.set_message(format!("{} ops/s", grouped((ops / done.as_secs_f64()) as u64)));
        }
        tokio::time::sleep_until(end.min(Instant::now() + PROGRESS_INTERVAL)).await;
    }
    bar.finish_and_clear();
}

fn report(arguments: &BenchArgs, shared: &Shared, secs: f64) -> BenchResult {
    let latencies = shared.latencies();
    let ops = shared.ops.load(Ordering::Relaxed);
    BenchResult {
        op: arguments.op.name(),
        clients: arguments.clients,
        batch: arguments.batch,
        secs,
        ops,
        ops_per_sec: (ops as f64 / secs * 10.0).round() / 10.0,
        p50_us: latencies.value_at_quantile(0.5),
        p99_us: latencies.value_at_quantile(0.99),
        p999_us: latencies.value_at_quantile(0.999),
        errors: shared.errors.load(Ordering::Relaxed),
    }
}

fn summary(report: &BenchResult) -> String {
    let ms = |us: u64| format!("{:.2} ms", us as f64 / 1_000.0);
    let batch = if report.batch > 1 { format!(", {} per request", report.batch) } else { String::new() };
    format!(
        "{}, {}{batch}, {} s\n  {} ops, {} ops/s\n  latency p50 {}, p99 {}, p99.9 {}\n  {}",
        report.op,
        counted(report.clients.into(), "client"),
        report.secs,
        grouped(report.ops),
        grouped(report.ops_per_sec as u64),
        ms(report.p50_us),
        ms(report.p99_us),
        ms(report.p999_us),
        counted(report.errors, "error")
    )
}

/// Formats a number and a noun: `1 client`, `2 clients`.
fn counted(number: u64, what: &str) -> String {
    format!("{} {what}{}", grouped(number), if number == 1 { "" } else { "s" })
}

/// Formats 1234567 as `1,234,567`.
fn grouped(number: u64) -> String {
    let digits = number.to_string();
    let mut text = String::with_capacity(digits.len() + digits.len() / 3);
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            text.push(',');
        }
        text.push(digit);
    }
    text
}
