//! TCP between the hosts.
//!
//! A stream delivers its bytes in order and without a hole, or ends. So the faults of the network
//! are delays, each connection with its own, and resets. A partition is a delay too: the sender
//! retransmits until the link is back.

mod link;
mod socket;
mod stream;
mod tcp;

pub(crate) use self::link::{Link, change_link};
pub(crate) use self::stream::{Listener, Network, Stream, connect};
pub(super) use self::tcp::{deliver, next_arrival};
pub(crate) use self::tcp::{digest, reset_connections, set_latency};
