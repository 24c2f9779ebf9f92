//! Tests of the proposer's queue, on simulated time.

use std::cell::Cell;
use std::pin::pin;

use quorate_machine::delta::DeltaResult;
use tokio::time::sleep;

use super::*;
use crate::error::Attempt;
use crate::stages;

const LIMIT: Duration = Duration::from_secs(5);

fn commands(bodies: &[u8]) -> Arc<Vec<Command>> {
    Arc::new(bodies.iter().map(|body| Command::sessionless("none", vec![*body])).collect())
}

fn request(commands: &Arc<Vec<Command>>) -> Submission<'_> {
    Submission { commands, deadline: Instant::now() + LIMIT, forwarded: false, ordered: false, turn: None }
}

fn send(queue: &Queue, request: &Submission<'_>) -> Pending {
    queue.submit(request, || Ok(())).expect("room")
}

/// Queues `requests` requests with one command each.
fn arrive(queue: &Queue, requests: usize) {
    (0..requests).for_each(|_| drop(send(queue, &request(&commands(&[1])))));
}

fn bodies(batch: &Batch) -> Vec<u8> {
    batch.commands().map(|command| command.body[0]).collect()
}

/// Creates a queue in the state after an entry of `crowd` requests.
async fn after(crowd: usize) -> (Arc<Queue>, Inbox) {
    let (queue, mut inbox) = Queue::new(Memory::default());
    arrive(&queue, crowd);
    let size = inbox.gather(true).await.size();
    assert_eq!(size.requests, crowd);
    inbox.done(size, Duration::ZERO);
    (queue, inbox)
}

/// Returns how long the queue collects requests, and their size.
async fn gather(inbox: &mut Inbox, primary: bool) -> (Duration, Size) {
    let begun = Instant::now();
    let size = inbox.gather(primary).await.size();
    (begun.elapsed(), size)
}

#[tokio::test(start_paused = true)]
async fn requests_that_arrive_together_are_admitted_once_and_get_their_own_outcomes() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    let checks = Cell::new(0);
    let submit = |bodies| {
        let admit = || {
            checks.set(checks.get() + 1);
            Ok(())
        };
        queue.submit(&request(&commands(bodies)), admit).unwrap()
    };
    let cancelled = submit(&[1]);
    let second = submit(&[2, 3]);
    let third = submit(&[4]);
    drop(cancelled);
    sleep(Duration::from_secs(1)).await;
    let later = submit(&[5]);
    assert_eq!(checks.get(), 2);
    let (batch, times) = stages::timed(pin!(inbox.gather(true))).await;
    let outcome = |body: u8| Outcome { revision: body.into(), result: DeltaResult::SessionFull };
    let outcomes = bodies(&batch).into_iter().map(outcome).collect();
    batch.answer(Ok(outcomes), times);
    assert_eq!(second.outcomes().await.unwrap().0, [outcome(2), outcome(3)]);
    assert_eq!(third.outcomes().await.unwrap().0, [outcome(4)]);
    assert_eq!(later.outcomes().await.unwrap().0, [outcome(5)]);
}

#[tokio::test(start_paused = true)]
async fn each_request_times_out_at_its_own_deadline() {
    let (queue, _inbox) = Queue::new(Memory::default());
    let begun = Instant::now();
    let one = commands(&[1]);
    let slow = send(&queue, &request(&one));
    let quick = send(&queue, &Submission { deadline: begun + LIMIT / 5, ..request(&one) });
    for (pending, limit) in [(quick, LIMIT / 5), (slow, LIMIT)] {
        let error = pending.outcomes().await.unwrap_err();
        assert_eq!((error.code, error.attempt, begun.elapsed()), (Code::Timeout, Attempt::Unknown, limit));
    }
}

#[tokio::test(start_paused = true)]
async fn requests_end_when_the_proposer_stops() {
    let (queue, inbox) = Queue::new(Memory::default());
    let one = commands(&[1]);
    let pending = send(&queue, &request(&one));
    drop(inbox);
    let error = pending.outcomes().await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::ShuttingDown, Attempt::Unknown));
    let error = queue.submit(&request(&one), || Ok(())).err().unwrap();
    assert_eq!((error.code, error.attempt), (Code::ShuttingDown, Attempt::NotApplied));
}

