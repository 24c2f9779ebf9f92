//! A server from its configuration to its shutdown: [`Builder`], then [`Bound`], then [`Handle`].
//!
//! | module | job |
//! |---|---|
//! | `builder` | holds the configuration |
//! | `host` | provides the network, the clock and the disk |
//! | `founding` | creates a new cluster, empty or from a snapshot |
//! | `bound` | binds the addresses, and rejects insecure ones |
//! | `start` | starts the node and the ports |
//! | `hosts_cache` | keeps the addresses of the members' names |
//! | `handle` | reports on the running server, and shuts it down |

mod bound;
mod builder;
mod error;
mod founding;
mod handle;
mod host;
mod hosts_cache;
mod peers;
mod start;

#[cfg(test)]
mod tests;

pub use self::bound::Bound;
pub use self::builder::{Builder, DISK_RESERVE, MAX_THREADS, Server};
pub use self::error::ServerError;
pub use self::founding::RestoreOutcome;
pub use self::handle::Handle;
pub use self::host::Host;

/// The target of the log lines about the start and the shutdown. Operators search logs for it.
const LOG_TARGET: &str = module_path!();
