//! Tests of commands that the client combines into batches.

use futures_util::future::join_all;
use quorate_api::batch::Sequences;
use tokio::sync::oneshot::Sender;

use super::*;

/// The number of commands that are requests of their own.
const ALONE: i64 = 8;

/// A server that holds commands with a request of their own until `release`. It answers batches.
struct Busy {
    stub: Stub,
    held: Arc<Mutex<Vec<Sender<()>>>>,
}

impl Busy {
    /// `batch` answers one command of a batch, given its sequence and its amount.
    async fn start(batch: impl Fn(u64, i64) -> Value + Send + Sync + 'static) -> Self {
        let held = Arc::new(Mutex::new(Vec::new()));
        let holding = Arc::clone(&held);
        let stub = Stub::start(move |seen| match seen.path.as_str() {
            "/v1/batch" => Act::Reply(200, answers(seen, &batch)),
            "/v1/counter/add" if seen.sequence <= Some(ALONE as u64) => {
                let (sender, released) = oneshot::channel();
                holding.lock().unwrap().push(sender);
                Act::Later(released, counter_reply(seen.body["amount"].as_i64().unwrap()))
            }
            "/v1/counter/add" => Act::Reply(200, counter_reply(seen.body["amount"].as_i64().unwrap())),
            _ => usual(seen),
        })
        .await;
        Self { stub, held }
    }

    fn client(&self) -> Client {
        client(&[self.stub.url()]).build().unwrap()
    }

    fn release(&self) {
        self.held.lock().unwrap().clear();
    }
}

fn answers(seen: &Seen, batch: impl Fn(u64, i64) -> Value) -> Value {
    let sequences: Sequences = seen.sequences.parse().unwrap();
    let amounts = seen.body.as_array().unwrap().iter().map(|item| item["counter"]["add"]["amount"].as_i64());
    assert_eq!(sequences.count() as usize, amounts.len());
    sequences.iter().zip(amounts).map(|(sequence, amount)| batch(sequence, amount.unwrap())).collect()
}

/// Sends the first commands, which the server holds.
async fn occupy(busy: &Busy, client: &Client) -> Vec<tokio::task::JoinHandle<crate::Result<i64>>> {
    let held = (0..ALONE).map(|_| tokio::spawn(add(client, 1))).collect();
    busy.stub.wait_for("/counter/add", ALONE as usize).await;
    held
}

fn add(client: &Client, amount: i64) -> impl Future<Output = crate::Result<i64>> + Send + use<> {
    let counter = client.counter("hits");
    async move { Ok(counter.add(amount).await?.value) }
}

#[tokio::test]
async fn if_many_commands_are_in_flight_further_ones_share_a_request() {
    let busy = Busy::start(|_, amount| counter_reply(amount)).await;
    let client = busy.client();
    let held = occupy(&busy, &client).await;
    let values = join_all((100..150).map(|amount| add(&client, amount))).await;
    let values: Vec<i64> = values.into_iter().map(Result::unwrap).collect();
    assert_eq!(values, (100..150).collect::<Vec<_>>(), "each caller gets its own reply");
    let batches = busy.stub.seen("/v1/batch");
    assert_eq!((batches.len(), batches[0].sequences.as_str()), (1, "9-58"));
    assert_eq!((batches[0].session, batches[0].acked), (Some(17), Some(0)));
    busy.release();
    for one in held {
        assert_eq!(one.await.unwrap().unwrap(), 1);
    }
    // A single command does not wait for others.
    assert_eq!(add(&client, 7).await.unwrap(), 7);
    let last = busy.stub.seen("/counter/add").pop().unwrap();
    assert_eq!((last.sequence, last.acked), (Some(59), Some(58)));
}

#[tokio::test]
async fn a_full_window_travels_in_two_batches_at_a_time() {
    let held = Arc::new(Mutex::new(Vec::new()));
    let holding = Arc::clone(&held);
    let server = Stub::start(move |seen| {
        if seen.path != "/v1/batch" {
            return usual(seen);
        }
        let (sender, released) = oneshot::channel();
        holding.lock().unwrap().push(sender);
        Act::Later(released, answers(seen, |_, amount| counter_reply(amount)))
    })
    .await;
    let client = client(&[server.url()]).build().unwrap();
    add(&client, 0).await.unwrap();
    let calls = Vec::from_iter((0..1_000).map(|amount| tokio::spawn(add(&client, amount))));
    server.wait_for("/v1/batch", 2).await;
    let mut sequences = Vec::from_iter(server.seen("/v1/batch").into_iter().map(|batch| batch.sequences));
    sequences.sort();
    assert_eq!(sequences, ["10-509", "510-1001"]);
    while held.lock().unwrap().len() < 2 {
        tokio::task::yield_now().await;
    }
    held.lock().unwrap().clear();
    for (amount, call) in (0..).zip(calls).skip(ALONE as usize) {
        assert_eq!(call.await.unwrap().unwrap(), amount);
    }
}

