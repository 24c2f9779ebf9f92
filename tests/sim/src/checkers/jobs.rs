//! The events of the job queue fit the actions that the journal has. A model replays both, one
//! revision after the other.

use std::collections::BTreeMap;

use quorate_service::Millis;
use quorate_services::jobs::State;

use crate::journal::{Entry, Id};
use crate::worklog::{Action, Claim, Transition, UNIQUE_FOR, Worklog};
use crate::world::Broken;

const SUBMISSION: &str = "a submission makes one job";
const UNIQUE: &str = "a unique key has one job";
const COMPLETION: &str = "attached commands apply exactly once";
const FENCE: &str = "a job's token ends with its attempt";
const PAUSE: &str = "a paused queue starts no job";
const ORDER: &str = "jobs of one key run in turn";

/// The error is the broken rule.
type Verdict = Result<(), &'static str>;

pub(crate) fn check(
    worklog: &Worklog,
    journal: &[Entry],
    uptimes: &BTreeMap<Id, Millis>,
) -> Result<(), Broken> {
    let mut steps = BTreeMap::<u64, Step<'_>>::new();
    for transition in &worklog.transitions {
        steps.entry(transition.revision).or_default().transitions.push(transition);
    }
    let last = worklog.transitions.last().map_or(0, |transition| transition.revision);
    for entry in journal.iter().take_while(|entry| entry.revision <= last) {
        let (step, id) = (steps.entry(entry.revision).or_default(), entry.change.id);
        (step.action, step.uptime) = (worklog.actions.get(&id), uptimes[&id]);
    }
    let mut queue = Queue::default();
    steps.iter().try_for_each(|(revision, step)| {
        queue.replay(step).map_err(|rule| Broken::new(rule, format!("revision {revision} has {step:?}")))
    })
}

/// What happened at one revision.
#[derive(Debug, Default)]
struct Step<'a> {
    action: Option<&'a Action>,
    /// The uptime of the action.
    uptime: Millis,
    transitions: Vec<&'a Transition>,
}

#[derive(Default)]
struct Queue<'a> {
    jobs: BTreeMap<u64, Job<'a>>,
    /// For each token that the cluster has accepted, the revision at which its attempt began.
    tokens: BTreeMap<u64, u64>,
    /// The job of each unique key, and the uptime at which the key expires.
    unique: BTreeMap<&'a str, (u64, Millis)>,
    is_paused: bool,
}

struct Job<'a> {
    key: Option<&'a str>,
    last: &'a Transition,
}

impl Job<'_> {
    fn is_open(&self) -> bool {
        !matches!(self.last.state, State::Done | State::Dead | State::Cancelled)
    }
}

impl<'a> Queue<'a> {
    fn replay(&mut self, step: &Step<'a>) -> Verdict {
        let mut completed = None;
        match step.action {
            Some(Action::Submit { key, unique }) => self.submit(key.as_deref(), unique.as_deref(), step)?,
            Some(Action::Pause) => self.is_paused = true,
            Some(Action::Resume) => self.is_paused = false,
            Some(Action::Write(claims)) => require(claims.iter().all(|claim| self.accept(claim)), FENCE)?,
            Some(Action::Complete(claim)) => {
                require(self.accept(claim), COMPLETION)?;
                completed = Some(claim.job);
            }
            None => {}
        }
        let done = step.transitions.iter().filter(|transition| transition.state == State::Done);
        require(done.map(|transition| transition.job).eq(completed), COMPLETION)?;
        step.transitions.iter().try_for_each(|transition| self.enter(transition))
    }

    fn submit(&mut self, key: Option<&'a str>, unique: Option<&'a str>, step: &Step<'a>) -> Verdict {
        let is_taken = unique
            .and_then(|unique| self.unique.get(unique))
            .is_some_and(|(job, end)| step.uptime < *end && self.jobs[job].last.state != State::Cancelled);
        let Some(&last) = step.transitions.iter().find(|it| !self.jobs.contains_key(&it.job)) else {
            return require(is_taken, SUBMISSION);
        };
        require(!is_taken, UNIQUE)?;
        self.unique.extend(unique.map(|unique| (unique, (last.job, step.uptime + UNIQUE_FOR))));
        self.jobs.insert(last.job, Job { key, last });
        Ok(())
    }

