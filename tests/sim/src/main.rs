//! A deterministic simulator that searches for bugs in Quorate.
//!
//! It runs the product's own clients, servers, detectors and managers on one thread. Only the
//! network, the disks, the clocks and randomness are replaced. A seed draws a cluster, a load and
//! faults, and always gives the same run. `README.md` has a map of the modules.

mod agent;
mod appends;
mod buggy;
mod checkers;
mod clients;
mod cluster;
mod config;
mod faults;
mod founding;
mod history;
mod http;
mod journal;
mod ledger;
mod liveness;
mod run;
mod search;
mod second_cluster;
mod server;
mod sometimes;
#[cfg(test)]
mod tests;
mod weather;
mod worklog;
mod world;

/// The allocator of the program `quorate`. A run is slower with that of glibc.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> std::process::ExitCode {
    search::main()
}
