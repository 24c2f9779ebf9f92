//! The exit codes of all commands, servers and detectors.
//! docs/book/src/reference/findings.md explains them to operators.
//!
//! Only servers use the codes from 4 to 8. Each of them calls for a different reaction of the
//! supervisor.

use std::process::ExitCode;

/// The exit code of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Exit {
    /// The command succeeded, or the process stopped on request.
    Done,
    /// The command was refused or failed, and was not applied. For a server, detector or manager: a
    /// failure without a code of its own, after which a restart may help.
    Failed,
    /// The command line, the environment or the configuration file is wrong. A restart does not
    /// help.
    Usage,
    /// The command may or may not have been applied.
    Unknown,
    /// The server lost log entries that it may have acknowledged. With `--rejoin`, it joins as a
    /// new replica.
    MustRejoin,
    /// The server's disk is full. The server can restart when there is free space.
    DiskFull,
    /// The server's files are damaged. It must join as a new replica, and its disk needs a check.
    Damaged,
    /// The server's directory was deleted, replaced or unmounted while the server ran.
    DirectoryLost,
    /// The other servers lost committed entries. This server's directory may have the only copy, so
    /// an operator must decide. Or its cluster was replaced, or has removed it for good.
    OnlyCopy,
    /// `lock run` did not get its lock, or lost it.
    NoLock,
    /// The code of the command that `lock run` ran, or that of a signal.
    Other(u8),
}

impl Exit {
    pub(crate) fn code(self) -> u8 {
        match self {
            Self::Done => 0,
            Self::Failed => 1,
            Self::Usage => 2,
            Self::Unknown => 3,
            Self::MustRejoin => 4,
            Self::DiskFull => 5,
            Self::Damaged => 6,
            Self::DirectoryLost => 7,
            Self::OnlyCopy => 8,
            // EX_TEMPFAIL of sysexits.h.
            Self::NoLock => 75,
            Self::Other(code) => code,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}
