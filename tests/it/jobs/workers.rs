//! Workers inside a program: `Client::worker`.

use std::fs;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use quorate_client::{NewJob, Stop, Tally, WorkerEvent};
use quorate_harness::{Cluster, Process, ensure};
use quorate_services::jobs::State;
use tokio::sync::{mpsc, watch};

use super::client;

#[tokio::test]
async fn a_panic_fails_the_attempt_and_the_worker_continues() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let job = NewJob { backoff: Some(Duration::from_millis(10)), ..NewJob::default() };
    let id = client.jobs().submit(&job).await.expect("a submitted job").id;
    let runs = Arc::new(AtomicU32::new(0));
    let work = |task: quorate_client::Task| {
        let runs = Arc::clone(&runs);
        async move {
            assert!(runs.fetch_add(1, Ordering::Relaxed) > 0, "the first attempt panics on purpose");
            Ok(format!("attempt {}", task.claim.attempt))
        }
    };
    let (_stop, stopped) = watch::channel(Stop::No);
    let tally = client.worker("default", "W1").until_empty(true).run(work, stopped, |_| {}).await;
    assert_eq!(tally.expect("the worker's tally"), Tally { done: 1, dead: 0 });
    let job = client.jobs().result(id).await.expect("the job").data;
    assert_eq!((job.job.state, job.result.as_deref()), (State::Done, Some("attempt 2")));
    assert!(job.job.error.is_some_and(|error| error.contains("the work has panicked")), "{:?}", job.payload);
}

/// The worker reports an outage once, and its end once. Then it continues as before.
#[tokio::test]
async fn a_worker_reports_an_outage_once() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    // The worker reports the outage after this timeout. A busy disk must not look like an outage.
    let hasty = cluster.client().timeout(Duration::from_secs(5)).build().expect("a client");
    let (sender, mut events) = mpsc::unbounded_channel();
    let (stop, stopped) = watch::channel(Stop::No);
    // The lease is longer than the outage, so the worker is not evicted.
    let worker = hasty.worker("default", "W1").lease(Duration::from_secs(60));
    let report = move |event: WorkerEvent| drop(sender.send(event));
    let running = tokio::spawn(worker.run(async |_| Ok(String::new()), stopped, report));
    // If the server is killed while the worker still gets its slots, it also reports these as lost.
    let mut next = async || loop {
        match events.recv().await {
            Some(WorkerEvent::SlotsLost(_)) => {}
            event => return event,
        }
    };
    assert!(matches!(next().await, Some(WorkerEvent::Joined(_))));
    cluster.kill9("S1");
    assert!(matches!(next().await, Some(WorkerEvent::Trouble(_))));
    cluster.restart("S1").await;
    let recovered = next().await;
    assert!(matches!(recovered, Some(WorkerEvent::Recovered)), "{recovered:?}");
    let id = client.jobs().submit(&NewJob::default()).await.expect("a submitted job").id;
    let begun = next().await;
    assert!(matches!(&begun, Some(WorkerEvent::Begun(claim)) if claim.id == id), "{begun:?}");
    let ended = next().await;
    assert!(matches!(ended, Some(WorkerEvent::Ended { state: State::Done, .. })), "{ended:?}");
    stop.send_replace(Stop::AfterJob);
    assert_eq!(running.await.expect("no panic").expect("the worker's tally"), Tally { done: 1, dead: 0 });
}

/// Two workers of one client with the same name. The second one must wait for the name.
#[tokio::test]
async fn two_workers_of_one_client_cannot_share_a_name() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let (stop, stopped) = watch::channel(Stop::No);
    let run = |sender: mpsc::UnboundedSender<WorkerEvent>| {
        let worker = client.worker("default", "W1").lease(Duration::from_secs(60));
        let report = move |event: WorkerEvent| drop(sender.send(event));
        tokio::spawn(worker.run(async |_| Ok(String::new()), stopped.clone(), report))
    };
    let (first, mut of_first) = mpsc::unbounded_channel();
    let first = run(first);
    assert!(matches!(of_first.recv().await, Some(WorkerEvent::Joined(_))));
    let (second, mut of_second) = mpsc::unbounded_channel();
    let second = run(second);
    let event = of_second.recv().await;
    assert!(matches!(event, Some(WorkerEvent::NameTaken(_))), "{event:?}");
    stop.send_replace(Stop::AfterJob);
    for worker in [first, second] {
        worker.await.expect("no panic").expect("the worker's tally");
    }
}

/// A worker deletes the temporary directories of killed workers when it starts, but not those of
/// running ones.
#[tokio::test]
async fn the_directory_of_a_killed_worker_is_deleted_by_the_next_worker() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let start = |name: &str| {
        let mut worker = cluster.command(&["jobs", "work", "--queue", "q", "--name", name, "--", "cat"]);
        worker.env("TMPDIR", dir.path());
        Process::spawn(name, worker)
    };
    let left = || {
        let entries = fs::read_dir(dir.path()).expect("the directory").flatten();
        let mut names: Vec<_> = entries.map(|entry| entry.file_name()).collect();
        names.sort();
        names
    };
    let until = async |what: &str, count: usize| {
        let look = async || if left().len() == count { Ok(left()) } else { Err(format!("{:?}", left())) };
        cluster.until(what, look).await
    };
    let first = start("W1");
    let dead = until("a directory", 1).await;
    first.kill9();
    assert_eq!(left(), dead, "a killed worker cannot delete its directory");
    let _second = start("W2");
    // Until W2 has locked its directory, another worker may delete it.
    super::ring(&cluster, "q", "W2 has joined", |ring| ring.workers.iter().any(|it| it.name == "W2")).await;
    cluster.until("the old directory is deleted", async || ensure(!left().contains(&dead[0]), left())).await;
    let second = until("only the new directory", 1).await;
    let _third = start("W3");
    let both = until("a second directory", 2).await;
    assert!(both.contains(&second[0]), "the directory of a running worker was deleted");
}
