//! The limits of a script, and what the running script has used of them.
//!
//! Invariant: once a script is aborted, every check fails until the next script starts. Lua checks
//! before each call, so a script that catches the error cannot call anything, not even `pcall`.

use std::cell::{Cell, RefCell};
use std::time::{Duration, Instant};

use mlua::{Error, Lua, LuaString, Result};
use nix::time::ClockId;

/// The wall clock is cheap, and says when to read the CPU clock, which takes a system call.
const CPU_CLOCK_INTERVAL: Duration = Duration::from_millis(1);
/// A step is a few nanoseconds of work in a library function.
const STEPS_PER_CHECK: usize = 256;

/// What one run of a script may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limits {
    /// CPU time, including that of the script's commands. A pause of the process does not count.
    pub time: Duration,
    /// Lua's heap, including garbage. The buffers of library functions may take as much again.
    pub memory_bytes: usize,
    /// The strings of the reply, plus a few bytes for each element.
    pub reply_bytes: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { time: Duration::from_secs(2), memory_bytes: 64 << 20, reply_bytes: 8 << 20 }
    }
}

/// A script was ended from outside, so its writes must not take effect. It prints as the error reply.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Aborted {
    /// It exceeded this [`Limits::time`].
    #[error("ERR the script exceeded its time limit of {} ms, and changed nothing; {ADVICE}", .0.as_millis())]
    Time(Duration),
    /// It exceeded these [`Limits::memory_bytes`].
    #[error("ERR the script exceeded its memory limit of {} KiB, and changed nothing; {ADVICE}", .0 / 1024)]
    Memory(usize),
    /// It exceeded these [`Limits::reply_bytes`].
    #[error("ERR the script exceeded its reply limit of {} KiB, and changed nothing; {ADVICE}", .0 / 1024)]
    Reply(usize),
    /// One of its commands ended it, or Lua failed. The text begins with an error code.
    #[error("{0}")]
    Other(String),
}

const ADVICE: &str = "do the work in several scripts";

pub(crate) struct Budget {
    pub(crate) limits: Limits,
    started: Cell<Instant>,
    cpu_clock_due: Cell<Instant>,
    /// The first reading of the CPU clock. Most scripts end before it.
    cpu_started: Cell<Option<Duration>>,
    steps: Cell<usize>,
    /// Bytes outside Lua's heap.
    reserved: Cell<usize>,
    aborted: RefCell<Option<Aborted>>,
}

impl Budget {
    /// Creates the budget of a script that starts now.
    pub(crate) fn new(limits: Limits) -> Budget {
        let now = Instant::now();
        Budget {
            limits,
            started: Cell::new(now),
            cpu_clock_due: Cell::new(now + CPU_CLOCK_INTERVAL),
            cpu_started: Cell::new(None),
            steps: Cell::new(0),
            reserved: Cell::new(0),
            aborted: RefCell::new(None),
        }
    }

    /// Renews the budget for the next script.
    pub(crate) fn restart(&self) {
        self.started.set(Instant::now());
        self.cpu_clock_due.set(self.started.get() + CPU_CLOCK_INTERVAL);
        self.cpu_started.set(None);
        self.reserved.set(0);
        self.aborted.replace(None);
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.get().elapsed()
    }

    /// Fails if the script is aborted or out of time.
    pub(crate) fn check(&self) -> Result<()> {
        if let Some(aborted) = &*self.aborted.borrow() {
            return Err(Error::external(aborted.clone()));
        }
        let now = Instant::now();
        if now < self.cpu_clock_due.get() {
            return Ok(());
        }
        self.cpu_clock_due.set(now + CPU_CLOCK_INTERVAL);
        let cpu = ClockId::CLOCK_THREAD_CPUTIME_ID.now().map_or_else(|_| self.elapsed(), Duration::from);
        let cpu_started = self.cpu_started.get().unwrap_or(cpu);
        self.cpu_started.set(Some(cpu_started));
        if cpu.saturating_sub(cpu_started) < self.limits.time {
            return Ok(());
        }
        Err(self.abort(Aborted::Time(self.limits.time)))
    }

    /// Counts work in a loop that Lua cannot interrupt, and checks the time now and then.
    pub(crate) fn step(&self, steps: usize) -> Result<()> {
        self.steps.set(self.steps.get() + steps);
        if self.steps.get() < STEPS_PER_CHECK {
            return Ok(());
        }
        self.steps.set(0);
        self.check()
    }

    /// Counts memory outside Lua's heap, until the script ends.
    pub(crate) fn reserve(&self, bytes: usize) -> Result<()> {
        self.reserved.set(self.reserved.get().saturating_add(bytes));
        if self.reserved.get() > self.limits.memory_bytes { Err(self.out_of_memory()) } else { Ok(()) }
    }

    pub(crate) fn out_of_memory(&self) -> Error {
        self.abort(Aborted::Memory(self.limits.memory_bytes))
    }

    pub(crate) fn reply_too_large(&self) -> Error {
        self.abort(Aborted::Reply(self.limits.reply_bytes))
    }

    /// Aborts the script, and returns the error to raise in it. The first reason counts.
    pub(crate) fn abort(&self, reason: Aborted) -> Error {
        Error::external(self.aborted.borrow_mut().get_or_insert(reason).clone())
    }

    pub(crate) fn aborted(&self) -> Option<Aborted> {
        self.aborted.borrow().clone()
    }
}

/// A string that a library function builds. It counts against the limits while it exists.
pub(crate) struct Buffer<'a> {
    budget: &'a Budget,
    bytes: Vec<u8>,
}

impl<'a> Buffer<'a> {
    pub(crate) fn new(budget: &'a Budget) -> Buffer<'a> {
        Buffer { budget, bytes: Vec::new() }
    }

    pub(crate) fn push(&mut self, bytes: &[u8]) -> Result<()> {
        self.budget.reserve(bytes.len())?;
        self.bytes.extend_from_slice(bytes);
        self.budget.step(1 + bytes.len() / 64)
    }

    pub(crate) fn finish(self, lua: &Lua) -> Result<LuaString> {
        lua.create_string(&self.bytes)
    }
}

impl Drop for Buffer<'_> {
    fn drop(&mut self) {
        self.budget.reserved.set(self.budget.reserved.get() - self.bytes.len());
    }
}
