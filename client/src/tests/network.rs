//! Tests of proxies, firewalls and hung servers, on a simulated network and clock.

use std::future::pending;

use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::{StreamExt as _, stream};
use quorate_api::headers;
use reqwest::{Body, Request};
use tokio::time::sleep;

use super::*;

const MS: Duration = Duration::from_millis(1);
/// The time of each test's fault. From then on, polls and watches have news.
const FAULT: Duration = Duration::from_millis(30_050);

/// How a host treats a request.
#[derive(Clone, Copy, PartialEq)]
enum Host {
    Up,
    Slow(Duration),
    BadGateway,
    Firewalled,
    HangsAtFault,
}

/// A cluster with the members `s1` and `s2`.
struct Network {
    began: Instant,
    /// Gets the host's name, and the time of the request.
    hosts: fn(&str, Duration) -> Host,
    contacted: Mutex<Vec<String>>,
}

impl Network {
    fn new(hosts: fn(&str, Duration) -> Host) -> Arc<Self> {
        Arc::new(Self { began: Instant::now(), hosts, contacted: Mutex::default() })
    }

    fn client(self: &Arc<Self>, server: &str, discovers: bool) -> Client {
        let network = Arc::clone(self);
        let builder = Client::builder().servers([format!("{server}:1")]).discover(discovers);
        let execute: crate::transport::Execute = Arc::new(move |request| {
            let network = Arc::clone(&network);
            Box::pin(async move { Ok(network.answer(request).await.into()) })
        });
        builder.build_simulated(|_| execute).unwrap()
    }

    fn until_fault(&self) -> Duration {
        FAULT.saturating_sub(self.began.elapsed())
    }

    fn since_fault(&self) -> Duration {
        self.began.elapsed() - FAULT
    }

    async fn answer(self: Arc<Self>, request: Request) -> hyper::Response<Body> {
        let url = request.url().clone();
        let name = url.host_str().unwrap();
        self.contacted.lock().unwrap().push(name.to_owned());
        let host = (self.hosts)(name, self.began.elapsed());
        let wait = url.query().and_then(|query| query.split_once("wait_ms=")?.1.parse::<u32>().ok());
        sleep(self.until_fault().min(wait.unwrap_or(0) * MS)).await;
        let (has_news, response) = (self.until_fault().is_zero(), hyper::Response::builder());
        match host {
            Host::BadGateway => return response.status(502).body(Body::from("")).unwrap(),
            Host::Firewalled => pending().await,
            Host::HangsAtFault if has_news => pending().await,
            Host::Slow(delay) => sleep(delay).await,
            _ => sleep(MS).await,
        }
        let body = match url.path() {
            "/v1/watch" => {
                let response = response.header("content-type", "text/event-stream");
                let response = response.header(headers::PREFERENCE_APPLIED, headers::KEEP_ALIVE);
                return response.body(self.events(host)).unwrap();
            }
            "/v1/cluster" => {
                json!({"servers": [{"name": "S1", "url": "s1:1"}, {"name": "S2", "url": "s2:1"}]})
            }
            "/v1/status" => json!({ "primary": if has_news { "S2" } else { "S1" } }),
            "/v1/sessions" => json!({"session": 17, "next_sequence": 1}),
            "/v1/news/poll" => json!({ "news": has_news }),
            _ => counter_reply(5),
        };
        response.body(Body::from(body.to_string())).unwrap()
    }

    fn events(&self, host: Host) -> Body {
        let keep_alives = stream::iter(0..self.until_fault().as_secs()).then(|_| sleep(1000 * MS));
        let news = stream::iter((host == Host::Up).then_some("id: 9.0\nevent: a\ndata: 1\n\n"));
        let chunks = keep_alives.map(|()| Bytes::from(":\n\n")).chain(news.map(Bytes::from));
        Body::wrap_stream(chunks.chain(stream::pending()).map(Ok::<_, std::io::Error>))
    }
}

