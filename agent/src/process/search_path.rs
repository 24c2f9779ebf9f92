//! Hides `PATH` from this process, but not from its children.
//!
//! Whenever sled opens the tables, it runs the program `sync` from `PATH`. That program waits for
//! all file systems of the machine, so an unrelated slow mount would delay a start or a snapshot
//! install. sled continues if it does not find the program, and the storage syncs its own files.

use std::ffi::OsString;
use std::sync::OnceLock;

use tokio::process::Command;

const NAME: &str = "PATH";
/// A path below which no program can exist. Without the variable, libc would search `/bin`.
const NOWHERE: &str = "/dev/null";

/// The value before [`hide`].
static HIDDEN: OnceLock<Option<OsString>> = OnceLock::new();

/// Replaces `PATH` with a path that has no programs.
///
/// # Safety
/// The process must have no other thread.
#[expect(unsafe_code, reason = "std cannot change the environment without it")]
pub unsafe fn hide() {
    HIDDEN.get_or_init(|| std::env::var_os(NAME));
    // SAFETY: no other thread can read the environment, as the caller guarantees.
    unsafe { std::env::set_var(NAME, NOWHERE) };
}

/// The `PATH` with which the user started this process.
pub fn of_user() -> Option<OsString> {
    HIDDEN.get().cloned().unwrap_or_else(|| std::env::var_os(NAME))
}

/// Gives the user's `PATH` to a child. The child's program is looked up in it, too.
pub fn restore_for(command: &mut Command) {
    match HIDDEN.get() {
        Some(Some(path)) => command.env(NAME, path),
        Some(None) => command.env_remove(NAME),
        None => command,
    };
}
