//! The file at `QUORATE_PROGRESS`, through which a command gets and reports its job's progress.

use std::fs;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_client::Task;
use tokio::time::interval;

/// Interval at which the worker reads the file.
const POLL: Duration = Duration::from_millis(500);
/// Number of bytes to read from the end of the file.
const TAIL: u64 = 4_096;

/// The progress file of one attempt. Dropping this reports its last line, and deletes it.
pub(super) struct ProgressFile<'a> {
    path: PathBuf,
    task: &'a Task,
}

impl<'a> ProgressFile<'a> {
    /// Writes the job's recorded progress to a file in `dir`, as a whole line, so that the command
    /// can append to it. Without recorded progress, the file does not exist: commands may rely on
    /// creating it.
    pub(super) fn new(dir: &Path, task: &'a Task) -> Result<Self, String> {
        let path = dir.join(format!("progress-{}", task.claim.token));
        if let Some(text) = task.last_progress() {
            fs::write(&path, format!("{text}\n")).map_err(|error| {
                // On a full disk, an empty file may remain.
                let _ = fs::remove_file(&path);
                format!(
                    "cannot write the job's progress to {}: {error}. Restart the worker with a TMPDIR that \
                     it can write to",
                    path.display()
                )
            })?;
        }
        Ok(Self { path, task })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Reports the last line regularly. Never returns.
    pub(super) async fn follow(&self) {
        let mut polls = interval(POLL);
        loop {
            polls.tick().await;
            self.report();
        }
    }

    fn report(&self) {
        if let Ok(text) = end_of(&self.path)
            && let Some(line) = quorate_text::tidy(&text).lines().last()
        {
            self.task.progress(line);
        }
    }
}

impl Drop for ProgressFile<'_> {
    fn drop(&mut self) {
        self.report();
        // Fails if the file does not exist.
        let _ = fs::remove_file(&self.path);
    }
}

fn end_of(file: &Path) -> io::Result<String> {
    // Opening a named pipe would block.
    if !fs::metadata(file)?.is_file() {
        return Err(io::ErrorKind::InvalidInput.into());
    }
    let mut file = fs::File::open(file)?;
    let begin = file.metadata()?.len().saturating_sub(TAIL);
    file.seek(SeekFrom::Start(begin))?;
    let mut bytes = Vec::new();
    file.take(TAIL).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}
