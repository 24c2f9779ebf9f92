//! Tests of the client with stub servers that fail in all the ways that the client must survive.

mod clusters;
mod combined;
mod copies;
mod directories;
mod fences;
mod groups;
mod http2;
mod locks;
mod long_polls;
mod members;
mod network;
mod nodes;
mod sessions;
mod tokens;
mod watches;
mod workers;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_stub::{Act, Seen, Stub, counter_reply, nobody, problem, steady_clock, usual};
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::error::History;
use super::servers::{self, Servers};
use super::{
    AttemptEnd, BatchCommand, Client, ClientBuilder, Error, ErrorKind, Position, ReadLevel, SessionMode,
    WINDOW,
};

#[test]
fn a_token_is_only_sent_where_nobody_can_read_it() {
    let build = |server: &str| Client::builder().servers([server]).token("q1.hidden").build();
    for good in ["http://127.0.0.1:8001", "http://localhost:8001", "https://10.0.0.1:8001"] {
        let client = format!("{:?}", build(good).unwrap());
        assert!(!client.contains("hidden"), "{client}");
    }
    let error = build("http://10.0.0.1:8001").unwrap_err().to_string();
    assert!(error.contains("http://10.0.0.1:8001") && !error.contains("hidden"), "{error}");
    assert!(Client::builder().token("two\nlines").build().is_err());
    assert!(Client::builder().ca_pem("no certificate").build().is_err());
}

/// The time limit for each attempt in tests whose server hangs.
const SHORT_ATTEMPT: Duration = Duration::from_millis(200);
/// The timeout of a request that must fail. It leaves a busy machine time to open a session first.
const SHORT_TIMEOUT: Duration = Duration::from_millis(1500);

/// Configures a client whose attempts do not time out on a busy machine.
fn client(servers: &[String]) -> ClientBuilder {
    Client::builder()
        .servers(servers)
        .timeout(Duration::from_secs(10))
        .attempt_timeout(Duration::from_secs(5))
}

/// Sends a command that `server` rejects until the client's `timeout`, and returns the error.
///
/// The deadline may pass in the middle of an attempt, whose outcome is then unknown. In that rare
/// case, this starts again with a new client, and the server forgets the earlier requests.
async fn rejected_until(timeout: Duration, server: &Stub) -> Error {
    for _ in 0..5 {
        server.forget();
        let client = client(&[server.url()]).timeout(timeout).build().unwrap();
        let error = client.counter("hits").add(5).await.unwrap_err();
        if !error.is_unknown() {
            return error;
        }
    }
    panic!("the outcome is always unknown, although the server rejects the command");
}

/// Delays an answer, so that a [`steady_clock`] advances even if the client retries at once.
fn soon(act: Act) -> Act {
    Act::After(Duration::from_millis(1), Box::new(act))
}

/// A stub that executes `act` for every request to `path`, and gives the usual answers otherwise.
async fn on(path: &'static str, act: impl Fn() -> Act + Send + Sync + 'static) -> Stub {
    Stub::start(move |seen| if seen.path == path { act() } else { usual(seen) }).await
}

/// A stub that executes `first` for the first request to `path`, and gives the usual answers
/// otherwise.
async fn once_on(path: &'static str, first: impl Fn() -> Act + Send + Sync + 'static) -> Stub {
    let calls = AtomicUsize::new(0);
    Stub::start(move |seen| {
        if seen.path == path && calls.fetch_add(1, Ordering::SeqCst) == 0 { first() } else { usual(seen) }
    })
    .await
}

/// A stub that executes `act` for every command on a counter.
async fn always(act: impl Fn() -> Act + Send + Sync + 'static) -> Stub {
    Stub::start(move |seen| {
        if seen.method == "POST" && seen.path.starts_with("/v1/counter/") { act() } else { usual(seen) }
    })
    .await
}

/// A stub that executes `first` for the first command on a counter, and `then` for the others.
async fn first_then(first: fn() -> Act, then: fn() -> Act) -> Stub {
    let calls = AtomicUsize::new(0);
    always(move || if calls.fetch_add(1, Ordering::SeqCst) == 0 { first() } else { then() }).await
}

/// A JSON document that a stub serves, and that the test changes.
#[derive(Clone, Default)]
struct Document(Arc<Mutex<Value>>);

impl Document {
    fn set(&self, value: Value) {
        *self.0.lock().unwrap() = value;
    }

    /// Starts a stub that serves the document at `path`, and follows `script` otherwise.
    async fn serve(&self, path: &'static str, script: impl Fn(&Seen) -> Act + Send + Sync + 'static) -> Stub {
        let document = Arc::clone(&self.0);
        Stub::start(move |seen| {
            if seen.path == path { Act::Reply(200, document.lock().unwrap().clone()) } else { script(seen) }
        })
        .await
    }
}

