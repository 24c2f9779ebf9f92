//! The `quorate` binary.

use std::process::ExitCode;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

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
    raise_open_files_limit();
    quorate::cli::run(std::env::args_os())
}

/// Raises the limit of open files as far as the system allows.
fn raise_open_files_limit() {
    let most = getrlimit(Resource::Nofile).maximum;
    // If this fails, a server accepts fewer connections.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most });
}
