//! Asks a peer whether it has a replica, as an empty server would.

use std::sync::Arc;

use quorate_service::Millis;
use quorate_tls::rustls::time_provider::DefaultTimeProvider;
use quorate_tls::{ClusterSecret, Role};

use super::clocks::wall_in;
use super::{ASK, standing_in};
use crate::message::Request;
use crate::message::bootstrap::{Nonce, Standing};
use crate::transport::TcpDial;
use crate::transport::frame::{NO_CLUSTER, Route};
use crate::transport::lane::Lane;
use crate::transport::tls::{Handshakes, TlsDial};

/// What a peer has in its data directory.
#[derive(Debug)]
pub enum Holding {
    /// It has no replica, and is not about to get one.
    Nothing {
        /// Its wall clock, if it has told it.
        wall_ms: Option<Millis>,
    },
    /// It has a replica of any cluster with this CA.
    Replica,
    /// Why that is not known.
    Unknown(String),
}

impl Holding {
    /// Asks the server at the address `peer`. `name` is that of the caller.
    pub async fn ask(peer: &str, secret: &ClusterSecret, name: &str) -> Self {
        let keyring = match secret.keyring(Role::Server, name, Vec::new(), Arc::new(DefaultTimeProvider)) {
            Ok(keyring) => keyring,
            Err(error) => return Self::Unknown(error.to_string()),
        };
        let dial = Arc::new(TlsDial::new(Arc::new(TcpDial), keyring, Handshakes::default()));
        let lane = Lane::new(dial, peer.to_owned(), Route { cluster: NO_CLUSTER, from: 0, to: 0 });
        match standing_in(lane.call(&Request::Standing(Nonce(rand::random())), ASK).await, peer) {
            Ok(Standing::Empty(_)) => {
                Self::Nothing { wall_ms: wall_in(lane.call(&Request::Health, ASK).await) }
            }
            Ok(Standing::Member(_)) => Self::Replica,
            Ok(Standing::Entering) => Self::Unknown(format!("{peer} is joining a cluster")),
            Err(cause) => Self::Unknown(cause.to_string()),
        }
    }
}