/// What a detector or a manager answers to a request for a server.
fn not_a_server(_: &Seen) -> Act {
    problem(404, "not_a_server", "not_applied")
}

/// A server in the view of a GFD.
fn viewed(name: &str, url: &str, state: &str, incarnation: u64) -> Value {
    json!({"name": name, "lfd": "", "lfd_url": "", "url": url, "state": state, "incarnation": incarnation,
           "held": false, "lfd_silent": false, "since_ms": 0})
}

#[tokio::test]
async fn after_a_lost_reply_the_retry_has_the_same_sequence() {
    let first = once_on("/v1/counter/add", || Act::Lose).await;
    let second = Stub::start(usual).await;
    let client = client(&[first.url(), second.url()]).build().unwrap();
    let reply = client.counter("hits").add(5).await.unwrap();
    assert_eq!((reply.value, reply.attempts, &reply.server), (5, 2, &second.url()));
    let (lost, answered) = (&first.seen("/counter/add")[0], &second.seen("/counter/add")[0]);
    assert_eq!((lost.session, lost.sequence, lost.acked), (Some(17), Some(1), Some(0)));
    assert_eq!((answered.session, answered.sequence, answered.acked), (Some(17), Some(1), Some(0)));
    assert_eq!(lost.body, json!({"name": "hits", "amount": 5}));
    assert_eq!(lost.body, answered.body);
    // From now on, the client prefers the server that answered.
    client.counter("hits").add(5).await.unwrap();
    assert_eq!(second.seen("/counter/add")[1].sequence, Some(2));
    assert_eq!(first.seen("/counter/add").len(), 1);
}

#[tokio::test]
async fn any_one_server_may_be_down_from_the_first_request_on() {
    let hanging = Stub::start(|_| Act::Hang).await;
    for away in [nobody(), hanging.url()] {
        for position in 0..3 {
            let (a, b) = (Stub::start(usual).await, Stub::start(usual).await);
            let mut servers = vec![a.url(), b.url()];
            servers.insert(position, away.clone());
            let client = client(&servers).attempt_timeout(SHORT_ATTEMPT).build().unwrap();
            assert_eq!(client.counter("hits").add(5).await.unwrap().value, 5);
            assert_eq!(client.counter("hits").get(ReadLevel::Linearizable).await.unwrap().value, 5);
            client.close().await.unwrap();
        }
    }
}

#[tokio::test(start_paused = true)]
async fn after_a_timeout_the_outcome_of_a_command_is_unknown_and_a_query_has_failed() {
    steady_clock();
    let server =
        Stub::start(|seen| if seen.path.contains("counter") { Act::Hang } else { usual(seen) }).await;
    let client = client(&[server.url()])
        .timeout(Duration::from_secs(1))
        .attempt_timeout(SHORT_ATTEMPT)
        .build()
        .unwrap();
    let error = client.counter("hits").add(5).await.unwrap_err();
    let Error::Unknown(failure) = &error else { panic!("{error:?}") };
    assert_eq!(failure.tried[0].server, server.url());
    assert_eq!(failure.tried[0].cause, "no answer in time");
    assert!(failure.attempts >= 2 && error.to_string().contains("cluster log"), "{error}");
    assert_eq!(error.kind(), ErrorKind::NetworkTimeout);
    let error = client.counter("hits").get(ReadLevel::Linearizable).await.unwrap_err();
    assert!(matches!(error, Error::NotApplied(_)), "{error:?}");
}

#[tokio::test]
async fn a_command_that_was_never_sent_was_not_applied() {
    let client = client(&[nobody()]).timeout(SHORT_TIMEOUT).build().unwrap();
    let error = client.counter("hits").add(5).await.unwrap_err();
    let Error::NotApplied(failure) = &error else { panic!("{error:?}") };
    assert!(failure.tried[0].cause.contains("refused"), "{error}");
    assert_eq!(error.kind(), ErrorKind::ConnectionRefused);
}

#[test]
fn only_errors_about_this_machine_suggest_the_cluster_script() {
    for (server, suggested) in [
        ("http://127.0.0.1:8001", true),
        ("http://[::1]:8001", true),
        ("http://localhost:8001", true),
        ("http://10.0.0.1:8001", false),
        ("http://db.example:8001", false),
    ] {
        let mut history = History::default();
        history.add_broken(&nobody(), "connection refused".to_owned(), AttemptEnd::ConnectionRefused, false);
        history.add_broken(server, "connection refused".to_owned(), AttemptEnd::ConnectionRefused, false);
        let error = history.fail_query("no reply".to_owned()).to_string();
        assert!(error.contains("start the servers"), "{error}");
        assert_eq!(error.contains("quorate dev up"), suggested, "{error}");
    }
}

