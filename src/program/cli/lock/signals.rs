//! Receives signals, in order to forward them.

use std::fs;
use std::future::poll_fn;
use std::io;
use std::task::Poll;

use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

/// The signals that end the wait for a lock. Once the command runs, it gets them instead.
pub(super) const ENDING: [Signal; 4] = [Signal::INT, Signal::TERM, Signal::QUIT, Signal::HUP];
/// The other signals that the command gets. They have no effect on the wait.
pub(super) const FORWARDED: [Signal; 3] = [Signal::USR1, Signal::USR2, Signal::WINCH];

/// The signals that this process handles.
pub(super) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Listens for the [`ENDING`] and the [`FORWARDED`] signals.
    pub(super) fn new() -> io::Result<Self> {
        let mut signals = Self(Vec::new());
        for signal in ENDING.into_iter().chain(FORWARDED) {
            // With a handler here, the command would not inherit the effect of `nohup`.
            if signal != Signal::HUP || !is_ignored(signal) {
                signals.listen(signal)?;
            }
        }
        Ok(signals)
    }

    /// Registers a handler. It stays until the process ends.
    pub(super) fn listen(&mut self, signal: Signal) -> io::Result<()> {
        self.0.push((signal, unix::signal(SignalKind::from_raw(signal.as_raw()))?));
        Ok(())
    }

    /// Waits for the next signal. Cancel safe.
    pub(super) async fn next(&mut self) -> Signal {
        poll_fn(|context| {
            for (signal, stream) in &mut self.0 {
                if stream.poll_recv(context).is_ready() {
                    return Poll::Ready(*signal);
                }
            }
            Poll::Pending
        })
        .await
    }

    /// Waits for one of the [`ENDING`] signals, and drops the others.
    pub(super) async fn ending(&mut self) -> Signal {
        loop {
            let signal = self.next().await;
            if ENDING.contains(&signal) {
                return signal;
            }
        }
    }
}

fn is_ignored(signal: Signal) -> bool {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u128::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (signal.as_raw() - 1)) != 0)
}

/// The exit code with which shells report the signal with this number.
pub(super) fn exit_code(signal: i32) -> u8 {
    (128 + signal) as u8
}
