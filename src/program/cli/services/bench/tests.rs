//! Runs the load generator against a stub server.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use clap::Parser;
use quorate_stub::{Act, Seen, Stub, nobody, problem, steady_clock, usual};
use serde_json::{Value, json};

use super::*;

#[derive(Debug, Parser)]
struct Cli {
    #[command(flatten)]
    arguments: BenchArgs,
}

/// Starts a stub of a primary in a cluster of one server. `command` answers the requests for
/// counters and watches.
async fn primary(command: impl Fn(&Seen) -> Act + Send + Sync + 'static) -> Stub {
    let own = std::sync::Arc::new(std::sync::OnceLock::<String>::new());
    let url = std::sync::Arc::clone(&own);
    let sessions = AtomicUsize::new(0);
    let server = Stub::start(move |seen| match seen.path.as_str() {
        "/v1/cluster" => {
            let servers = json!([{"name": "S1", "url": url.get()}]);
            Act::Reply(200, json!({"primary": "S1", "servers": servers}))
        }
        "/v1/sessions" => {
            let session = sessions.fetch_add(1, Ordering::SeqCst) + 1;
            Act::Reply(201, json!({"session": session, "next_sequence": 1}))
        }
        path if path.starts_with("/v1/counter/") || matches!(path, "/v1/batch" | "/v1/watch") => {
            // The clock of these tests advances only while all clients wait.
            Act::After(Duration::from_millis(5), Box::new(command(seen)))
        }
        _ => usual(seen),
    })
    .await;
    own.set(server.url()).unwrap();
    server
}

fn prepare(line: &str) -> (BenchArgs, Arc<Shared>) {
    let arguments = Cli::try_parse_from(line.split_whitespace()).unwrap().arguments;
    let target = arguments.target.clone().resolve(&Config::default()).unwrap();
    let shared = Arc::new(Shared::new(target, !arguments.no_discover, arguments.connections).unwrap());
    (arguments, shared)
}

/// Runs the benchmark, and returns its report and the first error. The test needs a
/// [`steady_clock`], so that the number of requests does not depend on the machine.
async fn bench(line: &str, server: &str) -> (Value, Option<String>) {
    let (arguments, shared) = prepare(&format!("bench --servers {server} --warmup 0.1 --secs 0.3 {line}"));
    let secs = measure(&arguments, &shared, PATIENCE).await.unwrap();
    let report = report(&arguments, &shared, secs);
    (serde_json::to_value(&report).unwrap(), shared.first_error())
}

/// Checks the report and the requests of three clients.
async fn check_adds(flags: &str, is_http2: bool) {
    let server = primary(|_| Act::Reply(200, json!({"previous": 0, "value": 1, "revision": 1}))).await;
    let (report, error) = bench(&format!("--clients 3 --keys 10 --json {flags}"), &server.url()).await;
    assert_eq!((error, &report["errors"]), (None, &json!(0)));
    let keys: Vec<_> = report.as_object().unwrap().keys().map(String::as_str).collect();
    let expected =
        ["op", "clients", "batch", "secs", "ops", "ops_per_sec", "p50_us", "p99_us", "p999_us", "errors"];
    assert_eq!(keys, expected);
    let ops = report["ops"].as_u64().unwrap();
    assert!(ops > 0 && report["p50_us"].as_u64() > Some(0), "{report}");

    let adds = server.seen("/v1/counter/add");
    assert!(adds.len() as u64 >= ops, "more was counted than was sent");
    let mut last: BTreeMap<u64, u64> = BTreeMap::new();
    for add in adds {
        let (session, sequence) = (add.session.unwrap(), add.sequence.unwrap());
        assert_eq!(sequence, last.insert(session, sequence).unwrap_or_default() + 1);
        assert_eq!((add.acked, add.is_http2), (Some(sequence - 1), is_http2));
    }
    assert_eq!(last.len(), 3);
    let closed = server.seen("/v1/sessions/").iter().filter(|seen| seen.method == "DELETE").count();
    assert_eq!(closed, 3);
}

