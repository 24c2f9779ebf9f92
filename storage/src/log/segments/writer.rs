//! The thread that writes and syncs the log.
//!
//! It has its own thread because a sync can hang for a second, and heartbeats must continue. On
//! a simulated disk, it is a task instead.

use std::collections::VecDeque;
use std::io;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::AbortHandle;

use super::Lock;
use super::batch::padded;
use super::disk::{self, Buffer, SegmentFile};
use crate::fs::{FileSystem, Part};
use crate::log::group_commit::SyncCallback;

/// Number of files that are kept for later use although their entries are purged. It is cheaper to
/// overwrite a file than to create one, and to delete one can take 30 ms. A purge of a full log frees this many.
const SPARE_FILES: usize = 5;
/// Pause between the writes that fill the next file. Without it, they queue up in the disk, and the
/// syncs of the log wait for them.
const FILL_PAUSE: Duration = Duration::from_millis(2);
/// If the batches have this many bytes on average, the next file is only reserved. Zeros would double the bytes that
/// the disk writes, and save only a small write for each sync.
const LARGE_BATCH: u64 = 128 << 10;

/// A batch to write, or an empty one if nothing has changed since the last sync.
pub(super) struct Job {
    pub(super) bytes: Vec<u8>,
    pub(super) at: Position,
    /// The number of the first file that is needed once the batch is on disk.
    pub(super) keep: u64,
    /// The maximum size of a file from now on, in bytes.
    pub(super) size_limit: u64,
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

/// Hands batches to the writer.
pub(super) enum Jobs {
    /// `None` ends the thread.
    Thread(Sender<Option<Job>>),
    Task(UnboundedSender<Job>),
}

impl Jobs {
    pub(super) fn send(&self, job: Job) -> io::Result<()> {
        let is_sent = match self {
            Self::Thread(jobs) => jobs.send(Some(job)).is_ok(),
            Self::Task(jobs) => jobs.send(job).is_ok(),
        };
        if is_sent { Ok(()) } else { Err(io::Error::other("the log's writer thread has ended")) }
    }
}

/// The running writer. Dropping this value ends it, and unlocks the directory. A thread first writes
/// the batches that it already has.
pub(in crate::log) struct Writer {
    running: Running,
    _lock: Lock,
}

enum Running {
    Thread(Sender<Option<Job>>, Option<JoinHandle<()>>),
    Task(AbortHandle),
}

impl Writer {
    /// Starts the writer. `at` is the end of the log, and `oldest` the number of its first file.
    pub(super) fn start(
        fs: Arc<dyn FileSystem>,
        dir: PathBuf,
        at: Position,
        oldest: u64,
        max_size: u64,
        lock: Lock,
    ) -> io::Result<(Self, Jobs)> {
        let file = disk::prepare(&fs, &dir, at.segment, at.size, None, || true)?;
        let work = Work {
            fs,
            dir,
            segment: at.segment,
            file,
            next: None,
            oldest,
            spare: VecDeque::new(),
            max_size,
            size_limit: max_size,
            used: at.offset,
            mean_batch: 0,
            buffer: Buffer::default(),
        };
        let (running, jobs) = if work.fs.is_simulated() {
            let (jobs, queue) = unbounded_channel();
            (Running::Task(tokio::spawn(work.run_as_task(queue)).abort_handle()), Jobs::Task(jobs))
        } else {
            let (jobs, queue) = channel();
            let thread = std::thread::Builder::new().name("delta-log".to_owned()).spawn(|| work.run(queue));
            let thread = thread.map_err(crate::files::no_thread)?;
            (Running::Thread(jobs.clone(), Some(thread)), Jobs::Thread(jobs))
        };
        Ok((Self { running, _lock: lock }, jobs))
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        match &mut self.running {
            Running::Thread(jobs, thread) => {
                // Fails if the thread has ended already.
                let _ = jobs.send(None);
                if thread.take().is_some_and(|thread| thread.join().is_err()) {
                    tracing::error!("the log's writer thread panicked");
                }
            }
            Running::Task(task) => task.abort(),
        }
    }
}

/// The file after the current one.
enum NextFile {
    /// A message ends at least one pause between its zeros. Once the sender is dropped, it only reserves the rest.
    Preparing(JoinHandle<io::Result<SegmentFile>>, Sender<()>),
    /// A simulated disk prepares it at once.
    Prepared(io::Result<SegmentFile>),
}

impl NextFile {
    /// Returns the file with the zeros that it has by now, because all writes wait meanwhile. `None` if its thread
    /// panicked.
    fn take(self) -> Option<io::Result<SegmentFile>> {
        match self {
            Self::Preparing(thread, hurry) => {
                drop(hurry);
                thread.join().ok()
            }
            Self::Prepared(file) => Some(file),
        }
    }
}

/// The state of the writer.
struct Work {
    fs: Arc<dyn FileSystem>,
    dir: PathBuf,
    segment: u64,
    file: SegmentFile,
    next: Option<NextFile>,
    /// The number of the first file that is needed.
    oldest: u64,
    /// The numbers of older files, oldest first.
    spare: VecDeque<u64>,
    max_size: u64,
    /// That of the last job. Below `max_size`, the disk has no room for spare files.
    size_limit: u64,
    /// The end of the last batch in `file`.
    used: u64,
    /// A moving average of the batches' bytes.
    mean_batch: u64,
    buffer: Buffer,
}

impl Work {
    fn run(mut self, queue: Receiver<Option<Job>>) {
        let _ = queue.iter().map_while(|job| job).try_for_each(|job| self.perform(job));
        // Nobody else may use the directory before this thread has ended.
        let _ = self.next.take().map(NextFile::take);
    }