    /// Records the use of a token, and returns whether it may be valid. Events have no tokens, so the
    /// worker must match, and tokens must be in the order of their attempts.
    fn accept(&mut self, claim: &Claim) -> bool {
        let Some(Job { last, .. }) = self.jobs.get(&claim.job) else { return false };
        last.state == State::Running
            && last.worker.as_ref() == Some(&claim.worker)
            && *self.tokens.entry(claim.token).or_insert(last.revision) == last.revision
            && self.tokens.values().is_sorted_by(|earlier, later| earlier < later)
    }

    fn enter(&mut self, transition: &'a Transition) -> Verdict {
        let job = self.jobs.get_mut(&transition.job).ok_or(SUBMISSION)?;
        require(job.last.state != State::Done, COMPLETION)?;
        job.last = transition;
        if transition.state != State::Running {
            return Ok(());
        }
        require(!self.is_paused, PAUSE)?;
        let key = job.key;
        let mut earlier = self.jobs.range(..transition.job);
        require(key.is_none() || !earlier.any(|(_, job)| job.key == key && job.is_open()), ORDER)
    }
}

fn require(holds: bool, rule: &'static str) -> Verdict {
    if holds { Ok(()) } else { Err(rule) }
}

#[cfg(test)]
mod tests {
    use State::{Done, Ready, Running};

    use super::*;
    use crate::history::examples::entry;

    type Line = (Option<Action>, Option<(u64, State)>);

    fn submit(unique: &str) -> Option<Action> {
        Some(Action::Submit { key: Some("key".to_owned()), unique: Some(unique.to_owned()) })
    }

    /// Checks a run in which job 1 begins, and then each line takes a revision.
    fn verdict(lines: &[Line]) -> Verdict {
        let begin = [(submit("first"), Some((1, Ready))), (None, Some((1, Running)))];
        let lines = [&begin[..], lines, &[(submit("last"), Some((9, Ready)))]].concat();
        let (mut worklog, journal) = (Worklog::default(), Vec::from_iter((0..lines.len()).map(entry)));
        for (id, (action, event)) in lines.into_iter().enumerate() {
            let (revision, worker) = (entry(id).revision, Some("W".to_owned()));
            worklog.actions.extend(action.map(|action| (id, action)));
            worklog.transitions.extend(event.map(|(job, state)| Transition { revision, job, state, worker }));
        }
        let uptimes = journal.iter().map(|entry| (entry.change.id, entry.revision)).collect();
        check(&worklog, &journal, &uptimes).map_err(|broken| broken.rule)
    }

    #[test]
    fn each_rule_rejects_its_violation() {
        let claim = |token| Claim { job: 1, token, worker: "W".to_owned() };
        let write = |token| (Some(Action::Write(vec![claim(token)])), None);
        let complete = |event| (Some(Action::Complete(claim(5))), event);
        let enter = |state| (None, Some((1, state)));
        let done = Some((1, Done));
        assert_eq!(verdict(&[write(4), enter(Running), (submit("first"), None), complete(done)]), Ok(()));
        for (lines, rule) in [
            (vec![complete(done), complete(None)], COMPLETION),
            (vec![complete(None)], COMPLETION),
            (vec![enter(Done)], COMPLETION),
            (vec![enter(Ready), write(5)], FENCE),
            (vec![write(5), enter(Running), write(5)], FENCE),
            (vec![write(5), enter(Running), write(4)], FENCE),
            (vec![(submit("first"), Some((2, Ready)))], UNIQUE),
            (vec![(submit("second"), None)], SUBMISSION),
            (vec![(None, Some((2, Ready)))], SUBMISSION),
            (vec![(Some(Action::Pause), None), enter(Running)], PAUSE),
            (vec![(submit("second"), Some((2, Ready))), (None, Some((2, Running)))], ORDER),
        ] {
            assert_eq!(verdict(&lines), Err(rule), "{lines:?}");
        }
    }
}
