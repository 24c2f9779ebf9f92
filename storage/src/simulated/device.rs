//! The state of a simulated disk, and the gate that each operation of a process must pass.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use rustix::io::Errno;
use tokio::sync::Notify;

use super::contents::{BLOCK, SECTOR};
use super::intact::IntactRecords;
use super::tree::Tree;
use crate::fs::Part;

/// The free space of a disk that nobody has filled, in bytes.
const PLENTY: u64 = 1 << 40;

/// A fault that strikes just before an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Fault {
    /// The process dies.
    Kill,
    /// The process dies, and the page cache is lost.
    PowerCut,
    /// A power cut that waits for the middle of a write to the log that has several sectors of data.
    TornWrite,
    /// The operation fails with `EIO`.
    WriteError,
    /// The next read of a file fails with `EIO`.
    ReadError,
}

/// Who uses the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum User {
    /// One run of the server, by its number.
    Server(u64),
    /// A test, or another program. It meets no faults.
    Other,
}

/// How one [`Part`] of the disk behaves.
#[derive(Debug, Default)]
pub(super) struct Health {
    pub(super) sync_time: Duration,
    pub(super) is_hung: bool,
    pub(super) is_failing: bool,
}

/// A disk, shared by all its handles.
pub(super) struct Shared {
    device: Mutex<Device>,
    /// Notified when the server dies or a hang ends.
    changed: Notify,
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a simulated disk")
    }
}

impl Shared {
    pub(super) fn new(seed: u64) -> Self {
        let device = Device {
            tree: Tree::default(),
            rng: SmallRng::seed_from_u64(seed),
            server: Server::default(),
            locks: BTreeMap::new(),
            health: Default::default(),
            capacity: None,
            injected: None,
            on_crash: Arc::new(|_| ()),
            fails_next_read: false,
            mark_may_be_old: false,
        };
        Self { device: Mutex::new(device), changed: Notify::new() }
    }

    /// Ignores poisoning, so that files can be closed after a checker has panicked.
    pub(super) fn lock(&self) -> MutexGuard<'_, Device> {
        self.device.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the device, and wakes the tasks that wait for it.
    pub(super) fn change<R>(&self, change: impl FnOnce(&mut Device) -> R) -> R {
        let result = change(&mut self.lock());
        self.changed.notify_waiters();
        result
    }

    /// Lets an injected kill or power cut strike, and reports it.
    pub(super) fn crash(&self, fault: Fault) {
        self.change(if fault == Fault::PowerCut { Device::power_cut } else { Device::kill });
        let report = Arc::clone(&self.lock().on_crash);
        report(fault);
    }

    /// Waits until `holds` is true.
    pub(super) async fn until(&self, holds: impl Fn(&Device) -> bool) {
        loop {
            let changed = self.changed.notified();
            if holds(&self.lock()) {
                return;
            }
            changed.await;
        }
    }
}

/// The current or last run of the server.
#[derive(Debug, Default)]
pub(super) struct Server {
    pub(super) number: u64,
    pub(super) is_dead: bool,
    /// It got an error that a fault caused.
    pub(super) has_failed: bool,
    pub(super) intact: IntactRecords,
}

pub(super) struct Device {
    pub(super) tree: Tree,
    pub(super) rng: SmallRng,
    pub(super) server: Server,
    /// Who has locked each inode.
    pub(super) locks: BTreeMap<u64, User>,
    /// By [`Part`].
    pub(super) health: [Health; 2],
    /// The space for all files in bytes, if it is limited.
    pub(super) capacity: Option<u64>,
    /// The next fault, and the number of operations before it.
    pub(super) injected: Option<(u32, Fault)>,
    pub(super) on_crash: Arc<dyn Fn(Fault) + Send + Sync>,
    pub(super) fails_next_read: bool,
    /// The log mark may not cover all acknowledged writes, until a server syncs it.
    pub(super) mark_may_be_old: bool,
}

impl Device {
    pub(super) fn kill(&mut self) {
        self.server.is_dead = true;
        self.locks.retain(|_, user| *user == User::Other);
    }

    pub(super) fn power_cut(&mut self) {
        self.kill();
        self.tree.power_cut(&mut self.rng);
        self.mark_may_be_old = true;
    }

    pub(super) fn is_alive(&self, user: User) -> bool {
        user == User::Other || (user == User::Server(self.server.number) && !self.server.is_dead)
    }

    /// Admits a read of a file's contents.
    pub(super) fn admit_read(&mut self, user: User) -> io::Result<()> {
        if user != User::Other && std::mem::take(&mut self.fails_next_read) {
            return Err(self.fail(Errno::IO));
        }
        Ok(())
    }

    /// Counts an operation that changes the disk: a write, a sync or a change of names. Returns the
    /// injected fault if its turn has come.
    pub(super) fn due_fault(&mut self, user: User) -> Option<Fault> {
        if user == User::Other {
            return None;
        }
        let (after, _) = self.injected.as_mut()?;
        if *after > 0 {
            *after -= 1;
            return None;
        }
        self.injected.take_if(|(_, fault)| *fault != Fault::TornWrite).map(|(_, fault)| fault)
    }

    /// Whether an injected [`Fault::TornWrite`] strikes in the write of `bytes`.
    pub(super) fn tears(&mut self, bytes: &[u8]) -> bool {
        let is_long = || bytes.iter().skip(SECTOR).any(|byte| *byte != 0);
        self.injected.take_if(|injected| *injected == (0, Fault::TornWrite) && is_long()).is_some()
    }

    /// Admits an operation that changes `part` of the disk, and meets `fault`.
    pub(super) fn admit_change(&mut self, user: User, part: Part, fault: Option<Fault>) -> io::Result<()> {
        self.fails_next_read |= fault == Some(Fault::ReadError);
        let is_failing = user != User::Other && self.health[part as usize].is_failing;
        if is_failing || fault == Some(Fault::WriteError) {
            self.mark_may_be_old |= part == Part::Log;
            return Err(self.fail(Errno::IO));
        }
        Ok(())
    }

    /// Admits the growth of a file from the length `from` to `to`.
    pub(super) fn admit_growth(&mut self, user: User, from: u64, to: u64) -> io::Result<()> {
        if user != User::Other && space(to).saturating_sub(space(from)) > self.free_bytes() {
            return Err(self.fail(Errno::NOSPC));
        }
        Ok(())
    }

    fn fail(&mut self, error: Errno) -> io::Error {
        self.server.has_failed = true;
        error.into()
    }

    pub(super) fn free_bytes(&self) -> u64 {
        self.capacity.map_or(PLENTY, |capacity| capacity.saturating_sub(self.used_bytes()))
    }

    pub(super) fn used_bytes(&self) -> u64 {
        self.tree.files().iter().flat_map(|(_, inode)| inode.file()).map(|file| space(file.length())).sum()
    }
}

/// The error of all operations of a process that has died, until the simulation removes its tasks.
pub(super) fn dead() -> io::Error {
    Errno::IO.into()
}

/// The disk space of a file of this length.
fn space(length: u64) -> u64 {
    length.next_multiple_of(BLOCK as u64)
}
