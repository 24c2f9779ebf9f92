//! Fetches the other voters' reports, and logs links and disks that are too slow for the settings.

use std::cmp::Reverse;
use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use quorate_policy::health::HealthDecision;
use quorate_storage::raft_types::NodeId;
use quorate_storage::state_machine::State;
use tokio::sync::watch;

use crate::node::peers::reports::Reports;
use crate::node::shared::core::{Core, POLL};
use crate::node::shared::lanes::Lanes;
use crate::repeated::Repeated;
use crate::timing::Timing;

/// The time between two requests. While something is wrong with the primary, that asks at each [`POLL`].
const INTERVAL: Duration = Duration::from_secs(1);
/// The distance to a quorum is the shortest of this many measurements.
const DISTANCES: usize = 10;
/// Interval at which a slow link is logged.
const REPORT: Duration = Duration::from_secs(30);

/// Asks each voter on its own, so that a silent one delays no other report. The task must be covered.
pub(crate) async fn run(
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    state: State,
    reports: Arc<Reports>,
    mut decision: watch::Receiver<HealthDecision>,
) {
    let mut links = Links { distances: VecDeque::new(), warnings: Repeated::every(REPORT) };
    let mut requests = FuturesUnordered::new();
    let mut asked = BTreeSet::new();
    loop {
        let members = core.members();
        let quorum = core.quorum();
        let others =
            Vec::from_iter(quorum.voters().into_iter().filter(|id| **id != core.id && !core.is_removed()));
        lanes.retain(|id| members.contains_key(id));
        reports.retain(|id| others.contains(&id));
        for id in others.into_iter().filter(|id| asked.insert(**id)) {
            let id = *id;
            requests.push(reports.fetch_within(id, core.timing.answer_limit()).map(move |_| id));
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
                Some(id) = requests.next() => {
                    asked.remove(&id);
                }
                () = &mut pause => break,
            }
        }
        links.measure_distance(&core);
        links.review(&core, state.log().usual_sync_time());
    }
}

/// What the round trips say about the links to the other voters.
struct Links {
    distances: VecDeque<Duration>,
    warnings: Repeated,
}

impl Links {
    fn measure_distance(&mut self, core: &Core) {
        let time = |id: &NodeId| {
            if *id == core.id { Some(Duration::ZERO) } else { core.contacts.shortest_round_trip(*id) }
        };
        let Some(Reverse(nearest)) = core.quorum().reached(|id| time(id).map(Reverse)) else { return };
        // The commands of a follower travel to the primary first, however near a quorum is.
        let distance = nearest.max(core.working_leader().and_then(|id| time(&id)).unwrap_or_default());
        // The zero of a single voter says nothing about those that join it.
        self.distances.retain(|earlier| !earlier.is_zero());
        self.distances.truncate(DISTANCES - 1);
        self.distances.push_front(distance);
        core.note_distance(self.distances.iter().copied().fold(distance, Duration::min));
    }

    /// Records advice if a round trip plus a `sync` takes longer than the settings tolerate.
    fn review(&mut self, core: &Core, sync: Duration) {
        let voters = core.voters().into_iter();
        let slowest = voters.filter_map(|id| Some((core.contacts.settled_round_trip(id)?, id))).max();
        core.note_slow_link(slowest.and_then(|(round_trip, id)| advice(core, id, round_trip, sync)));
        if let Some(cause) = core.slow_link()
            && self.warnings.note().is_some()
        {
            tracing::warn!(cause, "peer link too slow for the timeouts");
        }
    }
}

fn advice(core: &Core, id: NodeId, round_trip: Duration, sync: Duration) -> Option<String> {
    let timeout = Timing::needed_for(round_trip + sync, core.timing.election.0)?;
    Some(format!(
        "a round trip to {} takes {} ms and a sync {} ms, which is too slow for the settings. Start all servers \
         with --election-timeout {}ms",
        core.name_of(id),
        round_trip.as_millis(),
        sync.as_millis(),
        timeout.as_millis(),
    ))
}
