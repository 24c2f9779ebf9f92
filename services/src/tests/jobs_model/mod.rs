//! Checks jobs against a model that is a plain list of jobs. After each step, both must have the
//! same states and give the same refusals. Jobs with the same key run one at a time and in order,
//! and no job has two workers. Each slot of the ring has at most one owner, even when workers join,
//! leave or miss their leases. A token is a fence exactly while its attempt runs.

mod check;
mod queues;
mod rules;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use quorate_machine::Reader;
use quorate_machine::delta::Command as Delta;
use quorate_service::codec;
use quorate_testing::Replicas;
use serde_json::Value;

use crate::jobs::{Claim, Command, Phase, Reply, SLOTS, Standing, State};
use crate::tests::{decoded, registry, tick};

const KEYS: [&str; 3] = ["a", "b", "c"];
const WORKERS: [&str; 4] = ["W1", "W2", "W3", "W4"];
const LEASE: u64 = 1_000;
const BACKOFF: u64 = 50;

/// A random step. Its numbers select a worker or a job.
#[derive(Debug, Clone)]
enum Step {
    Submit {
        key: Option<usize>,
        priority: u8,
        delay: u64,
        attempts: u32,
    },
    /// The key, and for how many milliseconds it is unique.
    SubmitUnique(usize, u64),
    SetPaused(bool),
    Join(usize),
    Leave(usize),
    Claim(usize),
    /// The flag: report the token of the job that the worker holds, or none.
    Heartbeat(usize, bool),
    Acknowledge(usize),
    Complete(usize),
    /// The flag: make this the last attempt.
    Fail(usize, bool),
    Cancel(usize),
    Retry(usize),
    /// Advances the time by this many milliseconds.
    Tick(u64),
}

fn step() -> impl Strategy<Value = Step> {
    let worker = || 0..WORKERS.len();
    prop_oneof![
        6 => (prop::option::of(0..KEYS.len()), 4u8..6, prop_oneof![3 => Just(0u64), 1 => 1u64..300], 1u32..4)
            .prop_map(|(key, priority, delay, attempts)| Step::Submit { key, priority, delay, attempts }),
        2 => (0..KEYS.len(), 1u64..900).prop_map(|(key, time)| Step::SubmitUnique(key, time)),
        1 => prop::bool::weighted(0.3).prop_map(Step::SetPaused),
        2 => worker().prop_map(Step::Join),
        1 => worker().prop_map(Step::Leave),
        8 => worker().prop_map(Step::Claim),
        2 => (worker(), any::<bool>()).prop_map(|(at, holds)| Step::Heartbeat(at, holds)),
        8 => worker().prop_map(Step::Acknowledge),
        4 => (0usize..50).prop_map(Step::Complete),
        2 => (0usize..50, prop::bool::weighted(0.2)).prop_map(|(at, last)| Step::Fail(at, last)),
        1 => (0usize..50).prop_map(Step::Cancel),
        1 => (0usize..50).prop_map(Step::Retry),
        3 => (0u64..600).prop_map(Step::Tick),
    ]
}

#[derive(Debug, Clone, Copy)]
enum Outcome {
    Done,
    Failed { last: bool },
}

#[derive(Debug, Clone)]
struct Job {
    key: Option<&'static str>,
    priority: u8,
    state: State,
    attempts: u32,
    /// How often a worker has returned it unfinished.
    restarts: u32,
    most: u32,
    due: u64,
    token: u64,
    worker: Option<&'static str>,
    completions: u32,
    /// Token of the last attempt that was reported as failed.
    failed: u64,
}

#[derive(Debug, Clone, Copy)]
struct Member {
    id: u64,
    until: u64,
}

struct Model {
    replicas: Replicas,
    /// For a worker whose job was cancelled while it held the job: the key, which stays blocked
    /// until the worker has stopped the job, and the job's token.
    cancelled: BTreeMap<&'static str, (&'static str, u64)>,
    time: u64,
    jobs: BTreeMap<u64, Job>,
    members: BTreeMap<&'static str, Member>,
    /// The job and the end of each unique key.
    unique: BTreeMap<&'static str, (u64, u64)>,
    /// The cancelled jobs whose unique key another job has taken.
    succeeded: Vec<u64>,
    paused: bool,
    /// The tokens of all attempts, oldest first.
    tokens: Vec<u64>,
}

impl Model {
    fn new() -> Self {
        Self {
            replicas: Replicas::new(registry()),
            time: 0,
            jobs: BTreeMap::new(),
            members: BTreeMap::new(),
            cancelled: BTreeMap::new(),
            unique: BTreeMap::new(),
            succeeded: Vec::new(),
            paused: false,
            tokens: Vec::new(),
        }
    }