async fn await_news(client: &Client) {
    let answer = client.long_poll::<Value>("news", "poll", &[], 60_000 * MS).await.unwrap();
    assert_eq!(answer.data["news"], true);
}

fn first_hangs(name: &str, _: Duration) -> Host {
    if name == "s1" { Host::HangsAtFault } else { Host::Up }
}

/// A load balancer, which chooses another server after the fault.
fn one_behind_the_proxy_hangs(name: &str, now: Duration) -> Host {
    match name {
        "s1" if now < FAULT => Host::HangsAtFault,
        "s1" => Host::Up,
        _ => Host::Firewalled,
    }
}

#[tokio::test(start_paused = true)]
async fn a_renewal_leaves_a_dead_server_behind_a_proxy_as_quickly_the_second_time() {
    let hangs =
        |_: &str, now| if (FAULT..FAULT + 1_500 * MS).contains(&now) { Host::Firewalled } else { Host::Up };
    let network = Network::new(hangs);
    let client = network.client("proxy", false);
    client.counter("hits").add(1).await.unwrap();
    sleep(network.until_fault()).await;
    client.locks().renew_lease(7).await.unwrap();
    assert!(network.since_fault() < 2_500 * MS, "{:?}", network.since_fault());
}

#[tokio::test(start_paused = true)]
async fn the_late_reply_to_a_renewal_counts() {
    let network = Network::new(|_, now| if now < FAULT { Host::Up } else { Host::Slow(2_300 * MS) });
    let client = network.client("proxy", false);
    client.counter("hits").add(1).await.unwrap();
    sleep(network.until_fault()).await;
    client.locks().renew_lease(7).await.unwrap();
    assert!(network.since_fault() < 2_400 * MS, "{:?}", network.since_fault());
}

#[tokio::test(start_paused = true)]
async fn a_new_client_writes_although_each_commit_outlasts_an_attempt() {
    let client = Network::new(|_, _| Host::Slow(2_100 * MS)).client("proxy", false);
    assert_eq!(client.counter("hits").add(1).await.unwrap().value, 5);
}

#[tokio::test(start_paused = true)]
async fn firewalled_members_do_not_prolong_the_hiccup_of_a_proxy() {
    for discovers in [true, false] {
        let network = Network::new(|name, now| match name {
            "proxy" if (FAULT..FAULT + 300 * MS).contains(&now) => Host::BadGateway,
            "proxy" => Host::Up,
            _ => Host::Firewalled,
        });
        let client = network.client("proxy", discovers);
        client.counter("hits").add(1).await.unwrap();
        sleep(network.until_fault()).await;
        assert!(client.counter("hits").add(1).await.unwrap().attempts > 1);
        assert!(network.since_fault() <= 800 * MS, "{:?}", network.since_fault());
        client.node("S1").counter("hits").add(1).await.unwrap_err();
        assert_eq!(network.contacted.lock().unwrap().iter().any(|name| name != "proxy"), discovers);
    }
}

#[tokio::test(start_paused = true)]
async fn a_request_uses_a_member_as_soon_as_it_answers_a_probe() {
    let network = Network::new(|name, now| match (name, now < FAULT) {
        ("proxy", true) | ("s2", false) => Host::Up,
        ("s1", _) => Host::Firewalled,
        _ => Host::BadGateway,
    });
    let hits = network.client("proxy", true).counter("hits");
    hits.add(1).await.unwrap();
    sleep(network.until_fault()).await;
    assert_eq!(hits.add(1).await.unwrap().server, "http://s2:1");
    assert!(network.since_fault() < 1000 * MS, "{:?}", network.since_fault());
}

