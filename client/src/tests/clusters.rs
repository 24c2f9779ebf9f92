//! Tests with servers of several clusters, and of how the client learns the members of its cluster.

use std::sync::atomic::AtomicBool;

use super::*;

const OURS: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
const OTHERS: &str = "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb";

/// The usual answers of a server that belongs to `cluster`.
fn of(cluster: &'static str, seen: &Seen) -> Act {
    let act = match &seen.cluster {
        Some(given) if given != cluster => problem(409, "wrong_cluster", "not_applied"),
        _ => usual(seen),
    };
    Act::In(cluster, Box::new(act))
}

async fn server_of(cluster: &'static str) -> Stub {
    Stub::start(move |seen| of(cluster, seen)).await
}

/// A server that stops answering when the test sets the flag.
async fn mortal(script: impl Fn(&Seen) -> Act + Send + Sync + 'static) -> (Arc<AtomicBool>, Stub) {
    let away = Arc::new(AtomicBool::new(false));
    let gone = Arc::clone(&away);
    let stub =
        Stub::start(move |seen| if gone.load(Ordering::SeqCst) { Act::Lose } else { script(seen) }).await;
    (away, stub)
}

#[tokio::test]
async fn callers_who_always_cancel_early_get_past_the_check_of_a_hung_address() {
    let (ours, hung) = (server_of(OURS).await, Stub::start(|_| Act::Hang).await);
    let hits = client(&[ours.url(), hung.url()]).build().unwrap().counter("hits");
    for _ in 0..300 {
        let read = hits.get(ReadLevel::Linearizable);
        if let Ok(reply) = tokio::time::timeout(Duration::from_millis(200), read).await {
            return assert_eq!(reply.unwrap().server, ours.url());
        }
    }
    panic!("no read was answered");
}

#[tokio::test]
async fn servers_of_two_clusters_are_refused_unless_one_is_chosen() {
    let (ours, others) = (server_of(OURS).await, server_of(OTHERS).await);
    let client = client(&[ours.url(), others.url()]).build().unwrap();
    for _ in 0..2 {
        let error = client.counter("hits").add(5).await.unwrap_err();
        assert!(matches!(error, Error::Refused(_)) && error.is_wrong_cluster(), "{error:?}");
    }
    assert!(ours.seen("/v1/").is_empty() && others.seen("/v1/").is_empty());
    // This client is configured for the other cluster.
    let servers = [ours.url(), others.url()];
    let other = super::client(&servers).cluster(OTHERS).build().unwrap();
    assert_eq!(other.counter("hits").add(5).await.unwrap().server, others.url());
    assert!(super::client(&servers).cluster("x").build().is_err());
}

#[tokio::test]
async fn a_replaced_cluster_is_reported_and_an_unknown_outcome_stays_unknown() {
    let replaced = Mutex::new(0);
    let server = Stub::start(move |seen| {
        let mut adds = replaced.lock().unwrap();
        *adds += u32::from(seen.path == "/v1/counter/add");
        match (*adds, seen.path.as_str()) {
            (..=1, _) => of(OURS, seen),
            (2, "/v1/counter/add") => Act::Lose,
            _ => of(OTHERS, seen),
        }
    })
    .await;
    let client = client(&[server.url()]).build().unwrap();
    client.counter("hits").add(5).await.unwrap();
    let error = client.counter("hits").add(5).await.unwrap_err();
    assert!(matches!(error, Error::Unknown(_)) && error.is_wrong_cluster(), "{error:?}");
    let error = client.counter("hits").add(5).await.unwrap_err();
    assert!(matches!(error, Error::Refused(_)) && error.is_wrong_cluster(), "{error:?}");
    for part in [OURS, OTHERS, "not applied", "fencing tokens", "start this program again"] {
        assert!(error.to_string().contains(part), "no {part:?} in {error}");
    }
    let mut watch = client.watch("counter", &[], Some(Position::after(7)));
    let error = watch.next().await.unwrap_err();
    assert!(error.is_wrong_cluster() && error.to_string().contains("watch positions"), "{error}");
}

#[tokio::test]
async fn the_client_waits_for_its_own_servers_and_names_those_of_another_cluster() {
    let (away, ours) = mortal(|seen| of(OURS, seen)).await;
    let others = server_of(OTHERS).await;
    let client = client(&[ours.url(), others.url()]).cluster(OURS).timeout(SHORT_TIMEOUT).build().unwrap();
    client.counter("hits").add(5).await.unwrap();
    away.store(true, Ordering::SeqCst);
    let error = client.counter("hits").get(ReadLevel::Linearizable).await.unwrap_err();
    assert!(!matches!(error, Error::Refused(_)), "the server may come back: {error:?}");
    assert!(error.is_wrong_cluster(), "{error:?}");
    for part in [&*others.url(), OTHERS, &*ours.url(), "check --servers"] {
        assert!(error.to_string().contains(part), "no {part:?} in {error}");
    }
}

#[tokio::test]
async fn a_client_with_one_address_survives_the_failure_of_that_server() {
    let second = server_of(OURS).await;
    let url = second.url();
    let (away, first) = mortal(move |seen| match seen.path.as_str() {
        "/v1/cluster" => {
            let servers = json!([
                {"name": "S2", "url": url, "role": "backup"},
                {"name": "W", "url": "http://127.0.0.1:9", "role": "witness"},
            ]);
            let body = json!({"membership": {"log_id": "1-1"}, "servers": servers});
            Act::In(OURS, Box::new(Act::Reply(200, body)))
        }
        _ => of(OURS, seen),
    })
    .await;
    let client = client(&[first.url()]).build().unwrap();
    client.counter("hits").add(5).await.unwrap();
    // A client without a session learns the members, too.
    let plain = super::client(&[first.url()]).session(SessionMode::Off).build().unwrap();
    plain.counter("hits").get(ReadLevel::Linearizable).await.unwrap();
    first.wait_for("/v1/cluster", 2).await;
    second.wait_for("/healthz", 2).await;
    away.store(true, Ordering::SeqCst);
    assert_eq!(client.counter("hits").add(5).await.unwrap().server, second.url());
    assert_eq!(plain.counter("hits").get(ReadLevel::Linearizable).await.unwrap().server, second.url());
}

/// A proxy with TLS can stand before members that advertise addresses without it.
#[tokio::test]
async fn a_client_with_a_ca_sends_nothing_without_tls() {
    const ANY_CA: &str = "\
-----BEGIN CERTIFICATE-----
MIHsMIGfoAMCAQICFGGFYpddHfNHMRaSoIQTZltuu38EMAUGAytlcDAMMQowCAYD
VQQDDAFUMB4XDTI2MTIyNjAxMjA1N1oXDTI2MTIyNzAxMjA1N1owDDEKMAgGA1UE
AwwBVDAqMAUGAytlcAMhAC+8uPn0Fxv4k4SgOOT3Uf5yWjus1Cre365x2kohkWNh
oxMwETAPBgNVHRMBAf8EBTADAQH/MAUGAytlcANBAAnwAW6HJRrPyMmnlCQKhZG1
8+0w0P/v9GI7iZ1gnSyElSymT7D0qgWhdKyskk9P7TTtzU5JSOFL0deMXMmkVAo=
-----END CERTIFICATE-----";
    let member = server_of(OURS).await;
    let client = client(&[nobody()]).ca_pem(ANY_CA).build().unwrap();
    let error = client.status_of(&member.url()).await.unwrap_err();
    assert!(error.to_string().contains("does not use TLS") && member.seen("").is_empty(), "{error}");
}
