//! The file system below a server: that of the operating system ([`Os`]), or a simulated one.
//!
//! Each method is one call of `std::fs`, and blocks as that does. The order of the calls, which
//! makes a crash harmless, is decided above this layer. So a simulation tests it.

mod os;

use std::ffi::OsString;
use std::fmt::Debug;
use std::io::{self, Read, Seek, Write};
use std::panic::RefUnwindSafe;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use futures_util::future::BoxFuture;
use rustix::fs::OFlags;

pub use self::os::{Os, free_bytes};

/// The free space of a file system that does not report it. Every write then just tries.
pub const UNKNOWN_SPACE: u64 = u64::MAX;

/// The names in a directory, in any order.
pub type Names = Box<dyn Iterator<Item = io::Result<OsString>>>;

/// Files and directories. All errors are those of the system call.
pub trait FileSystem: Debug + Send + Sync + RefUnwindSafe {
    /// Whether this is a simulation, which must start no thread and use no other file system.
    fn is_simulated(&self) -> bool;

    /// Waits as long as the next blocking work on `part` would take. A simulation has one thread,
    /// so its other methods take no time. A real file system does not wait here.
    fn wait(&self, part: Part) -> BoxFuture<'_, ()>;

    /// Opens a file, or a directory for a sync or a lock.
    fn open(&self, path: &Path, how: Open) -> io::Result<Box<dyn File>>;

    /// Reads a whole file.
    fn read(&self, path: &Path) -> io::Result<Vec<u8>>;

    /// Describes a file or directory. Follows symbolic links.
    fn metadata(&self, path: &Path) -> io::Result<Metadata>;

    /// The names of all entries of a directory.
    fn names(&self, dir: &Path) -> io::Result<Names>;

    /// The names of the regular files in a directory.
    fn file_names(&self, dir: &Path) -> io::Result<Names>;

    /// Creates a directory whose parent exists.
    fn create_dir(&self, dir: &Path) -> io::Result<()>;

    /// Creates a directory and its parents with the permissions `mode`, unless they exist.
    fn create_dirs(&self, dir: &Path, mode: u32) -> io::Result<()>;

    /// Removes a file or a symbolic link.
    fn remove_file(&self, path: &Path) -> io::Result<()>;

    /// Removes a directory with everything in it.
    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Gives a file or directory another name, in one step. Replaces a file of that name.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    /// Swaps the names of two files or directories, in one step.
    fn exchange(&self, one: &Path, other: &Path) -> io::Result<()>;

    /// Gives a file the second name `link`.
    fn hard_link(&self, file: &Path, link: &Path) -> io::Result<()>;

    /// Creates the symbolic link `link`.
    fn symlink(&self, target: &Path, link: &Path) -> io::Result<()>;

    /// The target of a symbolic link; `InvalidInput` if `link` is something else.
    fn read_link(&self, link: &Path) -> io::Result<PathBuf>;

    /// The absolute path of a file or directory, for people.
    fn canonicalize(&self, path: &Path) -> io::Result<PathBuf>;

    /// The space on the file system of `dir` that this process can still use, in bytes.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// Checks that this process may read, write and enter `dir`.
    fn check_access(&self, dir: &Path) -> io::Result<()>;

    /// Removes all permissions of other users from `dir` and everything in it.
    fn make_private(&self, dir: &Path) -> io::Result<()>;

    /// [`Self::create_dirs`] with the usual permissions.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.create_dirs(dir, 0o777)
    }

    /// Whether a file or directory exists.
    fn exists(&self, path: &Path) -> io::Result<bool> {
        match self.metadata(path) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(false),
            found => found.map(|_| true),
        }
    }

    /// Reads a small text file, as [`quorate_text::read`] does.
    fn read_text(&self, path: &Path) -> io::Result<String> {
        quorate_text::read_from(self.open(path, Open::READ)?, quorate_text::FILE_LIMIT)
    }
}

/// An open file or directory.
pub trait File: Read + Write + Seek + Debug + Send + Sync {
    /// Fills `bytes` from `offset` on; `UnexpectedEof` if the file is too short.
    fn read_exact_at(&self, bytes: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all `bytes` at `offset`.
    fn write_all_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// The length of the file, in bytes.
    fn size(&self) -> io::Result<u64>;

    /// Cuts the file, or extends it with zeros.
    fn set_len(&self, length: u64) -> io::Result<()>;

    /// Extends the file by `length` bytes that read as zeros, and reserves their disk space without writing them.
    /// Not all file systems can do that.
    fn allocate(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Frees the disk space of `length` bytes, which then read as zeros. Not all file systems can do that.
    fn punch_hole(&self, _offset: u64, _length: u64) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Asks the kernel to drop `length` bytes from its page cache.
    fn evict(&self, _offset: u64, _length: u64) {}

    /// Makes the contents of a file, or the names in a directory, durable.
    fn sync_all(&self) -> io::Result<()>;

    /// Locks the file until this handle is dropped; `WouldBlock` if another one has the lock.
    fn try_lock(&self) -> io::Result<()>;
}

/// How to open a file.
#[derive(Debug, Clone, Copy)]
pub struct Open {
    /// The flags of `open(2)`.
    pub flags: OFlags,
    /// The permissions of a new file.
    pub mode: u32,
}

impl Open {
    /// For reads.
    pub const READ: Self = Self { flags: OFlags::RDONLY, mode: 0o666 };
    /// For writes to a file that exists.
    pub const WRITE: Self = Self::READ.with(OFlags::WRONLY);
    /// For writes. Creates the file if it is missing.
    pub const CREATE: Self = Self::WRITE.with(OFlags::CREATE);
    /// For writes. Creates or empties the file.
    pub const REPLACE: Self = Self::CREATE.with(OFlags::TRUNC);

    /// Adds flags.
    pub const fn with(self, flags: OFlags) -> Self {
        Self { flags: self.flags.union(flags), ..self }
    }

    /// Only the user of this process can read a new file.
    pub const fn private(self) -> Self {
        Self { mode: 0o600, ..self }
    }
}

/// What a server needs to know about a file or directory.
#[derive(Debug, Clone, Copy)]
pub struct Metadata {
    /// The same under all its names.
    pub id: FileId,
    /// The length in bytes.
    pub len: u64,
    /// The bytes that it takes on the disk. A file with holes takes less than its length.
    pub allocated: u64,
    /// False for a file.
    pub is_dir: bool,
    /// The time of the last change.
    pub modified: SystemTime,
}

/// Identifies a file independently of its name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileId {
    /// The number of its file system.
    pub device: u64,
    /// Its number in that file system.
    pub inode: u64,
}

/// A part of a server's directory. The parts can be on different disks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Part {
    /// The log and its mark.
    Log,
    /// The tables, and all other files.
    Tables,
}
