//! Forced retries. The server carries out a request, its reply is lost, and the client repeats the
//! request. The request must be applied once, and the retry must get the same reply through any
//! server, whatever happened in between.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::Group;
use quorate_harness::http::{Numbered, Reply};
use quorate_harness::{Cluster, Load, Setup};
use serde_json::json;

/// Time to live of the sessions, in milliseconds. Longer than any test here.
const TTL: u64 = 600_000;
const NAME: &str = "hits";

fn proxied() -> Setup {
    Setup { proxied: true, ..Setup::default() }
}

/// Sends a request to `server` and drops the reply. Repeats this while the reply is a temporary
/// error. Returns the dropped reply, which proves that the server has carried out the request.
async fn lose_reply(cluster: &Cluster, server: &str, request: &Numbered) -> Reply {
    let proxy = cluster.proxy(server);
    cluster
        .until(&format!("{server} answers {request:?}"), async || {
            let lost = proxy.lose_next();
            let seen = cluster.http.numbered(&proxy.url(), request).await;
            assert!(seen.is_err(), "the reply should have been lost: {seen:?}");
            lost.await.expect("the server replied").if_final()
        })
        .await
}

/// Checks that every running server answers a retry with the lost reply.
async fn assert_same_reply(cluster: &Cluster, request: &Numbered, lost: &Reply) {
    for server in cluster.running() {
        assert_eq!(&cluster.send(&server, request).await, lost, "the retry through {server}");
    }
}

async fn assert_value(cluster: &Cluster, expected: i64) {
    for server in cluster.running() {
        let url = format!("{}/v1/counter/get?name={NAME}", cluster.url(&server));
        let value = cluster.until("the counter can be read", async || cluster.http.json(&url).await).await;
        assert_eq!(value["value"], expected, "{value} from {server}");
    }
}

#[tokio::test]
async fn a_retry_gets_the_first_reply_after_a_failover() {
    let cluster = Cluster::with(proxied().production_timing()).await;
    let primary = cluster.primary().await;
    let session = cluster.session(&primary, TTL).await;
    let first = Numbered::add(session, 1, NAME, 5);
    let lost = lose_reply(&cluster, &primary, &first).await;
    assert_eq!((lost.status, lost.json()["value"].as_i64()), (200, Some(5)));

    cluster.kill9(&primary);
    assert_same_reply(&cluster, &first, &lost).await;
    cluster.restart(&primary).await;
    assert_same_reply(&cluster, &first, &lost).await;

    // The same sequence with another body is refused. An acknowledged sequence is refused as well.
    let backup = cluster.backup().await;
    let other = cluster.send(&backup, &Numbered::add(session, 1, NAME, 6)).await;
    assert_eq!((other.status, other.code().as_str()), (409, "sequence_reused"), "{other:?}");
    let next = Numbered { acked: 1, ..Numbered::add(session, 2, NAME, 7) };
    assert_eq!(cluster.send(&backup, &next).await.json()["value"], 12);
    let late = cluster.send(&primary, &first).await;
    assert_eq!((late.status, late.code().as_str()), (409, "sequence_acked"), "{late:?}");
    assert_value(&cluster, 12).await;
    cluster.equal_hashes().await;
}