#[tokio::test(start_paused = true)]
async fn commands_leave_a_replaced_primary_early_but_not_a_slow_one() {
    let hangs = first_hangs as fn(&str, Duration) -> Host;
    let is_slow = |name: &str, _| if name == "s1" { Host::Slow(700 * MS) } else { Host::Up };
    for (hosts, start, server) in [(hangs, FAULT, "http://s2:1"), (is_slow, FAULT / 2, "http://s1:1")] {
        let network = Network::new(hosts);
        let hits = network.client("s1", true).counter("hits");
        hits.add(1).await.unwrap();
        tokio::time::sleep_until(network.began + start).await;
        network.contacted.lock().unwrap().clear();
        for add in join_all((0..5).map(|_| hits.add(1))).await {
            assert_eq!(add.unwrap().server, server);
        }
        assert!(network.began.elapsed() - start < 800 * MS);
        let questions = network.contacted.lock().unwrap().iter().filter(|name| *name == "s2").count();
        assert!(start == FAULT || questions == 1, "{questions}");
    }
}

#[tokio::test(start_paused = true)]
async fn watches_and_polls_leave_a_hung_server_within_three_seconds() {
    for hosts in [first_hangs, one_behind_the_proxy_hangs] {
        let network = Network::new(hosts);
        let mut watch = network.client("s1", true).watch("news", &[], Some(Position::after(1)));
        let client = network.client("s1", true);
        tokio::join!(watch.next(), await_news(&client)).0.unwrap();
        assert!(network.since_fault() <= 3000 * MS, "{:?}", network.since_fault());
    }
}

#[tokio::test(start_paused = true)]
async fn a_new_client_leaves_a_server_that_hangs_during_its_first_poll() {
    let network = Network::new(first_hangs);
    sleep(network.until_fault() - 100 * MS).await;
    await_news(&network.client("s1", true)).await;
    assert!(network.since_fault() <= 3000 * MS, "{:?}", network.since_fault());
}

#[tokio::test(start_paused = true)]
async fn many_polls_send_few_requests_and_leave_a_hung_server_together() {
    let network = Network::new(first_hangs);
    let client = network.client("s1", true);
    join_all((0..500).map(|_| await_news(&client))).await;
    assert!(network.since_fault() <= 3000 * MS, "{:?}", network.since_fault());
    assert!(network.contacted.lock().unwrap().len() < 5_000);
}

#[tokio::test(start_paused = true)]
async fn a_poll_ends_although_a_round_trip_is_longer_than_a_slice() {
    let network = Network::new(|_, _| Host::Slow(1300 * MS));
    sleep(FAULT).await;
    await_news(&network.client("proxy", false)).await;
    assert!(network.since_fault() <= 3000 * MS, "{:?}", network.since_fault());
}

#[tokio::test(start_paused = true)]
async fn closing_or_dropping_a_client_ends_its_tasks() {
    let network = Network::new(|name, _| if name == "proxy" { Host::Up } else { Host::Firewalled });
    let tasks = async || {
        sleep(10 * MS).await;
        tokio::runtime::Handle::current().metrics().num_alive_tasks()
    };
    let client = network.client("proxy", true);
    client.counter("hits").add(1).await.unwrap();
    client.close().await.unwrap();
    assert_eq!(tasks().await, 0);
    client.counter("hits").add(1).await.unwrap();
    assert!(tasks().await > 0);
    drop(client);
    assert_eq!(tasks().await, 0);
}

#[tokio::test(start_paused = true)]
async fn the_limit_for_a_connection_grows() {
    steady_clock();
    // It never completes a TLS handshake.
    let mute = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = client(&[format!("https://{}", mute.local_addr().unwrap())]).attempt_timeout(50 * MS);
    let error = client.timeout(500 * MS).build().unwrap().cluster().await.unwrap_err();
    // After 40, 80 and 160 ms, the fourth attempt lasts until the deadline.
    assert!(matches!(&error, Error::NotApplied(failure) if failure.attempts == 4), "{error}");
}

#[test]
fn an_unknown_name_is_no_reason_to_start_servers() {
    let cause = quorate_resolver::Resolver::new(|_| Ok(Vec::new())).cached("db").unwrap_err().to_string();
    let mut history = History::default();
    history.add_broken("http://db:1", cause, AttemptEnd::NetworkTimeout, false);
    assert!(history.fail_query(String::new()).to_string().contains("DNS"));
}