    fn send(&mut self, command: &Command) -> Result<Reply, String> {
        let delta = Delta::sessionless("jobs", codec::encode(command));
        decoded(&self.replicas.apply(self.time, &[delta])[0].result)
    }

    fn ask(&self, query: &str, params: &str) -> Value {
        serde_json::from_str(&self.replicas.query("jobs", query, params).unwrap()).unwrap()
    }

    fn check_standing(&mut self, worker: &'static str, standing: &Standing) {
        assert!(standing.until_ms > self.time);
        let member = Member { id: standing.member, until: standing.until_ms };
        self.members.insert(worker, member);
        let held = self.held(worker).map_or(0, |id| self.jobs[&id].token);
        assert_eq!(standing.token, held);
    }

    fn step(&mut self, step: &Step) {
        match *step {
            Step::Submit { key, priority, delay, attempts } => {
                self.submit(key.map(|key| KEYS[key]), priority, delay, attempts)
            }
            Step::SubmitUnique(key, time) => self.submit_unique(KEYS[key], time),
            Step::SetPaused(paused) => self.set_paused(paused),
            Step::Join(at) => {
                let worker = WORKERS[at];
                let join = Command::Join {
                    queue: "q".to_owned(),
                    worker: worker.to_owned(),
                    lease_ms: LEASE,
                    run: 0,
                };
                match self.send(&join) {
                    Ok(Reply::Standing(standing)) => {
                        assert!(!self.members.contains_key(worker));
                        self.check_standing(worker, &standing);
                    }
                    refused => {
                        assert_eq!(refused, Err("worker_exists".to_owned()));
                        assert!(self.members.contains_key(worker));
                    }
                }
            }
            Step::Leave(at) => {
                if let Some(member) = self.members.remove(WORKERS[at]) {
                    assert_eq!(self.send(&Command::Leave { member: member.id }), Ok(Reply::Left));
                    self.return_job(WORKERS[at]);
                    self.release_key(WORKERS[at]);
                    assert_eq!(
                        self.send(&Command::Leave { member: member.id }),
                        Err("unknown_member".to_owned())
                    );
                }
            }
            Step::Claim(at) => drop(self.claim(WORKERS[at])),
            Step::Heartbeat(at, holds) => self.heartbeat(WORKERS[at], holds),
            Step::Acknowledge(at) => self.acknowledge(WORKERS[at]),
            Step::Complete(at) => self.outcome(at, Outcome::Done),
            Step::Fail(at, last) => self.outcome(at, Outcome::Failed { last }),
            Step::Cancel(at) => self.cancel(at),
            Step::Retry(at) => self.retry(at),
            Step::Tick(later) => self.tick(later),
        }
        self.check();
    }

    fn heartbeat(&mut self, worker: &'static str, holds: bool) {
        let Some(member) = self.members.get(worker).copied() else { return };
        let held = self.held(worker).map(|id| self.jobs[&id].token);
        // A worker that is still working on a cancelled job blocks its key.
        let cancelled = self.cancelled.get(worker).map(|(_, token)| *token);
        let token = if holds { held.or(cancelled).unwrap_or(0) } else { 0 };
        let heartbeat = Command::Heartbeat { member: member.id, token, progress: String::new() };
        let asked_since = self.asked_since(worker);
        let Ok(Reply::Standing(standing)) = self.send(&heartbeat) else { panic!("the heartbeat failed") };
        if cancelled != Some(token) {
            self.release_key(worker);
        }
        // While a phase waits for the worker, heartbeats do not extend its lease further.
        let begin = asked_since.unwrap_or(self.time);
        assert_eq!(standing.until_ms, (begin + LEASE).max(member.until));
        self.check_standing(worker, &standing);
    }

    /// The start of the current phase, if it waits for this worker.
    fn asked_since(&self, worker: &str) -> Option<u64> {
        let ring = self.ask("ring", "queue=q");
        let mut workers = ring["workers"].as_array().unwrap().iter();
        let is_asked = workers.any(|row| row["name"] == worker && row["asked"] == true);
        is_asked.then(|| ring["since_ms"].as_u64().unwrap())
    }

    fn submit(&mut self, key: Option<&'static str>, priority: u8, delay: u64, attempts: u32) {
        let submit = Command::Submit {
            queue: "q".to_owned(),
            payload: String::new(),
            key: key.map(str::to_owned),
            priority,
            delay_ms: delay,
            attempts,
            backoff_ms: BACKOFF,
        };
        let Ok(Reply::Submitted { id, state }) = self.send(&submit) else { panic!("the submission failed") };
        self.add_job(id, key, priority, delay, attempts);
        assert_eq!(state, self.jobs[&id].state);
    }