#[tokio::test]
async fn a_retry_gets_the_first_reply_after_a_restart_of_all_servers() {
    let cluster = Cluster::with(proxied().production_timing()).await;
    let primary = cluster.primary().await;
    let session = cluster.session(&primary, TTL).await;
    let add = Numbered::add(session, 1, NAME, 5);
    let added = lose_reply(&cluster, &primary, &add).await;
    // A refusal is remembered like a reply. A retry gets it even if the compare would succeed by
    // then.
    let body = json!({"name": NAME, "expect": 77, "value": 0});
    let compare = Numbered { session, sequence: 2, acked: 0, command: "counter/compare_and_set", body };
    let refused = lose_reply(&cluster, &primary, &compare).await;
    assert_eq!((refused.status, refused.json()["current"].as_i64()), (409, Some(5)), "{refused:?}");
    assert_eq!(cluster.send(&primary, &Numbered::add(session, 3, NAME, 72)).await.json()["value"], 77);

    // The first restart reads the log. The second one reads the flushed state, because SIGTERM
    // flushes.
    let restart = async || {
        cluster.restart_all().await;
        assert_same_reply(&cluster, &add, &added).await;
        assert_same_reply(&cluster, &compare, &refused).await;
        assert_value(&cluster, 77).await;
        cluster.equal_hashes().await
    };
    cluster.kill9_all();
    let before = restart().await;
    let ends = join_all(cluster.names().iter().map(|name| cluster.terminate(name))).await;
    assert!(ends.iter().all(|status| status.success()), "{ends:?}");
    assert!(restart().await >= before, "revision {before} is lost");
    assert_eq!(cluster.send(&primary, &Numbered::add(session, 4, NAME, 1)).await.json()["value"], 78);
}

/// A server that got the state by a snapshot, not from the log, also knows the reply.
#[tokio::test]
async fn a_retry_gets_the_first_reply_from_a_server_that_installed_a_snapshot() {
    let cluster = Cluster::with(proxied().flags(&["--log-keep", "10"])).await;
    cluster.flush_often().await;
    let primary = cluster.primary().await;
    let down = cluster.backup().await;
    cluster.kill9(&down);
    let session = cluster.session(&primary, TTL).await;
    let request = Numbered::add(session, 1, NAME, 5);
    let lost = lose_reply(&cluster, &primary, &request).await;
    let revision = lost.json()["revision"].as_u64().expect("a revision");

    let load = Load::start(8, &["filler"], &cluster.client());
    cluster.until_purged(&primary, revision).await;
    let before = cluster.snapshots(&down);
    cluster.restart(&down).await;
    cluster.until_snapshot(&down, before).await;
    // The server's own log also begins later, so it cannot have caught up from the log.
    cluster.until_purged(&down, revision).await;
    // The snapshot has arrived during writes, and is durable at once.
    cluster.kill9(&down);
    cluster.restart(&down).await;
    load.progress(&cluster, 100).await;
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
    let transfer = json!({"to": down});
    let url = format!("{}/v1/cluster/transfer", cluster.url(&primary));
    let reply = cluster.http.post(&url, &transfer).await.expect("an answer to a transfer");
    assert_eq!(reply.status, 200, "{reply:?}");
    assert_eq!(cluster.primary().await, down);

    assert_same_reply(&cluster, &request, &lost).await;
    assert_value(&cluster, 5).await;
    cluster.equal_hashes().await;
}

/// Until the session expires, a retry gets the reply. Afterwards it gets `session_expired`, and is
/// not applied a second time.
#[tokio::test]
async fn a_retry_after_the_session_expired_is_refused() {
    let cluster = Cluster::with(proxied()).await;
    let primary = cluster.primary().await;
    // The request and its first retry must arrive within this time, even if the disk stalls.
    let session = cluster.session(&primary, 8_000).await;
    let request = Numbered::add(session, 1, NAME, 5);
    let lost = lose_reply(&cluster, &primary, &request).await;
    assert_eq!(cluster.send(&primary, &request).await, lost);
    for server in cluster.names() {
        let expired = cluster
            .until("the session has expired", async || {
                let reply = cluster.send(&server, &request).await;
                if reply == lost { Err("the session is still open".to_owned()) } else { Ok(reply) }
            })
            .await;
        assert_eq!((expired.status, expired.code().as_str()), (410, "session_expired"), "{expired:?}");
        assert_eq!(expired.json()["outcome"], "unknown", "{expired:?}");
    }
    assert_value(&cluster, 5).await;
    cluster.equal_hashes().await;
}

