//! The loads keep the data at one size, so a machine must not need more and more of anything.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fmt, fs};

use quorate_harness::Cluster;
use quorate_harness::family::read_proc;

/// A resource has grown if it exceeds its allowance after this many rounds in a row.
const ROUNDS: usize = 3;

/// The use after each round, by resource and machine.
#[derive(Default)]
pub(super) struct Growth(BTreeMap<&'static str, BTreeMap<String, Vec<u64>>>);

impl Growth {
    pub(super) fn measure(&mut self, cluster: &Cluster) -> Result<(), String> {
        let mut outcome = Ok(());
        for name in cluster.names() {
            let (pids, data) = (cluster.server(&name).family.pids(), &cluster.server(&name).data);
            let sum = |field| pids.iter().filter_map(|pid| status_field(*pid, field)).sum::<u64>();
            let files = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten();
            let log = disk_use(&data.join("log"));
            // The log and the caches fill up to the limits in the book.
            for (resource, used, allowance) in [
                ("MiB of memory", sum("RssAnon:") >> 10, 128),
                ("MiB of log", log >> 20, 352),
                ("MiB of other files", disk_use(data).saturating_sub(log) >> 20, 64),
                ("threads", sum("Threads:"), 16),
                ("open files", files.count() as u64, 64),
            ] {
                let series = self.0.entry(resource).or_default().entry(name.clone()).or_default();
                series.push(used);
                if has_grown(series, allowance) {
                    outcome = Err(format!("{resource} on {name} after each round: {series:?}"));
                }
            }
        }
        outcome
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ranges = self.0.iter().filter_map(|(resource, machines)| {
            let all = || machines.values().flatten();
            Some(format!("{} to {} {resource}", all().min()?, all().max()?))
        });
        write!(f, "use of a machine: {}", Vec::from_iter(ranges).join(", "))
    }
}

pub(super) fn has_grown(series: &[u64], allowance: u64) -> bool {
    series.iter().rev().take(ROUNDS).all(|used| *used > series[0] + allowance)
}

fn status_field(pid: u32, field: &str) -> Option<u64> {
    read_proc(pid, "status").split_once(field)?.1.split_whitespace().next()?.parse().ok()
}

/// The allocated bytes. Files may vanish meanwhile.
fn disk_use(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_use(&entry.path()));
    path.metadata().map_or(0, |it| it.blocks() * 512) + below.sum::<u64>()
}
