//! A simulated disk, for the simulator and for tests on simulated time.
//!
//! The real log, mark, identity and snapshot files run on it. Only the tables are simpler, because
//! sled needs real files. The disk starts no thread, and all that it does follows from its seed.
//!
//! | module | job |
//! |---|---|
//! | `contents` | the bytes of a file, and what a power cut leaves of them |
//! | `tree` | the names of the files, and what a power cut leaves of them |
//! | `device` | the faults that operations meet |
//! | `process` | the system calls |
//! | `damage` | damage to data that was synced |
//! | `intact` | checks that recovery never writes over an intact record |
//!
//! After a kill, a power cut, an error or a full disk, a server must start again, and have all that
//! it acknowledged. After [`SimDisk::damage`], it may refuse to start instead, and must then rejoin.

mod contents;
mod damage;
mod device;
mod intact;
mod process;
mod tree;

#[cfg(test)]
mod tests;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

pub use self::device::Fault;
use self::device::{Device, Server, Shared, User};
use self::intact::IntactRecords;
use self::process::Process;
use self::tree::Tree;
use crate::fs::FileSystem;
pub use crate::fs::Part;
use crate::medium::Medium;

/// The disk of one machine. Clones share it.
///
/// ```
/// use std::path::Path;
///
/// use quorate_storage::files::write_atomically;
/// use quorate_storage::simulated::SimDisk;
///
/// let (disk, file) = (SimDisk::new(7), Path::new("/file"));
/// write_atomically(&*disk.boot().fs, file, b"durable")?;
/// disk.power_cut();
/// assert_eq!(disk.boot().fs.read(file)?, b"durable");
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Debug, Clone)]
pub struct SimDisk(Arc<Shared>);

/// All files of a [`SimDisk`] at one moment.
#[derive(Debug)]
pub struct DiskCopy(Tree);

impl SimDisk {
    /// An empty disk without faults, whose syncs take no time.
    pub fn new(seed: u64) -> Self {
        Self(Arc::new(Shared::new(seed)))
    }

    /// The disk for one run of the server. Kills the run before it.
    pub fn boot(&self) -> Medium {
        let number = self.0.change(|device| {
            device.kill();
            let number = device.server.number + 1;
            let intact = IntactRecords::find(&device.tree);
            device.server = Server { number, intact, ..Server::default() };
            number
        });
        Medium::new(Arc::new(Process { disk: Arc::clone(&self.0), user: User::Server(number) }))
    }

    /// The files, for a test or for another program. These calls meet no faults.
    pub fn fs(&self) -> Arc<dyn FileSystem> {
        Arc::new(Process { disk: Arc::clone(&self.0), user: User::Other })
    }

    /// Kills the server: its locks are free, and all its calls fail. The page cache survives. Call
    /// this before the server's tasks are dropped, because their destructors would write.
    pub fn kill(&self) {
        self.0.change(Device::kill);
    }

    /// Kills the server, and loses any part of the writes and names that were not synced.
    pub fn power_cut(&self) {
        self.0.change(Device::power_cut);
    }

    /// Kills the server, and removes all files.
    pub fn wipe(&self) {
        self.0.change(|device| {
            device.kill();
            device.tree = Tree::default();
        });
    }

    /// Copies all files as they are now, including the writes that are not synced.
    pub fn copy(&self) -> DiskCopy {
        DiskCopy(self.0.lock().tree.copy())
    }

    /// Kills the server, and replaces all files with those of `copy`.
    pub fn restore(&self, copy: DiskCopy) {
        self.0.change(|device| {
            device.kill();
            (device.tree, device.mark_may_be_old) = (copy.0, true);
        });
    }

    /// Kills the server, and damages one file of the log, the mark, the tables or the snapshots in its
    /// directory `dir`. Describes the damage; `None` if it found nothing to damage.
    pub fn damage(&self, dir: &Path) -> Option<String> {
        self.0.change(|device| {
            device.kill();
            damage::strike(device, dir)
        })
    }

    /// Lets `fault` strike after the server's next `after` writes, syncs and changes of names, even if
    /// it restarts in between. Replaces a fault that has not struck yet.
    pub fn inject(&self, after: u32, fault: Fault) {
        self.0.lock().injected = Some((after, fault));
    }

    /// Calls `report` whenever an injected kill or power cut has struck. It should end the server's
    /// tasks; until then, all their calls fail.
    pub fn on_crash(&self, report: impl Fn(Fault) + Send + Sync + 'static) {
        self.0.lock().on_crash = Arc::new(report);
    }

    /// Sets how long each later sync of `part` takes, in tokio's time.
    pub fn set_sync_time(&self, part: Part, time: Duration) {
        self.0.lock().health[part as usize].sync_time = time;
    }

    /// While `part` is hung, its syncs wait.
    pub fn set_hung(&self, part: Part, is_hung: bool) {
        self.0.change(|device| device.health[part as usize].is_hung = is_hung);
    }

    /// While `part` is failing, all its writes, syncs and changes of names fail with `EIO`.
    pub fn set_failing(&self, part: Part, is_failing: bool) {
        self.0.lock().health[part as usize].is_failing = is_failing;
    }

    /// Fills the disk, except for `free` bytes. `None` frees plenty of space.
    pub fn set_free(&self, free: Option<u64>) {
        self.0.change(|device| device.capacity = free.map(|free| device.used_bytes() + free));
    }

    /// Ends all faults. The times of syncs stay.
    pub fn heal(&self) {
        self.0.change(|device| {
            (device.capacity, device.injected, device.fails_next_read) = (None, None, false);
            for health in &mut device.health {
                (health.is_hung, health.is_failing) = (false, false);
            }
        });
    }

    /// Whether this run of the server got `EIO` or `ENOSPC`. It may then stop.
    pub fn has_failed(&self) -> bool {
        self.0.lock().server.has_failed
    }

    /// Whether the last run of the server was killed, for example by an injected fault.
    pub fn has_crashed(&self) -> bool {
        self.0.lock().server.is_dead
    }
}
