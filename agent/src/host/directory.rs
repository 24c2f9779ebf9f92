//! The data directory of a local fault detector's server. Finds the process that uses it, even if
//! the server hangs.

use std::ffi::OsString;
use std::fs::{self, Metadata};
use std::io;
use std::os::linux::fs::MetadataExt as _;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::path::{Path, PathBuf};

use procfs::LockType;
use procfs::process::all_processes;
use procfs::sys::kernel::random::boot_id;
use quorate_api::view::Origin;

use super::Launcher;
use super::process::OsProcess;

/// The file that a running server locks (`storage/src/log/segments/mod.rs`).
const LOCK: &str = "log/LOCK";
/// Maximum number of bytes of the directory's path in the name of the claim's socket. The whole
/// name may have 107 bytes.
const SOCKET_NAME: usize = 60;

/// A server's data directory on the real machine.
#[derive(Debug)]
pub struct Directory {
    /// Absolute, with links resolved.
    path: PathBuf,
    /// The claim is an abstract socket, not a file: it ends with the process, and the directory can
    /// be empty.
    claim: Option<UnixListener>,
}

impl Launcher for Directory {
    type Process = OsProcess;

    fn dir(&self) -> &Path {
        &self.path
    }

    fn origin(&self) -> Origin {
        Origin {
            host: rustix::system::uname().nodename().to_string_lossy().into_owned(),
            boot: boot_id().unwrap_or_default().trim().to_owned(),
            dir: self.path.display().to_string(),
        }
    }

    fn claim(&mut self) -> io::Result<bool> {
        let path = self.path.display().to_string();
        let tail =
            path.char_indices().rev().map(|(at, _)| &path[at..]).take_while(|t| t.len() <= SOCKET_NAME);
        let name = format!(
            "quorate-lfd-{:08x}-{}",
            crc32fast::hash(path.as_bytes()),
            tail.last().unwrap_or_default()
        );
        match UnixListener::bind_addr(&SocketAddr::from_abstract_name(name)?) {
            Ok(claim) => self.claim = Some(claim),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => {}
            Err(error) => return Err(error),
        }
        Ok(self.claim.is_some())
    }

    fn launch(&self, command: &[OsString], incarnation: u64) -> io::Result<OsProcess> {
        let flags = ["--incarnation".into(), incarnation.to_string().into(), "--rejoin".into()];
        OsProcess::launch(&[command, &flags].concat())
    }

    fn adopt(&self, pid: u32) -> io::Result<OsProcess> {
        OsProcess::adopt(pid)
    }

    fn running(&self) -> Option<(u32, u64)> {
        self.user().map(|pid| (pid, incarnation(pid)))
    }

    fn is_server(&self, pid: u32) -> Option<bool> {
        match self.holder() {
            Some(holder) => Some(holder == pid),
            None => self.is_named_by(pid),
        }
    }
}

impl Directory {
    pub(super) fn new(path: &Path) -> io::Result<Self> {
        Ok(Self { path: resolved(path)?, claim: None })
    }

    /// Returns the process of the directory's server, even if it hangs.
    fn user(&self) -> Option<u32> {
        self.holder().or_else(|| {
            // A server that is still joining has no lock yet.
            let mut pids = all_processes().ok()?.flatten().map(|process| process.pid.cast_unsigned());
            pids.find(|pid| runs_a_server(*pid) && self.is_named_by(*pid) == Some(true))
        })
    }

    /// Returns the process that has locked the directory.
    fn holder(&self) -> Option<u32> {
        let lock = fs::metadata(self.path.join(LOCK)).ok()?;
        let locks = procfs::locks().ok()?.into_iter();
        let holders = locks
            .filter(|it| it.lock_type == LockType::FLock && it.inode == lock.st_ino())
            .filter_map(|it| u32::try_from(it.pid?).ok());
        // Files on different file systems can have the same inode number.
        holders.into_iter().find(|pid| has_open(*pid, &lock))
    }

