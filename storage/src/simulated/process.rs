//! The system calls of a process on a simulated disk.

use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use rand::RngExt as _;
use rustix::fs::OFlags;
use rustix::io::Errno;

use super::device::{Device, Fault, Shared, User, dead};
use super::tree::{Inode, Kind};
use crate::fs::{File, FileId, FileSystem, Metadata, Names, Open, Part};
use crate::log;

/// Before one of this many writes, the kernel writes the file back by itself.
const WRITE_BACK: u32 = 64;

/// The file system as one process sees it.
#[derive(Debug, Clone)]
pub(super) struct Process {
    pub(super) disk: Arc<Shared>,
    pub(super) user: User,
}

impl Process {
    fn device(&self) -> io::Result<MutexGuard<'_, Device>> {
        Some(self.disk.lock()).filter(|device| device.is_alive(self.user)).ok_or_else(dead)
    }

    /// The device, for an operation that changes `path`. Faults strike here.
    fn changing(&self, path: &Path) -> io::Result<MutexGuard<'_, Device>> {
        let is_of_log = path.iter().any(|name| name == log::DIR || name == log::MARK_FILE);
        let mut device = self.device()?;
        let fault = device.due_fault(self.user);
        if let Some(crash @ (Fault::Kill | Fault::PowerCut)) = fault {
            drop(device);
            self.disk.crash(crash);
            return Err(dead());
        }
        device.admit_change(self.user, if is_of_log { Part::Log } else { Part::Tables }, fault)?;
        Ok(device)
    }

    fn find(&self, path: &Path) -> io::Result<Arc<Inode>> {
        self.device()?.tree.find(path)
    }

    /// What has the name `path`. Does not follow a symbolic link.
    fn entry(&self, path: &Path) -> io::Result<Arc<Inode>> {
        self.device()?.tree.name(path)?.inode()
    }

    fn list(&self, dir: &Path, wanted: fn(&Inode) -> bool) -> io::Result<Names> {
        let entries = self.find(dir)?.directory()?.cached.clone();
        Ok(Box::new(entries.into_iter().filter(move |(_, inode)| wanted(inode)).map(|(name, _)| Ok(name))))
    }

    fn create(&self, path: &Path, kind: Kind) -> io::Result<Arc<Inode>> {
        let inode = self.device()?.tree.allocate(kind);
        self.link(&inode, path).map(|()| inode)
    }

    fn link(&self, inode: &Arc<Inode>, path: &Path) -> io::Result<()> {
        if self.entry(path).is_ok() {
            return Err(Errno::EXIST.into());
        }
        self.set_names([(path, Some(Arc::clone(inode)))])
    }

    /// Changes what has each of the names, in one step.
    fn set_names<const N: usize>(&self, names: [(&Path, Option<Arc<Inode>>); N]) -> io::Result<()> {
        let tree = &mut self.changing(names[0].0)?.tree;
        let change = names.into_iter().map(|(path, inode)| Ok((tree.name(path)?, inode)));
        let change = change.collect::<io::Result<_>>()?;
        tree.change(change);
        Ok(())
    }
}

impl FileSystem for Process {
    fn is_simulated(&self) -> bool {
        true
    }

    fn wait(&self, part: Part) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            let time = self.disk.lock().health[part as usize].sync_time;
            if time.is_zero() {
                tokio::task::yield_now().await;
            } else {
                tokio::time::sleep(time).await;
            }
            self.disk
                .until(|device| !device.health[part as usize].is_hung || !device.is_alive(self.user))
                .await;
        })
    }

    fn open(&self, path: &Path, Open { flags, .. }: Open) -> io::Result<Box<dyn File>> {
        let inode = match self.find(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound && flags.contains(OFlags::CREATE) => {
                self.create(path, Kind::File(Mutex::default()))?
            }
            found => found?,
        };
        let process = self.clone();
        let path = path.to_owned();
        let file = OpenFile { process, path, inode, flags, position: 0, has_lock: AtomicBool::new(false) };
        if flags.contains(OFlags::TRUNC) && file.size()? > 0 {
            file.set_len(0)?;
        }
        Ok(Box::new(file))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let inode = self.find(path)?;
        self.device()?.admit_read(self.user)?;
        Ok(inode.file()?.read_all())
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let inode = self.find(path)?;
        let len = inode.file().map_or(0, |contents| contents.length());
        Ok(Metadata {
            id: FileId { device: 0, inode: inode.number },
            len,
            allocated: len,
            is_dir: inode.is_dir(),
            // The disk has no clock. Files are ordered by their creation.
            modified: SystemTime::UNIX_EPOCH + Duration::from_secs(inode.number),
        })
    }

    fn names(&self, dir: &Path) -> io::Result<Names> {
        self.list(dir, |_| true)
    }

    fn file_names(&self, dir: &Path) -> io::Result<Names> {
        self.list(dir, |inode| matches!(inode.kind, Kind::File(_)))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        self.create(dir, Kind::Directory(Mutex::default())).map(drop)
    }

    fn create_dirs(&self, dir: &Path, _: u32) -> io::Result<()> {
        if self.exists(dir)? {
            return self.find(dir)?.directory().map(drop);
        }
        dir.parent().map_or(Ok(()), |parent| self.create_dir_all(parent))?;
        self.create_dir(dir)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        if self.entry(path)?.is_dir() {
            return Err(Errno::ISDIR.into());
        }
        self.set_names([(path, None)])
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        if self.entry(dir)?.is_dir() {
            self.names(dir)?.try_for_each(|name| self.remove_dir_all(&dir.join(name?)))?;
        }
        self.set_names([(dir, None)])
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let inode = self.entry(from)?;
        if self.entry(to).is_ok_and(|old| old.directory().is_ok_and(|old| !old.cached.is_empty())) {
            return Err(Errno::NOTEMPTY.into());
        }
        self.device()?.server.intact.release(&inode);
        self.set_names([(from, None), (to, Some(inode))])
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        self.set_names([(one, Some(self.entry(other)?)), (other, Some(self.entry(one)?))])
    }

    fn hard_link(&self, file: &Path, link: &Path) -> io::Result<()> {
        self.link(&self.entry(file)?, link)
    }

    fn symlink(&self, target: &Path, link: &Path) -> io::Result<()> {
        self.create(link, Kind::Link(target.to_owned())).map(drop)
    }

    fn read_link(&self, link: &Path) -> io::Result<PathBuf> {
        match &self.entry(link)?.kind {
            Kind::Link(target) => Ok(target.clone()),
            _ => Err(Errno::INVAL.into()),
        }
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        self.find(path).map(|_| Path::new("/").join(path))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.find(dir)?;
        Ok(self.device()?.free_bytes())
    }

    fn check_access(&self, dir: &Path) -> io::Result<()> {
        self.find(dir).map(drop)
    }

    /// The disk has no permissions.
    fn make_private(&self, dir: &Path) -> io::Result<()> {
        self.find(dir).map(drop)
    }
}

