//! Receives signals, in order to forward them.
//!
//! Tokio does not report who sent a signal. That matters here: the command gets Ctrl-C from the
//! terminal, and must not get it a second time.

use std::ffi::{c_int, c_void};
use std::future::pending;
use std::io;
use std::os::unix::net::UnixStream;
use std::sync::OnceLock;

use nix::errno::Errno;
use nix::libc::{SI_KERNEL, siginfo_t};
use nix::sys::signal::Signal::{self, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGWINCH};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, raise, sigaction};
use nix::unistd::{getpid, getsid};
use quorate_ports::outlet;
use tokio::io::AsyncReadExt as _;

/// The signals that end the wait for a lock. Once the command runs, it gets them instead.
pub(super) const ENDING: [Signal; 4] = [SIGINT, SIGTERM, SIGQUIT, SIGHUP];
/// The other signals that the command gets. They have no effect on the wait.
pub(super) const FORWARDED: [Signal; 3] = [SIGUSR1, SIGUSR2, SIGWINCH];

/// The handler writes one byte to it for each signal: the number, and [`BY_KERNEL`].
static QUEUE: OnceLock<UnixStream> = OnceLock::new();
const BY_KERNEL: u8 = 0x80;

#[derive(Clone, Copy)]
pub(super) struct Received {
    pub(super) signal: Signal,
    /// Whether the terminal has sent it to the whole process group.
    pub(super) to_group: bool,
}

/// The signals that this process handles.
pub(crate) struct Signals {
    queue: tokio::net::UnixStream,
    /// The last SIGINT.
    interrupt: Option<Received>,
}

impl Signals {
    /// Listens for the [`ENDING`] and the [`FORWARDED`] signals, until the process ends. Those that are
    /// ignored, as under `nohup`, stay ignored, also for the command.
    pub(crate) fn new() -> io::Result<Self> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        QUEUE.set(writer).map_err(|_| io::ErrorKind::AlreadyExists)?;
        let ignored = ignored();
        for signal in ENDING.into_iter().chain(FORWARDED) {
            if ignored & (1 << (signal as i32 - 1)) == 0 {
                set_action(signal, Action::Enqueue)?;
            }
        }
        Ok(Self { queue: tokio::net::UnixStream::from_std(reader)?, interrupt: None })
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Received {
        match self.queue.read_u8().await.ok().and_then(|byte| self.record(byte)) {
            Some(received) => received,
            None => pending().await,
        }
    }

    fn record(&mut self, byte: u8) -> Option<Received> {
        let signal = Signal::try_from(i32::from(byte & !BY_KERNEL)).ok()?;
        // A terminal that hangs up signals only the leader of its session.
        let to_leader = signal == SIGHUP && getsid(None) == Ok(getpid());
        let received = Received { signal, to_group: byte & BY_KERNEL != 0 && !to_leader };
        if signal == SIGINT {
            self.interrupt = Some(received);
        }
        Some(received)
    }

    /// Waits for one of the [`ENDING`] signals, and returns its number. Drops the others.
    pub(crate) async fn ending(&mut self) -> i32 {
        loop {
            let Received { signal, .. } = self.next().await;
            if ENDING.contains(&signal) {
                return signal as i32;
            }
        }
    }

    /// Whether this process should [die of SIGINT](die_interrupted), instead of exiting with `code`.
    /// It should after Ctrl-C, and after any other SIGINT that the command has not handled.
    pub(crate) fn is_interrupted(&mut self, code: u8) -> bool {
        let mut byte = [0];
        while rustix::io::read(&self.queue, &mut byte) == Ok(1) {
            if self.record(byte[0]).is_some_and(|late| late.signal == SIGINT) {
                return true;
            }
        }
        self.interrupt.is_some_and(|received| received.to_group || code == exit_code(SIGINT as i32))
    }
}

/// Ends this process by SIGINT, because a shell continues its script after any exit code. Returns
/// only in process 1, which cannot signal itself.
pub(crate) fn die_interrupted() {
    outlet::finish();
    // Both fail only for invalid arguments.
    let _ = set_action(SIGINT, Action::Default).and_then(|()| raise(SIGINT));
}

/// The exit code with which shells report the signal with this number.
pub(crate) fn exit_code(signal: i32) -> u8 {
    (128 + signal) as u8
}

pub(super) enum Action {
    Default,
    Ignore,
    Enqueue,
}

#[expect(unsafe_code, reason = "only a handler of our own learns who sent a signal")]
pub(super) fn set_action(signal: Signal, action: Action) -> nix::Result<()> {
    extern "C" fn enqueue(number: c_int, info: *mut siginfo_t, _: *mut c_void) {
        // SAFETY: with SA_SIGINFO, which nix sets for this kind of handler, the pointer is valid.
        let origin = if unsafe { (*info).si_code } == SI_KERNEL { BY_KERNEL } else { 0 };
        if let Some(queue) = QUEUE.get() {
            let errno = Errno::last_raw();
            // A full queue drops the signal.
            let _ = rustix::io::write(queue, &[number as u8 | origin]);
            Errno::set_raw(errno);
        }
    }
    let handler = match action {
        Action::Default => SigHandler::SigDfl,
        Action::Ignore => SigHandler::SigIgn,
        Action::Enqueue => SigHandler::SigAction(enqueue),
    };
    // SAFETY: the handler is async-signal-safe, and the previous one is never called.
    unsafe { sigaction(signal, &SigAction::new(handler, SaFlags::SA_RESTART, SigSet::empty())) }.map(drop)
}

/// The mask of the signals that this process ignores.
fn ignored() -> u64 {
    procfs::process::Process::myself().and_then(|process| process.status()).map_or(0, |status| status.sigign)
}
