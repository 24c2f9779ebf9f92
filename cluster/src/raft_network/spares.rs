//! Connections that a candidate opens ahead, for the entries that it sends if it wins.
//!
//! With TLS, a connection takes three round trips, and an election only two. Without a spare one, the handshake
//! would begin after the election, and a failover between distant servers would take twice as long.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_standby::{self as standby, JoinHandle};
use quorate_storage::raft_types::NodeId;
use tokio::time::Instant;

use crate::transport::{ANSWER_LIMIT, Dial, Stream};

/// From this round trip on, a member is far away: a handshake then takes longer than an election in a data centre.
pub(crate) const FAR: Duration = Duration::from_millis(10);

/// At most one connection for each member.
#[derive(Clone, Default)]
pub(super) struct Spares(Arc<Mutex<BTreeMap<NodeId, Spare>>>);

struct Spare {
    address: String,
    begun: Instant,
    stream: JoinHandle<io::Result<Box<dyn Stream>>>,
}

impl Spares {
    /// Begins to connect to the member `id`, unless there is a spare connection already.
    pub(super) fn open(&self, dial: Arc<dyn Dial>, id: NodeId, address: String) {
        self.close_unused();
        self.0.lock().entry(id).or_insert_with(|| Spare {
            address: address.clone(),
            begun: Instant::now(),
            stream: standby::spawn(async move { dial.dial_node(&address, id).await }),
        });
    }

    /// Returns the spare connection to the member `id` at `address`, as soon as it is open.
    pub(super) async fn take(&self, id: NodeId, address: &str) -> Option<Box<dyn Stream>> {
        self.close_unused();
        let spare = self.0.lock().remove(&id).filter(|spare| spare.address == address)?;
        spare.stream.await.ok()?.ok()
    }

    /// Closes those that are older than an election can be. The member soon closes an unused connection itself.
    pub(super) fn close_unused(&self) {
        self.0.lock().retain(|_, spare| spare.begun.elapsed() < 2 * ANSWER_LIMIT);
    }
}