#[tokio::test(start_paused = true)]
async fn the_queue_and_its_entries_are_limited() {
    let is_full = |queue: &Queue, commands: &Arc<Vec<Command>>| {
        queue.submit(&request(commands), || Ok(())).is_err_and(|error| error.code == Code::Overloaded)
    };
    let (queue, mut inbox) = Queue::new(Memory::default());
    arrive(&queue, MAX_WAITING);
    assert!(queue.is_long() && is_full(&queue, &commands(&[1])));
    assert_eq!(inbox.gather(true).await.size().commands, MAX_DELTAS_PER_ENTRY);

    let (queue, mut inbox) = Queue::new(Memory::default());
    let huge = Arc::new(vec![Command::sessionless("none", vec![1; MAX_WAITING_BYTES / 3])]);
    assert_eq!([(); 3].map(|()| is_full(&queue, &huge)), [false, false, true]);
    let size = inbox.gather(true).await.size();
    assert!(size.requests == 1 && is_full(&queue, &huge), "commands in flight count");
    inbox.done(size, Duration::ZERO);
    assert!(!is_full(&queue, &huge));
}

#[tokio::test(start_paused = true)]
async fn own_and_forwarded_commands_share_an_entry() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    for (body, forwarded) in [(1, false), (2, true), (3, false), (4, true)] {
        send(&queue, &Submission { forwarded, ..request(&commands(&[body])) });
    }
    let batch = inbox.gather(true).await;
    assert_eq!((bodies(&batch), batch.has_forwarded()), (vec![1, 2, 3, 4], true));
}

#[tokio::test(start_paused = true)]
async fn held_requests_follow_the_others_in_their_order() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    queue.hold(Box::new(|command| command.body[0] % 2 == 1));
    (1..=4).for_each(|body| drop(send(&queue, &request(&commands(&[body])))));
    send(&queue, &Submission { turn: Some(1), ..request(&commands(&[5])) });
    assert_eq!(bodies(&inbox.gather(true).await), [2, 4, 5]);
    queue.release();
    send(&queue, &request(&commands(&[7])));
    assert_eq!(bodies(&inbox.gather(true).await), [1, 3, 7]);
}

#[tokio::test(start_paused = true)]
async fn only_a_lone_client_gets_its_entry_without_a_yield() {
    for (crowd, yields) in [(1, false), (2, true)] {
        let (queue, mut inbox) = after(crowd).await;
        arrive(&queue, 1);
        assert_eq!(futures_util::future::poll_immediate(inbox.gather(true)).await.is_none(), yields);
    }
}

#[tokio::test(start_paused = true)]
async fn an_entry_waits_until_most_of_the_crowd_is_back() {
    let (queue, mut inbox) = after(40).await;
    arrive(&queue, 20);
    tokio::spawn(async move {
        sleep(CROWD_PAUSE / 2).await;
        arrive(&queue, 15);
    });
    let (time, size) = gather(&mut inbox, true).await;
    assert_eq!((time, size.requests), (CROWD_PAUSE / 2, 35));
}

#[tokio::test(start_paused = true)]
async fn the_wait_for_a_crowd_is_limited() {
    let (queue, mut inbox) = after(40).await;
    let mut pauses = Vec::new();
    for _ in 0..3 {
        arrive(&queue, 1);
        let (time, size) = gather(&mut inbox, true).await;
        inbox.done(size, Duration::ZERO);
        pauses.push(time);
    }
    // When the requests do not come back, the crowd decays.
    assert_eq!(pauses, [CROWD_PAUSE, CROWD_PAUSE, Duration::ZERO]);
}

#[tokio::test(start_paused = true)]
async fn without_a_crowd_an_entry_does_not_wait() {
    let (few, mut inbox) = after(CROWD - 1).await;
    arrive(&few, 1);
    assert_eq!(gather(&mut inbox, true).await.0, Duration::ZERO);
    let (follower, mut inbox) = after(40).await;
    arrive(&follower, 1);
    assert_eq!(gather(&mut inbox, false).await.0, Duration::ZERO);
    // That batch is still in flight.
    arrive(&follower, 1);
    assert_eq!(gather(&mut inbox, true).await.0, Duration::ZERO);
}

