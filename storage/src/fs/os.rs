//! The file system of the operating system.

use std::fs::{self, DirBuilder, DirEntry, Permissions};
use std::io;
use std::num::NonZeroU64;
use std::os::unix::fs::{
    DirBuilderExt as _, FileExt, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _,
};
use std::path::{Path, PathBuf};

use futures_util::future::BoxFuture;
use rustix::fs::{Access, Advice, CWD, FallocateFlags, OFlags, RenameFlags};

use super::{File, FileId, FileSystem, Metadata, Names, Open, Part};

/// The real file system.
#[derive(Debug, Clone, Copy)]
pub struct Os;

impl FileSystem for Os {
    fn is_simulated(&self) -> bool {
        false
    }

    fn wait(&self, _: Part) -> BoxFuture<'_, ()> {
        Box::pin(async {})
    }

    fn open(&self, path: &Path, Open { flags, mode }: Open) -> io::Result<Box<dyn File>> {
        let file = fs::File::options()
            .read(!flags.contains(OFlags::WRONLY))
            .write(flags.intersects(OFlags::WRONLY | OFlags::RDWR))
            .mode(mode)
            .custom_flags(flags.bits() as i32)
            .open(path)?;
        Ok(Box::new(file))
    }

    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        fs::read(path)
    }

    fn metadata(&self, path: &Path) -> io::Result<Metadata> {
        let found = path.metadata()?;
        let id = FileId { device: found.dev(), inode: found.ino() };
        let allocated = found.blocks() * 512;
        Ok(Metadata { id, len: found.len(), allocated, is_dir: found.is_dir(), modified: found.modified()? })
    }

    fn names(&self, dir: &Path) -> io::Result<Names> {
        Ok(Box::new(fs::read_dir(dir)?.map(|entry| Ok(entry?.file_name()))))
    }

    fn file_names(&self, dir: &Path) -> io::Result<Names> {
        let of_file = |entry: DirEntry| Ok(entry.file_type()?.is_file().then(|| entry.file_name()));
        Ok(Box::new(fs::read_dir(dir)?.filter_map(move |entry| entry.and_then(of_file).transpose())))
    }

    fn create_dir(&self, dir: &Path) -> io::Result<()> {
        fs::create_dir(dir)
    }

    fn create_dirs(&self, dir: &Path, mode: u32) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(mode).create(dir)
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir)
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()> {
        Ok(rustix::fs::renameat_with(CWD, one, CWD, other, RenameFlags::EXCHANGE)?)
    }

    fn hard_link(&self, file: &Path, link: &Path) -> io::Result<()> {
        fs::hard_link(file, link)
    }

    fn symlink(&self, target: &Path, link: &Path) -> io::Result<()> {
        std::os::unix::fs::symlink(target, link)
    }

    fn read_link(&self, link: &Path) -> io::Result<PathBuf> {
        fs::read_link(link)
    }

    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf> {
        fs::canonicalize(path)
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        free_bytes(dir)
    }

    fn check_access(&self, dir: &Path) -> io::Result<()> {
        Ok(rustix::fs::access(dir, Access::READ_OK | Access::WRITE_OK | Access::EXEC_OK)?)
    }

    /// What belongs to another user keeps its mode, because only its owner may change that: a volume
    /// that root shares with the server's group, and `lost+found`.
    fn make_private(&self, dir: &Path) -> io::Result<()> {
        restrict(dir, &dir.metadata()?)?;
        for entry in fs::read_dir(dir)? {
            let entry = entry?;
            let kind = entry.file_type()?;
            if kind.is_dir() && entry.file_name() != "lost+found" {
                self.make_private(&entry.path())?;
            } else if kind.is_file() {
                restrict(&entry.path(), &entry.metadata()?)?;
            }
        }
        Ok(())
    }
}

fn restrict(path: &Path, metadata: &fs::Metadata) -> io::Result<()> {
    const OTHERS: u32 = 0o077;
    let user = rustix::process::geteuid();
    if metadata.mode() & OTHERS == 0 || !(user.is_root() || user.as_raw() == metadata.uid()) {
        return Ok(());
    }
    fs::set_permissions(path, Permissions::from_mode(metadata.mode() & !OTHERS))
}

/// The free space on the real file system of `dir` that this process can use, in bytes.
///
/// # Errors
/// I/O errors.
pub fn free_bytes(dir: &Path) -> io::Result<u64> {
    let stat = rustix::fs::statvfs(dir)?;
    // Some FUSE and network file systems report zeros.
    let is_known = stat.f_blocks > 0 && stat.f_frsize > 0;
    Ok(if is_known { stat.f_bavail.saturating_mul(stat.f_frsize) } else { super::UNKNOWN_SPACE })
}

impl File for fs::File {
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()> {
        FileExt::read_exact_at(self, bytes, offset)
    }

    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        FileExt::write_all_at(self, bytes, offset)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        fs::File::set_len(self, length)
    }

    fn allocate(&self, offset: u64, length: u64) -> io::Result<()> {
        Ok(rustix::fs::fallocate(self, FallocateFlags::empty(), offset, length)?)
    }

    fn evict(&self, offset: u64, length: u64) {
        // It is only advice. Without it, the reads still succeed.
        let _ = rustix::fs::fadvise(self, offset, NonZeroU64::new(length), Advice::DontNeed);
    }

    fn punch_hole(&self, offset: u64, length: u64) -> io::Result<()> {
        Ok(rustix::fs::fallocate(
            self,
            FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
            offset,
            length,
        )?)
    }

    fn sync_all(&self) -> io::Result<()> {
        fs::File::sync_all(self)
    }

    fn try_lock(&self) -> io::Result<()> {
        Ok(fs::File::try_lock(self)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_system_that_reports_zeros_is_not_full() {
        assert_eq!(free_bytes(Path::new("/proc")).unwrap(), crate::fs::UNKNOWN_SPACE);
    }
}
