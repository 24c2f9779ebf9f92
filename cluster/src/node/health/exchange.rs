//! Fetches the other voters' reports, and logs links that are too slow for votes and heartbeats.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_policy::health::HealthDecision;
use quorate_storage::raft_types::NodeId;
use tokio::sync::watch;

use crate::node::peers::reports::Reports;
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lanes::Lanes;
use crate::repeated::Repeated;

/// The time between two requests. While something is wrong with the primary, that asks at each [`POLL`].
const INTERVAL: Duration = Duration::from_secs(1);
/// A link is too slow if this many requests in a row are.
const PINGS: usize = 4;
/// The distance to a quorum is the shortest of this many measurements.
const DISTANCES: usize = 10;
/// Interval at which a slow link is logged.
const REPORT: Duration = Duration::from_secs(30);

/// Asks each voter on its own, so that a silent one delays no other report. The task must be covered.
pub(crate) async fn run(
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    reports: Arc<Reports>,
    mut decision: watch::Receiver<HealthDecision>,
) {
    let mut links = Links::new(&core);
    let mut requests = FuturesUnordered::new();
    let mut asked = BTreeSet::new();
    loop {
        let members = core.members();
        let quorum = core.quorum();
        let others =
            Vec::from_iter(quorum.voters().into_iter().filter(|id| **id != core.id && !core.is_removed()));
        lanes.retain(|id| members.contains_key(id));
        reports.retain(|id| others.contains(&id));
        links.round_trips.retain(|id, _| others.contains(&id));
        for id in others.into_iter().filter(|id| asked.insert(**id)) {
            requests.push(round_trip(&reports, *id, links.limit));
        }
        let is_urgent = |decision: &HealthDecision| core.is_leader() && !decision.causes.is_empty();
        let was_urgent = is_urgent(&decision.borrow());
        let pause = async {
            tokio::select! {
                biased;
                _ = decision.wait_for(is_urgent), if !was_urgent => {}
                () = core.pace(if was_urgent { POLL } else { INTERVAL }) => {}
            }
        };
        tokio::pin!(pause);
        loop {
            tokio::select! {
                biased;
                Some((id, time)) = requests.next() => {
                    asked.remove(&id);
                    links.round_trips.insert(id, time);
                }
                () = &mut pause => break,
            }
        }
        links.review(&core);
    }
}

/// Returns the round trip to a member, if it answers. Above `limit`, it is the shortest of several.
async fn round_trip(reports: &Reports, id: NodeId, limit: Duration) -> (NodeId, Option<Duration>) {
    let mut shortest = Duration::MAX;
    for _ in 0..PINGS {
        let Some(time) = reports.fetch(id).await.and_then(|contact| contact.round_trip) else {
            return (id, None);
        };
        shortest = shortest.min(time);
        if shortest < limit {
            break;
        }
    }
    (id, Some(shortest))
}

/// What the round trips say about the links to the other voters.
struct Links {
    /// A vote must be answered within the election timeout, and a heartbeat within its interval.
    limit: Duration,
    round_trips: BTreeMap<NodeId, Option<Duration>>,
    distances: VecDeque<Duration>,
    warnings: Repeated,
}

impl Links {
    fn new(core: &Core) -> Self {
        // The peer needs some of the time, too.
        let limit = core.timing.heartbeat.min(core.timing.election.0) * 9 / 10;
        Self {
            limit,
            round_trips: BTreeMap::new(),
            distances: VecDeque::new(),
            warnings: Repeated::every(REPORT),
        }
    }

    fn review(&mut self, core: &Core) {
        let time =
            |id: &NodeId| if *id == core.id { Some(Duration::ZERO) } else { *self.round_trips.get(id)? };
        if let Some(nearest) = core.quorum().reached(|id| time(id).map(std::cmp::Reverse)) {
            // The commands of a follower travel to the primary first, however near a quorum is.
            let distance = nearest.0.max(core.working_leader().and_then(|id| time(&id)).unwrap_or_default());
            // The zero of a single voter says nothing about those that join it.
            self.distances.retain(|earlier| !earlier.is_zero());
            self.distances.truncate(DISTANCES - 1);
            self.distances.push_front(distance);
            core.note_distance(self.distances.iter().copied().fold(distance, Duration::min));
        }
        let times = self.round_trips.iter().filter_map(|(id, time)| Some(((*time)?, *id)));
        let slowest = times.max().filter(|(time, _)| *time >= self.limit);
        core.note_slow_link(slowest.map(|(time, id)| advice(core, id, time)));
        if let Some((time, id)) = slowest
            && (core.working_leader().is_none() || core.is_leader() && !core.alive(id))
            && self.warnings.note().is_some()
        {
            tracing::warn!(cause = advice(core, id, time), "peer link too slow for the timeouts");
        }
    }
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
