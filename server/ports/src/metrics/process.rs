//! What the process uses of the machine. Reads `/proc`, and never waits for a disk.

use std::fs;

use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};

/// The unit of times in `/proc` (`USER_HZ`), which is part of Linux's ABI.
const TICKS_PER_SECOND: f64 = 100.0;

/// Returns the metrics with the names that all client libraries of Prometheus use. Leaves out those that
/// the system does not report.
pub(super) fn metrics() -> Registry {
    let mut registry = Registry::with_prefix("process");
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // Fields are numbered as in proc_pid_stat(5). The second is a name in parentheses, and may have spaces.
    let seconds = |field: usize| {
        let ticks: f64 = stat.rsplit_once(") ")?.1.split(' ').nth(field - 3)?.parse().ok()?;
        Some(ticks / TICKS_PER_SECOND)
    };
    if let (Some(user), Some(system)) = (seconds(14), seconds(15)) {
        registry.register("cpu_seconds", "CPU time of the process", ConstCounter::new(user + system));
    }
    if let (Some(boot), Some(started)) = (number("/proc/stat", "btime"), seconds(22)) {
        let time = ConstGauge::new(boot as f64 + started);
        registry.register("start_time_seconds", "Time at which the process started", time);
    }
    let resident = number("/proc/self/status", "VmRSS:").map(|kib| kib << 10);
    let open = fs::read_dir("/proc/self/fd").ok().map(|files| files.count() as u64);
    for (name, help, value) in [
        ("resident_memory_bytes", "Resident memory, including mapped files", resident),
        ("open_fds", "Open files and connections", open),
        ("max_fds", "Limit on open files and connections", getrlimit(Resource::Nofile).current),
    ] {
        if let Some(value) = value {
            registry.register(name, help, ConstGauge::new(value));
        }
    }
    registry
}

/// Returns the number that follows `key` at the start of a line of `file`.
fn number(file: &str, key: &str) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix(key)?.split_whitespace().next()?.parse().ok())
}
