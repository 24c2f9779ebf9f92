//! Connections to peers by node id, for forwarded requests and status requests.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_storage::raft_types::{NodeId, NodeInfo};

use crate::message::{NodeStatus, Reply, Request};
use crate::raft_network::{Member, PeerNetwork};
use crate::transport::frame::{ClusterId, Route};
use crate::transport::lane::{AskError, CallError, Lane};

/// The lanes to all members. A lane is created when it is first needed, and replaced when the
/// address of the peer changes.
pub(crate) struct Lanes {
    network: PeerNetwork,
    lanes: Mutex<HashMap<NodeId, Arc<Lane>>>,
}

impl Lanes {
    pub(crate) fn new(network: PeerNetwork) -> Self {
        Self { network, lanes: Mutex::default() }
    }

    /// The id of this cluster.
    pub(crate) fn cluster(&self) -> ClusterId {
        self.network.cluster
    }

    /// Returns the lane to a member.
    pub(crate) fn to(&self, id: NodeId, info: &NodeInfo) -> Arc<Lane> {
        let peer = self.address_of(id, info);
        let mut lanes = self.lanes.lock();
        if let Some(lane) = lanes.get(&id).filter(|lane| lane.peer() == peer) {
            return Arc::clone(lane);
        }
        let lane = Arc::new(self.dial_anew(id, peer));
        lanes.insert(id, Arc::clone(&lane));
        lane
    }

    /// Returns the lane that carries heartbeats and votes to a member.
    pub(crate) fn control(&self, id: NodeId, info: &NodeInfo) -> Arc<Lane> {
        self.network.control(id, info)
    }

    /// Returns the addresses that `peer` stands for: see [`Dial::resolve`](crate::transport::Dial::resolve).
    pub(crate) async fn resolve(&self, peer: &str) -> Vec<String> {
        self.network.dial.resolve(peer).await
    }

    /// Drops the lanes to nodes that are no longer members.
    pub(crate) fn retain(&self, members: impl Fn(&NodeId) -> bool) {
        self.lanes.lock().retain(|id, _| members(id));
        self.network.retain(members);
    }

    /// Creates a separate lane to an address, for node `id`. With id 0, any node may answer.
    pub(crate) fn dial_anew(&self, id: NodeId, peer: String) -> Lane {
        self.dial(peer, Route { cluster: self.network.cluster, from: self.network.node, to: id })
    }

    fn dial(&self, peer: String, route: Route) -> Lane {
        self.network.standby.enter(|| Lane::new(Arc::clone(&self.network.dial), peer, route))
    }

    /// Ends the current replication streams to `members`. openraft then starts new ones, or sends snapshots.
    pub(crate) fn end_streams(&self, members: impl IntoIterator<Item = NodeId>) {
        self.network.laggards.send_replace(members.into_iter().collect());
    }

    /// Returns a member as the receiver of a snapshot.
    pub(crate) fn for_snapshot(&self, id: NodeId, info: &NodeInfo) -> Member {
        self.network.link(id, info, false).member
    }

    /// Returns a member's current address: the one in its membership entry `info`, unless it was
    /// found elsewhere since.
    pub(crate) fn address_of(&self, id: NodeId, info: &NodeInfo) -> String {
        self.network.addresses.of(id, &info.peer)
    }

    /// Records that a member was found at `peer`. `info` is its membership entry. Returns true if
    /// the address is new.
    pub(crate) fn found(&self, id: NodeId, info: &NodeInfo, peer: &str) -> bool {
        self.network.addresses.found(id, &info.peer, peer)
    }

    /// Sends a short request to a member, and waits as long as that member needs, if it answers at all.
    pub(crate) async fn ask(
        &self,
        id: NodeId,
        info: &NodeInfo,
        request: &Request,
    ) -> Result<Reply, CallError> {
        self.to(id, info).call(request, self.network.contacts.patience_for(id)).await
    }

    /// Asks another member for its status.
    pub(crate) async fn status(&self, id: NodeId, info: &NodeInfo) -> Result<NodeStatus, AskError> {
        self.status_within(id, info, self.network.contacts.patience_for(id)).await
    }

    pub(crate) async fn status_within(
        &self,
        id: NodeId,
        info: &NodeInfo,
        limit: Duration,
    ) -> Result<NodeStatus, AskError> {
        match self.to(id, info).call(&Request::Status, limit).await? {
            Reply::Status(status) => Ok(*status),
            _ => Err(AskError::WrongReply { peer: info.peer.clone() }),
        }
    }

    /// Returns whether the node `id` answers at `peer` and reports `peer` as its own address.
    pub(crate) async fn answers_at(&self, id: NodeId, peer: &str) -> bool {
        let patience = self.network.contacts.patience_for(id);
        match self.dial_anew(id, peer.to_owned()).call(&Request::Status, patience).await {
            Ok(Reply::Status(status)) => status.node_id == id && status.info.peer == peer,
            _ => false,
        }
    }
}