#[derive(Debug)]
struct OpenFile {
    process: Process,
    /// The name under which it was opened.
    path: PathBuf,
    inode: Arc<Inode>,
    flags: OFlags,
    position: u64,
    has_lock: AtomicBool,
}

impl OpenFile {
    fn read_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<usize> {
        self.process.device()?.admit_read(self.process.user)?;
        Ok(self.inode.file()?.read(bytes, offset))
    }

    /// The device, for an operation that changes the bytes `changed`, and needs a file of `length`
    /// bytes.
    fn writing(&self, changed: Range<u64>, length: u64) -> io::Result<MutexGuard<'_, Device>> {
        let before = self.size()?;
        let mut device = self.process.changing(&self.path)?;
        device.admit_growth(self.process.user, before, length)?;
        if self.process.user != User::Other {
            device.server.intact.check(&self.inode, &self.path, changed);
        }
        Ok(device)
    }
}

impl File for OpenFile {
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        if self.read_at(bytes, offset)? < bytes.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        Ok(())
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        let end = offset + bytes.len() as u64;
        if self.writing(offset..end, end)?.rng.random_ratio(1, WRITE_BACK) {
            self.inode.file()?.sync();
        }
        self.inode.file()?.write(bytes, offset);
        if !self.flags.contains(OFlags::DSYNC) {
            return Ok(());
        }
        if self.process.device()?.tears(bytes) {
            self.process.disk.crash(Fault::PowerCut);
        }
        // A second operation, so that other faults can strike in the middle of the write, too.
        self.sync_all()
    }

    fn size(&self) -> io::Result<u64> {
        let _alive = self.process.device()?;
        Ok(self.inode.file()?.length())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let _device = self.writing(length..self.size()?, length)?;
        self.inode.file()?.set_len(length);
        Ok(())
    }

    fn sync_all(&self) -> io::Result<()> {
        let mut device = self.process.changing(&self.path).inspect_err(|_| {
            // The kernel drops the pages that it could not write.
            if let (Ok(mut device), Ok(mut contents)) = (self.process.device(), self.inode.file()) {
                contents.tear(&mut device.rng);
            }
        })?;
        match self.inode.file() {
            Ok(mut contents) => contents.sync(),
            Err(_) => device.tree.sync_dir(&self.inode),
        }
        // A start syncs all files before it writes the mark anew, through a handle for writes.
        if self.path.ends_with(log::MARK_FILE) && self.flags.contains(OFlags::RDWR) {
            device.mark_may_be_old = false;
        }
        Ok(())
    }

    fn try_lock(&self) -> io::Result<()> {
        let locks = &mut self.process.device()?.locks;
        if locks.contains_key(&self.inode.number) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        locks.insert(self.inode.number, self.process.user);
        self.has_lock.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        if *self.has_lock.get_mut()
            && let Ok(mut device) = self.process.device()
        {
            device.locks.remove(&self.inode.number);
        }
    }
}

impl Read for OpenFile {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.read_at(bytes, self.position).inspect(|read| self.position += *read as u64)
    }
}

impl Write for OpenFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_all_at(bytes, self.position)?;
        self.position += bytes.len() as u64;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Seek for OpenFile {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        let (from, by) = match to {
            SeekFrom::Start(position) => (position, 0),
            SeekFrom::End(by) => (self.size()?, by),
            SeekFrom::Current(by) => (self.position, by),
        };
        self.position = from.checked_add_signed(by).ok_or(Errno::INVAL)?;
        Ok(self.position)
    }
}