#[tokio::test(start_paused = true)]
async fn a_large_entry_does_not_wait_for_the_crowd() {
    let long = Command::sessionless("none", vec![1; LARGE_BYTES / CROWD]);
    for large in [commands(&[1; LARGE]), Arc::new(vec![long; CROWD])] {
        let (queue, mut inbox) = after(40).await;
        send(&queue, &request(&large));
        assert_eq!(gather(&mut inbox, true).await.0, Duration::ZERO);
    }
}

#[tokio::test(start_paused = true)]
async fn an_atomic_batch_fills_an_entry_with_all_its_commands() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    let batch = Arc::new(vec![envelope::atomic(&commands(&[1; MAX_DELTAS_PER_ENTRY / 4]), &[])]);
    (0..9).for_each(|_| drop(send(&queue, &request(&batch))));
    assert!(queue.is_long());
    assert_eq!(inbox.gather(true).await.size().requests, 4);
}

/// Sends full entries at `load` times the capacity for `seconds`. An entry takes 100 ms. Returns each
/// request's error, if it has one, and the time until its answer.
async fn offer(load: u32, seconds: u32) -> Vec<(Option<NodeError>, Duration)> {
    const ENTRY: Duration = Duration::from_millis(100);
    let (queue, mut inbox) = Queue::new(Memory::default());
    tokio::spawn(async move {
        loop {
            let (batch, times) = stages::timed(pin!(inbox.gather(true))).await;
            let size = batch.size();
            sleep(ENTRY).await;
            let outcome = Outcome { revision: 1, result: DeltaResult::SessionFull };
            batch.answer(Ok(vec![outcome; size.commands]), times);
            inbox.done(size, ENTRY);
        }
    });
    let full = Arc::new(vec![Command::sessionless("none", vec![1; MAX_ENTRY_BYTES * 2 / 3])]);
    let mut answers = Vec::new();
    for _ in 0..10 * load * seconds {
        let begun = Instant::now();
        let pending = queue.submit(&request(&full), || Ok(()));
        answers.push(tokio::spawn(async move {
            let answer = async { pending?.outcomes().await.map(drop) };
            (answer.await.err(), begun.elapsed())
        }));
        sleep(ENTRY / load).await;
    }
    futures_util::future::try_join_all(answers).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_burst_that_can_be_answered_in_time_is_served() {
    let answers = offer(3, 2).await;
    assert!(answers.iter().all(|(error, _)| error.is_none()), "{answers:?}");
    assert!(answers.last().unwrap().1 > LIMIT * 3 / 4);
}

#[tokio::test(start_paused = true)]
async fn lasting_overload_is_refused_at_once_and_costs_no_work() {
    let answers = offer(3, 30).await;
    let errors = || answers.iter().filter_map(|(error, time)| Some((error.as_ref()?, *time)));
    assert!(
        errors().all(|(error, _)| (error.code, error.attempt) == (Code::Overloaded, Attempt::NotApplied))
    );
    assert!(answers.len() - errors().count() >= 290, "{} errors", errors().count());
    let later = &answers[answers.len() / 2..];
    assert!(
        later.iter().all(|(error, time)| *time <= if error.is_some() { Duration::ZERO } else { LIMIT / 5 })
    );
}

#[tokio::test(start_paused = true)]
async fn the_backlog_of_an_overload_does_not_wait_for_its_deadlines() {
    let answers = offer(3, 15).await;
    let slow = answers.iter().filter(|(_, time)| *time > LIMIT * 9 / 10).count();
    assert!(slow < answers.len() / 20, "{slow} of {}", answers.len());
}

#[tokio::test(start_paused = true)]
async fn entries_in_flight_make_the_queue_long() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    for is_long in [false, true] {
        let _waiting = send(&queue, &request(&commands(&[1; MAX_DELTAS_PER_ENTRY])));
        inbox.gather(true).await;
        assert_eq!(queue.is_long(), is_long);
    }
}

