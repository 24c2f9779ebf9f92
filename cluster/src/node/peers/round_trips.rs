//! Keeps the connections for votes and heartbeats open, and reports links that are too slow for them.
//!
//! A vote must be answered within the election timeout, and a heartbeat within the heartbeat
//! interval. A new connection with TLS takes three more round trips, so it must exist beforehand.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use tokio::time::Instant;

use crate::message::{Hello, Request};
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;
use crate::repeated::Repeated;

/// Interval at which a server pings the other voters.
const INTERVAL: Duration = Duration::from_secs(1);
/// Time limit for one ping, with the opening of the connection.
const PING_LIMIT: Duration = Duration::from_secs(2);
/// A link is too slow if this many pings in a row are.
const PINGS: usize = 4;
/// The distance to a quorum is the shortest of this many measurements.
const DISTANCES: usize = 10;
/// Interval at which a slow link is logged.
const REPORT: Duration = Duration::from_secs(30);

/// Pings the other voters for as long as the node runs.
pub(crate) async fn watch(core: Arc<Core>, lanes: Arc<Lanes>) {
    let reports = Repeated::every(REPORT);
    // The peer needs some of the time, too.
    let limit = core.timing.heartbeat.min(core.timing.election.0) * 9 / 10;
    let mut distances = VecDeque::new();
    loop {
        let (voters, members) = (core.voters(), core.members());
        lanes.retain(|id| members.contains_key(id));
        let others =
            members.iter().filter(|(id, _)| **id != core.id && voters.contains(id) && !core.is_removed());
        let measured =
            others.map(async |(id, info)| Some((*id, round_trip(&lanes, *id, info, limit).await?)));
        let times: BTreeMap<_, _> = join_all(measured).await.into_iter().flatten().collect();
        let slowest = times.iter().map(|(id, time)| (*time, *id)).max().filter(|(time, _)| *time >= limit);
        if let Some(distance) = to_quorum(&times, voters.len()) {
            // The commands of a follower travel to the primary first, however near a quorum is.
            let to_primary = core.working_leader().and_then(|id| times.get(&id).copied());
            // The zero of a single voter says nothing about those that join it.
            distances.retain(|earlier: &Duration| !earlier.is_zero());
            distances.truncate(DISTANCES - 1);
            distances.push_front(distance.max(to_primary.unwrap_or_default()));
            core.note_distance(distances.iter().copied().min().unwrap_or(distance));
        }
        core.note_round_trips(times);
        core.note_slow_link(slowest.map(|(time, id)| advice(&core, id, time)));
        if let Some((time, id)) = slowest
            && (core.working_leader().is_none() || core.is_leader() && !core.alive(id))
            && reports.note().is_some()
        {
            tracing::warn!(cause = advice(&core, id, time), "peer link too slow for the timeouts");
        }
        core.pace(INTERVAL).await;
    }
}

/// Returns the time in which a quorum of the `voters` has answered, if it has. This server counts as one.
fn to_quorum(times: &BTreeMap<NodeId, Duration>, voters: usize) -> Option<Duration> {
    let mut times = Vec::from_iter(times.values().copied().chain([Duration::ZERO]));
    times.sort();
    times.get(voters / 2).copied()
}

/// Returns the round trip to a member, if it answers. Above `limit`, it is the shortest of several.
async fn round_trip(lanes: &Lanes, id: NodeId, info: &NodeInfo, limit: Duration) -> Option<Duration> {
    let (lane, ping) = (lanes.control(id, info), Request::Hello(Hello::of(lanes.cluster())));
    let mut shortest = Duration::MAX;
    for _ in 0..PINGS {
        let sent = Instant::now();
        lane.call(&ping, PING_LIMIT).await.ok()?;
        shortest = shortest.min(sent.elapsed());
        if shortest < limit {
            break;
        }
    }
    Some(shortest)
}

/// The values also satisfy the doctor, which wants an election timeout of five round trips.
fn advice(core: &Core, id: NodeId, round_trip: Duration) -> String {
    let ms = round_trip.as_millis();
    let heartbeat = (ms * 2).next_multiple_of(50);
    format!(
        "the round trip to {} takes {ms} ms, which is too long for a heartbeat interval of {:?}. Start all \
         servers with --heartbeat {heartbeat}ms --election-timeout {}ms, or more",
        core.name_of(id),
        core.timing.heartbeat,
        heartbeat * 3,
    )
}
