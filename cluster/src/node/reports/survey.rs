//! Asks all members about their programs, disks and clocks, for upgrades and for `quorate doctor`.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use tokio::time::Instant;

use crate::message::{Build, Reply, Request, Room};
use crate::node::Node;
use crate::transport::lane::AskError;

const PINGS: usize = 5;
/// A busy server delays several pings in a row. So while all are slow, further ones follow for this long.
const SLOW_PINGS: Duration = Duration::from_millis(1_500);

/// A measurement of the connection to a member.
#[derive(Debug, Clone, Copy)]
pub struct Ping {
    /// The time from the request to the reply.
    pub round_trip: Duration,
    /// How far the member's wall clock is ahead, in milliseconds, if both directions take equally
    /// long (Cristian, *Probabilistic clock synchronization*, 1989).
    pub clock_offset_ms: i64,
}

impl Node {
    /// Describes this server's program.
    pub fn build(&self) -> Build {
        Build {
            release: env!("CARGO_PKG_VERSION").to_owned(),
            supports: self.state().registry().versions().clone(),
        }
    }

    /// Asks all members, this one included, for their programs.
    pub async fn builds(&self) -> Vec<(NodeInfo, Result<Build, AskError>)> {
        let members = self.parts.core.members();
        let builds = join_all(members.iter().map(|(id, info)| self.build_of(*id, info))).await;
        members.into_values().zip(builds).collect()
    }

    async fn build_of(&self, id: NodeId, info: &NodeInfo) -> Result<Build, AskError> {
        if id == self.node_id() {
            return Ok(self.build());
        }
        match self
            .parts
            .lanes
            .to(id, info)
            .call(&Request::Build, self.parts.peers.reports.patience_for(id))
            .await?
        {
            Reply::Build(build) => Ok(build),
            _ => Err(AskError::WrongReply { peer: info.peer.clone() }),
        }
    }

    /// Measures the room on this server's disk.
    pub fn room(&self) -> Room {
        let disk = &self.parts.requests.admission.disk;
        disk.measure();
        Room { free: disk.free(), reserve: disk.reserve(), unused: None }
    }

    /// The free space at which this server refuses writes now, in bytes.
    pub fn disk_reserve(&self) -> u64 {
        self.parts.requests.admission.disk.reserve()
    }

    /// Asks all members, this one included, for their room.
    pub async fn rooms(&self) -> Vec<(NodeInfo, Result<Room, AskError>)> {
        let members = self.parts.core.members();
        let rooms = join_all(members.iter().map(|(id, info)| self.room_of(*id, info))).await;
        members.into_values().zip(rooms).collect()
    }

    async fn room_of(&self, id: NodeId, info: &NodeInfo) -> Result<Room, AskError> {
        if id == self.node_id() {
            return Ok(self.room());
        }
        match self.parts.lanes.ask(id, info, &Request::Room).await? {
            Reply::Room(room) => Ok(room),
            _ => Err(AskError::WrongReply { peer: info.peer.clone() }),
        }
    }

    /// Measures a new connection to each other member. Returns the fastest of several pings.
    pub async fn pings(&self) -> Vec<(NodeInfo, Result<Ping, AskError>)> {
        let mut others = self.parts.core.members();
        others.remove(&self.node_id());
        let pings = join_all(others.iter().map(|(id, info)| self.ping(*id, info))).await;
        others.into_values().zip(pings).collect()
    }

    async fn ping(&self, id: NodeId, info: &NodeInfo) -> Result<Ping, AskError> {
        let lane = self.parts.lanes.dial_anew(id, info.peer.clone());
        let mut best = Ping { round_trip: Duration::MAX, clock_offset_ms: 0 };
        let patience = self.parts.core.contacts.patience_for(id);
        let end = Instant::now() + SLOW_PINGS;
        for count in 0.. {
            // The first ping includes the handshake.
            let is_late = count >= 2 && Instant::now() >= end;
            if is_late || count >= PINGS && best.round_trip < self.timing().election.0 / 10 {
                break;
            }
            let begun = Instant::now();
            let sent = self.parts.requests.clock.wall();
            let Reply::Clock(theirs) = lane.call(&Request::Clock, patience).await? else {
                return Err(AskError::WrongReply { peer: info.peer.clone() });
            };
            let round_trip = begun.elapsed();
            if round_trip < best.round_trip {
                let ours = sent + round_trip.as_millis() as u64 / 2;
                best = Ping { round_trip, clock_offset_ms: theirs.wrapping_sub(ours).cast_signed() };
            }
        }
        Ok(best)
    }
}
