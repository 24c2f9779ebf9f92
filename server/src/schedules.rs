//! On the primary: fires the slots of job schedules. `quorate_services::schedules` makes that safe to repeat.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_machine::Reader;
use quorate_machine::access::{Level, Principal};
use quorate_machine::delta::{Command, DeltaResult};
use quorate_machine::provenance::Role;
use quorate_service::tables::Damage;
use quorate_service::{Millis, Names, Service as _, codec};
use quorate_services::jobs::Jobs;
use quorate_services::schedules::{self, Named, Schedules, State};
use quorate_storage::task;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::pipeline::{Pipeline, RequestError, deadline};
use crate::slots;

/// The longest time between two checks of the schedules, in milliseconds.
const POLL_MS: Millis = 250;
/// The pause before a slot whose job was refused is tried again, in milliseconds.
const RETRY_MS: Millis = 2_000;
/// The doctor reports a slot that has not fired after this many milliseconds.
const LATE_MS: Millis = 60_000;
/// A schedule follows a clock that is set back by more than this many milliseconds.
const SET_BACK_MS: Millis = 60_000;

/// Fires schedules whenever this server is the primary, until `stop` becomes true.
pub(crate) fn start(pipeline: &Pipeline, stop: watch::Receiver<bool>) {
    if pipeline.node().state().registry().get(Schedules::NAME).is_none() {
        return;
    }
    let pipeline = pipeline.clone();
    task::spawn_restarting("job schedules", move || {
        let scheduler = Scheduler { pipeline: pipeline.clone(), refused: Refused::new() };
        let mut stop = stop.clone();
        async move {
            tokio::select! {
                _ = stop.wait_for(|stop| *stop) => {}
                () = scheduler.run() => {}
            }
        }
    });
}

/// The time of the next try, for the schedules whose last command was refused.
type Refused = BTreeMap<String, Millis>;

struct Scheduler {
    pipeline: Pipeline,
    refused: Refused,
}

/// The principals that have added the schedules, by id. Those whose tokens have ended are missing.
type Authors = BTreeMap<u64, Principal>;

fn authors_of(schedules: &[(String, State)], reader: &Reader<'_>) -> Result<Authors, Damage> {
    let ids = BTreeSet::from_iter(schedules.iter().filter_map(|(_, state)| state.author));
    let found = ids.into_iter().filter_map(|id| reader.principal_by_id(id).transpose());
    found.map(|principal| principal.map(|principal| (principal.id, principal))).collect()
}

fn may_submit(author: Option<&Principal>, queue: &str) -> bool {
    author.is_some_and(|author| author.check(Jobs::NAME, Names::Prefix(queue), Level::Write).is_ok())
}

/// The schedules that are not paused, but whose authors may not submit their jobs after this `change`.
pub(crate) fn stopped_by(
    reader: &Reader<'_>,
    change: impl Fn(&mut Principal),
) -> Result<Vec<String>, Damage> {
    let all = reader.view(Schedules::NAME, schedules::states)?;
    let mut authors = authors_of(&all, reader)?;
    authors.values_mut().for_each(change);
    let stops = |state: &State| {
        !state.is_paused && state.author.is_some_and(|id| !may_submit(authors.get(&id), &state.queue))
    };
    Ok(all.into_iter().filter(|(_, state)| stops(state)).map(|(name, _)| name).collect())
}

/// The schedules that are not paused, by the id of their author.
pub(crate) fn by_author(reader: &Reader<'_>) -> Result<BTreeMap<u64, Vec<String>>, Damage> {
    let mut names = BTreeMap::<u64, Vec<String>>::new();
    for (name, state) in reader.view(Schedules::NAME, schedules::states)? {
        if let State { author: Some(author), is_paused: false, .. } = state {
            names.entry(author).or_default().push(name);
        }
    }
    Ok(names)
}