#[tokio::test(start_paused = true)]
async fn each_client_numbers_its_adds_without_gaps() {
    steady_clock();
    check_adds("", false).await;
}

#[tokio::test(start_paused = true)]
async fn clients_can_share_http2_connections() {
    steady_clock();
    check_adds("--connections 2", true).await;
}

#[tokio::test(start_paused = true)]
async fn a_rate_limits_the_requests_and_a_backlog_counts_as_latency() {
    steady_clock();
    let server = primary(|_| Act::Reply(200, json!({"previous": 0, "value": 1, "revision": 1}))).await;
    let (light, _) = bench("--clients 3 --rate 50", &server.url()).await;
    assert!((14..=16).contains(&light["ops"].as_u64().unwrap()), "{light}");
    assert!(light["p99_us"].as_u64() < Some(30_000), "{light}");
    // The stub takes 5 ms for each reply, so it answers a fifth of these.
    let (heavy, _) = bench("--clients 1 --rate 1000", &server.url()).await;
    assert!(heavy["p50_us"].as_u64() > Some(150_000), "{heavy}");
}

#[tokio::test(start_paused = true)]
async fn with_a_rate_a_pause_that_lasts_until_the_end_counts_as_latency() {
    steady_clock();
    let adds = AtomicUsize::new(0);
    let server = primary(move |_| {
        let reply = Act::Reply(200, json!({"previous": 0, "value": 1, "revision": 1}));
        let is_paused = adds.fetch_add(1, Ordering::Relaxed) >= 20;
        if is_paused { Act::After(Duration::from_secs(1), Box::new(reply)) } else { reply }
    })
    .await;
    let (report, _) = bench("--clients 2 --rate 100", &server.url()).await;
    assert!(report["ops"].as_u64() > Some(0) && report["p99_us"].as_u64() > Some(100_000), "{report}");
}

#[tokio::test(start_paused = true)]
async fn a_client_whose_last_request_is_done_waits_for_the_end() {
    let end = Instant::now() + Duration::from_secs(1);
    let last = Pace::of_each(10, Some(1)).last().unwrap();
    assert_eq!((last.due(end).await, Instant::now()), (None, end));
}

#[tokio::test(start_paused = true)]
async fn a_batch_counts_each_add() {
    steady_clock();
    let server = primary(|_| Act::Reply(200, json!([]))).await;
    let (report, _) = bench("--clients 1 --batch 20 --json", &server.url()).await;
    let batches = server.seen("/v1/batch");
    assert_eq!(report["ops"].as_u64().unwrap() % 20, 0);
    assert!(batches.len() > 1 && batches[0].body.as_array().unwrap().len() == 20);
    assert_eq!((batches[0].sequence, batches[1].sequence), (Some(1), Some(21)));
}

