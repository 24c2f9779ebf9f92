//! What a server still does when other members are down.

use std::cell::Cell;

use quorate_storage::task::Blocking;
use quorate_tls::{JoinToken, client_config};

use super::*;
use crate::Builder;

/// Starts a server with TLS, and with the token `root`, which may do everything.
pub(super) async fn over_tls() -> Secured {
    let mut secured = Secured::plain(|builder| builder.secured(true)).await;
    let authority = secured.server.node().keyring().unwrap().authority_pem();
    secured.http = client_with(&client_config(&authority).unwrap());
    secured.create("root", &["*=admin"], None).await;
    secured
}

/// Starts the learner S2.
pub(super) async fn join(first: &Secured) -> Handle {
    let mut second = builder("S2", &first.dir).join([first.server.peer()]);
    if let Some(keyring) = first.server.node().keyring() {
        first
            .propose(AccessCommand::CreateServerToken { hash: hash("join"), uses: 1, ttl_ms: 600_000 })
            .await;
        second = second.join_token(JoinToken { authority: keyring.fingerprint(), secret: secret("join") });
    }
    start_ready(second).await
}

#[tokio::test]
async fn the_confirmation_is_renewed_without_linearizable_reads() {
    let secured = Secured::start(|builder| builder).await;
    let renewed = async {
        let mut before = 0;
        loop {
            let (_, answer) = secured.get("admin", "/v1/counter/get?read=stale").await;
            let age = answer["age_ms"].as_u64().expect("an age");
            if age < std::mem::replace(&mut before, age) {
                return;
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    };
    // A read itself renews the confirmation only after a minute.
    timeout(2 * PATIENCE, renewed).await.expect("the state gets younger");
}

#[tokio::test]
async fn an_administrator_backs_up_a_survivor_that_has_no_confirmation() {
    let mut secured = over_tls().await;
    let second = join(&secured).await;
    let promote = json!({ "op": "promote", "name": "S2" });
    assert_eq!(secured.ask("root", "POST", "/v1/cluster/members", promote).await.0, 200);
    secured.create("ada", &["*=write"], None).await;
    let revision = secured.add("root", "hits").await.1["revision"].as_u64().unwrap();
    second.shutdown(PATIENCE).await.unwrap();
    secured.server.shutdown(PATIENCE).await.unwrap();
    secured.server = builder("S1", &secured.dir).bind().await.unwrap().start().await.unwrap();

    let to = json!({ "to": secured.dir.path().join("backups") });
    assert_eq!(secured.ask("ada", "POST", "/v1/cluster/backups", to.clone()).await.0, 403);
    assert_eq!(secured.ask("root", "POST", "/v1/cluster/backups", to.clone()).await.0, 409);
    let stale = json!({ "to": to["to"], "stale": true });
    let (status, created) = secured.ask("root", "POST", "/v1/cluster/backups", stale).await;
    assert_eq!(status, 200, "{created}");
    let created: quorate_api::backup::Created = serde_json::from_value(created).unwrap();
    assert!(!created.current && created.backup.manifest.revision >= revision, "{created:?}");
}

/// Clients report the answer that explains most. So it must come before their first attempt times out.
#[tokio::test(start_paused = true)]
async fn after_a_minute_of_an_outage_data_servers_and_witnesses_name_the_same_cause_at_once() {
    for survivor_is_witness in [false, true] {
        let started = Cell::new(0);
        let configure = |builder: Builder| {
            let is_third = started.replace(started.get() + 1) == 2;
            builder.service(Counter).witness(is_third && survivor_is_witness)
        };
        let [first, second, third] = simulated::start(Blocking::Inline, configure).await;
        secure(&first.handle, &[("ada", None)]).await;
        tokio::time::sleep(Duration::from_secs(10)).await;
        first.handle.shutdown(PATIENCE).await.unwrap();
        second.handle.shutdown(PATIENCE).await.unwrap();
        tokio::time::sleep(Duration::from_secs(61)).await;

        let header = format!("Authorization: Bearer {}\r\n", token("ada"));
        for request in ["GET /v1/counter/get?read=stale", "GET /v1/log"] {
            let answer = timeout(Duration::from_secs(1), third.ask_with(request, &header, "")).await;
            let (status, problem) = answer.expect("an answer in time");
            assert!(status == 503 && problem.contains("token"), "{status} {problem}");
        }
    }
}

/// Gives the cluster an authority, and tokens with these names and TTLs.
async fn secure(server: &Handle, tokens: &[(&str, Option<u64>)]) {
    let authority = Authority { certificates: vec![vec![1]], sealed_key: vec![2] };
    propose(server, &AccessCommand::SetAuthority(authority)).await;
    for &(name, ttl_ms) in tokens {
        let allow = vec!["*=write".parse().unwrap()];
        propose(
            server,
            &AccessCommand::CreateToken { name: name.to_owned(), hash: hash(name), allow, ttl_ms },
        )
        .await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_failed_primary_hands_over_without_waiting_for_its_requests() {
    let [first, second, third] = simulated::start(Blocking::Inline, |builder| builder.service(Counter)).await;
    let _request = first.stall().await;
    first.handle.node().fail("a row is damaged");
    tokio::spawn(first.handle.shutdown(PATIENCE));
    tokio::time::sleep(Duration::from_secs(1)).await;
    assert!(second.handle.node().is_primary() || third.handle.node().is_primary());
}

#[tokio::test(start_paused = true)]
async fn a_token_is_refused_while_no_majority_of_clocks_shows_that_it_is_valid() {
    const HOUR: u64 = 3_600_000;
    let [first, second, third] = simulated::start(Blocking::Inline, |builder| builder.service(Counter)).await;
    secure(&first.handle, &[("short", Some(HOUR / 2)), ("long", Some(2 * HOUR))]).await;
    let statuses = async |name: &str| {
        let header = format!("Authorization: Bearer {}\r\n", token(name));
        let write = first.ask_with("POST /v1/counter/add", &header, r#"{"amount":1}"#).await;
        let read = second.ask_with("GET /v1/counter/get?read=stale", &header, "").await;
        [write.0, read.0]
    };
    first.set_own_clock_ahead(HOUR);
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(statuses("short").await, [200; 2], "two clocks outvote the third");

    third.handle.shutdown(PATIENCE).await.unwrap();
    tokio::time::sleep(Duration::from_secs(15)).await;
    assert_eq!(statuses("short").await, [503; 2], "either clock may be the right one");
    assert_eq!(statuses("long").await, [200; 2]);

    first.set_own_clock_ahead(0);
    tokio::time::sleep(Duration::from_secs(5)).await;
    assert_eq!(statuses("short").await, [200; 2]);
}
