//! The file in which a device stores the number of the last message that it has shown.
//!
//! The client writes the file before and after it shows a message. If it crashes in between, it
//! shows this message again, marked as repeated. The file is not synced, because it only has to
//! survive a crash of the process, not of the machine.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt as _, OpenOptionsExt as _};
use std::path::Path;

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
}

impl Cursor {
    /// Opens or creates the file.
    ///
    /// # Errors
    /// If it cannot be read or created, if it is not the cursor of `whose`, or if another process
    /// uses it.
    pub(super) fn open(path: &Path, whose: &str) -> io::Result<Self> {
        let file =
            OpenOptions::new().read(true).write(true).create(true).truncate(false).mode(0o600).open(path)?;
        file.try_lock().map_err(|_| {
            io::Error::new(
                io::ErrorKind::ResourceBusy,
                "another chat on this machine uses it; for a second chat, add --device",
            )
        })?;
        let text = quorate_text::read_tidy(path)?;
        let lines: Vec<&str> = text.lines().collect();
        let (showing, shown) = match lines[..] {
            [] => (0, 0),
            [showing, shown, known] if known == quorate_text::trim(whose) => {
                match (showing.parse(), shown.parse()) {
                    (Ok(showing), Ok(shown)) => (showing, shown),
                    _ => {
                        return Err(invalid(
                            "it is damaged; delete it (some messages may then be shown again)",
                        ));
                    }
                }
            }
            [_, _, known] => {
                return Err(invalid(&format!(
                    "it belongs to {known}, not to {whose}; name another file with --cursor"
                )));
            }
            _ => return Err(invalid("it is not a cursor file; name another file with --cursor")),
        };
        let cursor = Self { file, whose: whose.to_owned(), showing, shown };
        // An editor may have saved a longer form, whose end a write would leave behind.
        cursor.write()?;
        cursor.file.set_len(cursor.text().len() as u64)?;
        Ok(cursor)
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

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, text.to_owned())
}

#[cfg(test)]
mod tests {
    use std::fs;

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
}