    async fn run_as_task(mut self, mut queue: UnboundedReceiver<Job>) {
        while let Some(job) = queue.recv().await {
            if !job.bytes.is_empty() {
                self.fs.wait(Part::Log).await;
            }
            if self.perform(job).is_break() {
                break;
            }
        }
    }

    /// Writes a batch, and reports the result. Breaks after an error: the kernel may have dropped what
    /// it could not write, so nothing is retried.
    fn perform(&mut self, Job { bytes, at, keep, size_limit, callback }: Job) -> ControlFlow<()> {
        let written = self.limit_files(size_limit).and_then(|()| self.write(&bytes, at));
        let failed = written.is_err();
        callback.send(written);
        if failed {
            return ControlFlow::Break(());
        }
        self.release(keep);
        let used = at.offset + bytes.len() as u64;
        if self.next.is_none() && used > at.size / 4 {
            self.prepare_next(at);
        }
        if used > at.size / 4 * 3
            && let Some(NextFile::Preparing(thread, hurry)) = &self.next
            && !thread.is_finished()
        {
            // The thread may end just now.
            let _ = hurry.send(());
        }
        ControlFlow::Continue(())
    }

    /// Gives back the space that is preallocated beyond a lower limit.
    fn limit_files(&mut self, limit: u64) -> io::Result<()> {
        if limit >= std::mem::replace(&mut self.size_limit, limit) {
            return Ok(());
        }
        self.next = self.next.take().and_then(NextFile::take).map(NextFile::Prepared);
        if let Some(NextFile::Prepared(Ok(next))) = &self.next {
            next.shorten(limit)?;
        }
        self.file.shorten(limit.max(self.used))
    }

    fn write(&mut self, bytes: &[u8], at: Position) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        if at.segment != self.segment {
            self.file = self.next_file(at)?;
            self.segment = at.segment;
        }
        self.mean_batch = (7 * self.mean_batch + bytes.len() as u64) / 8;
        self.used = at.offset + padded(bytes.len() as u64);
        self.file.write(bytes, at.offset, &mut self.buffer)
    }

    fn next_file(&mut self, at: Position) -> io::Result<SegmentFile> {
        match self.next.take().and_then(NextFile::take) {
            Some(Ok(file)) => return Ok(file),
            Some(Err(error)) => {
                tracing::warn!(%error, "cannot prepare a file for the log, so writes are slower");
            }
            None => {}
        }
        disk::prepare(&self.fs, &self.dir, at.segment, 0, None, || true)
    }

    fn prepare_next(&mut self, at: Position) {
        let Position { segment, size, .. } = at.next_file(self.size_limit);
        let wants_zeros = self.mean_batch < LARGE_BATCH;
        let fs = Arc::clone(&self.fs);
        let dir = self.dir.clone();
        let old = self.spare.pop_front();
        if fs.is_simulated() {
            self.next =
                Some(NextFile::Prepared(disk::prepare(&fs, &dir, segment, size, old, || wants_zeros)));
            return;
        }
        let (hurry, hurries) = channel();
        let mut pause = FILL_PAUSE;
        let has_time = move || {
            if hurries.try_iter().count() > 0 {
                pause = Duration::ZERO;
            }
            wants_zeros && hurries.recv_timeout(pause) != Err(RecvTimeoutError::Disconnected)
        };
        let prepare = move || disk::prepare(&fs, &dir, segment, size, old, has_time);
        // Without a thread, the file is created when it is needed.
        let thread = std::thread::Builder::new().name("delta-log-next".to_owned()).spawn(prepare);
        self.next = thread.ok().map(|thread| NextFile::Preparing(thread, hurry));
    }

    /// Deletes the files before `keep`, except for some that can be used again. The purge of their
    /// entries is on disk.
    fn release(&mut self, keep: u64) {
        self.spare.extend(self.oldest..keep);
        self.oldest = self.oldest.max(keep);
        let wanted = if self.size_limit < self.max_size { 0 } else { SPARE_FILES };
        while self.spare.len() > wanted
            && let Some(number) = self.spare.pop_front()
        {
            if let Err(error) = self.fs.remove_file(&self.dir.join(disk::name(number))) {
                tracing::warn!(%error, number, "cannot delete a purged file of the log");
            }
        }
    }
}
