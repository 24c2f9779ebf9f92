//! The program `quorate` with the service `tickets`, as a user would build it. Its additional command `load`
//! calls that service through one Rust client, and `features SERVERS` times that client's other calls.

mod features;
mod load;

use std::ffi::OsStr;
use std::process::ExitCode;

use clap::Parser as _;
use tickets::Tickets;

/// The allocator of `quorate`, so that it makes no difference.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build();
    match std::env::args_os().nth(1).as_deref().and_then(OsStr::to_str) {
        Some("load") => {
            let load = load::Load::parse_from(std::env::args_os().skip(1));
            println!("{}", runtime()?.block_on(load.measure())?);
        }
        Some("features") => {
            let servers = std::env::args().nth(2).ok_or("usage: own-service features SERVERS")?;
            runtime()?.block_on(features::serve(&servers))?;
        }
        _ => {
            return Ok(quorate::cli::run_with(
                std::env::args_os(),
                quorate::services::registry().with(Tickets),
            ));
        }
    }
    Ok(ExitCode::SUCCESS)
}
