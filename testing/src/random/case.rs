//! Generates the cases of a random test.

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::strategy::Union;
use quorate_machine::versions::CLUSTER_VERSION;
use quorate_service::Millis;
use serde::{Deserialize, Serialize};

/// Maximum number of steps in a case.
const MAX_STEPS: usize = 40;
/// The number of clients that have sessions.
const CLIENTS: u8 = 2;
/// A step takes up to ten to this power milliseconds, which is more than a day.
const LONGEST: u32 = 8;

/// The steps of one seed.
#[derive(Debug, Clone)]
pub(super) struct Case {
    pub(super) seed: u64,
    /// The version of the service that the cluster has finalized at the start.
    pub(super) version: u32,
    /// The cluster version. It is older only in a recording.
    pub(super) cluster_version: u32,
    pub(super) steps: Vec<Step>,
}

/// What happens next. Recordings store this type.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// An encoded command of a client. The client 0 has no session.
    Call(u8, Vec<u8>),
    /// A query, as `show?desk=visa`.
    Ask(String),
    /// A client sends its last command again.
    Retry(u8),
    /// A client closes its session.
    Close(u8),
    /// Time passes, and a tick follows.
    Tick(Millis),
    /// Time passes without uptime, and a tick follows.
    Outage(Millis),
    /// A new server takes over with a snapshot of the state.
    Snapshot,
    /// The server starts from its last snapshot, and replays the log.
    Restart,
    /// The upgrade to the service's version is finalized.
    Finalize,
}

pub(super) fn cases(
    seed: u64,
    version: u32,
    commands: BoxedStrategy<Vec<u8>>,
    queries: Option<BoxedStrategy<String>>,
) -> BoxedStrategy<Case> {
    // Each order of magnitude is equally likely.
    let time = || (0..=LONGEST).prop_flat_map(|power| 0..=Millis::pow(10, power));
    let mut steps = vec![
        (20, (0..=CLIENTS, commands).prop_map(|(client, body)| Step::Call(client, body)).boxed()),
        (3, time().prop_map(Step::Tick).boxed()),
        (1, time().prop_map(Step::Outage).boxed()),
        (2, (1..=CLIENTS).prop_map(Step::Retry).boxed()),
        (1, (1..=CLIENTS).prop_map(Step::Close).boxed()),
        (2, Just(Step::Snapshot).boxed()),
        (2, Just(Step::Restart).boxed()),
        (1, Just(Step::Finalize).boxed()),
    ];
    steps.extend(queries.map(|queries| (6, queries.prop_map(Step::Ask).boxed())));
    let case = (any::<bool>(), vec(Union::new_weighted(steps), 1..=MAX_STEPS));
    case.prop_map(move |(is_upgrade, steps)| Case {
        seed,
        version: version - u32::from(is_upgrade && version > 1),
        cluster_version: CLUSTER_VERSION,
        steps,
    })
    .boxed()
}
