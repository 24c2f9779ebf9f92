//! A cluster is wiped and created again at the same addresses, while clients of the old cluster are
//! running.

use quorate_client::{Error, NewJob, Position, ReadLevel};
use quorate_harness::http::Numbered;
use quorate_harness::{Cluster, Process};
use serde_json::{Value, json};

use super::{counter, id_of};
use crate::support::until_json;

/// Replaces the cluster, which has one server, by a new one at the same address.
async fn replace(cluster: &Cluster) {
    cluster.wipe("S1");
    cluster.server("S1").init();
    cluster.restart("S1").await;
}

/// Clients of the old cluster report the replacement, and change nothing in the new one.
#[tokio::test]
async fn clients_of_a_replaced_cluster_stop_and_change_nothing() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let old_id = id_of(&cluster).await;
    let old = cluster.client().build().expect("a client");
    old.counter("hits").add(1).await.expect("a reply");
    assert_eq!(old.cluster_id(), Some(&*old_id));
    let job = NewJob { queue: "q".to_owned(), payload: "old".to_owned(), ..NewJob::default() };
    let old_job = old.jobs().submit(&job).await.expect("a job").id;
    let old_revision = old.counter("hits").get(ReadLevel::Linearizable).await.expect("a value").revision;
    let mut watch = old.watch("counter", &["hits"], Some(Position::after(old_revision)));
    old.counter("hits").add(1).await.expect("a reply");
    watch.next().await.expect("an event");

    // The timeout outlasts the replacement. The new cluster then refuses each request at once.
    let servers = ["--servers", url.as_str(), "--timeout", "30s"];
    let start = |name: &str, words: &[&str]| Process::quorate(name, &[words, &servers].concat());
    let work = ["jobs", "work", "--queue", "q", "--name", "w", "--lease", "60s"];
    let command = ["--", "sh", "-c", "echo running; exec sleep 600"];
    let worker = Process::quorate("the worker", &[&work[..], &servers, &command].concat());
    worker.until_says(&format!("job {old_job}: attempt 1")).await;
    let elect = ["elect", "x", "--as", "ada", "--ttl", "1h"];
    let leader = Process::quorate("the leader", &[&elect[..], &servers, &command].concat());
    leader.until_says("running").await;
    let looping = start("the loop", &["client", "loop", "--every", "50ms"]);
    looping.until_says("hello_world2").await;
    let watching = start("the watch", &["client", "watch", "hits", "--from", "1"]);
    watching.until_says("hits\t2").await;
    let chat = start("the chat", &["chat", "--name", "ada"]);
    chat.until_says("/help lists the commands").await;
    let trader = start("the trader", &["exchange", "trade", "--seconds", "600"]);
    let front = start("the front end", &["exchange", "front", "--listen", "127.0.0.1:0"]);
    front.until_says("listens on ").await;
    let said = front.stderr();
    let front_url =
        said.split("listens on ").nth(1).and_then(|rest| rest.lines().next()).expect("its address");
    let stock = format!("{front_url}/stocks/GameStart");
    cluster.until("the front end answers", async || cluster.http.ok(&stock).await.map(drop)).await;
    // A trader that starts late would only know the new cluster.
    until_json(&cluster, &format!("{url}/v1/exchange/orders"), |page| page["orders"][0].is_object()).await;

    replace(&cluster).await;
    let new_id = id_of(&cluster).await;
    assert_ne!(new_id, old_id);
    let named = |text: &str| text.contains(&old_id) && text.contains(&new_id);

    // The client and its watch fail, and also fail when they try again.
    for _ in 0..2 {
        let error = old.counter("hits").add(5).await.expect_err("no reply");
        assert!(error.is_wrong_cluster() && named(&error.to_string()), "{error}");
        assert!(matches!(error, Error::Refused(_)), "the add must be reported as not applied: {error:?}");
        let error = old.counter("hits").get(ReadLevel::Linearizable).await.expect_err("no answer");
        assert!(error.is_wrong_cluster(), "{error}");
    }
    let error = watch.next().await.expect_err("no event");
    assert!(error.is_wrong_cluster() && named(&error.to_string()), "{error}");
    for client in [&worker, &leader, &looping, &watching] {
        let code = client.finish().await.code;
        let said = client.stderr();
        // The last write of the loop may have been on its way, so its outcome is unknown.
        let ended = code == 1 || code == 3 && client.name == "the loop";
        let explained = named(&said) && said.contains("start this program again");
        assert!(ended && explained, "{}: {code} {said}", client.name);
    }
    let code = chat.finish().await.code;
    assert!(code == 1 && named(&chat.stderr()), "{code} {}", chat.stderr());
    let code = trader.finish().await.code;
    // The exit code is 3 if an order was on its way.
    assert!(matches!(code, 1 | 3) && named(&trader.stderr()), "{code} {}", trader.stderr());
    cluster
        .until("the front end reports the new cluster", async || {
            let reply = cluster.http.get(&stock).await?;
            let reported = reply.status == 503 && reply.code() == "wrong_cluster" && named(&reply.body);
            if reported { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;

    // The new cluster has no data of the old one.
    assert_eq!(counter(&cluster.urls(), "hits").await, 0);
    let text = cluster.http.json(&format!("{url}/v1/register/get")).await.expect("the register");
    assert_eq!(text["text"], Value::Null);
    let queues = cluster.http.json(&format!("{url}/v1/jobs/queues")).await.expect("the queues");
    assert_eq!(queues["queues"], json!([]));
}

/// The ids of the old cluster are unknown to the new one, so even clients that send no cluster id
/// do no harm.
#[tokio::test]
async fn ids_of_a_replaced_cluster_are_unknown_to_the_new_one() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let post =
        async |path: &str, body: Value| cluster.http.post(&format!("{url}/v1/{path}"), &body).await.unwrap();
    let claim = async || {
        let job = post("jobs/submit", json!({"queue": "q", "payload": "p"})).await.json()["id"].clone();
        let join = json!({"queue": "q", "worker": "w", "lease_ms": 60_000});
        let member = post("jobs/join", join).await.json()["member"].clone();
        let claim = post("jobs/claim", json!({"member": member})).await.json();
        assert_eq!(claim["job"]["id"], job, "{claim}");
        (job, claim["job"]["token"].clone(), member)
    };
    let old_session = cluster.http.session(&url, 600_000).await;
    for sequence in 1..=3 {
        let reply = cluster.http.numbered(&url, &Numbered::add(old_session, sequence, "a", 1)).await.unwrap();
        assert_eq!(reply.status, 200);
    }
    let (old_job, old_token, old_member) = claim().await;

    replace(&cluster).await;
    let new_session = cluster.http.session(&url, 600_000).await;
    assert_ne!(new_session, old_session);
    let reply = cluster.http.numbered(&url, &Numbered::add(new_session, 1, "b", 7)).await.unwrap();
    assert_eq!(reply.json()["value"], 7);
    let (new_job, new_token, new_member) = claim().await;
    assert!(new_job != old_job && new_token != old_token && new_member != old_member);

    // An old command must not look like a retry of a new one, and an old acknowledgement must not
    // delete a new reply.
    let old = Numbered { acked: 3, ..Numbered::add(old_session, 4, "a", 5) };
    let reply = cluster.http.numbered(&url, &old).await.unwrap();
    assert_eq!((reply.status, reply.code()), (410, "session_expired".to_owned()));
    let again = cluster.http.numbered(&url, &Numbered::add(new_session, 1, "b", 7)).await.unwrap();
    assert_eq!((again.status, again.json()["value"].clone()), (200, json!(7)), "the remembered reply");
    let next = cluster.http.numbered(&url, &Numbered::add(new_session, 2, "b", 1)).await.unwrap();
    assert_eq!(next.json()["value"], 8);
    // An old token can complete neither the old nor the new job.
    for (job, status) in [(&old_job, 404), (&new_job, 409)] {
        let reply = post("jobs/complete", json!({"id": job, "token": old_token, "result": "old"})).await;
        assert_eq!(reply.status, status, "{reply:?}");
    }
    let reply =
        post("jobs/heartbeat", json!({"member": old_member, "token": old_token, "progress": ""})).await;
    assert_eq!(reply.status, 404, "{reply:?}");
    let reply = post("jobs/complete", json!({"id": new_job, "token": new_token, "result": "new"})).await;
    assert_eq!(reply.status, 200, "{reply:?}");
}