    fn add_job(&mut self, id: u64, key: Option<&'static str>, priority: u8, delay: u64, attempts: u32) {
        assert_eq!(id, self.jobs.len() as u64 + 1, "numbers have no gap");
        let job = Job {
            key,
            priority,
            // Replaced by `enqueue` below.
            state: State::Cancelled,
            attempts: 0,
            restarts: 0,
            most: attempts,
            due: self.time + delay,
            token: 0,
            worker: None,
            completions: 0,
            failed: 0,
        };
        self.jobs.insert(id, job);
        self.enqueue(id);
    }

    /// The jobs that the worker may claim: all without a key, and those whose keys it owns.
    fn claimable(&self, worker: &str) -> Vec<(u64, Job)> {
        let phase = self.ask("ring", "queue=q")["phase"].clone();
        let owned: BTreeSet<&str> = KEYS
            .into_iter()
            .filter(|key| {
                let owner = self.ask("owner", &format!("queue=q&key={key}"));
                owner["worker"] == worker && (phase != 2 || owner["next"] == worker)
            })
            .collect();
        let ready = self.jobs.iter().filter(|(_, job)| job.state == State::Ready && !self.paused);
        let mine = ready.filter(|(_, job)| job.key.is_none_or(|key| owned.contains(key)));
        mine.map(|(id, job)| (*id, job.clone())).collect()
    }

    fn claim(&mut self, worker: &'static str) -> Option<Claim> {
        let member = *self.members.get(worker)?;
        let held = self.held(worker);
        self.release_key(worker);
        let allowed = self.claimable(worker);
        let Ok(Reply::Claimed { job, standing }) = self.send(&Command::Claim { member: member.id }) else {
            panic!("the claim failed")
        };
        match (&job, held) {
            (Some(claim), Some(held)) => assert_eq!((claim.id, claim.token), (held, self.jobs[&held].token)),
            (None, None) => assert!(allowed.is_empty(), "{worker} got no job, but may claim {allowed:?}"),
            (None, Some(held)) => panic!("{worker} holds job {held}, but did not get it again"),
            (Some(claim), None) => {
                let next = allowed.iter().min_by_key(|(id, job)| (Reverse(job.priority), *id));
                assert_eq!(next.map(|(id, _)| *id), Some(claim.id), "by priority, then by age: {allowed:?}");
                let job = self.jobs.get_mut(&claim.id).unwrap();
                assert!(Some(&claim.token) > self.tokens.last(), "tokens grow");
                self.tokens.push(claim.token);
                job.attempts += 1;
                assert_eq!((claim.attempt, claim.key.as_deref()), (job.attempts, job.key));
                (job.state, job.token, job.worker) = (State::Running, claim.token, Some(worker));
            }
        }
        self.check_standing(worker, &standing);
        job
    }

    /// Acknowledges the current phase, with the token of the job that the worker holds.
    fn acknowledge(&mut self, worker: &'static str) {
        let Some(member) = self.members.get(worker) else { return };
        let ring = self.ask("ring", "queue=q");
        let phase = Phase::try_from(ring["phase"].as_u64().unwrap() as u8).unwrap();
        let token = self.held(worker).map_or(0, |id| self.jobs[&id].token);
        let epoch = ring["epoch"].as_u64().unwrap();
        match self.send(&Command::Acknowledge { member: member.id, epoch, phase, token }) {
            Ok(Reply::Standing(standing)) => {
                self.release_key(worker);
                self.check_standing(worker, &standing);
            }
            refused => {
                assert_eq!(refused, Err("bad_phase".to_owned()));
                assert_eq!(phase, Phase::Normal);
            }
        }
    }

    fn outcome(&mut self, at: usize, outcome: Outcome) {
        let Some((&id, job)) = self.jobs.iter().nth(at) else { return };
        let (token, was) = (job.token, job.clone());
        let command = match outcome {
            Outcome::Done => Command::Complete { id, token, result: String::new() },
            Outcome::Failed { last } => Command::Fail { id, token, error: "x".to_owned(), last },
        };
        let reply = self.send(&command);
        match (was.state, outcome) {
            (State::Running, Outcome::Done) => {
                self.jobs.get_mut(&id).unwrap().completions += 1;
                self.end(id, State::Done);
            }
            (State::Running, Outcome::Failed { last }) => {
                self.jobs.get_mut(&id).unwrap().failed = token;
                match last {
                    true => self.end(id, State::Dead),
                    false => self.end_attempt(id, BACKOFF << (was.attempts - 1)),
                }
            }
            // A repeated report.
            (State::Done, Outcome::Done) => {}
            (_, Outcome::Failed { .. }) if token != 0 && was.failed == token => {}
            _ => return assert_eq!(reply, Err("stale_token".to_owned())),
        }
        let Ok(Reply::Job { state, .. }) = reply else { panic!("{reply:?}") };
        assert_eq!(state, self.jobs[&id].state);
    }