    /// Returns whether the process's command line names this directory, or `None` if it names none.
    fn is_named_by(&self, pid: u32) -> Option<bool> {
        let data = argument(pid, "--data")?;
        let path = fs::read_link(format!("/proc/{pid}/cwd")).ok()?.join(data);
        Some(resolved(&path).ok()? == self.path && !self.is_other_for(pid))
    }

    /// Returns whether the process has another directory at this path, as in a container.
    fn is_other_for(&self, pid: u32) -> bool {
        let theirs =
            Path::new(&format!("/proc/{pid}/root")).join(self.path.strip_prefix("/").unwrap_or(&self.path));
        let file = |path: &Path| fs::metadata(path).ok().map(|file| (file.st_dev(), file.st_ino()));
        file(&theirs).is_some_and(|theirs| Some(theirs) != file(&self.path))
    }
}

/// Returns the `--incarnation` in the process's command line, or 0 if no detector launched it.
fn incarnation(pid: u32) -> u64 {
    argument(pid, "--incarnation").and_then(|text| text.parse().ok()).unwrap_or_default()
}

/// Returns whether the process's command line is `quorate server …`.
fn runs_a_server(pid: u32) -> bool {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    line.split(|byte| *byte == 0).nth(1) == Some(b"server")
}

/// Returns the value of a flag in the process's command line.
fn argument(pid: u32, flag: &str) -> Option<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = line.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    let word = words.find(|word| word == flag || word.starts_with(&format!("{flag}=")))?;
    match word.split_once('=') {
        Some((_, value)) => Some(value.to_owned()),
        None => words.next().map(std::borrow::Cow::into_owned),
    }
}

fn has_open(pid: u32, file: &Metadata) -> bool {
    let Ok(descriptors) = fs::read_dir(format!("/proc/{pid}/fd")) else { return false };
    let opened = descriptors.flatten().filter_map(|descriptor| fs::metadata(descriptor.path()).ok());
    opened.into_iter().any(|open| (open.st_dev(), open.st_ino()) == (file.st_dev(), file.st_ino()))
}

/// Resolves links in the part of the path that exists, so that all names of a directory give the
/// same path.
fn resolved(path: &Path) -> io::Result<PathBuf> {
    let path = std::path::absolute(path)?;
    let existing = path.ancestors().find_map(|parent| Some((parent, fs::canonicalize(parent).ok()?)));
    Ok(match existing {
        Some((parent, real)) => match path.strip_prefix(parent) {
            Ok(rest) if rest.as_os_str().is_empty() => real,
            Ok(rest) => real.join(rest),
            Err(_) => path,
        },
        None => path,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_detector_can_claim_a_directory() {
        let place = tempfile::tempdir().unwrap();
        let data = place.path().join("data");
        let mut first = Directory::new(&data).unwrap();
        assert!(first.claim().unwrap());
        std::os::unix::fs::symlink(place.path(), place.path().join("link")).unwrap();
        let mut again = Directory::new(&place.path().join("link/data")).unwrap();
        assert!(!again.claim().unwrap());
        let mut other = Directory::new(&place.path().join("other")).unwrap();
        assert!(other.claim().unwrap());
        drop(first);
        assert!(again.claim().unwrap(), "the claim ends with its process");
    }

    #[test]
    fn finds_the_process_that_locked_the_directory() {
        let place = tempfile::tempdir().unwrap();
        let directory = Directory::new(place.path()).unwrap();
        assert_eq!(directory.holder(), None);
        fs::create_dir(place.path().join("log")).unwrap();
        let lock = fs::File::create(place.path().join(LOCK)).unwrap();
        assert_eq!(directory.holder(), None, "nobody has the lock");
        lock.lock().unwrap();
        assert_eq!(directory.holder(), Some(std::process::id()));
        assert_eq!(directory.is_server(std::process::id()), Some(true));
        assert_eq!(directory.is_server(1), Some(false));
    }
}
