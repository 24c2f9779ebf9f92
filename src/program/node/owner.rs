//! Lets a node that root has started run as the owner of its data directory. Otherwise it would leave
//! files there that the service, which runs as that user, cannot open.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use nix::unistd::{Gid, Uid, geteuid, setgid, setgroups, setuid};
use rustix::fs::{Access, access};

/// If this process runs as root and another user owns `data`, switches to that user for good.
pub(crate) fn switch_to_owner(data: &Path) -> Result<(), String> {
    let owned = data.metadata().ok().filter(|dir| geteuid().is_root() && dir.uid() != 0);
    let Some(dir) = owned else { return Ok(()) };
    let (uid, gid) = (Uid::from_raw(dir.uid()), Gid::from_raw(dir.gid()));
    let failed = |what: &str, error: io::Error| {
        format!(
            "{} belongs to user {uid}, so the node must run as that user, but {what}: {error}",
            data.display()
        )
    };
    let program = std::env::current_exe().map_err(|error| failed("its program is unknown", error))?;
    let switched = setgroups(&[gid]).and_then(|()| setgid(gid)).and_then(|()| setuid(uid));
    switched.map_err(|error| failed("it cannot switch users", error.into()))?;
    // The server is this program, launched again.
    access(&program, Access::EXEC_OK).map_err(|error| {
        let cause = failed(&format!("that user cannot run {}", program.display()), error.into());
        format!("{cause}. Install the program in /usr/local/bin")
    })
}
