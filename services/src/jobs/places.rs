//! Tables that find jobs by state. A job has a row in the table of its current state.

use quorate_service::{Readable, Table};

use super::attempts::{MAX_BACKOFFS, TRACEBACKS};
use super::details::DETAILS;
use super::editor::{JOBS, PAYLOADS, QueueEditor, RESULTS};
use super::pools::SUSPECTS;
use super::rates::THROTTLED;
use super::ring::{Slots, slot_of};
use super::stored::{DROPS, Front, Job, LEVELS, LINES, SERVICE, SUCCESSORS, first};
use super::submission::UNIQUE_CANCELLED;
use super::{KEPT, MAX_PRIORITY, SLOTS, State, tokens};

/// Replaces [`KEPT`] while the cluster is nearly full, so that history does not stop the work.
const KEPT_WHEN_FULL: u64 = KEPT / 100;

/// Dead letters: queue, job.
pub(super) const DEAD: Table<(String, u64), ()> = Table::of(SERVICE, "dead");
/// Delayed jobs: due time, job.
pub(super) const DELAYED: Table<(u64, u64), ()> = Table::of(SERVICE, "delayed");
/// Ready jobs without a key: queue, level, job. See [`level`].
const READY: Table<(String, (u64, u64)), ()> = Table::of(SERVICE, "ready");
/// Key of [`KEYED`]: queue, level, slot, job.
type Keyed = (String, (u64, (u64, u64)));
/// Ready jobs with a key.
const KEYED: Table<Keyed, ()> = Table::of(SERVICE, "keyed");
/// The slots of a queue and level that have a row in [`KEYED`].
const LEVEL_SLOTS: Table<(String, u64), Slots> = Table::of(SERVICE, "level_slots");
/// Done and cancelled jobs, by queue and place. The lowest place is dropped first.
const ENDED: Table<(String, u64), u64> = Table::of(SERVICE, "ended");