/// The client sends the same request through all servers at once, without waiting for a reply. The
/// log then contains the delta several times, sometimes within one entry.
#[tokio::test]
async fn concurrent_repetitions_are_applied_once() {
    let cluster = Cluster::start(3).await;
    let primary = cluster.primary().await;
    let session = cluster.session(&primary, TTL).await;
    let mut shared_an_entry = false;
    let rounds = 20;
    for sequence in 1..=rounds {
        let before = cluster.status(&primary).await.expect("the primary's status");
        let request = Numbered { acked: sequence - 1, ..Numbered::add(session, sequence, NAME, 5) };
        // The primary gets four copies, because it combines waiting requests into one entry.
        let servers = [cluster.urls(), vec![cluster.url(&primary); 3]].concat();
        let replies = join_all(servers.iter().map(|url| cluster.http.numbered(url, &request))).await;
        let replies: BTreeSet<String> =
            replies.into_iter().map(|reply| reply.expect("a reply").body).collect();
        assert_eq!(replies.len(), 1, "different replies to sequence {sequence}: {replies:?}");

        let after = cluster.status(&primary).await.expect("the primary's status");
        let number = |status: &serde_json::Value, field: &str| status[field].as_u64().expect("a number");
        let entries = number(&after, "last_log") - number(&before, "last_log");
        let deltas = number(&after, "revision") - number(&before, "revision");
        // All copies reached the log, because only apply recognizes repetitions.
        assert_eq!(deltas, servers.len() as u64);
        shared_an_entry |= entries < deltas;
    }
    assert!(shared_an_entry, "no two copies ever shared an entry, so the test has not tested that case");
    assert_value(&cluster, 5 * rounds as i64).await;

    // Of two different bodies with the same sequence, one is applied and the other one refused.
    let sequence = rounds + 1;
    let url = cluster.url(&primary);
    let bodies = [1, 2].map(|amount| Numbered::add(session, sequence, NAME, amount));
    let replies = join_all(bodies.iter().map(|request| cluster.http.numbered(&url, request))).await;
    let mut statuses: Vec<u16> = replies.into_iter().map(|reply| reply.expect("a reply").status).collect();
    statuses.sort_unstable();
    assert_eq!(statuses, [200, 409]);
    cluster.equal_hashes().await;
}

/// The client library on a network that loses every seventh reply, while the primary is killed.
#[tokio::test]
async fn the_client_library_survives_lost_replies() {
    let cluster = Cluster::with(proxied()).await;
    let load = Load::start(8, &["hits", "stock"], &cluster.client());
    load.progress(&cluster, 100).await;
    for name in cluster.names() {
        cluster.proxy(&name).lose_every(7);
    }
    load.progress(&cluster, 300).await;
    let primary = cluster.primary().await;
    cluster.kill9(&primary);
    load.progress(&cluster, 300).await;
    cluster.restart(&primary).await;
    load.progress(&cluster, 300).await;
    let lost: u64 = cluster.names().iter().map(|name| cluster.proxy(name).heal()).sum();
    assert!(lost > 50, "only {lost} replies were lost");
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
}

/// A group returns when enough servers have replied. If too few do, the outcome is unknown, because
/// the command was carried out.
#[tokio::test]
async fn a_group_needs_as_many_replies_as_it_asks_for() {
    let cluster = Cluster::start(3).await;
    cluster.kill9(&cluster.backup().await);
    let client = cluster.client().timeout(Duration::from_secs(5)).build().expect("a client");
    let counter = |group| client.group(group).counter(NAME);
    assert_eq!(counter(Group::Majority).add(5).await.expect("two of three").value, 5);
    assert_eq!(counter(Group::First).add(5).await.expect("one of three").value, 10);
    let error = counter(Group::All).add(5).await.expect_err("two of three are not all");
    assert!(error.is_unknown() && error.to_string().contains("only 2 of 3 servers have replied"), "{error}");
    assert_value(&cluster, 15).await;
}
