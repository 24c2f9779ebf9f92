//! The loads keep the data at one size, so a machine must not need more and more of anything.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::{fmt, fs};

use quorate_harness::family::read_proc;
use quorate_harness::{Cluster, Server};

/// A resource has grown if it exceeds its allowance after this many rounds in a row.
const ROUNDS: usize = 3;
/// The allowances. The log and the caches fill up, and a passive primary gets all connections.
const RESOURCES: [(&str, u64); 5] = [
    ("MiB of memory", 128),
    ("MiB of log", 352),
    ("MiB of other files", 64),
    ("threads", 16),
    ("open files", 128),
];

/// What the hard drill allows in addition. Its caches and unflushed rows take up to 200 MiB. A flush and a
/// snapshot copy its data, and the fault `growth` doubles the keys.
const FOR_BALLAST: [u64; RESOURCES.len()] = [200, 0, 320, 0, 0];

/// For each resource, the highest use of any machine after each round. A primary needs more than a
/// follower, so one machine's use also rises without a leak.
#[derive(Default)]
pub(super) struct Growth([Vec<u64>; RESOURCES.len()]);

impl Growth {
    pub(super) fn measure(&mut self, cluster: &Cluster, is_hard: bool) -> Result<(), String> {
        let machines = Vec::from_iter(cluster.names().iter().map(|name| usage(cluster.server(name))));
        for (n, series) in self.0.iter_mut().enumerate() {
            series.extend(machines.iter().map(|used| used[n]).max());
        }
        for (n, (resource, allowance)) in RESOURCES.into_iter().enumerate() {
            if has_grown(&self.0[n], allowance + if is_hard { FOR_BALLAST[n] } else { 0 }) {
                return Err(format!("{resource} after each round: {:?}", self.0[n]));
            }
        }
        Ok(())
    }
}

impl fmt::Display for Growth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ends = self.0.iter().zip(RESOURCES).filter_map(|(series, (resource, _))| {
            Some(format!("{} to {} {resource}", series.first()?, series.last()?))
        });
        write!(f, "from the first round to the last: {}", Vec::from_iter(ends).join(", "))
    }
}

/// What the node and its descendants use of the [`RESOURCES`].
fn usage(node: &Server) -> [u64; RESOURCES.len()] {
    let (pids, log) = (node.family.pids(), disk_use(&node.data.join("log")));
    let sum = |field| pids.iter().filter_map(|pid| status_field(*pid, field)).sum::<u64>();
    let files = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten().count();
    let other = disk_use(&node.data).saturating_sub(log);
    [sum("RssAnon:") >> 10, log >> 20, other >> 20, sum("Threads:"), files as u64]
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