    fn cancel(&mut self, at: usize) {
        let Some((&id, job)) = self.jobs.iter().nth(at) else { return };
        let state = job.state;
        let reply = self.send(&Command::Cancel { id });
        match state {
            State::Done => assert_eq!(reply, Err("already_done".to_owned())),
            State::Cancelled => assert_eq!(reply, Err("already_cancelled".to_owned())),
            _ => {
                assert!(reply.is_ok());
                // A dead letter is not the head of its key, so no other job moves up.
                match state {
                    State::Dead => self.jobs.get_mut(&id).unwrap().state = State::Cancelled,
                    State::Running => {
                        let job = self.jobs.get_mut(&id).unwrap();
                        job.state = State::Cancelled;
                        if let (Some(worker), Some(key)) = (job.worker.take(), job.key) {
                            self.cancelled.insert(worker, (key, job.token));
                        }
                    }
                    _ => self.end(id, State::Cancelled),
                }
            }
        }
    }

    fn retry(&mut self, at: usize) {
        let Some((&id, job)) = self.jobs.iter().nth(at) else { return };
        let state = job.state;
        let reply = self.send(&Command::Retry { id });
        match state {
            State::Done => assert_eq!(reply, Err("already_done".to_owned())),
            _ if self.succeeded.contains(&id) => assert_eq!(reply, Err("unique_taken".to_owned())),
            State::Dead | State::Cancelled => {
                assert!(reply.is_ok());
                let (now, job) = (self.time, self.jobs.get_mut(&id).unwrap());
                (job.attempts, job.restarts, job.due) = (0, 0, now);
                self.enqueue(id);
            }
            _ => assert_eq!(reply, Err("not_ended".to_owned())),
        }
    }

    fn tick(&mut self, later: u64) {
        self.time += later;
        // One tick handles only a part of what is due.
        let next_deadline = |reader: Reader<'_>| {
            reader.next_deadline().unwrap().into_iter().chain(reader.next_uptime_deadline().unwrap()).min()
        };
        while next_deadline(self.replicas.reader()).is_some_and(|due| due <= self.time) {
            self.replicas.apply(self.time, &[tick()]);
        }
        for (_, job) in self.jobs.iter_mut().filter(|(_, job)| job.state == State::Delayed) {
            if job.due <= self.time {
                job.state = State::Ready;
            }
        }
        let dead = self.members.iter().filter(|(_, member)| member.until <= self.time);
        for worker in dead.map(|(worker, _)| *worker).collect::<Vec<_>>() {
            self.members.remove(worker);
            if let Some(id) = self.held(worker) {
                self.end_attempt(id, 0);
            }
            self.release_key(worker);
        }
    }

    /// All workers behave well. Whatever happened before, every job must end.
    fn drain(&mut self) {
        self.step(&Step::Join(0));
        self.step(&Step::SetPaused(false));
        for _ in 0..400 {
            for (at, worker) in WORKERS.into_iter().enumerate() {
                self.step(&Step::Acknowledge(at));
                if let Some(claim) = self.claim(worker) {
                    let at = self.jobs.keys().position(|id| *id == claim.id).unwrap();
                    self.step(&Step::Complete(at));
                }
            }
            if self.jobs.values().all(|job| matches!(job.state, State::Done | State::Dead | State::Cancelled))
            {
                return;
            }
            self.step(&Step::Tick(10));
        }
        panic!("some jobs never end: {:?}, {}", self.jobs, self.ask("ring", "queue=q"));
    }
}

#[test]
fn a_job_that_is_returned_again_and_again_agrees_with_the_model() {
    let mut model = Model::new();
    model.step(&Step::Submit { key: None, priority: 4, delay: 0, attempts: 1 });
    for restarts in 1..=4 {
        for step in [Step::Join(0), Step::Claim(0), Step::Leave(0), Step::Tick(BACKOFF << restarts)] {
            model.step(&step);
        }
        assert_eq!(model.jobs[&1].restarts, restarts);
    }
    model.drain();
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn jobs_agree_with_a_model(steps in vec(step(), 1..120)) {
        let mut model = Model::new();
        for step in &steps {
            model.step(step);
        }
        model.drain();
    }
}