#[tokio::test(start_paused = true)]
async fn an_express_request_waits_for_no_crowd() {
    for (is_express, pause) in [(false, CROWD_PAUSE), (true, Duration::ZERO)] {
        let (queue, mut inbox) = after(CROWD).await;
        inbox.is_express = is_express;
        arrive(&queue, 1);
        assert_eq!(gather(&mut inbox, true).await.0, pause);
    }
}

#[tokio::test(start_paused = true)]
async fn a_waiting_request_whose_client_has_left_is_not_applied() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    drop(send(&queue, &request(&commands(&[1]))));
    sleep(SHORT_WAIT).await;
    let _waiting = send(&queue, &request(&commands(&[2])));
    sleep(SHORT_WAIT).await;
    drop(send(&queue, &request(&commands(&[3]))));
    assert_eq!(bodies(&inbox.gather(true).await), [2, 3]);
    assert!(queue.check_wait().is_ok(), "an impatient client proves no overload");
}

#[tokio::test(start_paused = true)]
async fn forwarded_commands_overtake_in_a_slow_queue_but_those_of_a_turn_do_not() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    let _waiting = [(1, false), (2, true), (3, false), (4, true)]
        .map(|(body, forwarded)| send(&queue, &Submission { forwarded, ..request(&commands(&[body])) }));
    let _direct = send(&queue, &request(&commands(&[5])));
    send(&queue, &Submission { forwarded: true, turn: Some(1), ..request(&commands(&[6])) });
    sleep(SHORT_WAIT).await;
    assert_eq!(bodies(&inbox.gather(true).await), [2, 4, 1, 3, 5, 6]);
}

/// Queues requests that each have their own group, and returns the first command of each request in the
/// next entry.
async fn next_entry_of_a_slow_queue(requests: &[(u8, usize, Origin)]) -> Vec<u8> {
    let (queue, mut inbox) = Queue::new(Memory::default());
    inbox.fit_to(ENTRY_TIME);
    let mut waiting = Vec::new();
    for &(body, count, origin) in requests {
        let commands = commands(&vec![body; count]);
        let forwarded = origin != Origin::Client;
        let turn = (origin == Origin::Turn).then_some(1);
        let ordered = matches!(origin, Origin::Pipeline | Origin::Turn);
        waiting.push(send(&queue, &Submission { forwarded, ordered, turn, ..request(&commands) }));
        sleep(SHORT_WAIT / 10).await;
    }
    sleep(SHORT_WAIT).await;
    let mut entry = bodies(&inbox.gather(true).await);
    entry.dedup();
    assert_eq!(inbox.waiting().requests, requests.len() - entry.len());
    entry
}

#[derive(Clone, Copy, PartialEq)]
enum Origin {
    Client,
    Follower,
    Pipeline,
    Turn,
}

#[tokio::test(start_paused = true)]
async fn a_small_request_does_not_wait_for_a_backlog_of_large_ones() {
    use Origin::{Client, Follower, Pipeline, Turn};
    let entry = next_entry_of_a_slow_queue;
    assert_eq!(entry(&[(1, 1_000, Client), (2, 1_000, Client), (3, 1, Client)]).await, [1, 3]);
    assert_eq!(entry(&[(1, 1, Client), (2, 1_000, Follower), (3, 1_000, Follower)]).await, [2, 1]);
    let too_many = [(1, 1_000, Client), (2, 100, Client), (3, 100, Client), (4, 1, Client)];
    assert_eq!(entry(&too_many).await, [1, 2, 4], "the backlog keeps most of each entry");
    assert_eq!(entry(&[(1, MAX_DELTAS_PER_ENTRY, Client), (2, 1, Client)]).await, [1], "the entry is full");
    assert_eq!(entry(&[(1, 1_000, Follower), (2, 1_000, Follower), (3, 1, Follower)]).await, [1, 3]);
    let pipeline = [(1, 1_000, Pipeline), (2, 1_000, Pipeline), (3, 1, Pipeline)];
    assert_eq!(entry(&pipeline).await, [1], "submitted commands keep their order");
    assert_eq!(entry(&[(1, 1_000, Client), (2, 1, Turn), (3, 1, Client)]).await, [1], "a script comes first");
}

