//! Covered tasks on real threads. A test blocks the main thread by waiting on a channel of `std`.

use std::sync::mpsc::channel;

use super::*;

const PERIOD: Duration = Duration::from_millis(10);
const PATIENCE: Duration = Duration::from_secs(30);

async fn cover<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    Standby::start(PERIOD).await.unwrap().enter(|| spawn(task))
}

async fn until_on(side: Side) {
    while is_here() != (side == Side::Standby) {
        sleep(PERIOD).await;
    }
}

#[tokio::test]
async fn a_task_moves_with_its_timer_and_its_children_and_returns() {
    let (moved, moves) = channel();
    let task = cover(async move {
        until_on(Side::Standby).await;
        moved.send(spawn(async { is_covered() }).await).unwrap();
        until_on(Side::Main).await;
    })
    .await;
    tokio::task::yield_now().await;
    assert_eq!(moves.recv_timeout(PATIENCE), Ok(Ok(true)));
    assert_eq!(timeout(PATIENCE, task).await, Some(Ok(())));
}

#[tokio::test]
async fn a_task_that_leaves_continues_on_the_main_thread() {
    let (moved, moves) = channel();
    let task = cover(async move {
        moved.send(is_here()).unwrap();
        leave().await;
        (std::thread::current().id(), is_covered())
    })
    .await;
    assert_eq!(moves.recv_timeout(PATIENCE), Ok(true));
    assert_eq!(timeout(PATIENCE, task).await, Some(Ok((std::thread::current().id(), false))));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_task_does_not_wait_behind_one_blocked_worker() {
    let standby = Standby::start(PERIOD).await.unwrap();
    let blocking = tokio::spawn(async move {
        let (ran, runs) = channel();
        // Tokio keeps the newest task of a worker where the others cannot steal it.
        standby.enter(|| spawn(async move { ran.send(()) }));
        runs.recv_timeout(PATIENCE)
    });
    assert_eq!(blocking.await.unwrap(), Ok(()));
}

#[tokio::test]
async fn no_wake_up_is_lost_while_tasks_move() {
    // Only this test moves the tasks.
    let standby = Standby::start(PATIENCE).await.unwrap();
    let (numbers, mut received) = tokio::sync::mpsc::channel(1);
    let sending = async move {
        for number in 0..5_000 {
            numbers.send(number).await.unwrap();
        }
    };
    let receiving = async move { while received.recv().await.is_some() {} };
    let (_, done) = standby.enter(|| (spawn(sending), spawn(receiving)));
    std::thread::spawn(move || {
        let shared = standby.0.unwrap();
        for side in [Side::Standby, Side::Main].into_iter().cycle().take(200) {
            shared.move_to(side);
            std::thread::sleep(Duration::from_micros(20));
        }
    });
    assert_eq!(timeout(PATIENCE, done).await, Some(Ok(())));
}

#[tokio::test]
async fn the_thread_ends_after_its_tasks_have_panicked_or_were_aborted() {
    let standby = Standby::start(PERIOD).await.unwrap();
    let thread = standby.0.as_ref().unwrap().standby.spawn(std::future::pending::<()>());
    let (moved, moves) = channel();
    let waits = standby.enter(|| spawn_abortable(std::future::pending()));
    let panics =
        standby.enter(|| spawn(async move { assert!(moved.send(()).is_err(), "panic of the test") }));
    drop(standby);
    moves.recv_timeout(PATIENCE).unwrap();
    waits.abort();
    assert!(panics.await.is_err());
    assert!(timeout(PATIENCE, thread).await.is_some());
}
