//! Shutdown by SIGTERM, and servers without a primary.

use quorate_harness::{Cluster, Load, Port, Process, Setup, Signal};
use serde_json::json;

#[tokio::test]
async fn a_stopping_primary_transfers_leadership_without_client_errors() {
    let cluster = Cluster::start(3).await;
    let load = Load::start(8, &["hits", "stock"], &cluster.client());
    for _ in 0..3 {
        load.progress(&cluster, 200).await;
        let primary = cluster.primary().await;
        let term = cluster.status(&primary).await.expect("its status")["term"].as_u64().expect("a term");
        // The log also has the server's earlier runs, with their transfers.
        let transfers = || cluster.server(&primary).log().matches("leadership transferred").count();
        let before = transfers();
        // Exit code 1 would mean that the shutdown was forced.
        assert_eq!(cluster.terminate(&primary).await.code(), Some(0));
        assert!(transfers() > before, "{}", cluster.server(&primary).tail());
        load.progress(&cluster, 200).await;
        let next = cluster.primary().await;
        let now = cluster.status(&next).await.expect("its status")["term"].as_u64().expect("a term");
        assert_eq!(now, term + 1, "one transfer and no other elections");
        cluster.restart(&primary).await;
    }
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
}

/// A client without a session cannot safely retry. So a shutdown must not leave it with unknown
/// outcomes.
#[tokio::test]
async fn a_stopping_server_answers_all_accepted_requests() {
    let cluster = Cluster::start(3).await;
    let primary = cluster.primary().await;
    let url = format!("{}/v1/counter/add", cluster.url(&primary));
    let mut clients = tokio::task::JoinSet::new();
    for _ in 0..16 {
        let (http, url) = (cluster.http.clone(), url.clone());
        clients.spawn(async move {
            let mut added = 0_i64;
            loop {
                match http.post(&url, &json!({"name": "orderly", "amount": 1})).await {
                    Ok(reply) if reply.status == 200 => added += 1,
                    Ok(reply) => {
                        let problem = reply.json();
                        assert_eq!(problem["outcome"], "not_applied", "{problem}");
                        return added;
                    }
                    // HTTP/1.1 cannot close an idle connection without a race with the next request. The
                    // counter shows below that the server did not accept that request.
                    Err(_) => return added,
                }
            }
        });
    }
    cluster.until_own(&primary, "is under load", |status| status["revision"].as_u64() > Some(300)).await;
    assert_eq!(cluster.terminate(&primary).await.code(), Some(0));
    let sum: i64 = clients.join_all().await.into_iter().sum();
    let next = cluster.primary().await;
    let value = cluster.http.json(&format!("{}/v1/counter/get?name=orderly", cluster.url(&next))).await;
    assert_eq!(value.expect("the counter")["value"], sum, "the counter must equal the acknowledged adds");
}

#[tokio::test]
async fn a_stopping_server_ends_its_watches_and_flushes_all_applied_commands() {
    let cluster = Cluster::start(1).await;
    let url = format!("{}/v1/counter/add", cluster.url("S1"));
    for n in 0..200 {
        let reply =
            cluster.http.post(&url, &json!({"name": format!("c{n}"), "amount": n})).await.expect("an answer");
        assert_eq!(reply.status, 200, "{reply:?}");
    }
    let before = cluster.status("S1").await.expect("its status");
    // Unless a watch ends, the server must break its connection in the middle of the response.
    let mut watch = cluster.http.stream(&format!("{}/v1/watch", cluster.url("S1")), None).await.unwrap();
    assert_eq!(cluster.terminate("S1").await.code(), Some(0));
    while watch.chunk().await.expect("the response ends properly").is_some() {}
    cluster.restart("S1").await;
    let after = cluster.status("S1").await.expect("its status");
    assert_eq!(after["flushed"], before["revision"], "no command is left to replay");
    assert_eq!(after["state_hash"], before["state_hash"]);
}

/// A server that is still joining has nothing to hand over.
#[tokio::test]
async fn a_server_that_cannot_join_yet_stops_at_once() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill9("S1");
    cluster.add("S2");
    cluster.start_server("S2");
    cluster.until_logged("S2", "join failed, retrying").await;
    assert_eq!(cluster.terminate("S2").await.code(), Some(0));
}

