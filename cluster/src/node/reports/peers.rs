//! What this server knows about the other members without asking them.

use std::collections::BTreeMap;
use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use quorate_storage::raft_types::NodeId;

use crate::node::Node;

/// The link to another member.
#[derive(Debug, Clone, Copy)]
pub struct PeerReport {
    /// The member's node id.
    pub node_id: NodeId,
    /// On the primary: how many of its entries the member has not acknowledged. `None` until the member
    /// has acknowledged one in this term.
    pub lag: Option<u64>,
    /// The latest round trip of a heartbeat or a ping, if the member answers.
    pub round_trip: Option<Duration>,
}

impl Node {
    /// Prolongs a time `limit` that suits a data centre, for a request to another machine of the cluster. It may
    /// need a new connection, or go through the primary.
    pub fn patience(&self, limit: Duration) -> Duration {
        limit + self.parts.core.contacts.time_to_connect()
    }

    /// Returns the other members by name. Of two replicas of one server, it returns the newer one.
    pub fn peers(&self) -> BTreeMap<String, PeerReport> {
        let core = &self.parts.core;
        let metrics = core.metrics.borrow_watched();
        let lag = |id| {
            let matched = metrics.replication.as_ref()?.get(id)?.as_ref()?;
            Some(metrics.last_log_index?.saturating_sub(matched.index))
        };
        let others = metrics.membership_config.membership().nodes().filter(|(id, _)| **id != core.id);
        let reports = others.map(|(id, info)| {
            let round_trip = core.contacts.round_trip(*id);
            (info.name.clone(), PeerReport { node_id: *id, lag: lag(id), round_trip })
        });
        reports.collect()
    }
}