/// As after two hosts have swapped their addresses, while the third was silent.
#[test]
fn a_server_that_joins_the_route_late_is_tried_after_any_number_of_strangers() {
    let urls = ["s1:1", "s2:1", "s3:1"].map(|address| servers::parse(address).unwrap());
    let known = Servers::new(urls.to_vec(), true);
    urls.iter().for_each(|url| known.answered(url));
    known.avoid(&urls[2], true);
    let (mut route, mut history) = (known.route(), History::default());
    for (attempt, url) in urls[..2].iter().cycle().take(6).enumerate() {
        if attempt == 4 {
            known.answered(&urls[2]);
            route.update(&known.route());
        }
        assert!(route.current() == url && history.others_left(&route), "attempt {attempt}");
        history.add_stranger(&servers::name(url), "wrong_host".to_owned());
        route.leave();
    }
    assert!(route.current() == &urls[2] && !history.others_left(&route));
}

/// The address of another program among the servers does not keep the client from waiting for a
/// server that is down for a moment.
#[tokio::test]
async fn a_server_that_comes_back_is_found_although_another_address_is_wrong() {
    let port = tokio::net::TcpListener::bind(("127.0.0.1", 0)).await.unwrap();
    let address = port.local_addr().unwrap();
    drop(port);
    let page = Stub::start(|_| Act::Reply(404, json!("another program"))).await;
    for servers in [[page.url(), format!("http://{address}")], [format!("http://{address}"), page.url()]] {
        let client = client(&servers).session(SessionMode::Off).build().unwrap();
        let coming = async {
            page.wait_for("/counter/get", 3).await;
            Stub::start_at(address, usual).await
        };
        let counter = client.counter("hits");
        let (reply, _server) = tokio::join!(counter.get(ReadLevel::Linearizable), coming);
        assert_eq!(reply.unwrap().value, 5);
        page.forget();
    }
}

#[tokio::test(start_paused = true)]
async fn the_error_is_not_applied_if_all_servers_say_so() {
    steady_clock();
    let server = always(|| soon(problem(503, "no_primary", "not_applied"))).await;
    let error = rejected_until(Duration::from_secs(1), &server).await;
    assert!(matches!(error, Error::NotApplied(_)) && error.code() == Some("no_primary"), "{error:?}");
    assert!(server.seen("/counter/add").len() > 2, "it was not retried");
    assert_eq!(error.kind(), ErrorKind::TimedOut);
}

#[tokio::test]
async fn after_a_lost_reply_only_a_refusal_by_the_service_settles_the_outcome() {
    let second = |act: fn() -> Act| async move {
        let server = first_then(|| Act::Lose, act).await;
        client(&[server.url()]).build().unwrap().counter("hits").compare_and_set(1, 2).await.unwrap_err()
    };
    let error = second(|| {
        let body = json!({"code": "refused", "detail": "it is 7", "refusal": "compare_failed", "current": 7});
        Act::Reply(409, body)
    })
    .await;
    let refused = error.refused().unwrap();
    assert_eq!((refused.refusal.as_deref(), &refused.current), (Some("compare_failed"), &Some(json!(7))));
    assert_eq!(refused.status, 409);
    // A refusal by the service may have any status and code. The field `refusal` identifies it.
    let error = second(|| {
        let body = json!({"code": "too_large", "detail": "a long text", "refusal": "text_too_long"});
        Act::Reply(413, body)
    })
    .await;
    assert_eq!(error.refused().unwrap().refusal.as_deref(), Some("text_too_long"));
    let error = second(|| problem(413, "too_large", "not_applied")).await;
    assert!(error.is_unknown() && error.code() == Some("too_large"), "{error:?}");
}

#[tokio::test(start_paused = true)]
async fn a_hint_to_an_unknown_server_is_followed_at_once() {
    steady_clock();
    let primary = Stub::start(usual).await;
    let url = primary.url();
    let backup = Stub::start(move |seen| {
        if !seen.path.starts_with("/v1/counter") {
            return usual(seen);
        }
        // A client that paused first would obey `retry_after_ms`, and run into its timeout.
        let body =
            json!({"code": "not_primary", "outcome": "not_applied", "primary": url, "retry_after_ms": 60_000});
        Act::Reply(421, body)
    })
    .await;
    let client = client(&[backup.url()]).build().unwrap();
    let started = Instant::now();
    let reply = client.counter("hits").add(5).await.unwrap();
    assert_eq!((reply.attempts, &reply.server), (2, &primary.url()));
    assert!(started.elapsed() < Duration::from_secs(5));
    client.counter("hits").get(ReadLevel::Lease).await.unwrap();
    assert_eq!(backup.seen("/v1/counter").len(), 1, "the primary was forgotten");
}

