//! The rows of jobs, queues and workers. Stored by position: never change their fields. New data
//! needs a new table.

use std::ops::{Bound, ControlFlow};

use quorate_service::{Key, Millis, Readable, Table, Tables};
use serde::{Deserialize, Serialize};

use super::MAX_PRIORITY;
use super::ring::Slots;

/// Tables and events name their owner, because the service `queues` uses them too.
pub(super) const SERVICE: &str = "jobs";

/// Number of priorities.
pub(super) const LEVELS: usize = MAX_PRIORITY as usize + 1;

/// The state of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum State {
    /// Waits for an earlier job of its key.
    Waiting,
    /// Waits for its delay, or for the pause after a failed attempt.
    Delayed,
    /// A worker can claim it.
    Ready,
    /// A worker holds it.
    Running,
    /// Completed.
    Done,
    /// A dead letter: all attempts have failed.
    Dead,
    /// Cancelled by a client.
    Cancelled,
}

/// The phase of a resize. Phases 1 to 3 end when every member that takes part has acknowledged
/// them. JSON contains the number.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize, strum::IntoStaticStr,
)]
#[serde(try_from = "u8", into = "u8")]
#[strum(serialize_all = "snake_case")]
pub enum Phase {
    /// 0: no resize is in progress.
    #[default]
    Normal,
    /// 1: each member reports the job that it is working on.
    Announce,
    /// 2: the members learn the new ring. Keys that change their owner are not served. Their old
    /// owners discard what they cached for them.
    Synchronise,
    /// 3: the new ring is in force.
    Resume,
}

impl Phase {
    const ALL: [Self; 4] = [Self::Normal, Self::Announce, Self::Synchronise, Self::Resume];

    /// The phase that follows this one. After [`Phase::Resume`] comes [`Phase::Normal`].
    pub(super) fn next(self) -> Self {
        Self::ALL[(u8::from(self) as usize + 1) % 4]
    }

    /// The phase as a lower-case word.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

#[cfg(feature = "schemas")]
impl schemars::JsonSchema for Phase {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "Phase".into()
    }

    fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
        let description = "The phase of a resize: 0 normal, 1 announce, 2 synchronise, 3 resume.";
        schemars::json_schema!({"description": description, "type": "integer", "minimum": 0, "maximum": 3})
    }
}

impl From<Phase> for u8 {
    fn from(phase: Phase) -> Self {
        phase as Self
    }
}

impl TryFrom<u8> for Phase {
    type Error = String;

    fn try_from(number: u8) -> Result<Self, String> {
        let phase = Self::ALL.get(usize::from(number)).copied();
        phase.ok_or_else(|| format!("there is no phase {number}; they are 0 to 3"))
    }
}

/// A job. Its payload and result have rows of their own, because this row changes often.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Job {
    pub(super) queue: String,
    /// The line in which it waits for earlier jobs. See [`Job::own_key`].
    pub(super) key: Option<String>,
    pub(super) priority: u8,
    pub(super) state: State,
    /// Number of attempts begun that count.
    pub(super) attempts: u32,
    pub(super) most_attempts: u32,
    pub(super) backoff_ms: u64,
    pub(super) submitted_ms: u64,
    /// Earliest time of the next attempt.
    pub(super) due_ms: u64,
    /// Time of the last claim; 0: never claimed.
    pub(super) claimed_ms: u64,
    /// Time of the end; 0: not ended.
    pub(super) ended_ms: u64,
    /// The worker of the last claim.
    pub(super) worker: String,
    pub(super) member: u64,
    /// Fencing token of the last claim.
    pub(super) token: u64,
    pub(super) progress: String,
    /// The error of the last failed attempt.
    pub(super) error: String,
    /// Its place in the queue's list of ended jobs. The lowest place is dropped first.
    pub(super) place: u64,
    /// Fencing token of the last attempt that its worker reported as failed.
    pub(super) failed: u64,
}

/// Begins the line of the jobs that share a unique key, and have no key of their own. No key can contain it.
pub(super) const UNIQUE_LINE: char = '\0';

