//! Makes commands that use the same directory, or the same ports, run one after the other.
//!
//! A claim is an abstract socket, not a file: it ends with its process, and needs no directory.

use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::time::Duration;

use super::{Result, fail, note, within};

/// Longer than any command takes.
const LIMIT: Duration = Duration::from_mins(10);

/// The right to change something. Children do not inherit it.
pub(super) struct Claim {
    _socket: UnixListener,
}

impl Claim {
    /// Claims `what`. Returns `None` if another command has it.
    pub(super) fn try_on(what: &str) -> Result<Option<Self>> {
        let name = format!("quorate-dev-{:08x}", crc32fast::hash(what.as_bytes()));
        match SocketAddr::from_abstract_name(name).and_then(|name| UnixListener::bind_addr(&name)) {
            Ok(socket) => Ok(Some(Self { _socket: socket })),
            Err(error) if error.kind() == io::ErrorKind::AddrInUse => Ok(None),
            Err(error) => fail(format!("cannot lock {what}: {error}")),
        }
    }

    /// Claims `what`, and waits if another command has it.
    pub(super) async fn on(what: &str) -> Result<Self> {
        let mut claim = Self::try_on(what);
        if matches!(claim, Ok(None)) {
            note(&format!("Waiting for another command that uses {what}."));
            within(LIMIT, async || {
                claim = Self::try_on(what);
                !matches!(claim, Ok(None))
            })
            .await;
        }
        claim?.map_or_else(|| fail(format!("another `quorate dev` still uses {what}; end it first")), Ok)
    }
}
