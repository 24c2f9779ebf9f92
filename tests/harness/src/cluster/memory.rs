//! A memory limit without a cgroup. Needs root.

use std::process::Command;
use std::time::Duration;

use super::Cluster;
use crate::family::read_proc;
use crate::net::system;

const SAMPLE: Duration = Duration::from_millis(10);
/// A server that has no process is looked for again after this many samples.
const SAMPLES_PER_LOOK: usize = 25;

impl Cluster {
    /// Shows each server a machine with this much memory. Call it before [`Cluster::launch`].
    pub fn use_memory(&mut self, bytes: u64) {
        let file = self.dir().join("meminfo");
        std::fs::write(&file, format!("MemTotal: {} kB\n", bytes >> 10)).expect("a file");
        // Then this program has its own mounts. A copy of them would keep the other machines' disks busy.
        if self.net.is_some() {
            return system(Command::new("mount").arg("--bind").arg(file).arg("/proc/meminfo"))
                .expect("a mount");
        }
        let script = r#"mount --bind "$0" /proc/meminfo && exec "$@""#;
        let words = ["unshare", "--mount", "sh", "-c", script, &file.to_string_lossy()].map(str::to_owned);
        for name in self.names() {
            self.server_mut(&name).wrapper.extend(words.clone());
        }
    }

    /// Runs `work`, and returns the most memory that a server had meanwhile, in bytes.
    pub async fn peak_memory(&self, work: impl Future<Output = ()>) -> u64 {
        let mut peak = 0;
        tokio::select! {
            () = work => {}
            () = self.sample_memory(|bytes| peak = peak.max(bytes)) => {}
        }
        peak
    }

    /// Passes the memory of each server to `note`, again and again. Never returns.
    pub async fn sample_memory(&self, mut note: impl FnMut(u64)) {
        let mut servers = Vec::from_iter(self.names().iter().map(|name| (self.server(name), None)));
        loop {
            // A search reads all of /proc. For running servers, it would take a tenth of a small machine.
            for (server, pid) in servers.iter_mut().filter(|(_, pid)| pid.is_none()) {
                *pid = server.server_pid();
            }
            for _ in 0..SAMPLES_PER_LOOK {
                for (_, pid) in &mut servers {
                    match pid.and_then(resident) {
                        Some(bytes) => note(bytes),
                        None => *pid = None,
                    }
                }
                tokio::time::sleep(SAMPLE).await;
            }
        }
    }
}

/// The memory of a process that the kernel cannot drop.
fn resident(pid: u32) -> Option<u64> {
    let status = read_proc(pid, "status");
    let line = status.lines().find_map(|line| line.strip_prefix("RssAnon:"))?;
    Some(line.split_whitespace().next()?.parse::<u64>().ok()? << 10)
}