impl Job {
    /// The key that it was submitted with. Only such a key is shown, and has an owner on the ring.
    pub(super) fn own_key(&self) -> Option<&str> {
        self.key.as_deref().filter(|key| !key.starts_with(UNIQUE_LINE))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Queue {
    pub(super) counts: Counts,
    /// The next place for an ended job, and the lowest place that is not dropped.
    pub(super) ended: u64,
    pub(super) dropped: u64,
    /// Number of places that still hold a job.
    pub(super) kept: u64,
    /// A purge is deleting the places below this one.
    pub(super) purged: u64,
    /// Ready jobs without a key, by level.
    pub(super) plain: [Front; LEVELS],
    /// A bit for each level that has a ready job with a key.
    pub(super) levels: u16,
    pub(super) members: u32,
    pub(super) ring: Ring,
}

impl Queue {
    /// Whether the queue has no open jobs and no workers.
    pub(super) fn is_idle(&self) -> bool {
        self.counts.open() == 0 && self.members == 0
    }

    /// Whether the purge in progress will also delete the queue. A new job, a worker or a setting
    /// prevents that.
    pub(super) fn is_being_deleted(&self, view: &impl Readable, name: &String) -> bool {
        self.is_idle() && self.dropped < self.purged && self.purged == self.ended && !has_settings(view, name)
    }
}

/// The count and the start of a range of rows that are mostly removed from its front. A scan also
/// steps over removed rows until a flush deletes them on disk, so it starts at `first`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Front {
    pub(super) count: u64,
    /// No row has a smaller id.
    pub(super) first: u64,
}

impl Front {
    pub(super) fn add(&mut self, id: u64) {
        self.first = if self.count == 0 { id } else { self.first.min(id) };
        self.count += 1;
    }

    pub(super) fn remove(&mut self, tables: &Tables<'_>, id: u64) {
        tables.count_down("the number of rows at a queue's front", &mut self.count, 1);
        if self.first == id {
            self.first = id + 1;
        }
    }
}

/// The jobs of one key. Only the head can be claimed. The others wait behind it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct KeyLine {
    /// [`NOBODY`] if the head was cancelled while a worker held it, until that worker has stopped
    /// it.
    pub(super) head: u64,
    pub(super) behind: Front,
}

/// Stands for "no job". Job ids begin at 1.
pub(super) const NOBODY: u64 = 0;

/// Number of jobs of a queue, by state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Counts {
    /// Jobs in the state `waiting`.
    pub waiting: u64,
    /// Jobs in the state `delayed`.
    pub delayed: u64,
    /// Jobs in the state `ready`.
    pub ready: u64,
    /// Jobs in the state `running`.
    pub running: u64,
    /// Jobs in the state `done`, including those that were deleted.
    pub done: u64,
    /// Jobs in the state `dead`.
    pub dead: u64,
    /// Jobs in the state `cancelled`, including those that were deleted.
    pub cancelled: u64,
}

impl Counts {
    pub(super) fn of(&mut self, state: State) -> &mut u64 {
        match state {
            State::Waiting => &mut self.waiting,
            State::Delayed => &mut self.delayed,
            State::Ready => &mut self.ready,
            State::Running => &mut self.running,
            State::Done => &mut self.done,
            State::Dead => &mut self.dead,
            State::Cancelled => &mut self.cancelled,
        }
    }

    pub(super) fn open(&self) -> u64 {
        self.waiting + self.delayed + self.ready + self.running + self.dead
    }
}

/// The resize that is in progress, or else the last one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(super) struct Ring {
    pub(super) epoch: u64,
    pub(super) phase: Phase,
    /// The uptime at the start of the phase.
    pub(super) since_ms: u64,
    /// Revision at which the new ring was computed.
    pub(super) sync: u64,
    /// Number of members that have not acknowledged the phase.
    pub(super) pending: u32,
    /// Whether a member joined or left after the new ring was computed.
    pub(super) changed: bool,
}

