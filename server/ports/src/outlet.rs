//! Writes lines to stderr and stdout without blocking the code that prints them. Each stream has a
//! queue and a thread.
//!
//! A stream can be closed (a pipe whose reader has ended), full (a file on a full disk) or stuck (a
//! pipe that nobody reads). None of this may stop or delay a server. So:
//!
//! - [`Outlet::write`] never waits and never fails. It queues the line, or drops it if the queue is
//!   full.
//! - Only the thread waits for the stream. It counts the lines that were dropped or could not be
//!   written. As soon as writing works again, it reports their number at the place in the log where
//!   they are missing.
//! - [`finish`] waits for the queues at the end of the process, within a time limit.

use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsFd as _, BorrowedFd};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use parking_lot::{Condvar, Mutex};
use quorate_machine::secrets;
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use tokio::time::Instant;

pub use self::format::LogFormat;

mod format;
#[cfg(test)]
mod tests;

/// The maximum number of lines in a stream's queue; further lines are dropped.
const MAX_LINES: usize = 8_192;
/// The maximum number of bytes in a stream's queue.
const MAX_BYTES: usize = 4 << 20;
/// How often the thread tries to report lost lines if there are no new lines.
const RETRY: Duration = Duration::from_secs(1);
/// How long a process waits for its queues before it exits.
const FINISH_LIMIT: Duration = Duration::from_secs(2);
/// How long a command that a person runs waits for each note to be written.
const NOTE_LIMIT: Duration = Duration::from_secs(2);

static STDERR: LazyLock<Outlet> = LazyLock::new(|| Outlet::new(Target::Stderr));
static STDOUT: LazyLock<Outlet> = LazyLock::new(|| Outlet::new(Target::Stdout));
/// Whether this process serves others. Then it must not wait for the readers of its output.
static SERVES: AtomicBool = AtomicBool::new(false);

/// The outlet for the log, and for notes to a person.
pub fn stderr() -> &'static Outlet {
    &STDERR
}

/// The outlet for the transcript, and for output that programs read.
pub fn stdout() -> &'static Outlet {
    &STDOUT
}

/// Declares that this process serves others: from now on, [`note`] does not wait for its line to be
/// written.
pub fn never_wait() {
    SERVES.store(true, Ordering::Relaxed);
}

/// Writes a line to stderr. Unless this process serves others, this waits until the line is
/// written, so that later output comes after it.
pub fn note(line: String) {
    STDERR.write(LogFormat::current().note(line).into_bytes());
    if !SERVES.load(Ordering::Relaxed) {
        STDERR.flush(NOTE_LIMIT);
    }
}

/// Waits until the queues are empty, within a time limit, so that a stuck stream cannot block the
/// exit of the process.
pub fn finish() {
    let deadline = Instant::now() + FINISH_LIMIT;
    // stdout first, because it reports its lost lines on stderr.
    for outlet in [&STDOUT, &STDERR] {
        if let Some(outlet) = LazyLock::get(outlet) {
            outlet.flush(deadline.saturating_duration_since(Instant::now()));
        }
    }
}

/// The stream that an outlet writes to.
enum Target {
    Stderr,
    Stdout,
    #[cfg(test)]
    File(std::os::fd::OwnedFd),
}

impl Target {
    fn write(&self, bytes: &[u8], torn: &mut bool) -> io::Result<()> {
        match self {
            Self::Stderr => write_whole(io::stderr().as_fd(), bytes, torn),
            Self::Stdout => write_whole(io::stdout().as_fd(), bytes, torn),
            #[cfg(test)]
            Self::File(file) => write_whole(file.as_fd(), bytes, torn),
        }
    }
}

/// A queue of lines for one stream.
pub struct Outlet(Arc<Shared>);

struct Shared {
    target: Target,
    queue: Mutex<Queue>,
    /// Notified when there is a line to write.
    wanted: Condvar,
    /// Notified when a line has been written or lost.
    done: Condvar,
    /// The number of lines that were lost since the start.
    lost: AtomicU64,
}

#[derive(Default)]
struct Queue {
    lines: VecDeque<Line>,
    bytes: usize,
    /// The number of lines that were dropped after the last line in the queue.
    dropped: u64,
    /// Whether the thread is writing a line.
    writing: bool,
    /// Whether the thread exists.
    running: bool,
}

#[derive(Default)]
struct Line {
    /// The number of lines that were dropped before this one, since the previous one in the queue.
    dropped: u64,
    text: Vec<u8>,
}

impl Outlet {
    fn new(target: Target) -> Self {
        Self(Arc::new(Shared {
            target,
            queue: Mutex::default(),
            wanted: Condvar::new(),
            done: Condvar::new(),
            lost: AtomicU64::new(0),
        }))
    }

    /// Queues a line, which must end with a newline. Drops it if the queue is full. Tokens are
    /// redacted, except on stdout, whose lines may be a user's data.
    pub fn write(&self, mut text: Vec<u8>) {
        if !matches!(self.0.target, Target::Stdout) && secrets::contains(&text) {
            text = secrets::redact(&String::from_utf8_lossy(&text)).into_owned().into_bytes();
        }
        let mut queue = self.0.queue.lock();
        let has_room =
            queue.lines.is_empty() || queue.lines.len() < MAX_LINES && queue.bytes + text.len() <= MAX_BYTES;
        if !has_room {
            queue.dropped += 1;
            self.0.lost.fetch_add(1, Ordering::Relaxed);
            return;
        }
        queue.bytes += text.len();
        let dropped = std::mem::take(&mut queue.dropped);
        queue.lines.push_back(Line { dropped, text });
        if !queue.running {
            // If the system cannot start a thread now, the next line tries again.
            let shared = Arc::clone(&self.0);
            let thread = std::thread::Builder::new().name("log".to_owned()).spawn(move || shared.run());
            queue.running = thread.is_ok();
        }
        drop(queue);
        self.0.wanted.notify_one();
    }

