//! The `quorate` binary.

use std::process::ExitCode;

/// Under load, jemalloc halved the 99th percentile of latency compared with mimalloc.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

fn main() -> ExitCode {
    #[expect(unsafe_code, reason = "std cannot change the environment without it")]
    // SAFETY: no other thread has been started yet.
    unsafe {
        quorate::search_path::hide()
    };
    quorate::cli::run(std::env::args_os())
}