#[tokio::test]
async fn the_primary_is_found_before_the_first_command() {
    let primary = Stub::start(usual).await;
    let body = json!({"primary": "S2", "servers": [{"name": "S1"}, {"name": "S2", "url": primary.url()}]});
    let backup = on("/v1/cluster", move || Act::Reply(200, body.clone())).await;
    let client = client(&[backup.url(), primary.url()]).build().unwrap();
    assert_eq!(client.counter("hits").add(5).await.unwrap().server, primary.url());
}

#[tokio::test(start_paused = true)]
async fn hints_in_a_circle_do_not_keep_the_client_busy() {
    steady_clock();
    let server = always(|| {
        let body = json!({"code": "not_primary", "outcome": "not_applied", "primary": "http://127.0.0.1:1"});
        soon(Act::Reply(421, body))
    })
    .await;
    let error = rejected_until(Duration::from_millis(400), &server).await;
    assert!(matches!(error, Error::NotApplied(_)), "{error:?}");
    let asked = server.seen("/counter/add").len();
    assert!((2..30).contains(&asked), "asked {asked} times");
}

#[tokio::test]
async fn an_error_has_the_right_kind() {
    let lost = always(|| Act::Lose).await;
    let client_of = |servers: &[String]| client(servers).timeout(SHORT_TIMEOUT).build().unwrap();
    let without_session = client(&[lost.url()]).session(SessionMode::Off).build().unwrap();
    let error = without_session.counter("hits").add(5).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "there was time left: {error}");
    // One server is down, the other one breaks the connection. Neither alone describes the failure.
    let error = client_of(&[nobody(), lost.url()]).counter("hits").add(5).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::TimedOut, "{error}");
    let refused = always(|| problem(409, "refused", "not_applied")).await;
    let error = client_of(&[refused.url()]).counter("hits").add(5).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Refused, "{error}");
}

#[tokio::test]
async fn the_client_waits_and_retries_if_a_server_is_overloaded() {
    let server = once_on("/v1/counter/add", || {
        Act::Reply(429, json!({"code": "overloaded", "outcome": "not_applied", "retry_after_ms": 200}))
    })
    .await;
    let client = client(&[server.url()]).build().unwrap();
    let started = Instant::now();
    assert_eq!(client.counter("hits").add(5).await.unwrap().attempts, 2);
    assert!(started.elapsed() >= Duration::from_millis(190), "{:?}", started.elapsed());
}

#[tokio::test]
async fn read_levels_are_sent_as_parameters() {
    let server = Stub::start(usual).await;
    let client = client(&[server.url()]).build().unwrap();
    let counter = client.counter("a b&c");
    counter.get(ReadLevel::Linearizable).await.unwrap();
    counter.get(ReadLevel::Lease).await.unwrap();
    counter.get(ReadLevel::Stale { max_age: Some(Duration::from_millis(250)) }).await.unwrap();
    let queries: Vec<_> = server.seen("/counter/get").into_iter().map(|seen| seen.query).collect();
    let name = "name=a+b%26c&read=";
    assert_eq!(
        queries,
        [format!("{name}linearizable"), format!("{name}lease"), format!("{name}stale&max_age_ms=250")]
    );
}

#[tokio::test]
async fn after_an_unreadable_reply_the_outcome_is_unknown() {
    let server = always(|| Act::Reply(200, json!({"unexpected": true}))).await;
    let client = client(&[server.url()]).build().unwrap();
    assert!(client.counter("hits").add(5).await.unwrap_err().is_unknown());
}

#[test]
fn addresses_are_checked_before_anything_is_sent() {
    let bad = ["ws://127.0.0.1:8001", "http://", "ftp://x", "http://127.0.0.1:99999", "8001", "localhost"];
    let with_path =
        ["http://127.0.0.1:8001/foo", "127.0.0.1:8001/v1/cluster", "http://h:1?a=b", "http://h:1/#x"];
    for bad in bad.into_iter().chain(with_path) {
        assert!(Client::builder().servers([bad]).build().is_err(), "{bad}");
    }
    assert!(Client::builder().servers(Vec::<String>::new()).build().is_err());
    for good in ["127.0.0.1:8001", "http://127.0.0.1:8001/", "https://h:1"] {
        assert!(Client::builder().servers([good]).build().is_ok(), "{good}");
    }
}

#[tokio::test(start_paused = true)]
async fn a_slow_import_is_not_sent_again() {
    steady_clock();
    let slow = || Act::After(SHORT_ATTEMPT * 20, Box::new(Act::Reply(200, json!({"actions": []}))));
    let server =
        Stub::start(move |seen| if seen.path.contains("import") { slow() } else { usual(seen) }).await;
    let client = client(&[server.url()]).attempt_timeout(SHORT_ATTEMPT).build().unwrap();
    client.import(&Default::default()).await.unwrap();
    assert_eq!(server.seen("import").len(), 1);
}
