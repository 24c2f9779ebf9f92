//! The Rust client's workers, in processes that are killed or paused at random times.
//!
//! The work on a job goes on when its worker has lost it, and may complete it a second time. So only
//! the cluster can keep its writes from counting.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Attempt, BatchCommand, Client, Stop, Task};
use rand::{random_bool, random_range};
use serde_json::json;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::super::atomic::Batch;
use super::super::impatient_client;
use super::super::mix::pick;
use super::{JobClients, QUEUE};
use crate::worklog::{Action, Claim};
use crate::world::{self, Broken, Process, trace};

/// The longest time between two steps of a job.
const STEP: Duration = Duration::from_millis(600);
/// The longest time between two disturbances of a worker.
const CALM: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);

pub(super) async fn run(shared: Rc<JobClients>) {
    join_all((0..random_range(1..=3)).map(|number| disturb(&shared, number))).await;
}

async fn disturb(shared: &Rc<JobClients>, number: usize) {
    let spawn = || shared.host.spawn(&format!("worker{number}"), serve(Rc::clone(shared)));
    let mut worker = spawn();
    loop {
        sleep(random_range(Duration::ZERO..CALM)).await;
        if shared.is_ending.get() {
            return;
        }
        if random_bool(0.3) {
            trace!("kill -9 of {worker}");
            worker.kill();
            worker = spawn();
        } else {
            trace!("pause of {worker}");
            worker.pause();
            sleep(random_range(Duration::ZERO..LONGEST_PAUSE)).await;
            worker.resume();
        }
    }
}

/// The process of a worker. No fault is a reason for it to end.
async fn serve(shared: Rc<JobClients>) {
    let client = impatient_client(shared.cluster);
    let worker =
        client.worker(QUEUE, Process::current().name()).lease(Duration::from_secs(random_range(1..=2)));
    // A handler must be `Send`, and is dropped with its job. So it passes the job to a local task.
    let (sender, mut tasks) = mpsc::unbounded_channel();
    let handler = move |task: Task| {
        let (report, outcome) = oneshot::channel::<Attempt>();
        _ = sender.send((task, report));
        async move { outcome.await.expect("all work reports its outcome") }
    };
    spawn_local(async move {
        while let Some((task, report)) = tasks.recv().await {
            spawn_local(work(Rc::clone(&shared), client.clone(), task, report));
        }
    });
    let (_never, stop) = watch::channel(Stop::No);
    let ended = worker.run(handler, stop, |event| trace!("{event:?}")).await;
    world::fail(Broken::new("no unexplained stop", format!("a worker has ended with {ended:?}")));
}

async fn work(shared: Rc<JobClients>, client: Client, task: Task, report: oneshot::Sender<Attempt>) {
    let worker = Process::current().name().to_owned();
    let claim = Claim { job: task.claim.id, token: task.claim.token, worker };
    let previous = shared.last_claim.replace(Some(claim.clone()));
    if !shared.is_ending.get() {
        sleep(random_range(Duration::ZERO..STEP)).await;
        let claims = previous.filter(|_| random_bool(0.3)).into_iter().chain([claim.clone()]);
        write(&shared, &client, claims.collect()).await;
    }
    let attached = Batch::begin(&shared.recorder, None);
    shared.record(attached.id, Action::Complete(claim.clone()));
    for command in attached.commands {
        task.on_complete(command);
    }
    _ = report.send(if random_bool(0.1) { Err("bad luck".into()) } else { Ok(String::new()) });
    // Without a pause, the next request races with the worker's own completion.
    sleep(*pick(&[Duration::ZERO, STEP])).await;
    match random_range(0..3) {
        0 => {
            let complete =
                BatchCommand::new("jobs", "complete", json!({"id": claim.job, "token": claim.token}));
            shared.perform(&client, Some(complete), Action::Complete(claim)).await;
        }
        1 => write(&shared, &client, vec![claim]).await,
        _ => {}
    }
}

/// Sends a write or an atomic batch, with the tokens of `claims` as its fences.
async fn write(shared: &JobClients, client: &Client, claims: Vec<Claim>) {
    let mut client = client.fenced_by(claims.iter().map(|claim| claim.token));
    // By itself, the client goes to the primary, so no fence would be forwarded.
    if random_bool(0.3) {
        client = client.node(pick(&shared.cluster.machines).name());
    }
    if random_bool(0.5) {
        shared.perform(&client, None, Action::Write(claims)).await;
    } else {
        let (id, command) = shared.recorder.begin();
        shared.record(id, Action::Write(claims));
        shared.recorder.send(&client, id, &command).await;
    }
}
