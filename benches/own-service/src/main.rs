//! The program `quorate` with the service `tickets`, as a user would build it. Its additional command `load`
//! calls that service through one Rust client.

mod load;

use std::process::ExitCode;

use clap::Parser as _;
use tickets::Tickets;

/// The allocator of `quorate`, so that it makes no difference.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> Result<ExitCode, Box<dyn std::error::Error>> {
    if std::env::args_os().nth(1).is_none_or(|command| command != "load") {
        return Ok(quorate::cli::run_with(std::env::args_os(), quorate::services::registry().with(Tickets)));
    }
    let load = load::Load::parse_from(std::env::args_os().skip(1));
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    println!("{}", runtime.block_on(load.measure())?);
    Ok(ExitCode::SUCCESS)
}