#[tokio::test(start_paused = true)]
async fn without_discovery_the_load_goes_to_the_given_server() {
    steady_clock();
    let hidden = primary(usual).await;
    let cluster = json!({"primary": "S1", "servers": [{"name": "S1", "url": hidden.url()}]});
    let follower = Stub::start(move |seen| match seen.path.as_str() {
        "/v1/cluster" => Act::Reply(200, cluster.clone()),
        _ => Act::After(Duration::from_millis(5), Box::new(usual(seen))),
    })
    .await;
    let (report, error) = bench("--clients 1 --no-discover --json", &follower.url()).await;
    assert!(error.is_none() && report["ops"].as_u64() > Some(0), "{report} {error:?}");
    assert!(hidden.seen("/v1/counter/add").is_empty() && hidden.seen("/v1/cluster").is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_failed_add_is_repeated_with_the_same_sequence() {
    steady_clock();
    let calls = AtomicUsize::new(0);
    let server = primary(move |seen| match calls.fetch_add(1, Ordering::SeqCst) {
        3 => problem(503, "no_primary", "not_applied"),
        5 => Act::Lose,
        7 => problem(429, "overloaded", "not_applied"),
        _ => usual(seen),
    })
    .await;
    let (report, error) = bench("--clients 1 --json", &server.url()).await;
    assert_eq!(report["errors"], 3, "{report}");
    assert!(error.unwrap().contains("503 no_primary"));
    let adds = server.seen("/v1/counter/add");
    let numbers: Vec<_> = adds.iter().take(9).map(|add| add.sequence.unwrap()).collect();
    assert_eq!(numbers, [1, 2, 3, 4, 4, 5, 5, 6, 6]);
    assert_eq!(adds[3].body, adds[4].body, "a retry has the same body");
    assert_eq!(adds[5].body, adds[6].body, "a retry has the same body");
}

#[tokio::test(start_paused = true)]
async fn a_refused_batch_does_not_count() {
    steady_clock();
    let lost = json!({"refused": {"code": "session_expired", "detail": "gone", "outcome": "unknown"}});
    let server = primary(move |_| Act::Reply(200, json!([lost, lost]))).await;
    let (report, error) = bench("--clients 1 --batch 2 --json", &server.url()).await;
    assert_eq!(report["ops"], 0);
    assert!(error.unwrap().contains("session_expired"));
    assert!(server.seen("/v1/sessions").len() > 1, "no new session was opened");
}

#[tokio::test(start_paused = true)]
async fn gets_need_no_session() {
    steady_clock();
    let server = primary(usual).await;
    let (report, error) = bench("--clients 2 --op get --read lease --json", &server.url()).await;
    assert_eq!((report["op"].as_str(), error), (Some("get"), None));
    assert!(report["ops"].as_u64() > Some(0));
    assert!(server.seen("/v1/sessions").is_empty());
    assert!(server.seen("/v1/counter/get")[0].query.ends_with("&read=lease"));
}

#[tokio::test(start_paused = true)]
async fn each_idle_watch_has_a_topic_of_its_own() {
    steady_clock();
    let server = primary(|seen| match seen.path.as_str() {
        "/v1/watch" => Act::Reply(200, json!({})),
        _ => usual(seen),
    })
    .await;
    let (report, error) = bench("--clients 1 --watches 70 --json", &server.url()).await;
    assert_eq!((error, report["ops"].as_u64() > Some(0)), (None, true), "{report}");
    let topics: BTreeSet<_> = server.seen("/v1/watch").into_iter().map(|seen| seen.query).collect();
    assert_eq!(topics.len(), 70);
    assert!(topics.contains("service=counter&topic=bench-idle-69"), "{topics:?}");
}

#[tokio::test(start_paused = true)]
async fn fails_if_a_watch_is_rejected() {
    steady_clock();
    let server = primary(|_| problem(429, "overloaded", "not_applied")).await;
    let (arguments, shared) =
        prepare(&format!("bench --servers {} --clients 1 --secs 0.1 --watches 1", server.url()));
    let error = measure(&arguments, &shared, PATIENCE).await.unwrap_err();
    assert!(error.contains("no server accepts watch 1") && error.contains("429"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn fails_at_once_if_no_server_answers() {
    steady_clock();
    let away = nobody();
    let (arguments, shared) = prepare(&format!("bench --servers {away} --clients 1 --secs 0.1"));
    let begun = Instant::now();
    let error = measure(&arguments, &shared, PATIENCE).await.unwrap_err();
    assert!(begun.elapsed() < PATIENCE / 2, "it took {:?}", begun.elapsed());
    for text in ["no server can be reached", "connection refused", "quorate dev up --bare"] {
        assert!(error.contains(text), "no {text:?} in {error}");
    }
}

#[test]
fn formats_numbers() {
    assert_eq!(grouped(0), "0");
    assert_eq!(grouped(999), "999");
    assert_eq!(grouped(1_000), "1,000");
    assert_eq!(grouped(1_234_567), "1,234,567");
    assert_eq!(counted(1, "client"), "1 client");
    assert_eq!(counted(2_000, "client"), "2,000 clients");
}