impl Scheduler {
    async fn run(mut self) {
        loop {
            let node = self.pipeline.node();
            let pause = match node.cluster_time().filter(|_| node.is_primary()) {
                Some(now) => self.round(now).await.unwrap_or_else(|error| {
                    tracing::debug!(error = error.detail(), "cannot fire the job schedules, retrying");
                    POLL_MS
                }),
                None => POLL_MS,
            };
            sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Logs the commands that are due at `now`. Returns the pause until the next round.
    async fn round(&mut self, now: Millis) -> Result<Millis, RequestError> {
        let knows_lead = self.pipeline.node().logged_time_lead().is_some();
        let (active, authors, cloned_at, slew) = self.pipeline.read_state(|reader| {
            let mut active = reader.view(Schedules::NAME, schedules::states)?;
            active.retain(|(_, state)| !state.is_paused);
            let authors = authors_of(&active, reader)?;
            let clone = reader.provenance()?.fork.filter(|fork| fork.role == Role::Clone);
            Ok((active, authors, clone.map_or(0, |clone| clone.first_revision), reader.slew()))
        })?;
        // A new primary has not compared the clocks yet, so its time may still be ahead.
        let now = if knows_lead { now } else { now.saturating_sub(slew.lead(now)) };
        let names = BTreeSet::from_iter(active.iter().map(|(name, _)| name));
        self.refused.retain(|name, _| names.contains(name));

        let may_try = |name: &String| self.refused.get(name).is_none_or(|retry| *retry <= now);
        let (names, commands): (Vec<&String>, Vec<Command>) = active
            .iter()
            .filter(|(name, _)| may_try(name))
            .filter_map(|(name, state)| Some((name, step(name, state, &authors, cloned_at, now)?)))
            .map(|(name, command)| (name, Command::sessionless(Schedules::NAME, codec::encode(&command))))
            .unzip();
        if commands.is_empty() {
            let waits = active.iter().filter_map(|(_, state)| state.next_ms?.checked_sub(now + 1));
            return Ok(waits.min().map_or(POLL_MS, |wait| POLL_MS.min(wait + 1)));
        }
        let outcomes = self.pipeline.node().propose_all(commands, deadline()).await?;
        for (name, outcome) in names.into_iter().zip(outcomes) {
            self.note(name, &outcome.result, now);
        }
        Ok(1)
    }

    fn note(&mut self, name: &str, result: &DeltaResult, now: Millis) {
        match RequestError::of_result(result) {
            None => drop(self.refused.remove(name)),
            Some(error) => {
                if self.refused.insert(name.to_owned(), now + RETRY_MS).is_none() {
                    tracing::warn!(
                        schedule = name,
                        error = error.detail(),
                        "scheduled job refused, retrying"
                    );
                }
            }
        }
    }
}

/// The command that a schedule needs now. Those from before the revision `cloned_at` are another
/// cluster's.
fn step(
    name: &str,
    state: &State,
    authors: &Authors,
    cloned_at: u64,
    now: Millis,
) -> Option<schedules::Command> {
    let name = name.to_owned();
    if state.revision < cloned_at {
        return Some(schedules::Command::Pause(Named::new(name, None)));
    }
    let author = state.author.map(|id| authors.get(&id));
    let next = if matches!(author, Some(None)) {
        Err("the access token that added it was revoked or has expired".to_owned())
    } else if author.is_some_and(|author| !may_submit(author, &state.queue)) {
        Err("the access token that added it may no longer write to its queue".to_owned())
    } else {
        let from = match state.next_ms {
            None => state.since_ms,
            // One job stands for all slots that were missed.
            Some(slot) if slot <= now => now,
            Some(slot) => {
                return Some(schedules::Command::Fire(state.fire(name, corrected(state, slot, now)?)));
            }
        };
        slots::first_after(&state.timing, from).map_err(|error| error.to_string())
    };
    Some(match next {
        Ok(next) => schedules::Command::Fire(state.fire(name, next)),
        Err(error) => {
            tracing::warn!(schedule = name, error, "pausing a job schedule");
            schedules::Command::Suspend(state.suspend(name, error))
        }
    })
}

/// The next slot of a schedule, if a wrong clock has moved it ahead to `stored`.
fn corrected(state: &State, stored: Millis, now: Millis) -> Option<Millis> {
    if state.since_ms <= now + SET_BACK_MS {
        return None;
    }
    let mut next = slots::first_after(&state.timing, now).ok()?;
    if state.last.is_some_and(|(last, _)| last == next) {
        next = slots::first_after(&state.timing, next).ok()?;
    }
    (next < stored).then_some(next)
}

/// Says why each schedule does not fire, unless a person has paused it.
pub(crate) fn errors(pipeline: &Pipeline) -> Result<BTreeMap<String, String>, RequestError> {
    // Unlike the wall clock, the logged time stops in an outage.
    let (all, now) = pipeline
        .read_state(|reader| Ok((reader.view(Schedules::NAME, schedules::states)?, reader.wall_time())))?;
    let error = |(name, state): (String, State)| {
        let late = state.next_ms.and_then(|slot| now.checked_sub(slot)).filter(|late| *late > LATE_MS);
        let late = late.map(|late| format!("its job has been refused for {} s", late / 1_000));
        Some((name, state.error.or(late)?))
    };
    Ok(all.into_iter().filter_map(error).collect())
}
