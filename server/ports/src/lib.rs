//! What the ports of all roles share: those of servers, detectors, managers and the exchange's front
//! end.
//!
//! This crate is internal to Quorate, and its API can change in any release.
//!
//! - [`Port`] serves an HTTP connection, [`origin`] decides which requests it accepts, and [`input`]
//!   reads them strictly. [`ErrorResponse`] reports an error to the [`Caller`].
//! - [`socket`] takes the connections from the system, or from a simulated network.
//! - [`line`](mod@line) reads the messages of the line protocol.
//! - [`slots`] limits the connections, and [`shares`] divides such limits among the callers.
//! - [`tls`] secures the connections, if the cluster has a certificate authority (CA).
//! - [`ClusterHeader`] and [`identity`] name the cluster and the process that answer. Another process
//!   calls them with a [`client`], and finds out with a [`probe`] what listens at an address.
//! - [`metrics`] answers a scrape of Prometheus.
//! - [`outlet`] and [`transcript`] write a process's log and stdout without blocking it.

mod caller;
pub mod client;
mod close;
mod cluster_header;
mod http2;
pub mod idempotency;
pub mod identity;
pub mod input;
pub mod line;
pub mod metrics;
pub mod origin;
pub mod outlet;
mod parse_errors;
pub mod pipelined;
mod port;
pub mod probe;
mod problem;
mod request_body;
mod response;
pub mod shares;
pub mod slots;
pub mod socket;
pub mod sse;
pub mod stalls;
pub mod stream;
pub mod threads;
pub mod tls;
pub mod transcript;

pub use self::caller::{Caller, Missing, UNAUTHENTICATED};
pub use self::close::{hang_up, hang_up_stream};
pub use self::cluster_header::ClusterHeader;
pub use self::port::{Full, Port, RETRY_MS, closing};
pub use self::problem::{ErrorResponse, unify};
pub use self::slots::bind_hint;
