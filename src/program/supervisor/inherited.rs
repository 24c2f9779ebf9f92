//! The settings that this program changes for itself, but that a command must get unchanged.

use std::io;
use std::sync::OnceLock;

use nix::libc;
use nix::sys::signal::Signal;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde::{Deserialize, Serialize};

use super::signals::{Action, set_action};

static AT_START: OnceLock<Inherited> = OnceLock::new();

/// Runs before Rust's runtime, which ignores SIGPIPE and forgets the previous action.
#[expect(unsafe_code, reason = "std runs no code before its runtime")]
#[used]
// SAFETY: the function only makes system calls, and needs nothing of the runtime.
#[unsafe(link_section = ".init_array")]
static RECORD: extern "C" fn() = record;

extern "C" fn record() {
    #[expect(unsafe_code, reason = "nix cannot read an action without replacing it")]
    // SAFETY: zeroes are a valid action, and the call only writes to it.
    let action = unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(libc::SIGPIPE, std::ptr::null(), &raw mut action);
        action
    };
    AT_START.get_or_init(|| Inherited {
        open_files: getrlimit(Resource::Nofile).current,
        ignores_sigpipe: action.sa_sigaction == libc::SIG_IGN,
    });
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct Inherited {
    /// The soft limit.
    open_files: Option<u64>,
    ignores_sigpipe: bool,
}

impl Inherited {
    /// The settings with which this process began.
    pub(super) fn at_start() -> Option<Self> {
        AT_START.get().copied()
    }

    /// Applies the settings to this process. Only makes system calls.
    pub(super) fn restore(self) -> io::Result<()> {
        // This only fails if somebody has since set a lower hard limit, which then applies.
        let _ =
            setrlimit(Resource::Nofile, Rlimit { current: self.open_files, ..getrlimit(Resource::Nofile) });
        Ok(set_action(Signal::SIGPIPE, if self.ignores_sigpipe { Action::Ignore } else { Action::Default })?)
    }
}
