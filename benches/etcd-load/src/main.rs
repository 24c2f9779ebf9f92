//! A closed-loop load generator for etcd, used by `scripts/compare.sh` next to `quorate bench`.
//!
//! Each client waits for a reply before it sends the next request. Keys are chosen at random, all
//! with the same probability. The result covers only operations that end within the measured time,
//! without connecting, writing the initial keys and the warm-up. The program prints the object of
//! `quorate bench --json` plus `cpu_secs`, the user and system time of this process in the measured
//! time.

mod actor;
mod load;
mod recipe;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Parser, ValueEnum};
use serde::Serialize;

use crate::load::{Load, Outcome};

/// The allocator of `quorate`, so that it makes no difference.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The operation that each client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Op {
    /// Overwrite a key with eight bytes
    Put,
    /// Read a key linearizably
    Get,
    /// Acquire a lock of etcd's lock service, and release it. Clients share a lock if there are
    /// fewer keys than clients
    Lock,
    /// The same with a lock that the client makes of keys and watches
    Recipe,
    /// Check a key, and overwrite it and another one
    Transaction,
}

/// The endpoints that the clients connect to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Target {
    /// All endpoints in turn
    All,
    /// Only the leader, which saves etcd the forwarding from a follower
    Leader,
}

/// Put closed-loop load on etcd and print one JSON object
#[derive(Debug, Parser)]
#[command(
    version,
    after_help = "Example: etcd-load --endpoints http://127.0.0.1:12379 --clients 64 --secs 5 --op put"
)]
struct Args {
    /// Client URLs of the members, separated by commas
    #[arg(long, value_delimiter = ',', required = true, value_name = "URL,…")]
    endpoints: Vec<String>,
    /// Endpoints to connect to
    #[arg(long, value_enum, default_value = "leader")]
    target: Target,
    /// Number of clients, each with one request in flight
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    clients: u32,
    /// Number of connections that the clients share; 0: one for each client
    #[arg(long, default_value_t = 0)]
    conns: u32,
    /// Number of threads that run the clients
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=64))]
    threads: u32,
    /// Measured time in seconds
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    secs: u64,
    /// Warm-up time in seconds
    #[arg(long, default_value_t = 1)]
    warmup: u64,
    /// Operation that each client repeats
    #[arg(long, value_enum, default_value = "put")]
    op: Op,
    /// Number of keys or locks
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    /// Use TLS, with the files ca.pem, cert.pem and key.pem in this directory
    #[arg(long, value_name = "DIR")]
    tls: Option<PathBuf>,
}

/// The object on stdout: that of `quorate bench --json`, plus `cpu_secs`.
#[derive(Debug, Serialize)]
struct Report {
    op: Op,
    clients: u32,
    batch: u32,
    secs: f64,
    ops: u64,
    ops_per_sec: f64,
    p50_us: u64,
    p99_us: u64,
    p999_us: u64,
    errors: u64,
    cpu_secs: f64,
}

impl Report {
    fn new(args: &Args, outcome: &Outcome) -> Self {
        let ops = outcome.latencies.len();
        let quantile = |q| outcome.latencies.value_at_quantile(q);
        Self {
            op: args.op,
            clients: args.clients,
            batch: 1,
            secs: args.secs as f64,
            ops,
            ops_per_sec: ops as f64 / args.secs as f64,
            p50_us: quantile(0.5),
            p99_us: quantile(0.99),
            p999_us: quantile(0.999),
            errors: outcome.errors,
            cpu_secs: outcome.cpu.as_secs_f64(),
        }
    }
}

fn run(args: &Args) -> Result<Report, String> {
    let options = args.tls.as_deref().map(load::tls_options).transpose()?;
    let load = Load {
        endpoints: load::choose(&args.endpoints, args.target, options.as_ref())?,
        options,
        clients: args.clients,
        conns: if args.conns == 0 { args.clients } else { args.conns.min(args.clients) },
        threads: args.threads.min(args.clients),
        warmup: Duration::from_secs(args.warmup),
        measured: Duration::from_secs(args.secs),
        op: args.op,
        keys: args.keys,
    };
    let outcome = load.run()?;
    if let Some(error) = &outcome.first_error {
        eprintln!("etcd-load: {} operations failed, the first with: {error}", outcome.errors);
    }
    Ok(Report::new(args, &outcome))
}

fn main() -> ExitCode {
    let report = run(&Args::parse())
        .and_then(|report| serde_json::to_string(&report).map_err(|error| error.to_string()));
    match report {
        Ok(json) => {
            println!("{json}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("etcd-load: {error}");
            ExitCode::FAILURE
        }
    }
}
