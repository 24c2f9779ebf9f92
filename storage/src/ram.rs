//! How much memory this process uses, and how much it may use.
//!
//! sled keeps each page that it has written in memory, so a server's memory grows with its data.
//! All replicas have the same data, and would reach their limit at the same time.

use std::path::Path;
use std::sync::OnceLock;

/// The share of the limit from which an operator should act, in percent. The rest is needed for a
/// snapshot install, which holds the old and the new tables at once.
pub const WARN_PERCENT: u64 = 50;

/// From this limit on, caches and buffers have their full size.
const AMPLE_BYTES: u64 = 2 << 30;
/// They shrink no further than for this limit.
const LEAST_BYTES: u64 = 128 << 20;

/// The smallest value of `--memory`.
pub const MIN_LIMIT: u64 = 32 << 20;

/// The value of `--memory`.
static GIVEN_LIMIT: OnceLock<u64> = OnceLock::new();

/// The memory that a server plans with. By default, it is unknown.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Memory {
    limit: Option<u64>,
    /// Whether it is that of this process, and not a simulated one.
    is_real: bool,
}

impl Memory {
    /// A limit of this many bytes.
    pub fn of(bytes: u64) -> Self {
        Self { limit: Some(bytes), is_real: false }
    }

    /// The limit of this process.
    pub fn of_process() -> Self {
        Self { limit: limit_below(Path::new("/")), is_real: true }
    }

    /// The limit in bytes, if it is known.
    pub fn limit(self) -> Option<u64> {
        self.limit
    }

    /// Measures [`Ram::used`], if this is the memory of the process.
    pub fn used(self) -> Option<u64> {
        self.is_real.then(|| kib(Path::new("/proc/self/status"), "RssAnon:"))?
    }

    /// The size for a cache or a buffer that has `full` bytes on a large machine.
    pub fn scale(self, full: usize) -> usize {
        let limit = self.limit.map_or(AMPLE_BYTES, |limit| limit.clamp(LEAST_BYTES, AMPLE_BYTES));
        (full as u64 * limit / AMPLE_BYTES) as usize
    }
}

/// The memory of this process, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ram {
    /// Resident memory that the kernel cannot drop (`RssAnon`).
    pub used: u64,
    /// `--memory`, or else the memory of the machine, or the limit of the process's cgroup if that is lower.
    pub limit: u64,
}

impl Ram {
    /// Reads `/proc` and `/sys`, and never waits for a disk. `None` if `/proc` is not mounted.
    pub fn read() -> Option<Self> {
        Self::read_below(Path::new("/"))
    }

    /// Replaces the limit that this process would find. Only the first call counts.
    pub fn set_limit(bytes: u64) {
        GIVEN_LIMIT.get_or_init(|| bytes);
    }

    fn read_below(root: &Path) -> Option<Self> {
        Some(Self { used: kib(&root.join("proc/self/status"), "RssAnon:")?, limit: limit_below(root)? })
    }
}

/// Returns [`Ram::limit`].
fn limit_below(root: &Path) -> Option<u64> {
    if let Some(given) = GIVEN_LIMIT.get() {
        return Some(*given);
    }
    let text = |path: &Path| std::fs::read_to_string(root.join(path)).unwrap_or_default();
    let mut limit = kib(&root.join("proc/meminfo"), "MemTotal:")?;
    for line in text(Path::new("proc/self/cgroup")).lines() {
        let (mount, files, group) = match line.splitn(3, ':').collect::<Vec<_>>()[..] {
            // Above `memory.high`, the kernel throttles the process until it hardly runs.
            [_, "", group] => ("sys/fs/cgroup", &["memory.max", "memory.high"][..], group),
            [_, "memory", group] => ("sys/fs/cgroup/memory", &["memory.limit_in_bytes"][..], group),
            _ => continue,
        };
        // The limits of the parent groups apply, too. A group without a limit has the text `max`.
        for group in Path::new(group.trim_start_matches('/')).ancestors() {
            let read = |file: &str| text(&Path::new(mount).join(group).join(file));
            let own = files.iter().filter_map(|file| read(file).trim().parse().ok());
            // In a container, a cgroup v1 shows only this of the groups outside.
            let inherited = number_in(&read("memory.stat"), "hierarchical_memory_limit ");
            limit = own.chain(inherited).fold(limit, u64::min);
        }
    }
    Some(limit)
}

/// Reads a field of a file in `/proc` that counts KiB, and returns bytes.
fn kib(file: &Path, field: &str) -> Option<u64> {
    number_in(&std::fs::read_to_string(file).ok()?, field).map(|kib| kib << 10)
}

fn number_in(text: &str, field: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(field)?.split_whitespace().next()?.parse().ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lowest_limit_of_the_machine_and_the_cgroups_applies() {
        let root = tempfile::tempdir().unwrap();
        let write = |path: &str, text: &str| {
            let path = root.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
            Ram::read_below(root.path()).map(|ram| (ram.used, ram.limit))
        };
        assert_eq!(write("proc/self/status", "VmRSS:\t9 kB\nRssAnon:\t   2 kB\n"), None);
        assert_eq!(write("proc/meminfo", "MemTotal:   64 kB\n"), Some((2048, 65536)));
        write("proc/self/cgroup", "4:memory:/old\n0::/slice/unit\n");
        assert_eq!(write("sys/fs/cgroup/slice/unit/memory.max", "max\n"), Some((2048, 65536)));
        assert_eq!(write("sys/fs/cgroup/slice/memory.max", "9000\n"), Some((2048, 9000)));
        assert_eq!(write("sys/fs/cgroup/slice/unit/memory.high", "8500\n"), Some((2048, 8500)));
        assert_eq!(write("sys/fs/cgroup/memory/memory.limit_in_bytes", "8000\n"), Some((2048, 8000)));
        let stat = "cache 9\nhierarchical_memory_limit 7000\nhierarchical_memsw_limit 1\n";
        assert_eq!(write("sys/fs/cgroup/memory/memory.stat", stat), Some((2048, 7000)));
        assert!(Ram::read().is_some_and(|ram| 0 < ram.used && ram.used < ram.limit));
    }
}
