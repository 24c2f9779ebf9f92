//! The file in which a device stores the number of the last message that it has shown.
//!
//! The client writes the file before and after it shows a message. If it crashes in between, it
//! shows this message again, marked as repeated. The file is not synced, because it only has to
//! survive a crash of the process, not of the machine.
//!
//! A client locks its file while it runs. So a client that gets the lock knows that the last user of
//! the file has ended.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{FileExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

/// Number of digits of each number in the file. With a fixed width, one write replaces both
/// numbers.
const WIDTH: usize = 20;

#[derive(Debug)]
pub(super) struct Cursor {
    file: File,
    /// Cluster, account and device. The numbers are valid only for these.
    whose: String,
    showing: u64,
    shown: u64,
    /// The path of this file and that of the file which it is going to replace.
    replaces: Option<(PathBuf, PathBuf)>,
}

impl Cursor {
    /// Opens or creates the file.
    ///
    /// # Errors
    /// If it cannot be read or created, if it is not the cursor of `whose`, or with
    /// [`io::ErrorKind::ResourceBusy`] if another process uses it.
    pub(super) fn open(path: &Path, whose: &str) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::new(
                io::ErrorKind::ResourceBusy,
                "another chat on this machine uses it; add --takeover to end that chat, or --device for a \
                 second one",
            ),
            TryLockError::Error(error) => error,
        })?;
        let (showing, shown) = read(path, whose)?;
        let cursor = Self { file, whose: whose.to_owned(), showing, shown, replaces: None };
        // An editor may have saved a longer form, whose end a write would leave behind.
        cursor.write()?;
        cursor.file.set_len(cursor.text().len() as u64)?;
        Ok(cursor)
    }

    /// Opens a file beside the one at `path`, which another process uses. That process may be paused,
    /// and never release its lock. So [`Self::take_place`] replaces its file.
    pub(super) fn open_beside(path: &Path, whose: &str) -> io::Result<Self> {
        let path = path.canonicalize()?;
        read(&path, whose)?;
        let mut beside = path.clone().into_os_string();
        beside.push(".takeover");
        let mut cursor = Self::open(beside.as_ref(), whose)?;
        cursor.replaces = Some((beside.into(), path));
        Ok(cursor)
    }

    /// After [`Self::open_beside`], continues from the numbers in the other file, and replaces it.
    pub(super) fn take_place(&mut self) -> io::Result<()> {
        let Some((beside, path)) = &self.replaces else { return Ok(()) };
        (self.showing, self.shown) = read(path, &self.whose)?;
        self.write()?;
        fs::rename(beside, path)?;
        self.replaces = None;
        Ok(())
    }

    /// Returns an id of the lock that this process holds. No other running process has the same id,
    /// not even with a copy of the file. `None` if the system has no boot id.
    pub(super) fn lock_id(&self) -> Option<String> {
        let (boot, file) = (procfs::sys::kernel::random::boot_id().ok()?, self.file.metadata().ok()?);
        Some(format!("{}:{}:{}", boot.trim(), file.dev(), file.ino()))
    }

    /// Returns the last message that was shown, and the one after it that may have been shown.
    /// `delivered` is the last shown message according to the cluster.
    pub(super) fn resume(&self, delivered: u64) -> (u64, Option<u64>) {
        let after = self.shown.max(delivered);
        (after, Some(self.showing).filter(|showing| *showing > after))
    }

    /// Records that a message is about to be shown.
    pub(super) fn showing(&mut self, number: u64) -> io::Result<()> {
        self.showing = number;
        self.write()
    }

    /// Records that a message was shown.
    pub(super) fn shown_up_to(&mut self, number: u64) -> io::Result<()> {
        self.shown = number;
        self.write()
    }

    fn text(&self) -> String {
        format!("{:0WIDTH$}\n{:0WIDTH$}\n{}\n", self.showing, self.shown, self.whose)
    }

    fn write(&self) -> io::Result<()> {
        self.file.write_all_at(self.text().as_bytes(), 0)
    }
}

impl Drop for Cursor {
    fn drop(&mut self) {
        if let Some((beside, _)) = &self.replaces {
            // If the file stays, the next takeover uses it.
            let _ = fs::remove_file(beside);
        }
    }
}

/// Reads the numbers `showing` and `shown` from the cursor file of `whose`.
fn read(path: &Path, whose: &str) -> io::Result<(u64, u64)> {
    let text = quorate_text::read_tidy(path)?;
    let lines: Vec<&str> = text.lines().collect();
    match lines[..] {
        [] => Ok((0, 0)),
        [showing, shown, known] if known == quorate_text::trim(whose) => {
            match (showing.parse(), shown.parse()) {
                (Ok(showing), Ok(shown)) => Ok((showing, shown)),
                _ => Err(invalid("it is damaged; delete it (some messages may then be shown again)")),
            }
        }
        [_, _, known] => {
            Err(invalid(&format!("it belongs to {known}, not to {whose}; name another file with --cursor")))
        }
        _ => Err(invalid("it is not a cursor file; name another file with --cursor")),
    }
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_repeats_at_most_one_message() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ada");
        let mut cursor = Cursor::open(&path, "c ada default").unwrap();
        assert_eq!(cursor.resume(3), (3, None));
        cursor.showing(4).unwrap();
        cursor.shown_up_to(4).unwrap();
        cursor.showing(7).unwrap();
        assert!(Cursor::open(&path, "c ada default").unwrap_err().to_string().contains("another chat"));
        drop(cursor);
        let cursor = Cursor::open(&path, "c ada default").unwrap();
        assert_eq!(cursor.resume(3), (4, Some(7)));
        assert_eq!(cursor.resume(7), (7, None), "the cluster knows that it was shown");
        drop(cursor);
        assert!(Cursor::open(&path, "c bob default").unwrap_err().to_string().contains("not to c bob"));
        fs::write(&path, "milk, eggs").unwrap();
        assert!(Cursor::open(&path, "c ada default").unwrap_err().to_string().contains("not a cursor file"));
    }

    #[test]
    fn only_the_next_user_of_the_same_file_gets_the_same_lock_id() {
        let dir = tempfile::tempdir().unwrap();
        let (path, copy) = (dir.path().join("ada"), dir.path().join("copy"));
        let id = |path| Cursor::open(path, "c ada default").unwrap().lock_id().unwrap();
        assert_eq!(id(&path), id(&path));
        fs::copy(&path, &copy).unwrap();
        assert_ne!(id(&path), id(&copy));
    }

    #[test]
    fn a_takeover_replaces_the_file_of_a_running_client() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("ada");
        let mut first = Cursor::open(&path, "c ada default").unwrap();
        assert!(
            Cursor::open_beside(&path, "c bob default").unwrap_err().to_string().contains("not to c bob")
        );
        drop(Cursor::open_beside(&path, "c ada default").unwrap());
        assert_eq!(fs::read_dir(&dir).unwrap().count(), 1, "a takeover that failed leaves no file");
        let mut second = Cursor::open_beside(&path, "c ada default").unwrap();
        first.shown_up_to(4).unwrap();
        second.take_place().unwrap();
        first.shown_up_to(9).unwrap();
        let id = second.lock_id();
        assert_ne!(id, first.lock_id());
        drop(second);
        let third = Cursor::open(&path, "c ada default").unwrap();
        assert_eq!((third.resume(0), third.lock_id()), ((4, None), id));
    }
}