#[tokio::test(start_paused = true)]
async fn a_single_command_overtakes_the_batches_that_arrive_with_it() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    let _waiting = [(1, 3_000), (2, 3_000), (3, 3_000), (4, 1), (5, 500)]
        .map(|(body, count)| send(&queue, &request(&commands(&vec![body; count]))));
    sleep(SHORT_WAIT).await;
    let mut entry = bodies(&inbox.gather(true).await);
    entry.dedup();
    assert_eq!(entry, [1, 4]);
}

#[tokio::test(start_paused = true)]
async fn small_requests_get_their_own_message_only_in_a_long_queue() {
    let (queue, inbox) = Queue::new(Memory::default());
    let _short = send(&queue, &request(&commands(&[1])));
    assert!(inbox.take_small().is_none());
    let _long = send(&queue, &request(&commands(&[2; MAX_DELTAS_PER_ENTRY])));
    let small = inbox.take_small().unwrap();
    assert_eq!((bodies(&small), inbox.waiting().requests), (vec![1], 1));
    assert!(inbox.take_small().is_none());
    inbox.small_done(small.size());
    assert!(!queue.is_long());
}

#[tokio::test(start_paused = true)]
async fn a_wait_for_one_slow_entry_is_no_overload() {
    const ENTRY: Duration = Duration::from_millis(400);
    let (queue, inbox) = Queue::new(Memory::default());
    inbox.done(Size::default(), ENTRY);
    queue.contents.lock().begin_shedding();
    let _waiting = send(&queue, &request(&commands(&[1])));
    sleep(ENTRY).await;
    assert!(queue.check_wait().is_ok());
    sleep(ENTRY).await;
    assert!(queue.check_wait().is_err());
}

#[tokio::test(start_paused = true)]
async fn a_full_port_makes_only_a_slow_queue_shed_and_its_backlog_stays() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    let _waiting = send(&queue, &request(&commands(&[1])));
    queue.shed_if_slow();
    sleep(SHORT_WAIT).await;
    assert!(queue.check_wait().is_ok(), "long polls may have filled the port");
    queue.shed_if_slow();
    assert!(queue.check_wait().is_err());
    assert_eq!(bodies(&inbox.gather(true).await), [1]);
}

#[tokio::test(start_paused = true)]
async fn a_flood_of_batches_does_not_starve_single_commands() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    let batch = commands(&[1; MAX_DELTAS_PER_ENTRY]);
    let _backlog = [(); 3].map(|()| send(&queue, &request(&batch)));
    queue.contents.lock().begin_shedding();
    sleep(SHORT_WAIT).await;
    let taken = |bodies| {
        (0..2 * SPARED).filter(|_| queue.submit(&request(&commands(bodies)), || Ok(())).is_ok()).count()
    };
    for _ in 0..2 {
        assert_eq!([taken(&[1, 2]), taken(&[1])], [0, SPARED]);
        inbox.gather(true).await;
    }
}

#[tokio::test(start_paused = true)]
async fn entries_shrink_while_commands_are_slow_to_apply() {
    let (queue, mut inbox) = Queue::new(Memory::default());
    let batch = commands(&[1; 1_000]);
    let mut requests_in_entry = async |command_time| {
        inbox.fit_to(command_time);
        let _pending = [(); 4].map(|()| send(&queue, &request(&batch)));
        let first = inbox.gather(true).await.size();
        inbox.done(first, Duration::ZERO);
        while inbox.waiting().requests > 0 {
            let size = inbox.gather(true).await.size();
            inbox.done(size, Duration::ZERO);
        }
        first.requests
    };
    assert_eq!(requests_in_entry(ENTRY_TIME / 2_500).await, 2);
    assert_eq!(requests_in_entry(ENTRY_TIME).await, 1, "a request stays whole");
    assert_eq!(requests_in_entry(Duration::ZERO).await, 4);
}
