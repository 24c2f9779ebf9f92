//! Tests with a name server that answers only when the test says so.

use std::net::Ipv4Addr;
use std::sync::mpsc;

use super::*;

const OLD: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1));
const NEW: IpAddr = IpAddr::V4(Ipv4Addr::new(192, 0, 2, 2));

struct Scripted {
    resolver: Resolver,
    answers: mpsc::Sender<io::Result<Vec<IpAddr>>>,
}

impl Scripted {
    fn new() -> Self {
        let (answers, next) = mpsc::channel();
        let next = Mutex::new(next);
        let query = move |_: &str| next.lock().recv().map_err(io::Error::other)?;
        Self { resolver: Resolver::new(query), answers }
    }

    /// Ends the running look-up of `db1`.
    async fn answer(&self, answer: io::Result<Vec<IpAddr>>) {
        let mut running = self.resolver.0.entries.lock()["db1"].running.as_ref().unwrap().subscribe();
        self.answers.send(answer).unwrap();
        running.changed().await.unwrap_err();
    }
}

#[tokio::test]
async fn one_look_up_outlives_all_attempts() {
    let dns = Scripted::new();
    for host in ["db1", "DB1", "db1"] {
        timeout(Duration::from_millis(1), dns.resolver.resolve(host)).await.unwrap_err();
    }
    assert_eq!(Arc::strong_count(&dns.resolver.0), 2, "only one thread asks");
    assert!(dns.resolver.is_pending("db1"));
    dns.answer(Ok(vec![OLD])).await;
    assert_eq!(dns.resolver.socket_addresses("db1:7").await.unwrap(), [SocketAddr::new(OLD, 7)]);
    assert!(!dns.resolver.is_pending("db1"));
}

#[tokio::test]
async fn only_a_good_answer_replaces_an_address() {
    let (dns, down) = (Scripted::new(), || Err(io::Error::other("down")));
    dns.resolver.refresh("db1");
    for (answer, expected) in [
        (down(), None),
        (Ok(vec![OLD]), Some(OLD)),
        (down(), Some(OLD)),
        (Ok(Vec::new()), Some(OLD)),
        (Ok(vec![NEW]), Some(NEW)),
    ] {
        dns.answer(answer).await;
        entry_of(&mut dns.resolver.0.entries.lock(), "db1").began = None;
        assert_eq!(dns.resolver.resolve("db1").await.ok(), expected.map(|ip| vec![ip]));
    }
}

#[tokio::test]
async fn retries_reuse_a_recent_result() {
    let resolver = Resolver::new(|_| Err(io::Error::other("down")));
    let retry = async || {
        let error = resolver.resolve("db1").await.unwrap_err();
        assert_eq!(resolver.failure("db1"), Some(error.to_string()));
        resolver.0.entries.lock()["db1"].began.unwrap()
    };
    let (first, second) = (retry().await, retry().await);
    assert!(second == first || second >= first + REUSE);
}

#[tokio::test]
async fn a_slow_look_up_is_a_failure_until_a_quick_one_follows() {
    let dns = Scripted::new();
    let begin_at = |time| {
        dns.resolver.refresh("db1");
        entry_of(&mut dns.resolver.0.entries.lock(), "db1").began = Some(time);
    };
    begin_at(Instant::now() - REFRESH);
    assert!(dns.resolver.failure("db1").is_some(), "it still runs");
    dns.answer(Ok(vec![OLD])).await;
    // A start in the future makes this one quick, also on a busy machine.
    begin_at(Instant::now() + FIRST_WAIT);
    assert!(dns.resolver.failure("db1").is_some());
    dns.answer(Ok(vec![OLD])).await;
    assert_eq!(dns.resolver.failure("db1"), None);
}

#[tokio::test]
async fn stored_addresses_serve_until_a_name_server_answers() {
    let (dns, dir) = (Scripted::new(), tempfile::tempdir().unwrap());
    let load = |bytes: &[u8]| {
        std::fs::write(dir.path().join(hosts::FILE), bytes).unwrap();
        dns.resolver.load(dir.path());
        dns.resolver.dump(&["db2", "db1", "db1", "db3", "localhost", "192.0.2.9"])
    };
    dns.resolver.load(dir.path());
    assert_eq!(load(&[0xff; 99]) + &load(&[0; 99]), "");
    let edited =
        "\u{feff}192.0.2.1\tDB1 localhost # db3\r\n192.0.2 db3\r\n\r\n::1 db2\r\n192.0.2.2 db2\r\n19";
    assert_eq!(load(edited.as_bytes()), "192.0.2.1 db1\n192.0.2.2 db2\n::1 db2\n");
    assert!(dns.resolver.cached("localhost").is_err());
    assert_eq!(dns.resolver.resolve("db1").await.unwrap(), [OLD]);
    dns.answer(Ok(vec![NEW])).await;
    assert!(load(edited.as_bytes()).starts_with("192.0.2.2 db1\n"));
}

#[test]
fn one_address_ends_the_wait_for_a_list() {
    let Scripted { resolver, answers } = Scripted::new();
    resolver.wait_for_any(&["db1", "[::1]"]);
    assert!(resolver.is_pending("db1"));
    answers.send(Err(io::Error::other("unknown"))).unwrap();
    answers.send(Ok(vec![OLD])).unwrap();
    let hosts = ["db1", "db2", "db3"];
    resolver.wait_for_any(&hosts);
    assert!(hosts.iter().any(|host| resolver.cached(host).is_ok()));
    assert!(hosts.iter().any(|host| resolver.is_pending(host)));
}

#[test]
fn a_full_cache_keeps_the_names_in_use() {
    let mut entries = Entries::new();
    entry_of(&mut entries, "a").began = Some(Instant::now());
    for n in 0..=MAX_NAMES {
        entry_of(&mut entries, &format!("db{n}"));
    }
    assert!(entries.len() == MAX_NAMES && entries.contains_key("a"));
}

#[test]
fn the_host_has_no_scheme_port_or_path() {
    assert_eq!(["db1", "db1:1", "https://db1/a:b", "http://db1:1/"].map(host_of), ["db1"; 4]);
    assert_eq!(["[::1]", "[::1]:1", "http://[::1]/"].map(host_of), ["[::1]"; 3]);
}
