//! What the machines of a cluster use, for the checks against leaks.

use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use crate::family::read_proc;
use crate::{Cluster, Server};

pub const RESOURCES: [&str; 5] =
    ["MiB of memory", "MiB of log", "MiB of other files", "threads", "open files"];

/// An amount of each of the [`RESOURCES`].
pub type Usage = [u64; RESOURCES.len()];

/// The highest use of any machine. A primary needs more than a follower, so one machine's use also rises
/// without a leak.
pub fn highest(cluster: &Cluster) -> Usage {
    let machines = Vec::from_iter(cluster.names().iter().map(|name| of_node(cluster.server(name))));
    std::array::from_fn(|n| machines.iter().map(|used| used[n]).max().unwrap_or(0))
}

/// Includes the node's descendants.
fn of_node(node: &Server) -> Usage {
    let (pids, log) = (node.family.pids(), disk_use(&node.data.join("log")));
    let sum = |field| pids.iter().filter_map(|pid| status_field(*pid, field)).sum::<u64>();
    let files = pids.iter().flat_map(|pid| fs::read_dir(format!("/proc/{pid}/fd"))).flatten().count();
    let other = disk_use(&node.data).saturating_sub(log);
    [sum("RssAnon:") >> 10, log >> 20, other >> 20, sum("Threads:"), files as u64]
}

fn status_field(pid: u32, field: &str) -> Option<u64> {
    read_proc(pid, "status").split_once(field)?.1.split_whitespace().next()?.parse().ok()
}

/// The allocated bytes. Files may vanish meanwhile.
pub fn disk_use(path: &Path) -> u64 {
    let below = fs::read_dir(path).into_iter().flatten().flatten().map(|entry| disk_use(&entry.path()));
    path.metadata().map_or(0, |it| it.blocks() * 512) + below.sum::<u64>()
}