impl QueueEditor<'_, '_, '_> {
    /// Adds the job to the table of its state.
    pub(super) fn place(&mut self, id: u64, job: &mut Job) {
        let queue = self.name.clone();
        match (job.state, &job.key) {
            (State::Waiting, Some(key)) => {
                self.tables.put(&LINES, &(queue, (key.clone(), id)), &());
                self.update_line(key, |_, line| line.behind.add(id));
            }
            (State::Delayed, _) => self.tables.put(&DELAYED, &(job.due_ms, id), &()),
            (State::Ready, _) if job.own_key().is_none() => {
                self.tables.put(&READY, &(queue, (level(job), id)), &());
                self.plain(level(job)).add(id);
            }
            (State::Ready, Some(key)) => {
                let (level, slot) = (level(job), slot_of(key));
                self.tables.put(&KEYED, &(queue.clone(), (level, (u64::from(slot), id))), &());
                self.update_oldest(level, slot, |oldest| Some(oldest.unwrap_or(id).min(id)));
                let mut slots = self.level_slots(level);
                if !slots.has(slot) {
                    slots.add(slot);
                    self.tables.put(&LEVEL_SLOTS, &(queue, level), &slots);
                    self.queue.levels |= 1 << level;
                }
            }
            (State::Done | State::Cancelled, _) => {
                job.place = self.queue.ended;
                self.queue.ended += 1;
                self.queue.kept += 1;
                self.tables.put(&ENDED, &(queue, job.place), &id);
                if job.state == State::Cancelled {
                    self.record_cancelled(id, true);
                }
                self.drop_old();
            }
            (State::Dead, _) => self.tables.put(&DEAD, &(queue, id), &()),
            // A running job is found through its member. The arms above handle all waiting and
            // ready jobs.
            (State::Running | State::Waiting | State::Ready, _) => {}
        }
    }

    pub(super) fn unplace(&mut self, id: u64, job: &Job) {
        let queue = self.name.clone();
        match (job.state, &job.key) {
            (State::Waiting, Some(key)) => {
                self.tables.remove(&LINES, &(queue, (key.clone(), id)));
                self.update_line(key, |tables, line| line.behind.remove(tables, id));
            }
            (State::Delayed, key) => {
                self.tables.remove(&DELAYED, &(job.due_ms, id));
                if key.is_some() {
                    self.discard(&THROTTLED, &(queue, id));
                }
            }
            (State::Ready, _) if job.own_key().is_none() => {
                self.tables.remove(&READY, &(queue, (level(job), id)));
                let front = &mut self.queue.plain[level(job) as usize % LEVELS];
                front.remove(self.tables, id);
            }
            (State::Ready, Some(key)) => {
                let (level, slot) = (level(job), slot_of(key));
                self.tables.remove(&KEYED, &(queue.clone(), (level, (u64::from(slot), id))));
                let oldest = self.keyed(level, slot);
                self.update_oldest(level, slot, |_| oldest);
                if oldest.is_none() {
                    let mut slots = self.level_slots(level);
                    slots.remove(slot);
                    if slots.is_empty() {
                        self.tables.remove(&LEVEL_SLOTS, &(queue, level));
                        self.queue.levels &= !(1 << level);
                    } else {
                        self.tables.put(&LEVEL_SLOTS, &(queue, level), &slots);
                    }
                }
            }
            (State::Done | State::Cancelled, _) => {
                self.tables.remove(&ENDED, &(queue, job.place));
                if job.state == State::Cancelled {
                    self.record_cancelled(id, false);
                }
                self.tables.count_down("a queue's number of kept jobs", &mut self.queue.kept, 1);
            }
            (State::Dead, _) => self.tables.remove(&DEAD, &(queue, id)),
            (State::Running, _) => tokens::end_attempt(self.tables, job.token),
            (State::Waiting | State::Ready, None) => {}
        }
    }

    /// Frees the job's unique key, or takes it back, if it has one.
    fn record_cancelled(&mut self, id: u64, is_cancelled: bool) {
        if self.tables.get(&UNIQUE_CANCELLED, &id).is_some() {
            self.tables.put(&UNIQUE_CANCELLED, &id, &is_cancelled);
        }
    }

    pub(super) fn level_slots(&self, level: u64) -> Slots {
        self.tables.get(&LEVEL_SLOTS, &(self.name.clone(), level)).unwrap_or_default()
    }

    /// The oldest ready job of a slot.
    pub(super) fn keyed(&self, level: u64, slot: u32) -> Option<u64> {
        let bound = |id| (self.name.clone(), (level, (u64::from(slot), id)));
        first(self.tables, &KEYED, (&bound(0), &bound(u64::MAX))).map(|(_, (_, (_, id)))| id)
    }

    fn plain(&mut self, level: u64) -> &mut Front {
        &mut self.queue.plain[level as usize % LEVELS]
    }

    /// The oldest ready job of a level without a key.
    fn first_plain(&mut self, level: u64) -> Option<u64> {
        let front = *self.plain(level);
        let id = first_ready(self.tables, &self.name, level, front)?;
        self.plain(level).first = id;
        Some(id)
    }

    /// Picks the next job for the owner of `slots`: the highest priority first, with or without a
    /// key, then the oldest job. Before cluster version 4, the search for keyed jobs takes the first
    /// slot from `cursor` instead. Returns the job and the cursor for the next search.
    pub(super) fn pick(&mut self, slots: &Slots, cursor: u32) -> Option<(u64, u32)> {
        (0..=u64::from(MAX_PRIORITY)).find_map(|level| {
            let keyed = if self.queue.levels & (1 << level) == 0 {
                None
            } else if self.starts_oldest_first() {
                let ready = self.level_slots(level).and(slots);
                self.oldest_of(level, &ready).map(|id| (id, cursor))
            } else {
                let slot = self.level_slots(level).and(slots).first_from(cursor);
                slot.and_then(|slot| Some((self.keyed(level, slot)?, (slot + 1) % SLOTS)))
            };
            let plain = self.first_plain(level).map(|id| (id, cursor));
            plain.into_iter().chain(keyed).min()
        })
    }

    fn drop_old(&mut self) {
        let most = if self.context.is_nearly_full() { KEPT_WHEN_FULL } else { KEPT };
        for _ in 0..DROPS {
            if self.queue.kept > most {
                self.drop_place();
            }
        }
    }

    /// Deletes the job in the oldest place, if that place is still taken. Returns the size of the
    /// deleted texts, in bytes.
    pub(super) fn drop_place(&mut self) -> usize {
        let place = (self.name.clone(), self.queue.dropped);
        self.queue.dropped += 1;
        let Some(id) = self.tables.get(&ENDED, &place) else { return 0 };
        let texts = [&PAYLOADS, &RESULTS].map(|table| {
            let bytes = self.tables.get(table, &id).map_or(0, |text| text.len());
            self.tables.remove(table, &id);
            bytes
        });
        let traceback = self.discard(&TRACEBACKS, &id).map_or(0, |text| text.len());
        self.discard(&MAX_BACKOFFS, &id);
        self.discard(&SUSPECTS, &id);
        self.discard(&DETAILS, &id);
        self.discard(&SUCCESSORS, &id);
        self.tables.remove(&ENDED, &place);
        self.tables.remove(&JOBS, &id);
        self.tables.count_down("a queue's number of kept jobs", &mut self.queue.kept, 1);
        texts.iter().sum::<usize>() + traceback
    }
}

/// The oldest ready job without a key of the level that has this `front`.
pub(super) fn first_ready(view: &impl Readable, queue: &str, level: u64, front: Front) -> Option<u64> {
    let Front { count: 1.., first: from } = front else { return None };
    let bound = |id| (queue.to_owned(), (level, id));
    // Jobs that were submitted together have consecutive ids, and a lookup costs far less than a scan.
    let near = [from, from.saturating_add(1)].into_iter().find(|id| view.get(&READY, &bound(*id)).is_some());
    near.or_else(|| first(view, &READY, (&bound(from), &bound(u64::MAX))).map(|(_, (_, id))| id))
}

/// The priority, counted from the highest, so that the highest priority sorts first.
fn level(job: &Job) -> u64 {
    u64::from(MAX_PRIORITY - job.priority)
}
