//! What a server gets from the machine that it runs on. A simulation replaces all of it.

use std::sync::Arc;

use quorate_cluster::clock::{Clock, SystemClock};
use quorate_cluster::transport::{Dial, TcpDial};
use quorate_ports::client::Client;
use quorate_storage::log::LogOptions;
use quorate_storage::medium::Medium;

/// The network, wall clock and disk of a server. The default is those of this machine. This type is
/// for simulations, and is not stable.
#[derive(Clone)]
pub struct Host {
    /// Opens connections to the other servers.
    pub dial: Arc<dyn Dial>,
    /// Calls the global fault detector. `None`: the server creates a client with its own keys.
    pub http: Option<Client>,
    /// The wall clock.
    pub clock: Arc<dyn Clock>,
    /// The disk.
    pub medium: Medium,
    /// File and cache sizes of the log.
    pub log: LogOptions,
    /// The id of the server's process.
    pub pid: u32,
}

impl Default for Host {
    fn default() -> Self {
        Self {
            dial: Arc::new(TcpDial),
            http: None,
            clock: Arc::new(SystemClock),
            medium: Medium::default(),
            log: LogOptions::default(),
            pid: std::process::id(),
        }
    }
}
