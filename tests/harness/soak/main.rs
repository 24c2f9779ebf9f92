//! Long runs and measurements. Each has a wrapper in `scripts/soak/`.
//!
//! `QUORATE_TEST_QUICK=1` shortens a run to seconds. It then checks no speed and keeps no record.

mod client_speed;
mod endurance;
mod failover;
mod fill;
mod history;
mod idle;
mod jobs;
mod managed;
mod overload;
mod power_cuts;
mod recovery;
mod repair;
mod report;
mod tables;
mod waiters;

use std::num::NonZeroU32;
use std::process::ExitCode;

use clap::Parser;
use quorate_harness::story;

/// Long runs and measurements. Exit codes: 0 passed, 1 failed, 2 wrong arguments
#[derive(Parser)]
enum Soak {
    /// Measures the adds per second of each client with 64 calls in flight; fails below 10,000
    ///
    /// The clients take turns on three servers. A turn is a new process that makes 5,000 adds to warm
    /// up, and then ADDS that count. The Rust client runs in `quorate bench --one-client` for 2 s.
    /// Needs python3 with httptools, and node after `npm ci && npm run build` in sdk/typescript.
    /// The servers listen on the ports after BASE_PORT, or else on free ones.
    ClientSpeed {
        #[arg(default_value = "5")]
        rounds: NonZeroU32,
        #[arg(default_value = "30000")]
        adds: NonZeroU32,
    },
    /// Measures the longest pause of a client when the primary of three secured nodes fails
    ///
    /// Kills its server, with little data and with a million keys in turns, and freezes its whole machine.
    Failover {
        #[arg(default_value = "11")]
        rounds: NonZeroU32,
    },
    /// Fills three nodes with 256 MiB of memory and 1 GiB of disk until they refuse. Needs root and loop devices
    ///
    /// With each kind of data, they must then survive `kill -9` of all, take a backup, refill a wiped node,
    /// and delete everything.
    Fill {
        #[arg(default_values = ["small-keys", "large-values", "jobs"])]
        data: Vec<fill::Data>,
    },
    /// Tests and measures archives, epochs, exports and imports
    History {
        #[command(subcommand)]
        part: history::Part,
    },
    /// Measures the CPU time and the memory of three idle secured nodes, beside the `etcd` in the PATH, if any
    Idle {
        #[arg(default_value = "60")]
        seconds: NonZeroU32,
    },
    /// Tests that short stalls cause no membership change; records in target/soak/jitter.md
    ///
    /// Pauses servers, detectors and the manager for 50 to 700 ms, two at a time, while clients add.
    Jitter {
        #[arg(default_value = "30")]
        minutes: NonZeroU32,
    },
    /// Measures jobs per second, and how long the job of a killed worker waits for another one
    ///
    /// Fails if a job waits more than 1 s longer than the lease of 2 s.
    Jobs {
        #[arg(default_value = "20")]
        rounds: NonZeroU32,
    },
    /// Measures three servers with a large table, beside Redis. Needs redis-server and redis-benchmark
    LargeTables {
        #[command(subcommand)]
        table: tables::Table,
    },
    /// Measures the batches that are answered at three times the capacity, and the adds while keys expire
    ///
    /// Fails below 80 % and 60 % of the usual rate.
    Overload {
        #[arg(default_value = "40")]
        seconds: NonZeroU32,
        #[arg(default_value = "1000000")]
        keys: NonZeroU32,
    },
    /// Tests that power cuts lose no data; records in target/soak/power-cuts.md
    ///
    /// An interrupted run continues when it is started at the same commit. Needs root and loop devices.
    PowerCuts {
        #[arg(default_value = "300")]
        cuts: NonZeroU32,
    },
    /// Measures how three servers recover, by default in all three ways; records in target/soak/recovery.md
    Recovery {
        #[command(subcommand)]
        only: Option<recovery::Measurement>,
    },
    /// Measures how fast a cluster with default settings detects and repairs the failure of its primary
    Repair {
        #[arg(default_value = "20")]
        rounds: NonZeroU32,
        /// [default: both]
        failure: Option<repair::Failure>,
    },
    /// Tests that the manager replaces voters without losing data; records in target/soak/replacements.md
    ///
    /// Kills one of three voters while clients add, and restarts it when a fourth server has replaced it.
    /// Every third killed server also loses its data.
    Replacements {
        #[arg(default_value = "100")]
        times: NonZeroU32,
    },
    /// Tests that the waiters of one Rust client, each with a lease of 10 s, keep their leases in a failover with TLS
    Waiters {
        #[arg(default_value = "2000")]
        count: NonZeroU32,
        #[arg(default_value = "2")]
        rounds: NonZeroU32,
    },
}

fn main() -> ExitCode {
    match Soak::parse() {
        Soak::ClientSpeed { rounds, adds } => {
            story::run(client_speed::run(rounds.get(), adds.get(), story::number("BASE_PORT", 64_000)))
        }
        Soak::Failover { rounds } => story::run(failover::run(rounds.get())),
        Soak::Fill { .. } | Soak::PowerCuts { .. } if !rustix::process::geteuid().is_root() => {
            story::usage("this must run as root, because it mounts a file system")
        }
        Soak::Fill { data } => story::run(fill::run(&data)),
        Soak::History { part } => story::run(history::run(part)),
        Soak::Idle { seconds } => story::run(idle::run(seconds.get())),
        Soak::Jitter { minutes } => story::run(endurance::jitter(minutes.get())),
        Soak::Jobs { rounds } => story::run(jobs::run(rounds.get())),
        Soak::LargeTables { table } => story::run(tables::run(table)),
        Soak::Overload { seconds, keys } => story::run(overload::run(seconds.get(), keys.get())),
        Soak::PowerCuts { cuts } => story::run(power_cuts::run(cuts.get())),
        Soak::Recovery { only } => story::run(recovery::run(only.unwrap_or(recovery::Measurement::All))),
        Soak::Repair { rounds, failure } => story::run(repair::run(rounds.get(), failure)),
        Soak::Replacements { times } => story::run(endurance::replacements(times.get() as usize)),
        Soak::Waiters { count, rounds } => story::run(waiters::run(count.get(), rounds.get())),
    }
}
