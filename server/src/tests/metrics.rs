//! The metrics, the recent activity, and the log of slow requests.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};

use quorate_api::activity::Activity;
use quorate_cluster::message::{MemberOp, MembersRequest};
use quorate_storage::fs::Part;
use quorate_storage::task::Blocking;
use tokio::time::{Instant, sleep};
use tracing::Dispatch;
use tracing::subscriber::{DefaultGuard, NoSubscriber};

use super::simulated::{self, SYNC, Simulated};
use super::*;
use crate::pipeline::deadline;

const SECOND: Duration = Duration::from_secs(1);

/// The values of a scrape by series, without the prefix `quorate_`.
struct Scraped(BTreeMap<String, f64>);

impl Scraped {
    fn parse(text: &str) -> Self {
        let series = text.lines().filter_map(|line| line.strip_prefix("quorate_")?.rsplit_once(' '));
        Self(series.map(|(name, value)| (name.to_owned(), value.parse().unwrap())).collect())
    }

    #[track_caller]
    fn get<const N: usize>(&self, names: [&str; N]) -> [f64; N] {
        names.map(|name| *self.0.get(name).unwrap_or_else(|| panic!("no {name} in {:?}", self.0.keys())))
    }

    fn requests(&self, port: &str, service: &str) -> f64 {
        self.get([&format!("request_duration_seconds_count{{port=\"{port}\",service=\"{service}\"}}")])[0]
    }

    fn refusals(&self, reason: &str) -> f64 {
        self.get([&format!("refusals_total{{reason=\"{reason}\"}}")])[0]
    }
}

impl Secured {
    async fn scrape(&self) -> Scraped {
        Scraped::parse(self.get("admin", "/metrics").await.1.as_str().unwrap())
    }
}

impl Simulated {
    async fn scrape(&self) -> Scraped {
        Scraped::parse(&self.ask("GET /metrics", "").await.1)
    }

