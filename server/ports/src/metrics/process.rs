//! What the process uses of the machine. Reads `/proc`, and never waits for a disk.

use procfs::process::Process;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use rustix::process::{Resource, getrlimit};

/// Returns the metrics with the names that all client libraries of Prometheus use. Leaves out those that
/// the system does not report.
pub(super) fn metrics() -> Registry {
    let mut registry = Registry::with_prefix("process");
    let Ok(process) = Process::myself() else { return registry };
    let stat = process.stat().ok();
    let seconds = |ticks: u64| ticks as f64 / procfs::ticks_per_second() as f64;
    if let Some(stat) = &stat {
        let cpu = ConstCounter::new(seconds(stat.utime + stat.stime));
        registry.register("cpu_seconds", "CPU time of the process", cpu);
        if let Ok(boot) = procfs::boot_time_secs() {
            let time = ConstGauge::new(boot as f64 + seconds(stat.starttime));
            registry.register("start_time_seconds", "Time at which the process started", time);
        }
    }
    let resident = stat.map(|stat| stat.rss * procfs::page_size());
    let open = process.fd_count().ok().map(|files| files as u64);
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