#[tokio::test]
async fn a_server_without_a_primary_is_alive_but_not_ready() {
    let cluster = Cluster::with(Setup::default()).await;
    let stays = cluster.backup().await;
    for name in cluster.names().iter().filter(|name| **name != stays) {
        cluster.kill9(name);
    }
    let url = cluster.url(&stays);
    let problem = cluster
        .until("the server is not ready", async || {
            cluster.http.ok(&format!("{url}/healthz")).await?;
            let reply = cluster.http.get(&format!("{url}/readyz")).await?;
            if reply.status == 503 { Ok(reply.json()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    assert_eq!(problem["code"], "not_ready", "{problem}");
    assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains("primary")), "{problem}");
    // Its status and stale reads still work. Requests that need a majority get an error that names
    // the problem.
    let status = cluster.status(&stays).await.expect("its status");
    assert_eq!((&status["ready"], &status["primary"]), (&json!(false), &json!(null)), "{status}");
    cluster.http.ok(&format!("{url}/metrics")).await.expect("metrics");
    cluster.http.ok(&format!("{url}/v1/counter/get?read=stale")).await.expect("a stale read");
    let overview = cluster.http.json(&format!("{url}/v1/cluster")).await.expect("the cluster");
    assert_eq!((&overview["primary"], &overview["settled"]), (&json!(null), &json!(false)), "{overview}");
    let write =
        cluster.http.post(&format!("{url}/v1/counter/add"), &json!({"amount": 1})).await.expect("an answer");
    assert_eq!((write.status, write.code().as_str()), (503, "no_primary"), "{write:?}");
    assert_eq!(write.json()["outcome"], "not_applied", "{write:?}");
    let read = cluster.http.get(&format!("{url}/v1/counter/get")).await.expect("an answer");
    assert_eq!((read.status, read.code().as_str()), (503, "no_primary"), "{read:?}");
    cluster.http.ok(&format!("{url}/healthz")).await.expect("the server is alive");
    // The server also shuts down properly, although it cannot transfer leadership.
    assert_eq!(cluster.terminate(&stays).await.code(), Some(0));
}

/// A failure that is retried 20 times a second must not be logged 20 times a second.
#[tokio::test]
async fn the_loss_and_the_return_of_a_server_are_logged_once() {
    // A member counts as away after a few election timeouts.
    let cluster = Cluster::with(Setup::default().flags(&["--election-timeout", "600ms"])).await;
    let primary = cluster.primary().await;
    let away = cluster.backup().await;
    let told = |what: &str| {
        let log = cluster.server(&primary).log();
        log.lines().filter(|line| line.contains(what) && line.contains(&format!("name={away}"))).count()
    };
    let until_told = async |what: &str, times: usize| {
        let until = format!("{primary} has logged {times} times for {away}: {what}");
        let probe = async || if told(what) == times { Ok(()) } else { Err(cluster.server(&primary).tail()) };
        cluster.until(&until, probe).await;
    };
    assert_eq!((told("peer unreachable"), told("peer reachable again")), (0, 0), "no server was away");
    cluster.kill9(&away);
    until_told("peer unreachable", 1).await;
    cluster.restart(&away).await;
    until_told("peer reachable again", 1).await;
    // After the wipe, a new replica with another node id answers at this address.
    cluster.wipe(&away);
    until_told("peer unreachable", 2).await;
    cluster.start_server(&away);
    cluster.wait_ready(&away).await;
    assert_eq!(told("peer unreachable"), 2, "each loss is logged once");
    for name in cluster.names() {
        assert_eq!(cluster.terminate(&name).await.code(), Some(0));
        let log = cluster.server(&name).log();
        assert!(!log.contains("heartbeat") && !log.contains("ERROR"), "{}", cluster.server(&name).tail());
        assert!(log.lines().count() < 60, "{log}");
    }
}

/// SIGHUP, which a closed terminal sends, has no effect. SIGQUIT works like SIGTERM.
#[tokio::test]
async fn sighup_is_ignored_and_sigquit_shuts_down() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    cluster.server("S1").signal(Signal::HUP);
    cluster.until_logged("S1", "ignoring SIGHUP").await;
    let added = cluster.http.post(&format!("{url}/v1/counter/add"), &serde_json::json!({"amount": 1})).await;
    assert_eq!(added.expect("an answer").status, 200);
    cluster.server("S1").signal(Signal::QUIT);
    assert_eq!(cluster.ended("S1").await.code(), Some(0));
    assert!(cluster.server("S1").log().contains("shutting down"), "SIGQUIT must not kill the server");

    let port = Port::reserve();
    let gfd = Process::quorate("GFD", &["gfd", "--listen", &port.address()]);
    let healthz = format!("http://{}/healthz", port.address());
    cluster.restart("S1").await;
    cluster.until("the GFD answers", async || cluster.http.ok(&healthz).await).await;
    gfd.signal(Signal::HUP);
    // The signal arrives before the next request.
    for _ in 0..5 {
        cluster.http.ok(&healthz).await.expect("the GFD still answers");
    }
    gfd.stop(Signal::QUIT).await.expect(0);
}
