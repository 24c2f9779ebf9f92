//! Notifies systemd: readiness, the watchdog and the shutdown (`man sd_notify`).

use std::convert::Infallible;
use std::ffi::OsStr;
use std::io;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::time::{Duration, Instant};

use quorate_agent::node::Stage;
use tokio::sync::watch;

/// A node is ready after this time even if its server still replays its log, or cannot start. Otherwise
/// systemd would end a long replay, and begin it again.
const READY_AT_LAST: Duration = Duration::from_secs(15);
/// The watchdog is fed this many times within its limit.
const FEEDS: u32 = 4;

/// The service manager that has started this process.
pub(crate) struct Systemd {
    socket: UnixDatagram,
    address: SocketAddr,
    /// The interval at which to feed the watchdog, if there is one.
    feed: Option<Duration>,
}

impl Systemd {
    /// Returns `None` if no service manager wants notifications.
    pub(crate) fn find() -> Option<Self> {
        let path = std::env::var_os("NOTIFY_SOCKET").filter(|path| !path.is_empty())?;
        let number = |name| std::env::var(name).ok()?.parse::<u64>().ok();
        let is_ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let limit = number("WATCHDOG_USEC").filter(|_| is_ours).map(Duration::from_micros);
        let opened = Self::open(&path, limit);
        opened.inspect_err(|error| tracing::warn!(%error, "cannot use NOTIFY_SOCKET")).ok()
    }

    fn open(path: &OsStr, watchdog: Option<Duration>) -> io::Result<Self> {
        let address = match path.as_bytes().strip_prefix(b"@") {
            Some(name) => SocketAddr::from_abstract_name(name)?,
            None => SocketAddr::from_pathname(path)?,
        };
        let socket = UnixDatagram::unbound()?;
        // A busy service manager must not delay heartbeats.
        socket.set_nonblocking(true)?;
        Ok(Self { socket, address, feed: watchdog.map(|limit| limit / FEEDS) })
    }

    /// Returns whether the message was sent.
    fn send(&self, message: &str) -> bool {
        let sent = self.socket.send_to_addr(message.as_bytes(), &self.address);
        sent.inspect_err(|error| tracing::debug!(%error, notice = message, "cannot notify systemd")).is_ok()
    }

    /// Sends the notifications. The local fault detector sets `stage` in each turn of its loop, so the
    /// watchdog starves if that loop hangs. Readiness needs no quorum: after a power cut, the first
    /// machine must start without the others.
    pub(crate) async fn follow(self, mut stage: watch::Receiver<Stage>) -> Infallible {
        let begun = Instant::now();
        let (mut is_ready, mut fed) = (false, begun);
        while stage.changed().await.is_ok() {
            let now = *stage.borrow_and_update();
            if now == Stage::Stopping {
                self.send("STOPPING=1");
                break;
            }
            if !is_ready && (now == Stage::Started || begun.elapsed() >= READY_AT_LAST) {
                is_ready = self.send("READY=1");
            }
            if self.feed.is_some_and(|feed| fed.elapsed() >= feed) && self.send("WATCHDOG=1") {
                fed = Instant::now();
            }
        }
        std::future::pending().await
    }
}