#[tokio::test]
async fn each_combined_command_has_its_own_error_and_retry() {
    let calls = AtomicUsize::new(0);
    let error =
        |status: u16, code: &str| json!({"refused": {"code": code, "detail": code, "status": status}});
    let busy = Busy::start(move |_, amount| match amount {
        1 => json!({"refused": {"code": "refused", "detail": "too much", "status": 409, "refusal": "overflow"}}),
        2 => error(403, "forbidden"),
        // These two are tried again, together.
        3 | 4 if calls.fetch_add(1, Ordering::SeqCst) < 2 => error(429, "overloaded"),
        5 => error(409, "sequence_acked"),
        _ => counter_reply(amount),
    })
    .await;
    let client = busy.client();
    let held = occupy(&busy, &client).await;
    let results = join_all((0..9).map(|amount| add(&client, amount))).await;
    assert_eq!(results[0].as_ref().unwrap(), &0);
    assert!(results[1].as_ref().unwrap_err().is_refusal("overflow"));
    let refused = results[2].as_ref().unwrap_err().refused().unwrap();
    assert_eq!((refused.status, refused.code.as_str()), (403, "forbidden"));
    assert_eq!((results[3].as_ref().unwrap(), results[4].as_ref().unwrap()), (&3, &4));
    assert!(results[5].as_ref().unwrap_err().is_unknown());
    assert_eq!(results[6..].iter().map(|value| *value.as_ref().unwrap()).collect::<Vec<_>>(), [6, 7, 8]);
    assert_eq!(busy.stub.seen("/v1/batch")[0].sequences, "9-17");
    busy.release();
    join_all(held).await;
}

/// Servers of earlier versions do not accept a list of sequences.
#[tokio::test]
async fn if_a_server_refuses_a_batch_its_commands_are_sent_alone() {
    let server = on("/v1/batch", || problem(400, "bad_request", "not_applied")).await;
    let client = client(&[server.url()]).build().unwrap();
    for _ in 0..2 {
        for value in join_all((0..50).map(|amount| add(&client, amount))).await {
            assert_eq!(value.unwrap(), 5);
        }
    }
    assert_eq!(server.seen("/v1/batch").len(), 1, "the client does not try again at once");
    assert_eq!(server.seen("/counter/add").len(), 100);
}

#[tokio::test]
async fn a_caller_that_gives_up_does_not_disturb_the_others() {
    let (release, released) = oneshot::channel();
    let held = Mutex::new(Some(released));
    let server = Stub::start(move |seen| {
        if seen.path != "/v1/batch" {
            return usual(seen);
        }
        let replies = answers(seen, |_, amount| counter_reply(amount));
        match held.lock().unwrap().take() {
            Some(released) => Act::Later(released, replies),
            None => Act::Reply(200, replies),
        }
    })
    .await;
    let client = client(&[server.url()]).build().unwrap();
    let others: Vec<_> = (0..30).map(|amount| tokio::spawn(add(&client, amount))).collect();
    let hasty = client.with_timeout(SHORT_TIMEOUT);
    let hasty = tokio::spawn(add(&hasty, 7));
    server.wait_for("/v1/batch", 1).await;
    // This command waits for the next batch, and was never sent.
    let late = add(&client.with_timeout(Duration::from_millis(50)), 8).await.unwrap_err();
    assert!(matches!(late, Error::NotApplied(_)), "{late:?}");
    assert!(hasty.await.unwrap().unwrap_err().is_unknown());
    release.send(()).unwrap();
    for other in others {
        other.await.unwrap().unwrap();
    }
    add(&client, 1).await.unwrap();
    let last = server.seen("/counter/add").pop().unwrap();
    assert_eq!((last.sequence, last.acked), (Some(33), Some(32)));
}

#[tokio::test]
async fn each_combined_command_keeps_its_own_fence() {
    let busy = Busy::start(|_, amount| counter_reply(amount)).await;
    let client = busy.client();
    let _held = occupy(&busy, &client).await;
    let handles = [client.fenced(7), client.clone(), client.fenced(9)];
    join_all(handles.iter().zip(1..).map(|(handle, amount)| add(handle, amount))).await;
    let batch = &busy.stub.seen("/v1/batch")[0];
    let items = batch.body.as_array().unwrap().iter();
    let sent: Vec<_> =
        items.map(|item| json!([item["counter"]["add"]["amount"], item["Quorate-Fence"]])).collect();
    assert_eq!((json!(sent), batch.fence), (json!([[1, [7]], [2, null], [3, [9]]]), None));
}
