//! Faults of disks: a flipped bit, and a small ext4 file system in a file. That is mounted through a
//! loop device, which needs root.

use std::fs::File;
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use rustix::fs::{FallocateFlags, fallocate, statvfs, syncfs};
use rustix::ioctl::{Opcode, Setter, ioctl};
use tempfile::TempDir;

use crate::net::system;
use crate::{PATIENCE, POLL, temp_dir};

const BLOCK: u64 = 1 << 10;

/// Flips a bit of the byte at `offset`, in place. Bit 0 is the lowest.
pub fn flip_bit(path: &Path, offset: u64, bit: u8) {
    let file = File::options().read(true).write(true).open(path).expect("a file");
    let mut byte = [0];
    file.read_exact_at(&mut byte, offset).expect("a byte");
    file.write_all_at(&[byte[0] ^ (1 << bit)], offset).expect("a write");
}

/// Unmounted when dropped, which also frees the loop device.
#[derive(Debug)]
pub struct Disk {
    /// A file in `TMPDIR`. It has no name, so that it cannot be left behind.
    image: File,
    root: TempDir,
}

impl Disk {
    pub fn new(bytes: u64) -> Self {
        Self::try_new(bytes).expect("a small disk")
    }

    /// Creates an empty file system. The error says why this machine cannot do that.
    pub fn try_new(bytes: u64) -> Result<Self, String> {
        let image = tempfile::tempfile().and_then(|file| file.set_len(bytes).map(|()| file));
        let disk = Self { image: image.map_err(|error| error.to_string())?, root: temp_dir("disk-") };
        system(Command::new("mkfs.ext4").args(["-qF", "-m0", &disk.image()]))?;
        disk.mount().map(|()| disk)
    }

    fn image(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.image.as_raw_fd())
    }

    fn mount(&self) -> Result<(), String> {
        system(Command::new("mount").args(["-t", "ext4", "-o", "loop", &self.image()]).arg(self.path()))
    }

    pub fn path(&self) -> PathBuf {
        self.root.path().to_owned()
    }

    /// Opens the file that takes up space. No fault may reach the file system below the mount.
    fn filler(&self) -> File {
        let device = |path| self.path().join(path).metadata().expect("a directory").dev();
        assert_ne!(device("."), device(".."), "the disk is not mounted");
        File::options().create(true).append(true).open(self.path().join("filling")).expect("a file")
    }

    /// Fills the disk until `left` bytes are free, as another program's log would.
    pub fn fill(&self, left: u64) {
        self.empty();
        self.leave(left);
    }

    /// Takes space or gives it back, until `left` bytes are free.
    pub fn leave(&self, left: u64) {
        let filler = self.filler();
        let length = || filler.metadata().expect("a file").len();
        if let lack @ 65_536.. = left.saturating_sub(self.free()) {
            filler.set_len(length().saturating_sub(lack)).expect("a shorter file");
            filler.sync_all().expect("a commit");
        }
        let grow = |by| fallocate(&filler, FallocateFlags::empty(), length(), by);
        while self.free() > left && grow((self.free().saturating_sub(left) / 2).max(BLOCK)).is_ok() {}
    }

    pub fn empty(&self) {
        let filler = self.filler();
        filler.set_len(0).expect("an empty file");
        // Space becomes free with the next commit of the journal.
        syncfs(filler).expect("a commit");
    }

    pub fn free(&self) -> u64 {
        statvfs(self.path()).map(|disk| disk.f_bavail * disk.f_frsize).expect("the free space")
    }

    /// Drops the page cache and the uncommitted journal, as a power cut does, and mounts the disk
    /// again. Kill its writers first: a sync in flight could succeed although its data is lost.
    pub fn lose_unsynced(&self) {
        const FS_IOC_SHUTDOWN: Opcode = 0x8004_587D;
        const NO_LOG_FLUSH: u32 = 2;
        #[expect(unsafe_code, reason = "rustix does not know the argument type of this opcode, which is u32")]
        let shutdown = unsafe { ioctl(self.filler(), Setter::<FS_IOC_SHUTDOWN, u32>::new(NO_LOG_FLUSH)) };
        shutdown.expect("ext4 shuts down");
        let deadline = Instant::now() + PATIENCE;
        while let Err(busy) = system(Command::new("umount").arg(self.path())) {
            assert!(Instant::now() < deadline, "{busy}");
            std::thread::sleep(POLL);
        }
        self.mount().expect("ext4 recovers");
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // The mount may have failed.
        let _ = system(Command::new("umount").arg("--lazy").arg(self.path()));
    }
}