    async fn add(&self) -> u16 {
        self.ask("POST /v1/counter/add", r#"{"name":"private","amount":1}"#).await.0
    }

    async fn activity(&self, query: &str) -> Activity {
        serde_json::from_str(&self.ask(&format!("GET /v1/cluster/activity{query}"), "").await.1).unwrap()
    }
}

async fn three() -> [Simulated; 3] {
    let servers = simulated::start(Blocking::Inline, |builder| builder.service(Counter).service(Locks)).await;
    sleep(2 * SECOND).await;
    servers
}

/// Collects the log of this thread.
struct Log {
    text: Text,
    _guard: DefaultGuard,
    /// While only one subscriber exists, `tracing` lets the thread of another test disable a line for all.
    _second: Dispatch,
}

#[derive(Clone, Default)]
struct Text(Arc<Mutex<Vec<u8>>>);

impl io::Write for Text {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        io::Write::write(&mut *self.0.lock().unwrap(), bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Log {
    fn capture() -> Self {
        let (text, second) = (Text::default(), Dispatch::new(NoSubscriber::new()));
        let writer = text.clone();
        let subscriber = tracing_subscriber::fmt().with_ansi(false).with_writer(move || writer.clone());
        Self { text, _guard: tracing::subscriber::set_default(subscriber.finish()), _second: second }
    }

    /// Returns the fields of the slow requests since the last call.
    fn slow(&self) -> Vec<String> {
        let text = String::from_utf8(std::mem::take(&mut *self.text.0.lock().unwrap())).unwrap();
        text.lines().filter_map(|line| Some(line.split_once("slow request ")?.1.replace('"', ""))).collect()
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_request_is_logged_with_the_stage_that_took_its_time() {
    let (log, servers) = (Log::capture(), three().await);
    let [primary, follower, _] = &servers;
    // A flush also syncs the log. The test runs between the first two, which are 5 s apart.
    sleep(Duration::from_millis(3_200)).await;
    assert_eq!((primary.add().await, log.slow().len()), (200, 0));
    servers.iter().for_each(|server| server.disk.set_sync_time(Part::Log, Duration::from_millis(600)));
    let add = "port=http service=counter request=add";

    assert_eq!(primary.add().await, 200);
    assert_eq!(log.slow(), [format!("{add} total_ms=600.0 commit_ms=600.0 primary=S1 count=1")]);
    sleep(SECOND).await;
    assert_eq!(follower.add().await, 200);
    assert_eq!(log.slow(), [format!("{add} total_ms=600.0 forward_ms=600.0 primary=S1 count=1")]);

    // This one waits for the entry in flight, which the primary does not count as a request of its own.
    sleep(SECOND).await;
    let later = async {
        sleep(Duration::from_millis(200)).await;
        primary.add().await
    };
    assert_eq!(tokio::join!(follower.add(), later), (200, 200));
    assert_eq!(
        log.slow()[1],
        format!("{add} total_ms=1000.0 queue_ms=400.0 commit_ms=600.0 primary=S1 count=1")
    );

    let [commits, quick_commits] = primary
        .scrape()
        .await
        .get(["commit_duration_seconds_count", "commit_duration_seconds_bucket{le=\"0.5\"}"]);
    assert_eq!(commits - quick_commits, 4.0);
}

#[tokio::test(start_paused = true)]
async fn slow_requests_are_logged_once_a_second_and_all_are_counted() {
    let (log, servers) = (Log::capture(), three().await);
    let primary = &servers[0];
    servers.iter().for_each(|server| server.disk.set_sync_time(Part::Log, Duration::from_millis(600)));
    for count in [" count=1", " count=20"] {
        join_all((0..20).map(|_| primary.add())).await;
        let lines = log.slow();
        assert!(matches!(&lines[..], [line] if line.ends_with(count)), "{lines:?}");
        sleep(SECOND).await;
    }
    assert_eq!(primary.scrape().await.get(["slow_requests_total"]), [40.0]);
}

#[tokio::test(start_paused = true)]
async fn failed_requests_are_logged_with_their_waits_but_long_polls_are_not_slow() {
    let (log, servers) = (Log::capture(), three().await);
    let primary = &servers[0];
    assert_eq!(primary.ask("POST /v1/locks/acquire", r#"{"name":"x","ttl_ms":60000}"#).await.0, 200);
    let (_, waiter) =
        primary.ask("POST /v1/locks/acquire", r#"{"name":"x","ttl_ms":60000,"wait_ms":60000}"#).await;
    let (lease, begun) = (serde_json::from_str::<Value>(&waiter).unwrap()["lease"].clone(), Instant::now());
    assert_eq!(
        primary.ask(&format!("GET /v1/locks/claim?name=x&lease={lease}&wait_ms=3000"), "").await.0,
        200
    );
    assert!(begun.elapsed() >= 3 * SECOND && log.slow().is_empty());

    servers[1..].iter().for_each(|server| server.disk.set_hung(Part::Log, true));
    assert!(primary.add().await >= 500);
    let lines = log.slow();
    assert!(matches!(&lines[..], [line] if line.contains(" unanswered_ms=")), "{lines:?}");

    join_all(servers[1..].iter().map(|server| server.handle.node().abandon())).await;
    sleep(5 * SECOND).await;
    assert_eq!(primary.ask("GET /v1/counter/get?name=private", "").await.0, 503);
    assert_eq!(
        log.slow(),
        ["port=http service=counter request=get total_ms=800.0 primary_wait_ms=800.0 count=1"]
    );
    assert!(primary.scrape().await.refusals("no_primary") >= 1.0);
}

#[tokio::test(start_paused = true)]
async fn every_survivor_knows_how_many_more_failures_the_cluster_can_bear() {
    const HEALTH: [&str; 4] = ["settled", "failures_tolerated", "primary_known", "voters"];
    let servers = three().await;
    for server in &servers {
        assert_eq!(server.scrape().await.get(HEALTH), [1.0, 1.0, 1.0, 3.0]);
    }
    let [first, second, third] = &servers;
    let [elections] = third.scrape().await.get(["elections_total"]);
    first.handle.node().abandon().await;
    sleep(3 * SECOND).await;
    let scraped = third.scrape().await;
    assert_eq!(scraped.get(HEALTH), [0.0, 0.0, 1.0, 3.0]);
    assert_eq!(scraped.get(["elections_total"]), [elections + 1.0]);
    assert_eq!(scraped.get(["peer_up{peer=\"S1\"}", "peer_up{peer=\"S2\"}"]), [0.0, 1.0]);

    second.handle.node().abandon().await;
    sleep(3 * SECOND).await;
    let begun = Instant::now();
    assert_eq!(third.scrape().await.get(HEALTH), [0.0, -1.0, 0.0, 3.0]);
    assert!(begun.elapsed() < SECOND && !third.activity("").await.samples.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_voter_with_a_full_disk_is_no_spare() {
    const RESERVE: u64 = 64 << 20;
    let [primary, second, third] =
        simulated::start(Blocking::Inline, |builder| builder.service(Counter).disk_reserve(RESERVE)).await;
    let (full, roomy) = (RESERVE * 3 / 4, 16 * RESERVE);
    for (server, free, tolerated, status) in [
        (&second, full, 0.0, 200),
        (&third, full, 0.0, 507),
        (&second, roomy, 0.0, 200),
        (&third, roomy, 1.0, 200),
    ] {
        server.disk.set_free(Some(free));
        sleep(5 * SECOND).await;
        assert_eq!(primary.add().await, status);
        assert_eq!(primary.scrape().await.get(["failures_tolerated"]), [tolerated]);
    }
}

#[tokio::test(start_paused = true)]
async fn the_series_of_a_peer_show_its_lag_and_end_with_its_membership() {
    let [primary, _second, third] = three().await;
    third.disk.set_hung(Part::Log, true);
    for _ in 0..5 {
        assert_eq!(primary.add().await, 200);
    }
    let scraped = primary.scrape().await;
    assert_eq!(scraped.get(["peer_lag_entries{peer=\"S2\"}", "peer_lag_entries{peer=\"S3\"}"]), [0.0, 5.0]);
    assert!(scraped.get(["peer_round_trip_seconds{peer=\"S3\"}"])[0] < 0.01);
    third.disk.set_hung(Part::Log, false);
    let remove = MembersRequest::new(MemberOp::Remove, "S3");
    primary.handle.node().change_members(remove, deadline()).await.unwrap();
    let series = primary.scrape().await.0;
    assert_eq!(series.keys().find(|series| series.contains("S3") || series.contains("private")), None);
}

#[tokio::test(start_paused = true)]
async fn followers_too_report_the_commands_and_the_commit_latency_of_each_second() {
    let servers = three().await;
    let seen = servers[0].activity("").await.samples.pop().unwrap().time_ms;
    for _ in 0..10 {
        assert_eq!(servers[0].add().await, 200);
    }
    sleep(3 * SECOND).await;
    for server in &servers {
        let samples = server.activity(&format!("?after={seen}")).await.samples;
        let times = Vec::from_iter(samples.iter().map(|sample| sample.time_ms - seen));
        assert_eq!(times, [1_000, 2_000, 3_000]);
        assert_eq!(samples.iter().map(|sample| sample.commands).sum::<u64>(), 10);
        assert_eq!(samples.iter().find_map(|sample| sample.commit_p50_us), Some(SYNC.as_micros() as u64));
        assert_eq!(samples[2].commit_p99_us, None);
    }
}

#[tokio::test]
async fn requests_are_measured_by_port_and_service_and_clients_add_no_series() {
    let (text, redis) = (free_address(), free_address());
    let plain = Secured::plain(|builder| coordinating(builder).text_listen(&text).redis_listen(&redis)).await;
    let before = plain.scrape().await;
    plain.add("", "a").await;
    plain.get("", "/v1/counter/get?name=a").await;
    let add = json!({ "counter": { "add": { "name": "a", "amount": 1 } } });
    let set = json!({ "register": { "set": { "name": "r", "text": "x" } } });
    plain.post("", "/v1/batch", json!([add, add])).await;
    plain.post("", "/v1/batch", json!([add, set])).await;
    assert_eq!(plain.get("", "/v1/nothing/get").await.0, 404);
    assert_eq!(lines(&text, "<C1, S1, 1, add 1, request>\n", 1).await, ["<C1, S1, 1, 1, reply>"]);
    // The port counts a request after it has sent the reply, and before it reads the next one.
    let mut client = BufReader::new(TcpStream::connect(&redis).await.unwrap());
    for request in ["INCR n\r\n", "WAIT 0 1\r\n", "WAIT 0 1\r\n"] {
        client.write_all(request.as_bytes()).await.unwrap();
        client.read_line(&mut String::new()).await.unwrap();
    }
    let after = plain.scrape().await;
    let series =
        [("http", "counter"), ("http", "batch"), ("http", "locks"), ("text", "counter"), ("redis", "redis")];
    assert_eq!(series.map(|(port, service)| after.requests(port, service)), [3.0, 1.0, 0.0, 1.0, 1.0]);
    assert!(before.0.keys().eq(after.0.keys()));
    let measured =
        ["log_sync", "commit", "apply", "read_confirmation"].map(|of| format!("{of}_duration_seconds_sum"));
    assert!(measured.iter().all(|name| after.get([name]) > before.get([name])));
    plain.server.node().state().flush().await.unwrap();
    let flushed = plain.scrape().await.get(["flush_duration_seconds_count", "tables_bytes"]);
    assert!(flushed.iter().all(|value| *value > 0.0), "{flushed:?}");
}

#[tokio::test]
async fn sessions_leases_locks_and_refusals_are_counted() {
    const COUNTS: [&str; 4] = ["sessions", "leases", "lock_holders", "lock_waiters"];
    let secured = Secured::start(coordinating).await;
    assert_eq!(secured.scrape().await.get(COUNTS), [0.0; 4]);
    secured.post("admin", "/v1/sessions", json!({})).await;
    let token = secured.acquire("admin", "x").await;
    assert_eq!(secured.scrape().await.get(COUNTS), [1.0, 1.0, 1.0, 0.0]);
    secured.acquire("admin", "y").await;
    secured
        .post("admin", "/v1/locks/acquire", json!({ "name": "x", "ttl_ms": 60_000, "wait_ms": 60_000 }))
        .await;
    assert_eq!(secured.scrape().await.get(COUNTS), [1.0, 3.0, 2.0, 1.0]);
    secured.post("admin", "/v1/locks/release", json!({ "name": "x", "token": token })).await;
    assert_eq!(secured.scrape().await.get(["lock_holders", "lock_waiters"]), [2.0, 0.0]);

    secured.create("reader", &["*=read"], None).await;
    assert_eq!(secured.add("reader", "a").await.0, 403);
    let taken =
        secured.ask("admin", "POST", "/v1/locks/acquire", json!({ "name": "y", "ttl_ms": 60_000 })).await;
    assert_eq!(taken.0, 409);
    let scraped = secured.scrape().await;
    assert_eq!(["forbidden", "service", "other"].map(|reason| scraped.refusals(reason)), [1.0, 1.0, 0.0]);
}

#[tokio::test]
async fn a_backup_that_fails_is_counted() {
    let plain = Secured::plain(|builder| builder).await;
    let file = tempfile::NamedTempFile::new().unwrap();
    let to = json!({ "to": file.path().join("backups") });
    assert_eq!(plain.ask("", "POST", "/v1/cluster/backups", to).await.0, 409);
    assert_eq!(plain.scrape().await.get(["backup_failures_total"]), [1.0]);
}

#[tokio::test]
async fn the_first_200_queues_have_metrics() {
    let secured = Secured::start(queueing).await;
    let submit =
        |queue: &str| json!({ "jobs": { "submit": { "queue": queue, "payload": "", "attempts": 1 } } });
    let queues = ["a"; 4].map(str::to_owned).into_iter().chain((0..201).map(|n| format!("q{n}")));
    secured.post("admin", "/v1/batch", queues.map(|queue| submit(&queue)).collect()).await;
    let join = json!({ "queue": "a", "worker": "W", "lease_ms": 600_000 });
    let member = secured.post("admin", "/v1/jobs/join", join).await["member"].take();
    let taken =
        secured.post("admin", "/v1/queues/take", json!({ "queue": "a", "member": member, "count": 2 })).await;
    let fail = json!({ "id": taken["jobs"][0]["id"], "token": taken["jobs"][0]["token"], "error": "x" });
    secured.post("admin", "/v1/jobs/fail", fail).await;

    let scraped = secured.scrape().await;
    let of_a = |name: &str| format!("queue_{name}{{queue=\"a\"}}");
    let names =
        ["length", "running", "dead_letters", "failures_total", "completions_total", "workers"].map(of_a);
    assert_eq!(scraped.get(names.each_ref().map(String::as_str)), [2.0, 1.0, 1.0, 1.0, 0.0, 1.0]);
    assert_eq!(scraped.0.keys().filter(|name| name.starts_with("queue_length")).count(), 200);
    assert_eq!(scraped.get(["queues_omitted"]), [2.0]);
    let age = of_a("oldest_job_age_seconds");
    until("the oldest job ages", async || secured.scrape().await.get([&age])[0] >= 1.0).await;
}

#[tokio::test(start_paused = true)]
async fn a_hung_handler_ages_until_it_frees_its_key() {
    let [primary, ..] = &simulated::start(Blocking::Inline, queueing).await;
    let age = async || {
        let (_, text) = primary.ask("GET /metrics", "").await;
        let series = r#"quorate_queue_oldest_handler_age_seconds{queue="default"} "#;
        text.lines().find_map(|line| line.strip_prefix(series)).unwrap().to_owned()
    };
    let join = json!({ "worker": "W", "lease_ms": 600_000 });
    let member = primary.post("jobs/join", &join).await["member"].take();
    primary.post("jobs/acknowledge", &json!({ "member": member, "epoch": 1, "phase": 2 })).await;
    primary.post("jobs/submit", &json!({ "payload": "", "key": "a" })).await;
    let job = primary.post("queues/take", &json!({ "member": member, "count": 1 })).await["jobs"][0].take();
    sleep(Duration::from_millis(3_100)).await;
    assert_eq!(age().await, "3");
    let fail = json!({ "id": job["id"], "token": job["token"], "error": "x", "still_running": true });
    primary.post("queues/fail", &fail).await;
    assert_eq!(age().await, "3");
    primary.post("queues/renew", &json!({ "member": member, "after": job["token"] })).await;
    assert_eq!(age().await, "0");
}
