//! The `quorate` binary.

use std::process::ExitCode;

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Under load, jemalloc halved the 99th percentile of latency compared with mimalloc.
#[cfg(feature = "jemalloc")]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The commit of the checkout. Only this binary depends on it, so a commit recompiles no library.
#[cfg(reflog)]
const COMMIT: Option<[u8; 40]> = {
    // Each line of the reflog begins with the commit before a change, and the commit after it.
    let reflog = include_bytes!(env!("REFLOG")).trim_ascii_end();
    let mut at = reflog.len();
    while at > 0 && reflog[at - 1] != b'\n' {
        at -= 1;
    }
    while at < reflog.len() && reflog[at] != b' ' {
        at += 1;
    }
    reflog.split_at(at).1.trim_ascii_start().first_chunk().copied()
};

fn main() -> ExitCode {
    #[expect(unsafe_code, reason = "std cannot change the environment without it")]
    // SAFETY: no other thread has been started yet.
    unsafe {
        quorate::search_path::hide()
    };
    raise_open_files_limit();
    #[cfg(reflog)]
    if let Some(commit) = COMMIT {
        let services = quorate::server::Services { registry: quorate::services::registry(), hooks: None };
        return quorate_program::cli::run(
            std::env::args_os().collect(),
            services,
            &String::from_utf8_lossy(&commit),
        );
    }
    quorate::cli::run(std::env::args_os())
}

/// Raises the limit of open files as far as the system allows.
fn raise_open_files_limit() {
    let most = getrlimit(Resource::Nofile).maximum;
    // If this fails, a server accepts fewer connections.
    let _ = setrlimit(Resource::Nofile, Rlimit { current: most, maximum: most });
}
