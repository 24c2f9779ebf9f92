//! Compares the service's state with the model's. Runs after each step.

use std::collections::BTreeSet;

use quorate_service::Service as _;
use serde_json::Value;

use super::{Model, SLOTS, State};
use crate::jobs::Jobs;

impl Model {
    pub(super) fn check(&self) {
        for (id, job) in &self.jobs {
            let row = self.ask("status", &format!("id={id}"));
            assert_eq!(row["state"], serde_json::json!(job.state), "job {id}: {row}, expected {job:?}");
            assert_eq!(row["attempts"], job.attempts, "{row}");
            assert!(job.completions <= 1, "job {id} was completed twice");
            assert_eq!(row["fence"] == true, job.state == State::Running, "{row}");
        }
        for token in &self.tokens {
            let runs = self.jobs.values().any(|job| job.state == State::Running && job.token == *token);
            let is_fence = self.replicas.reader().view(Jobs::NAME, |view| Jobs.holds_fence(view, *token));
            assert_eq!(is_fence, Ok(runs), "token {token}");
        }
        let Ok(ring) = self.replicas.query("jobs", "ring", "queue=q") else { return };
        let ring: Value = serde_json::from_str(&ring).unwrap();
        let workers = ring["workers"].as_array().unwrap();
        let names: Vec<&str> = workers.iter().map(|worker| worker["name"].as_str().unwrap()).collect();
        assert!(names.iter().eq(self.members.keys()), "{ring}");
        let asked = workers.iter().filter(|worker| worker["asked"] == true).count();
        assert_eq!(ring["pending"], asked, "{ring}");
        assert_eq!(ring["phase"] == 0, asked == 0, "a phase ends when it waits for no worker: {ring}");
        let queue = &self.ask("queues", "")["queues"][0];
        assert_eq!(queue["paused"], self.paused);
        let counts = &queue["jobs"];
        for state in [
            State::Waiting,
            State::Delayed,
            State::Ready,
            State::Running,
            State::Done,
            State::Dead,
            State::Cancelled,
        ] {
            let count = self.jobs.values().filter(|job| job.state == state).count();
            assert_eq!(counts[serde_json::json!(state).as_str().unwrap()], count, "{state:?}: {counts}");
        }
        let mut slots = BTreeSet::new();
        for run in workers.iter().flat_map(|worker| worker["owns"].as_array().unwrap()) {
            let (first, last) = (run[0].as_u64().unwrap(), run[1].as_u64().unwrap());
            assert!((first..=last).all(|slot| slots.insert(slot)), "a slot has two owners: {ring}");
        }
        let owned: u64 = workers.iter().map(|worker| worker["slots"].as_u64().unwrap()).sum();
        assert_eq!(slots.len() as u64, owned);
        if ring["phase"] == 0 && !workers.is_empty() {
            assert_eq!(owned, u64::from(SLOTS), "a slot has no owner: {ring}");
        }
    }
}
