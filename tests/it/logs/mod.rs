//! stdout and stderr that are closed, full or stuck. No process may behave or exit differently
//! because of that.

mod detectors;
mod json;
mod losses;
mod programs;
mod servers;

use quorate_harness::Cluster;

/// Returns the number of log lines that a process has lost, from its metrics.
async fn lost(cluster: &Cluster, url: &str) -> Result<u64, String> {
    let metrics = cluster.http.ok(&format!("{url}/metrics")).await?;
    lost_in(&metrics)
}

fn lost_in(metrics: &str) -> Result<u64, String> {
    let value = metrics.lines().find_map(|line| line.strip_prefix("quorate_log_lines_lost_total "));
    value.and_then(|value| value.parse().ok()).ok_or_else(|| metrics.to_owned())
}