    /// Waits until every queued line is written or lost. Returns whether that happened within
    /// `limit`.
    pub fn flush(&self, limit: Duration) -> bool {
        let mut queue = self.0.queue.lock();
        let busy = |queue: &mut Queue| {
            queue.running && (queue.writing || !queue.lines.is_empty() || queue.dropped > 0)
        };
        !self.0.done.wait_while_for(&mut queue, busy, limit).timed_out()
    }

    /// The number of lines that were dropped or could not be written since the start of the
    /// process.
    pub fn lost(&self) -> u64 {
        self.0.lost.load(Ordering::Relaxed)
    }
}

/// The lost lines that have not been reported yet.
#[derive(Default)]
struct Missing {
    lines: u64,
    /// Why the last of them could not be written. `None` if the queue was full.
    cause: Option<String>,
}

impl Shared {
    fn run(&self) {
        let _running = Running(self);
        let (mut missing, mut torn) = (Missing::default(), false);
        loop {
            let line = self.next(missing.lines > 0);
            missing.lines += line.dropped;
            if let Err(error) = self.put(&line.text, &mut missing, &mut torn) {
                missing.cause = Some(error.to_string());
                if !line.text.is_empty() {
                    missing.lines += 1;
                    self.lost.fetch_add(1, Ordering::Relaxed);
                }
            }
            self.queue.lock().writing = false;
            self.done.notify_all();
        }
    }

    /// Waits for the next line. If lines are `missing`, this returns an empty line after [`RETRY`],
    /// so that the caller tries again to report them.
    fn next(&self, missing: bool) -> Line {
        let mut queue = self.queue.lock();
        loop {
            if let Some(line) = queue.lines.pop_front() {
                queue.bytes -= line.text.len();
                queue.writing = true;
                return line;
            }
            if queue.dropped > 0 {
                queue.writing = true;
                return Line { dropped: std::mem::take(&mut queue.dropped), text: Vec::new() };
            }
            if !missing {
                self.wanted.wait(&mut queue);
                continue;
            }
            let waited = self.wanted.wait_for(&mut queue, RETRY);
            if waited.timed_out() && queue.lines.is_empty() {
                queue.writing = true;
                return Line::default();
            }
        }
    }

    /// Writes a line, and reports missing lines. In the log, the report comes before the line.
    /// Lines that are missing from stdout are reported in the log as well, as soon as stdout
    /// accepts a line again.
    fn put(&self, text: &[u8], missing: &mut Missing, torn: &mut bool) -> io::Result<()> {
        if let Target::Stdout = self.target {
            if !text.is_empty() {
                self.target.write(text, torn)?;
            }
            if missing.lines > 0 && (!text.is_empty() || missing.cause.is_none()) {
                STDERR.write(missing.report("lines of stdout").into_bytes());
                *missing = Missing::default();
            }
            return Ok(());
        }
        if missing.lines > 0 {
            self.target.write(missing.report("log lines").as_bytes(), torn)?;
            *missing = Missing::default();
        }
        self.target.write(text, torn)
    }
}

impl Missing {
    /// The log line that reports the missing lines.
    fn report(&self, what: &str) -> String {
        let cause = self.cause.as_deref().unwrap_or("the queue was full, because nothing read the stream");
        LogFormat::current().line("WARN", &format!("{} {what} were lost", self.lines), &[("cause", cause)])
    }
}

/// Notes when the thread ends, even by a panic. The next line then starts a new one.
struct Running<'a>(&'a Shared);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        let mut queue = self.0.queue.lock();
        (queue.running, queue.writing) = (false, false);
        drop(queue);
        self.0.done.notify_all();
    }
}

/// Writes all of `bytes`.
///
/// `torn` says whether only a part of the previous line was written, for example because the disk
/// was full. Then this begins a new line first.
fn write_whole(stream: BorrowedFd<'_>, bytes: &[u8], torn: &mut bool) -> io::Result<()> {
    if *torn {
        write_all(stream, b"\n").map_err(|(_, error)| error)?;
        *torn = false;
    }
    write_all(stream, bytes).map_err(|(written, error)| {
        *torn = written > 0;
        error.into()
    })
}

/// Writes all of `bytes`. An error includes the number of bytes that were written before it.
fn write_all(stream: BorrowedFd<'_>, bytes: &[u8]) -> Result<(), (usize, Errno)> {
    let mut written = 0;
    while written < bytes.len() {
        match rustix::io::write(stream, &bytes[written..]) {
            Ok(0) => return Err((written, Errno::IO)),
            Ok(count) => written += count,
            Err(Errno::INTR) => {}
            // Another process that shares this pipe or terminal has made it non-blocking.
            Err(Errno::AGAIN) => match poll(&mut [PollFd::new(&stream, PollFlags::OUT)], None) {
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err((written, error)),
            },
            Err(error) => return Err((written, error)),
        }
    }
    Ok(())
}
