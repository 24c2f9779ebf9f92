//! What the detectors and the manager use of their machine: the network, files, signals, and the
//! process of the server. [`Os`] is the real machine; the simulator brings its own.

mod directory;
mod process;

use std::ffi::OsString;
use std::io;
use std::net::SocketAddr;
use std::path::Path;

use quorate_api::view::Origin;
use quorate_ports::client::{Client, Keys};
use quorate_ports::socket::Listener;
use quorate_storage::medium::Medium;
use tokio::net::TcpListener;

pub use self::directory::Directory;
pub use self::process::OsProcess;
use crate::process::signals::Signals;

/// The machine on which a detector or manager runs. Methods that can fail return the system's error.
pub trait Host {
    /// Launches and finds the server of a data directory.
    type Launcher: Launcher;

    /// Listens on `address`. Also returns the address with the port that the system has chosen.
    fn listen(&self, address: SocketAddr) -> impl Future<Output = io::Result<(Listener, SocketAddr)>> + Send;

    /// Creates an HTTP client that uses `keys` from when they are set.
    fn client(&self, keys: Keys) -> reqwest::Result<Client>;

    /// Returns the disk with the server's data directory.
    fn medium(&self) -> Medium;

    /// Returns the launcher for the data directory `dir`.
    fn launcher(&self, dir: &Path) -> io::Result<Self::Launcher>;

    /// Waits for a signal to stop. Signals count from this call on, not from the first poll.
    fn terminated(&self) -> io::Result<impl Future<Output = ()> + Send + use<Self>>;
}

/// Launches and finds the server of one data directory.
pub trait Launcher {
    /// The server's process.
    type Process: Process;

    /// The data directory: absolute, with links resolved.
    fn dir(&self) -> &Path;

    /// Returns this host and the directory, for reports to the global detector.
    fn origin(&self) -> Origin;

    /// Claims the directory until this is dropped, so that no second detector launches the same
    /// server. Returns false if another detector has it.
    fn claim(&mut self) -> io::Result<bool>;

    /// Launches the server with `command`. It rejoins by itself if it must, and survives if this
    /// process is killed.
    fn launch(&self, command: &[OsString], incarnation: u64) -> io::Result<Self::Process>;

    /// Adopts a running process, which need not be a child of this one.
    fn adopt(&self, pid: u32) -> io::Result<Self::Process>;

    /// Returns the pid and the incarnation of the directory's server, even if it hangs. The
    /// incarnation is 0 if no detector launched it.
    fn running(&self) -> Option<(u32, u64)>;

    /// Returns whether this process is the directory's server, or `None` if that is unknown.
    fn is_server(&self, pid: u32) -> Option<bool>;
}

/// The process of a server that a local fault detector launched or adopted.
pub trait Process {
    /// The process id, which the server also reports in its answers to heartbeats.
    fn pid(&self) -> u32;

    /// Whether another process has launched it.
    fn is_adopted(&self) -> bool;

    /// Waits until the process exits. Cancel safe.
    fn ended(&mut self) -> impl Future<Output = Ended> + Send;

    /// Sends SIGTERM. Fails if the process has exited.
    fn terminate(&self) -> io::Result<()>;

    /// Sends SIGKILL. Fails if the process has exited.
    fn kill(&self) -> io::Result<()>;
}

/// How a process has ended.
#[derive(Debug)]
pub struct Ended {
    /// For the log.
    pub how: String,
    /// `None` after a signal, and for an adopted process.
    pub code: Option<i32>,
}

/// The real machine.
#[derive(Debug, Clone, Copy)]
pub struct Os;

impl Host for Os {
    type Launcher = Directory;

    async fn listen(&self, address: SocketAddr) -> io::Result<(Listener, SocketAddr)> {
        let listener = TcpListener::bind(address).await?;
        let bound = listener.local_addr()?;
        Ok((listener.into(), bound))
    }

    fn client(&self, keys: Keys) -> reqwest::Result<Client> {
        Client::new(keys)
    }

    fn medium(&self) -> Medium {
        Medium::default()
    }

    fn launcher(&self, dir: &Path) -> io::Result<Directory> {
        Directory::new(dir)
    }

    fn terminated(&self) -> io::Result<impl Future<Output = ()> + Send + use<>> {
        let mut signals = Signals::listen()?;
        Ok(async move { signals.stop().await })
    }
}
