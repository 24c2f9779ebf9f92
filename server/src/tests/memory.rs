//! Servers with little memory, on simulated time.

use quorate_storage::fs::Part;
use quorate_storage::ram::Memory;
use quorate_storage::task::Blocking;

use super::simulated::{self, Simulated};
use super::*;

const MIB: u64 = 1 << 20;

async fn start(mib: [u64; 3]) -> [Simulated; 3] {
    let services =
        |builder: crate::Builder| coordinating(builder.service(Jobs).service(Counter).service(Register));
    let servers =
        simulated::start_within(mib.map(|mib| Memory::of(mib * MIB)), Blocking::Inline, services).await;
    // They ask each other for their memory.
    tokio::time::sleep(Duration::from_secs(2)).await;
    servers
}

async fn post(server: &Simulated, path: &str, body: &Value) -> (u16, Value) {
    let (status, text) = server.ask(&format!("POST /v1/{path}"), &body.to_string()).await;
    (status, serde_json::from_str(&text).unwrap())
}

/// Checks that the data shrinks shortly before the memory is full.
async fn fill_until_the_data_shrinks(server: &Simulated, fill: impl AsyncFn()) {
    let usage = || server.handle.node().memory_use().unwrap();
    let mut peak = 0;
    while usage().data > peak {
        peak = usage().data;
        fill().await;
        assert!(!usage().is_full(), "{:?}", usage());
    }
    let percent = peak * 100 / usage().limit.unwrap();
    assert!(percent >= 93, "the data has shrunk at {percent} %");
}

async fn set_documents(server: &Simulated, count: usize, bytes: usize) {
    for n in 0..count {
        let set = json!({ "name": format!("doc{n}"), "text": "x".repeat(bytes) });
        assert_eq!(post(server, "register/set", &set).await.0, 200);
    }
}

#[tokio::test(start_paused = true)]
async fn a_batch_that_needs_several_entries_is_applied_whole_and_in_order() {
    let [_primary, follower, _] = &start([32; 3]).await;
    set_documents(follower, 20, 250_000).await;
    let expire = |n| json!({ "keys": { "expire": { "register": format!("doc{n}"), "ttl_ms": 60_000 } } });
    let add = json!({ "counter": { "add": { "amount": 1 } } });
    let batch = Value::from_iter((0..20).flat_map(|n| [expire(n), add.clone()]));
    let (status, items) = post(follower, "batch", &batch).await;
    assert_eq!(status, 200, "{items}");
    let revisions =
        Vec::from_iter(items.as_array().unwrap().iter().map(|item| item["revision"].as_u64().unwrap()));
    assert!(revisions.is_sorted() && revisions[39] - revisions[0] > 39, "{revisions:?}");
    assert_eq!(items[39]["value"], 20);
}

#[tokio::test(start_paused = true)]
async fn the_replies_of_a_batch_are_bounded() {
    let [primary, ..] = &start([128; 3]).await;
    set_documents(primary, 1, 32_000).await;
    let (status, items) =
        post(primary, "batch", &json!(vec![json!({ "keys": { "get": { "register": "doc0" } } }); 1_000]))
            .await;
    let items = items.as_array().unwrap();
    let read = items.iter().take_while(|item| item["refused"].is_null()).count();
    assert!(status == 200 && (262..330).contains(&read), "{status}, {read} replies");
    assert!(items[read..].iter().all(|item| item["refused"]["refusal"] == quorate_service::POSTPONED));
}

#[tokio::test(start_paused = true)]
async fn a_small_server_answers_a_whole_batch_of_large_reads() {
    let [primary, ..] = &start([256; 3]).await;
    set_documents(primary, 1, 30_000).await;
    let items =
        primary.post("batch", &json!(vec![json!({ "keys": { "get": { "register": "doc0" } } }); 200])).await;
    assert_eq!(items.as_array().unwrap().iter().filter(|item| item["refused"].is_null()).count(), 200);
}

