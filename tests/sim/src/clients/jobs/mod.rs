//! The clients of a job queue. They record a [`Worklog`].
//!
//! The producers in this file submit and cancel jobs, and pause the queue. `workers` run the jobs.

mod workers;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quorate_client::{BatchCommand, Client, Event};
use quorate_service::Service as _;
use quorate_services::jobs::{Counts, JobEvent, Jobs, ReadyEvent, State};
use quorate_services::queues::Queues;
use rand::{random_bool, random_range};
use serde::Deserialize as _;
use serde_json::json;
use tokio::time::{sleep, timeout};

use super::atomic::Batch;
use super::mix::pick;
use super::recorder::Recorder;
use super::{CATCH_UP, events_until, eventually, impatient_client, insist};
use crate::checkers;
use crate::cluster::Cluster;
use crate::journal::{Entry, Id, UPTIMES};
use crate::worklog::{Action, Claim, Transition, UNIQUE_FOR, Worklog};
use crate::world::{Broken, Host, Process, trace};

const QUEUE: &str = "work";
/// The longest time between two requests of a producer.
const PAUSE: Duration = Duration::from_millis(1_200);
/// How often the end of a run looks at the queue.
const LOOK: Duration = Duration::from_millis(200);

/// What these clients share.
pub(super) struct JobClients {
    cluster: &'static Cluster,
    host: Host,
    recorder: Rc<Recorder>,
    worklog: RefCell<Worklog>,
    /// The last claim of any worker.
    last_claim: RefCell<Option<Claim>>,
    /// Once this is set, the producers end, and the workers hurry undisturbed.
    is_ending: Cell<bool>,
}

impl JobClients {
    pub(super) fn new(cluster: &'static Cluster, recorder: Rc<Recorder>) -> Rc<Self> {
        let (worklog, last_claim, is_ending) = Default::default();
        Rc::new(Self { cluster, host: Host::new("C4"), recorder, worklog, last_claim, is_ending })
    }

    pub(super) fn start(self: &Rc<Self>) {
        self.host.spawn("workers", workers::run(Rc::clone(self)));
        for _ in 0..2 {
            self.host.spawn("producer", Rc::clone(self).produce());
        }
    }

    async fn produce(self: Rc<Self>) {
        let client = impatient_client(self.cluster);
        while !self.is_ending.get() {
            match random_range(0..16) {
                0 => _ = self.switch(&client, "pause", Action::Pause).await,
                1..=4 => _ = self.switch(&client, "resume", Action::Resume).await,
                5 => {
                    let running = self.last_claim.borrow().as_ref().map_or(0, |claim| claim.job);
                    _ = client.jobs().cancel(running).await;
                }
                _ => _ = self.submit(&client, *pick(&[None, None, Some("x"), Some("y")])).await,
            }
            sleep(random_range(Duration::ZERO..PAUSE)).await;
        }
        // Without its session, a request that is still on its way cannot be applied after the checks.
        _ = client.close().await;
    }

    async fn submit(&self, client: &Client, unique: Option<&str>) -> Option<Entry> {
        let key = random_bool(0.5).then(|| pick(&["a", "b", "c"]).to_string());
        // A pause between attempts would follow the wall clock, which may jump back by a day.
        let mut job = json!({"queue": QUEUE, "payload": "", "key": key, "attempts": 3, "backoff_ms": 0});
        if let Some(unique) = unique {
            job["unique"] = unique.into();
            job["unique_for_ms"] = UNIQUE_FOR.into();
        }
        let command =
            BatchCommand::new(if unique.is_some() { Queues::NAME } else { Jobs::NAME }, "submit", job);
        self.perform(client, Some(command), Action::Submit { key, unique: unique.map(str::to_owned) }).await
    }

    async fn switch(&self, client: &Client, command: &str, action: Action) -> Option<Entry> {
        let command = BatchCommand::new(Queues::NAME, command, json!({"queue": QUEUE}));
        self.perform(client, Some(command), action).await
    }

    /// Sends `command` in an atomic batch. Returns the reply to its write, if it was acknowledged.
    async fn perform(&self, client: &Client, command: Option<BatchCommand>, action: Action) -> Option<Entry> {
        let batch = Batch::begin(&self.recorder, command);
        self.record(batch.id, action);
        batch.send(&self.recorder, client).await
    }

    fn record(&self, write: Id, action: Action) {
        trace!("write {write} belongs to {action:?}");
        self.worklog.borrow_mut().actions.insert(write, action);
    }

    /// Lets the workers empty the queue, reads its events, and deletes it. All faults must have ended.
    pub(super) async fn stop(&self) -> Result<(), Broken> {
        self.is_ending.set(true);
        let have_ended = || self.host.processes().iter().all(|process| process.name() != "producer");
        eventually("liveness", have_ended, || "a producer still waits").await?;
        let client = impatient_client(self.cluster);
        let broken = |rule| Broken::new(rule, format!("after {CATCH_UP:?}, the queue is not empty"));
        timeout(CATCH_UP, self.drain(&client)).await.map_err(|_| broken("every job ends"))?;
        self.host.processes().into_iter().for_each(Process::kill);
        // The event of this job follows all events that the checker needs.
        let last = insist(async || self.submit(&client, None).await).await;
        let events =
            events_until(&client, Jobs::NAME, &[QUEUE, &format!("ready:{QUEUE}")], last.revision).await;
        self.worklog.borrow_mut().transitions = events.iter().map(transition).collect();
        timeout(CATCH_UP, insist(async || delete_queue(&client).await))
            .await
            .map_err(|_| broken("no row is left"))
    }

    async fn drain(&self, client: &Client) {
        insist(async || self.switch(client, "resume", Action::Resume).await).await;
        while let Some(queue) = insist(async || client.jobs().queue(QUEUE).await.ok()).await
            && !matches!(queue.jobs, Counts { waiting: 0, delayed: 0, ready: 0, running: 0, .. })
        {
            trace!("{queue:?}");
            sleep(LOOK).await;
        }
    }

    /// Checks the worklog. The history must have its journal.
    pub(super) fn finish(&self) -> Result<(), Broken> {
        checkers::check_jobs(&self.worklog.borrow(), &self.recorder.history.borrow().journal, &UPTIMES.take())
    }
}

fn transition(event: &Event) -> Transition {
    let revision = event.position.revision;
    if event.topic == QUEUE {
        let JobEvent { job, state, worker } = JobEvent::deserialize(&event.data).expect("an event of a job");
        return Transition { revision, job, state, worker };
    }
    let job = ReadyEvent::deserialize(&event.data).expect("an event of a ready job").job;
    Transition { revision, job, state: State::Ready, worker: None }
}

/// Returns `None` while the queue exists, which it does until the leases of its workers have ended.
async fn delete_queue(client: &Client) -> Option<()> {
    let jobs = client.jobs();
    match jobs.purge(QUEUE).await {
        Err(error) if error.is_refusal("unknown_queue") => return Some(()),
        _ => sleep(LOOK).await,
    }
    for job in jobs.list(Some(QUEUE), None, 0, 1_000).await.ok()?.data.jobs {
        _ = jobs.cancel(job.id).await;
    }
    None
}
