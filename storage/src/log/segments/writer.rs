//! The thread that writes and syncs the log.
//!
//! It has its own thread because a sync can hang for a second, and heartbeats must continue.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use super::Lock;
use super::disk::{self, Buffer, SegmentFile};
use crate::log::group_commit::SyncCallback;

/// Number of files that are kept for later use although their entries are purged. It is cheaper to
/// overwrite a file than to create one.
const SPARE_FILES: usize = 2;
/// Pause between the writes that fill the next file. Without it, they queue up in the disk, and the
/// syncs of the log wait for them.
const FILL_PAUSE: Duration = Duration::from_millis(2);

/// A batch to write, or an empty one if nothing has changed since the last sync.
pub(super) struct Job {
    pub(super) bytes: Vec<u8>,
    pub(super) at: Position,
    /// The number of the first file that is needed once the batch is on disk.
    pub(super) keep: u64,
    pub(super) callback: SyncCallback,
}

/// The position of a batch in the segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Position {
    /// The number of the file.
    pub(super) segment: u64,
    /// Bytes before the batch.
    pub(super) offset: u64,
    /// The size of the file, in bytes.
    pub(super) size: u64,
}

impl Position {
    /// Moves to the next file if a batch of `length` bytes does not fit. Files double in size up to
    /// `max_size`, so that an idle log stays small.
    pub(super) fn fit(&mut self, length: u64, max_size: u64) {
        if self.offset > 0 && self.offset + length > self.size {
            *self = self.next_file(max_size);
        }
    }

    fn next_file(self, max_size: u64) -> Self {
        let size = self.size.saturating_mul(2).min(max_size);
        Self { segment: self.segment + 1, offset: 0, size }
    }
}

/// Hands batches to the thread. `None` ends it.
pub(super) type Jobs = Sender<Option<Job>>;

/// The running thread. Dropping this value ends the thread, after the batches that it already has,
/// and unlocks the directory.
pub(in crate::log) struct WriterThread {
    jobs: Jobs,
    thread: Option<JoinHandle<()>>,
    _lock: Lock,
}

impl WriterThread {
    /// Starts the thread. `at` is the end of the log, and `oldest` the number of its first file.
    pub(super) fn start(
        dir: PathBuf,
        at: Position,
        oldest: u64,
        max_size: u64,
        lock: Lock,
    ) -> io::Result<(Self, Jobs)> {
        let file = disk::prepare(&dir, at.segment, at.size, None, || ())?;
        let (jobs, queue) = channel();
        let work = Work {
            dir,
            segment: at.segment,
            file,
            next: None,
            leisure: None,
            oldest,
            spare: VecDeque::new(),
            max_size,
            buffer: Buffer::default(),
        };
        let thread = std::thread::Builder::new().name("delta-log".to_owned()).spawn(|| work.run(queue))?;
        Ok((Self { jobs: jobs.clone(), thread: Some(thread), _lock: lock }, jobs))
    }
}

impl Drop for WriterThread {
    fn drop(&mut self) {
        // Fails if the thread has ended already.
        let _ = self.jobs.send(None);
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the log's writer thread panicked");
        }
    }
}

/// The state of the thread.
struct Work {
    dir: PathBuf,
    segment: u64,
    file: SegmentFile,
    /// Prepares the next file.
    next: Option<JoinHandle<io::Result<SegmentFile>>>,
    /// While this exists, the next file is filled with pauses.
    leisure: Option<Sender<()>>,
    /// The number of the first file that is needed.
    oldest: u64,
    /// The numbers of older files, oldest first.
    spare: VecDeque<u64>,
    max_size: u64,
    buffer: Buffer,
}

impl Work {
    fn run(mut self, queue: Receiver<Option<Job>>) {
        for Job { bytes, at, keep, callback } in queue.iter().map_while(|job| job) {
            let written = self.write(&bytes, at);
            let failed = written.is_err();
            callback.send(written);
            if failed {
                // The kernel may have dropped what it could not write, so nothing is retried.
                break;
            }
            self.release(keep);
            let used = at.offset + bytes.len() as u64;
            if self.next.is_none() && used > at.size / 4 {
                self.prepare_next(at);
            }
            if used > at.size / 4 * 3 {
                self.leisure = None;
            }
        }
        self.leisure = None;
        if let Some(next) = self.next.take() {
            // Nobody else may use the directory before this thread has ended.
            let _ = next.join();
        }
    }

    fn write(&mut self, bytes: &[u8], at: Position) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        if at.segment != self.segment {
            self.file = self.next_file(at)?;
            self.segment = at.segment;
        }
        self.file.write(bytes, at.offset, &mut self.buffer)
    }

    /// Returns the next file. Waits until it is ready.
    fn next_file(&mut self, at: Position) -> io::Result<SegmentFile> {
        self.leisure = None;
        match self.next.take().map(JoinHandle::join) {
            Some(Ok(Ok(file))) => return Ok(file),
            Some(Ok(Err(error))) => {
                tracing::warn!(%error, "cannot prepare a file for the log, so writes are slower");
            }
            Some(Err(_)) | None => {}
        }
        disk::prepare(&self.dir, at.segment, 0, None, || ())
    }

    fn prepare_next(&mut self, at: Position) {
        let Position { segment, size, .. } = at.next_file(self.max_size);
        let (dir, old) = (self.dir.clone(), self.spare.pop_front());
        let (leisure, hurry) = channel();
        self.leisure = Some(leisure);
        let pause = move || hurry.recv_timeout(FILL_PAUSE).unwrap_or(());
        let prepare = move || disk::prepare(&dir, segment, size, old, pause);
        // Without a thread, the file is created when it is needed.
        self.next = std::thread::Builder::new().name("delta-log-next".to_owned()).spawn(prepare).ok();
    }

    /// Deletes the files before `keep`, except for some that can be used again. The purge of their
    /// entries is on disk.
    fn release(&mut self, keep: u64) {
        self.spare.extend(self.oldest..keep);
        self.oldest = self.oldest.max(keep);
        while self.spare.len() > SPARE_FILES
            && let Some(number) = self.spare.pop_front()
        {
            if let Err(error) = std::fs::remove_file(self.dir.join(disk::name(number))) {
                tracing::warn!(%error, number, "cannot delete a purged file of the log");
            }
        }
    }
}