#[tokio::test(start_paused = true)]
async fn a_small_server_refuses_a_watch_with_long_topics() {
    let [primary, ..] = &start([256; 3]).await;
    let topics = format!("&topic={}", "x".repeat(3_000)).repeat(3);
    let (status, problem) = primary.ask(&format!("GET /v1/watch?service=counter{topics}"), "").await;
    assert!(status == 400 && problem.contains("8192 bytes in all"), "{status} {problem}");
}

#[tokio::test(start_paused = true)]
async fn old_events_make_room_before_the_memory_is_full() {
    let [primary, ..] = &start([6; 3]).await;
    let usage = || primary.handle.node().memory_use().unwrap();
    let mut counters =
        (0..).map(|n| json!({ "counter": { "add": { "name": format!("{n:0200}"), "amount": 1 } } }));
    while usage().data * 100 < usage().limit.unwrap() * 94 {
        primary.post("batch", &counters.by_ref().take(20).collect()).await;
    }
    let adds = json!(vec![json!({ "counter": { "add": { "name": "x".repeat(30), "amount": 1 } } }); 500]);
    fill_until_the_data_shrinks(primary, async || drop(primary.post("batch", &adds).await)).await;
}

#[tokio::test(start_paused = true)]
async fn finished_jobs_make_room_before_the_memory_is_full() {
    let [primary, ..] = &start([16; 3]).await;
    let submissions = json!(vec![json!({ "jobs": { "submit": { "payload": "x".repeat(2_000) } } }); 20]);
    fill_until_the_data_shrinks(primary, async || {
        let jobs = primary.post("batch", &submissions).await;
        let cancel = |job: &Value| json!({ "jobs": { "cancel": { "id": job["id"] } } });
        primary.post("batch", &jobs.as_array().unwrap().iter().map(cancel).collect()).await;
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn the_memory_of_a_majority_limits_the_data_until_some_is_deleted() {
    let [primary, follower, _] = &start([1_024, 2, 1]).await;
    let keys = |command: &str, first: usize, mut fields: Value| {
        Value::from_iter((first..first + 100).map(|n| {
            fields["name"] = json!(format!("key{n}"));
            json!({ "counter": { command: fields } })
        }))
    };
    let add = async |first| post(primary, "batch", &keys("add", first, json!({ "amount": 1 }))).await.1;
    let mut count = 0;
    while add(count).await[0]["refused"].is_null() {
        count += 100;
        assert!(count < 5_000, "the data grows without a limit");
    }
    assert!(count >= 3_000, "only {count} keys fit into half a MiB");
    let (status, problem) = post(follower, "counter/add", &json!({ "name": "new", "amount": 1 })).await;
    assert_eq!((status, &problem["refusal"]), (507, &json!("state_full")));
    assert_eq!(add(0).await[0]["value"], 2, "existing keys still change");
    assert_eq!(post(follower, "locks/acquire", &json!({ "name": "x" })).await.0, 200);
    assert!(follower.ask("GET /v1/cluster", "").await.1.contains(quorate_api::cluster::MEMORY_FULL));

    post(primary, "cluster/settings", &json!({ "limit-by-memory": "off" })).await;
    assert_eq!(add(count).await[0]["value"], 1);
    post(primary, "cluster/settings", &json!({ "limit-by-memory": "on" })).await;
    assert_eq!(add(count + 100).await[0]["refused"]["refusal"], "state_full");
    for first in (0..1_000).step_by(100) {
        post(follower, "batch", &keys("delete", first, json!({}))).await;
    }
    assert_eq!(add(count + 100).await[0]["value"], 1);
}

#[tokio::test(start_paused = true)]
async fn clients_keep_most_of_the_time_while_many_keys_expire() {
    let [primary, ..] = &start([1_024; 3]).await;
    for first in (0..20_000).step_by(4_000) {
        let set =
            |n| json!({ "keys": { "set": { "counter": format!("key{n}"), "value": 1, "ttl_ms": 5_000 } } });
        post(primary, "batch", &Value::from_iter((first..first + 4_000).map(set))).await;
    }
    let state = primary.handle.node().state();
    let backlog = || state.read(|machine| machine.expiry_backlog()).unwrap().unwrap();
    let add = async || post(primary, "counter/add", &json!({ "amount": 1 })).await;
    while backlog().is_none() {
        add().await;
    }
    let (first, mut adds) = (state.applied().borrow().revision, 0);
    while backlog().is_some() {
        add().await;
        adds += 1;
    }
    let ticks = state.applied().borrow().revision - first - adds;
    assert!(ticks >= 30 && adds >= 2 * ticks, "{adds} adds beside {ticks} ticks");
}

#[tokio::test(start_paused = true)]
async fn a_primary_refuses_writes_before_its_unsynced_log_fills_the_memory() {
    let [primary, ..] = &start([128; 3]).await;
    primary.disk.set_hung(Part::Log, true);
    let set = json!({ "text": "x".repeat(250_000) });
    for _ in 0..34 {
        primary.post("register/set", &set).await;
    }
    assert_eq!(post(primary, "register/set", &set).await.0, 429);
    primary.disk.set_hung(Part::Log, false);
    tokio::time::sleep(Duration::from_secs(1)).await;
    primary.post("register/set", &set).await;
}

fn transaction_of(operations: usize) -> Value {
    json!({ "then": vec![json!({ "get": { "counter": "a" } }); operations] })
}

#[tokio::test(start_paused = true)]
async fn a_command_with_a_huge_list_is_not_logged() {
    let [primary, ..] = &start([256; 3]).await;
    let huge = transaction_of(50_000);
    // The service itself would refuse it with 413.
    assert_eq!(post(primary, "keys/transaction", &huge).await.0, 400);
    assert_eq!(post(primary, "batch", &json!([{ "quorate-keys": { "transaction": huge } }])).await.0, 400);
    assert_eq!(post(primary, "keys/transaction", &transaction_of(129)).await.0, 413);
}

#[tokio::test(start_paused = true)]
async fn a_page_of_the_log_ends_before_its_json_outgrows_the_memory() {
    let [primary, ..] = &start([32; 3]).await;
    for _ in 0..20 {
        assert_eq!(post(primary, "keys/transaction", &transaction_of(128)).await.0, 200);
    }
    let mut from = 1;
    let mut counts = Vec::new();
    for _ in 0..20 {
        let page = primary.handle.node().log_page(from, 1_000, |_| true).await.unwrap();
        counts.push(page.deltas.iter().filter(|delta| delta.service == "quorate-keys").count());
        from = page.next;
    }
    assert!(counts[0] < 20 && counts.iter().sum::<usize>() == 20, "{counts:?}");
}

#[tokio::test(start_paused = true)]
async fn an_unread_page_of_the_log_counts_as_a_large_response() {
    let [primary, ..] = &start([32; 3]).await;
    // In JSON, these texts take more than an eighth of the memory.
    let set = json!({ "text": "\u{1}".repeat(250_000) });
    for _ in 0..3 {
        assert_eq!(post(primary, "register/set", &set).await.0, 200);
    }
    let mut unread = primary.send("GET /v1/log", "").await;
    unread.read_u8().await.unwrap();
    assert_eq!(primary.ask("GET /v1/log", "").await.0, 429);
}

#[tokio::test(start_paused = true)]
async fn a_refusal_quotes_only_the_beginning_of_a_huge_name() {
    let [primary, ..] = &start([256; 3]).await;
    let node = primary.handle.node();
    let fields = json!({ "queue": "€".repeat(100_000), "payload": "" }).to_string();
    let jobs = node.state().registry().get("jobs").unwrap();
    let command = Command::sessionless("jobs", jobs.command_from_json("submit", fields.as_bytes()).unwrap());
    let outcome = node.propose(command, crate::pipeline::deadline()).await.unwrap();
    assert!(matches!(outcome.result, DeltaResult::Refused(refusal) if refusal.detail.len() < 20_000));
}
