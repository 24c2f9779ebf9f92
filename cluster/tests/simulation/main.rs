//! Runs a whole cluster with simulated time, network and disks. The same seed replays the same run.
//!
//! To run one seed and see its trace:
//!
//! ```text
//! QUORATE_SEED=7 cargo test -p quorate-cluster --test simulation same_seed -- --nocapture
//! ```

#![allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]

mod client;
mod late_replies;
mod run;
mod server;
#[path = "../cluster/support/tally.rs"]
#[allow(dead_code, reason = "the other tests use the rest of this module")]
mod tally;

use std::ffi::c_uint;
use std::process::Command;

/// The seed to run. The test sets it for its child processes.
const SEED: &str = "QUORATE_SEED";

/// The linker uses this function instead of libc's, so that each process gets the same random
/// bytes. tokio draws a seed from it, which decides the order in which waiting tasks wake up, and
/// the hash maps of std use it as well. (tokio accepts a seed from its caller only in builds with
/// `tokio_unstable`.)
///
/// # Safety
/// `buffer` must have room for `length` bytes.
#[expect(unsafe_code, reason = "a symbol that replaces libc's and writes into its caller's buffer")]
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, _flags: c_uint) -> isize {
    unsafe { buffer.write_bytes(0, length) };
    length.cast_signed()
}

/// Runs a seed in a new process and returns its trace. A new process is needed because tokio counts
/// its runtimes and derives their seeds from the count.
fn trace(seed: u64) -> String {
    let test = std::env::current_exe().unwrap();
    let run = Command::new(test)
        .args(["--nocapture", "--exact", "the_same_seed_gives_the_same_trace"])
        .env(SEED, seed.to_string())
        .output()
        .unwrap();
    let (output, errors) = (String::from_utf8_lossy(&run.stdout), String::from_utf8_lossy(&run.stderr));
    assert!(run.status.success(), "{SEED}={seed} fails:\n{output}{errors}");
    output.lines().filter(|line| line.starts_with(run::LINE)).map(|line| format!("{line}\n")).collect()
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    if let Ok(seed) = std::env::var(SEED) {
        return run::run(seed.parse().expect("a seed is a number"));
    }
    let [first, again, other] = [1, 1, 2].map(trace);
    assert!(first.lines().count() > 300, "{first}");
    let differs = first.lines().zip(again.lines()).find(|(first, again)| first != again);
    assert_eq!(differs, None, "the same seed gave two different runs");
    assert_eq!(first, again);
    assert_ne!(first, other);
}