/// A worker that is a member of a queue.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Member {
    pub(super) queue: String,
    pub(super) name: String,
    pub(super) lease_ms: u64,
    /// The uptime at which the lease ends.
    pub(super) until_ms: u64,
    /// When a tick checks the lease next. At most `until_ms`, unless the lease has ended.
    pub(super) look_ms: u64,
    /// The session in which the worker joined; 0: none.
    pub(super) session: u64,
    /// The job that the member holds, and its fencing token; 0: none.
    pub(super) job: u64,
    pub(super) token: u64,
    /// Key and token of a job that was cancelled while this member held it. The next job of the key
    /// waits until the member has stopped that job.
    pub(super) cancelled: Option<(String, u64)>,
    pub(super) done: u64,
    /// The last resize that gave this member slots; 0: none yet.
    pub(super) epoch: u64,
    /// The last phase that the member has acknowledged, and its resize. See also [`Member::is_silent`].
    pub(super) acknowledged: (u64, Phase),
    /// The slots that it owns.
    pub(super) slots: Slots,
    /// The slots that it owns once the resize is complete.
    pub(super) next: Slots,
    /// The slot at which its next search for keyed jobs begins, so that all its slots get their
    /// turn. Unused from cluster version 4.
    pub(super) cursor: u32,
    /// The `run` number that the worker sent when it joined.
    pub(super) run: u64,
}

/// The workers of all queues.
pub(super) const MEMBERS: Table<u64, Member> = Table::of(SERVICE, "members");
/// Jobs that wait behind the head of their key: queue, key, job.
pub(super) const LINES: Table<(String, (String, u64)), ()> = Table::of(SERVICE, "lines");
/// For each cancelled job whose unique key another job has taken since: that job.
pub(crate) const SUCCESSORS: Table<u64, u64> = Table::of(SERVICE, "successors");
/// The queues in which no attempt begins.
pub(super) const PAUSED: Table<String, ()> = Table::of(SERVICE, "paused");
/// Maximum number of places dropped for each job that ends. It is above 1 because a retried job
/// leaves an empty place.
pub(super) const DROPS: u64 = 2;

pub(super) fn is_paused(view: &impl Readable, queue: &String) -> bool {
    view.get(&PAUSED, queue).is_some()
}

/// The next check of each lease: uptime, member. A heartbeat does not move the row. Instead, a
/// check that finds the lease extended moves it to the new end.
pub(super) const EXPIRIES: Table<(u64, u64), ()> = Table::of(SERVICE, "expiries");
/// A queue's members by name.
pub(super) const NAMES: Table<(String, String), u64> = Table::of(SERVICE, "names");

/// The ids of a queue's members, ordered by name.
pub(super) fn members(view: &impl Readable, queue: &str) -> Vec<u64> {
    let mut found = Vec::new();
    let from = (queue.to_owned(), String::new());
    view.range(&NAMES, (Bound::Included(&from), Bound::Unbounded), |(other, _), member| {
        if other != queue {
            return ControlFlow::Break(());
        }
        found.push(member);
        ControlFlow::Continue(())
    });
    found
}

/// How many attempts may begin in a period. They are spread evenly over it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Rate {
    /// The number of attempts.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = crate::limits::MAX_TOKENS)))]
    pub rate: u64,
    /// The period, in milliseconds.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = crate::limits::MAX_PERIOD_MS)))]
    pub per_ms: Millis,
}

/// The rate limits of a queue.
// Stored by position: never change its fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Rates {
    /// The limit for all its jobs together.
    pub limit: Option<Rate>,
    /// The limit for the jobs of each key.
    pub key_limit: Option<Rate>,
}

pub(super) const RATES: Table<String, Rates> = Table::of(SERVICE, "rates");

/// Whether a queue is paused, or has a rate limit.
pub(super) fn has_settings(view: &impl Readable, queue: &String) -> bool {
    is_paused(view, queue) || view.get(&RATES, queue).is_some()
}

/// The first key of a range. Both bounds are included.
pub(super) fn first<K: Key>(view: &impl Readable, table: &Table<K, ()>, (from, to): (&K, &K)) -> Option<K> {
    let mut found = None;
    view.range(table, (Bound::Included(from), Bound::Included(to)), |key, ()| {
        found = Some(key);
        ControlFlow::Break(())
    });
    found
}
