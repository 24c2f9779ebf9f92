//! What `quorate node` needs from its machine: its files, its addresses, its user and systemd.
//! `quorate_agent::node` runs the detectors and the manager.

pub(crate) mod addresses;
pub(crate) mod handshake;
pub(crate) mod owner;
pub(crate) mod roaming;
pub(crate) mod store;
pub(crate) mod systemd;

pub(crate) use store::{default_data, known_servers};
