//! Manual membership changes: join, promote, demote, remove and transfer. Also servers that change
//! their addresses.

use std::collections::BTreeMap;

use quorate_harness::cli::{self, Run, quorate};
use quorate_harness::http::Reply;
use quorate_harness::{Cluster, Port, Server, ensure};
use quorate_stub::{Act, Stub, usual};
use serde_json::{Value, json};

use crate::support::until_json;

/// Runs `quorate cluster …` with `via` as the only server.
async fn cluster_command(cluster: &Cluster, via: &str, words: &[&str]) -> Run {
    let url = cluster.url(via);
    quorate([&["cluster"], words, &["--servers", &url]].concat()).await
}

async fn change(cluster: &Cluster, via: &str, body: Value) -> Reply {
    let url = format!("{}/v1/cluster/members", cluster.url(via));
    cluster.http.post(&url, &body).await.unwrap_or_else(|e| panic!("{body}: {e:?}"))
}

/// Returns `GET /v1/cluster` of the server `via`.
async fn overview(cluster: &Cluster, via: &str) -> Result<Value, String> {
    cluster.http.json(&format!("{}/v1/cluster", cluster.url(via))).await
}

fn server<'a>(overview: &'a Value, name: &str) -> Result<&'a Value, String> {
    let servers = overview["servers"].as_array().ok_or_else(|| overview.to_string())?;
    let mut named = servers.iter().filter(|server| server["name"] == name);
    match (named.next(), named.next()) {
        (Some(one), None) => Ok(one),
        _ => Err(format!("{name} does not occur exactly once in {overview}")),
    }
}

fn sorted(names: &Value) -> Vec<&str> {
    let mut names: Vec<&str> = names.as_array().expect("names").iter().filter_map(Value::as_str).collect();
    names.sort_unstable();
    names
}

/// Waits until `via` reports exactly these voters and learners. Returns its membership.
async fn until_members(cluster: &Cluster, via: &str, voters: &[&str], learners: &[&str]) -> Value {
    let is_right = |seen: &Value| sorted(&seen["voters"]) == voters && sorted(&seen["learners"]) == learners;
    let url = format!("{}/v1/cluster", cluster.url(via));
    until_json(cluster, &url, |it| is_right(&it["membership"])).await["membership"].take()
}

/// Starts the server and waits until the cluster reports it as a ready learner.
async fn join(cluster: &Cluster, name: &str, via: &str) {
    cluster.start_server(name);
    until_seen(cluster, name, via, json!({"role": "learner", "ready": true})).await;
}

/// Waits until `via` reports these fields for the server `name`.
async fn until_seen(cluster: &Cluster, name: &str, via: &str, fields: Value) {
    let probe = async || {
        let seen = server(&overview(cluster, via).await?, name)?.clone();
        ensure(fields.as_object().expect("fields").iter().all(|(field, value)| seen[field] == *value), seen)
    };
    cluster.until(&format!("{via} reports {fields} for {name}"), probe).await;
}

fn check_problem(reply: &Reply, status: u16, code: &str, text: &str) {
    assert_eq!((reply.status, reply.code().as_str()), (status, code), "{reply:?}");
    let problem = reply.json();
    assert_eq!(problem["outcome"], "not_applied", "{problem}");
    assert!(problem["detail"].as_str().expect("a detail").contains(text), "no {text:?} in {problem}");
}

#[tokio::test]
async fn a_server_joins_is_promoted_retired_taken_back_and_removed() {
    let mut cluster = Cluster::start(3).await;
    cluster.add("S4");
    join(&cluster, "S4", "S2").await;
    let backup = cluster.backup().await;

    // Every server accepts the request, and every server checks `--if-membership`.
    let old = change(&cluster, &backup, json!({"op": "promote", "name": "S4", "if_membership": "0-0"})).await;
    check_problem(&old, 412, "changed", "has changed");
    let seen = until_members(&cluster, &backup, &["S1", "S2", "S3"], &["S4"]).await;
    let log_id = seen["log_id"].as_str().expect("a log id").to_owned();
    let promoted =
        cluster_command(&cluster, &backup, &["promote", "S4", "--if-membership", &log_id]).await.expect(0);
    assert_eq!(promoted.stdout, "S4 is a voter\n");
    let late =
        cluster_command(&cluster, &backup, &["demote", "S4", "--if-membership", &log_id]).await.expect(1);
    assert!(late.stderr.contains("changed") && late.stdout.is_empty(), "{late:?}");
    let members = cluster_command(&cluster, "S4", &["members"]).await.expect(0).stdout;
    assert!(["S1", "S2", "S3", "S4"].iter().all(|name| members.contains(name)), "{members}");

    // The primary is demoted and removed. Each time, leadership moves to another server first.
    let moved = cluster_command(&cluster, "S1", &["transfer", "S4"]).await.expect(0);
    assert_eq!(moved.stdout, "S4\n");
    assert_eq!(cluster.primary().await, "S4");
    let demoted = cluster_command(&cluster, "S4", &["demote", "S4", "--json"]).await.expect(0).json();
    assert_eq!(sorted(&demoted["voters"]), ["S1", "S2", "S3"]);
    assert_eq!(sorted(&demoted["learners"]), ["S4"]);
    assert_ne!(cluster.primary().await, "S4");
    cluster.until_writable("S4").await;
    cluster_command(&cluster, "S2", &["promote", "S4"]).await.expect(0);
    cluster_command(&cluster, "S2", &["transfer", "S4"]).await.expect(0);
    let retired = change(&cluster, "S2", json!({"op": "retire", "name": "S4"})).await;
    assert_eq!(retired.status, 200, "{retired:?}");
    until_members(&cluster, "S1", &["S1", "S2", "S3"], &[]).await;
    cluster.until_writable("S1").await;

    // The removed server learns of its removal, even after a restart, and starts no election.
    let term = cluster.status("S1").await.expect("its status")["term"].clone();
    until_removal_known(&cluster, "S4").await;
    cluster.kill9("S4");
    // It gets the default election timeout, because the long one would hide an election here.
    cluster.server_mut("S4").env.clear();
    cluster.server("S4").serve(&cluster.server("S1").peer.address(), &[]);
    until_removal_known(&cluster, "S4").await;
    let now = cluster.status("S1").await.expect("its status");
    assert_eq!(now["term"], term, "the removed server started an election");
    let gone = change(&cluster, "S3", json!({"op": "promote", "name": "S9"})).await;
    check_problem(&gone, 404, "not_found", "there are:");
    cluster_command(&cluster, "S3", &["transfer", "S4"]).await.expect(1).complains(&["S4"]);

    // The removed server can be promoted again, and keeps its node id.
    let node_id = cluster.status("S4").await.expect("its status")["node_id"].clone();
    cluster_command(&cluster, "S3", &["promote", "S4"]).await.expect(0);
    cluster.until_own("S4", "votes again", |it| it["ready"] == true && it["role"] == "backup").await;
    assert_eq!(cluster.status("S4").await.expect("its status")["node_id"], node_id);
    cluster.until_writable("S4").await;

    // A removal is final, even if it goes through the server itself.
    let removed = cluster_command(&cluster, "S4", &["remove", "S4"]).await.expect(0);
    assert_eq!(removed.stdout, "S4 is removed\n");
    assert_eq!(removed.stderr, "", "no warning while three voters remain");
    assert_eq!(cluster.ended("S4").await.code(), Some(8));
    cluster.server("S4").serve(&cluster.server("S1").peer.address(), &["--rejoin".to_owned()]);
    assert_eq!(cluster.ended("S4").await.code(), Some(8));
}

#[tokio::test]
async fn before_finalize_only_a_server_that_is_down_can_be_removed() {
    let server = Stub::start(|seen| match seen.path.as_str() {
        "/v1/cluster/version" => Act::Reply(200, json!({"version": 6})),
        "/v1/cluster" => {
            let servers = json!([{"name": "S2", "heard": true}, {"name": "S3", "heard": false}]);
            Act::Reply(200, json!({"servers": servers, "strays": ["S4"]}))
        }
        "/v1/cluster/members" => Act::Reply(200, json!({"voters": ["S1", "S2"]})),
        _ => usual(seen),
    })
    .await;
    for (name, code, changes) in [("S2", 1, 0), ("S4", 1, 0), ("S3", 0, 1)] {
        let run = quorate(["cluster", "remove", name, "--servers", &server.url()]).await;
        run.expect(code).complains(&["upgrade finalize"]);
        assert_eq!(server.seen("/v1/cluster/members").len(), changes, "{name}");
    }
}

/// Waits until a removed server reports its removal, and checks that it serves no requests.
async fn until_removal_known(cluster: &Cluster, name: &str) {
    let url = cluster.url(name);
    cluster.until_own(name, "knows of its removal", |status| status["role"] == "removed").await;
    cluster.http.ok(&format!("{url}/healthz")).await.expect("alive");
    for path in ["/readyz", "/v1/cluster", "/v1/log", "/v1/counter/get", "/v1/counter/get?read=stale"] {
        let reply = cluster.http.get(&format!("{url}{path}")).await.expect("an answer");
        check_problem(&reply, 503, "not_ready", "was removed from the cluster");
    }
    let reply = cluster.http.post(&format!("{url}/v1/counter/add"), &json!({"amount": 1})).await;
    let reply = reply.expect("an answer");
    check_problem(&reply, 503, "not_ready", "--join");
    assert!(reply.json()["primary"].as_str().is_some_and(|primary| *primary != url), "{reply:?}");
    // The command line follows the redirection to a member.
    let members = cluster_command(cluster, name, &["members"]).await.expect(0).stdout;
    assert!(members.contains("S1") && !members.contains(name), "{members}");
}

#[tokio::test]
async fn a_change_that_would_lose_the_quorum_is_refused() {
    let mut cluster = Cluster::start(3).await;
    cluster.add("S4");
    let primary = cluster.primary().await;
    join(&cluster, "S4", &primary).await;
    // A learner that is down is not promoted, even if it had the whole log.
    cluster.kill9("S4");
    until_seen(&cluster, "S4", &primary, json!({"state": "away"})).await;
    let down = cluster_command(&cluster, &primary, &["promote", "S4"]).await.expect(1);
    assert!(down.stderr.contains("S4") && down.stderr.contains("running"), "{down:?}");
    cluster_command(&cluster, &primary, &["remove", "S4"]).await.expect(0);

    let others: Vec<String> =
        cluster.names().into_iter().filter(|name| *name != primary && name != "S4").collect();
    let [away, stays] = &others[..] else { panic!("three voters: {others:?}") };
    cluster.kill9(away);
    until_seen(&cluster, away, &primary, json!({"state": "away"})).await;
    // The change would leave two voters, one of them down.
    for op in ["demote", "remove"] {
        let reply = change(&cluster, &primary, json!({"op": op, "name": stays})).await;
        check_problem(&reply, 409, "refused", "Bring servers back first");
    }
    cluster.until_writable(stays).await;
    // The server that is down can be removed, then one of the remaining two, but not the last one.
    let two = cluster_command(&cluster, stays, &["remove", away]).await.expect(0);
    assert!(two.stderr.contains("warning: only two voters are left"), "{two:?}");
    let one = cluster_command(&cluster, &primary, &["remove", &primary]).await.expect(0);
    assert!(one.stderr.contains("warning: only one voter is left"), "{one:?}");
    assert_eq!(cluster.primary().await, *stays);
    let last = change(&cluster, stays, json!({"op": "remove", "name": stays})).await;
    check_problem(&last, 409, "refused", "only voter");
    cluster.until_writable(stays).await;
}

#[tokio::test]
async fn a_wiped_server_replaces_its_old_replica_in_one_change() {
    let cluster = Cluster::start(3).await;
    let primary = cluster.primary().await;
    let name = cluster.backup().await;
    cluster.until_writable(&name).await;
    let old = cluster.status(&name).await.expect("its status")["node_id"].as_u64().expect("a node id");
    cluster.wipe(&name);
    cluster.start_server(&name);
    // The old replica is still a voter, but is down. The new one is a learner.
    until_members(&cluster, &primary, &["S1", "S2", "S3"], &[&name]).await;
    let joined = overview(&cluster, &primary).await.expect("the cluster");
    assert_eq!(joined["servers"].as_array().map(Vec::len), Some(4), "{joined}");
    // This is normal, so no server logs a conflict.
    let logs = || cluster.names().iter().map(|name| cluster.server(name).log()).collect::<String>();
    let is_logged = async || ensure(logs().contains("its server has joined as a new replica"), logs());
    cluster.until("a primary logs the new replica", is_logged).await;
    let log = logs();
    for alarm in ["refused a second server", "another server answers"] {
        assert!(!log.contains(alarm), "{alarm:?} in\n{log}");
    }
    let index = |membership: &Value| -> u64 {
        let log_id = membership["log_id"].as_str().expect("a log id");
        log_id.split_once('-').and_then(|(_, index)| index.parse().ok()).expect("term-index")
    };
    let before = index(&joined["membership"]);
    cluster_command(&cluster, &name, &["promote", &name]).await.expect(0);
    let after = overview(&cluster, &primary).await.expect("the cluster");
    assert_eq!(sorted(&after["membership"]["voters"]), ["S1", "S2", "S3"]);
    assert_eq!(after["membership"]["learners"], json!([]));
    // Two entries: the joint membership and the new one.
    assert_eq!(index(&after["membership"]) - before, 2, "{after}");
    let new = server(&after, &name).expect("one server of that name")["node_id"].as_u64().expect("a node id");
    assert!(new > 3 && new != old, "node {new} after {old}");
    cluster.wait_ready(&name).await;
    cluster.until_writable(&name).await;
    cluster.equal_hashes().await;
}

/// The remaining server has no majority until the moved ones have contacted it.
#[tokio::test]
async fn a_majority_of_servers_can_move_at_once() {
    let mut cluster = Cluster::start(3).await;
    let primary = cluster.primary().await;
    let backups: Vec<String> = cluster.names().into_iter().filter(|name| *name != primary).collect();
    move_servers(&mut cluster, &[&backups[0], &backups[1]]).await;
    // Move the primary and a backup. Both must find the server that stays.
    let primary = cluster.primary().await;
    let backup = cluster.backup().await;
    move_servers(&mut cluster, &[&primary, &backup]).await;
    cluster.equal_hashes().await;
}

/// All stored addresses are wrong. One server gets `--join`, and the others learn from its messages
/// where everybody is. The primary stores the new addresses, so the next start needs no `--join`.
#[tokio::test]
async fn all_servers_can_move_at_once() {
    let mut cluster = Cluster::for_failover().await;
    cluster.until_writable("S1").await;
    let before = overview(&cluster, "S1").await.expect("the cluster");
    let id = |overview: &Value, name: &str| server(overview, name).expect("a server")["node_id"].clone();
    for hinted in ["S1", "S2"] {
        cluster.kill9_all();
        for name in cluster.names() {
            change_ports(&mut cluster, &name);
        }
        // Only one server gets addresses. The others learn them when it contacts them.
        for name in cluster.names().iter().filter(|name| *name != hinted) {
            cluster.server(name).serve("", &[]);
        }
        cluster.start_server(hinted);
        until_all_located(&cluster).await;
        let after = overview(&cluster, hinted).await.expect("the cluster");
        for name in cluster.names() {
            assert_eq!(id(&after, &name), id(&before, &name), "{name} keeps its node id");
            cluster.until_writable(&name).await;
        }
    }
    cluster.kill9_all();
    for name in cluster.names() {
        cluster.server(&name).serve("", &[]);
    }
    until_all_located(&cluster).await;
    cluster.equal_hashes().await;
}

/// Without `--join`, no server finds another one. Each reports which members it looks for, at which
/// addresses, and what to do. If one of these addresses now belongs to another cluster, the report
/// says so, and the server keeps running.
#[tokio::test]
async fn servers_that_find_no_member_report_what_they_look_for() {
    let mut cluster = Cluster::start(3).await;
    cluster.until_writable("S1").await;
    let seen = overview(&cluster, "S1").await.expect("the cluster");
    let places: BTreeMap<String, String> = (cluster.names().into_iter())
        .map(|name| {
            let node = server(&seen, &name).expect("a server")["node_id"].clone();
            let text = format!("{name} (node {node}) at {}", cluster.server(&name).peer.address());
            (name, text)
        })
        .collect();
    cluster.kill9_all();
    // A server of another cluster now uses the old address of S2.
    let elsewhere = tempfile::tempdir().expect("a directory");
    let mut stranger = Server::new("S2", elsewhere.path());
    let [_, ports, _] = ["S1", "S2", "S3"].map(|name| change_ports(&mut cluster, name));
    (stranger.listen, stranger.peer) = ports;
    stranger.init();
    stranger.serve("", &[]);
    for name in cluster.names() {
        cluster.server(&name).serve("", &[]);
    }
    for name in cluster.names() {
        let others = places.iter().filter(|(other, _)| **other != name).map(|(_, place)| place.clone());
        let wanted: Vec<String> = others.chain(["--join".to_owned()]).collect();
        cluster
            .until(&format!("{name} reports which members it looks for"), async || {
                let ready = cluster.http.get(&format!("{}/readyz", cluster.url(&name))).await?;
                let status = cluster.status(&name).await?;
                let log = cluster.server(&name).log();
                let detail = ready.json()["detail"].as_str().unwrap_or_default().to_owned();
                let reported = wanted.iter().all(|text| detail.contains(text) && log.contains(text));
                let strange = name == "S2" || detail.contains("two clusters' addresses are mixed up");
                let sought = status["seeking"].as_array().map(Vec::len);
                ensure(reported && strange && sought == Some(2), format!("{detail}, {status}"))
            })
            .await;
        let lines = cluster.server(&name).log().matches("this server, S").count();
        assert!(lines < 20, "{lines} log lines about the same problem");
    }
    // The advice helps: a server that is started with `--join` finds the others.
    cluster.kill9("S3");
    cluster.start_server("S3");
    until_all_located(&cluster).await;
    cluster.until_own("S1", "seeks no members", |status| status["seeking"] == json!([])).await;
}

/// Waits until each server is ready, and reports the current addresses of all servers.
async fn until_all_located(cluster: &Cluster) {
    cluster.wait_all_ready().await;
    for name in cluster.names() {
        let (url, peer) = (cluster.url(&name), cluster.server(&name).peer.address());
        for via in cluster.names() {
            until_seen(cluster, &name, &via, json!({"url": url, "peer": peer, "ready": true})).await;
        }
    }
}

/// Gives a stopped server new ports. Returns its old ones.
fn change_ports(cluster: &mut Cluster, name: &str) -> (Port, Port) {
    let Server { listen, peer, .. } = cluster.server_mut(name);
    (std::mem::replace(listen, Port::reserve()), std::mem::replace(peer, Port::reserve()))
}

/// Kills the servers, starts them at new addresses, and waits until all servers report these.
async fn move_servers(cluster: &mut Cluster, names: &[&str]) {
    for name in names {
        cluster.kill9(name);
        change_ports(cluster, name);
    }
    names.iter().for_each(|name| cluster.start_server(name));
    until_all_located(cluster).await;
    for name in names {
        cluster.until_writable(name).await;
    }
}

/// If a copied data directory could run on a second machine, one node id would have two votes.
#[tokio::test]
async fn a_copy_of_a_data_directory_is_rejected() {
    let mut cluster = Cluster::start(3).await;
    let primary = cluster.primary().await;
    let original = cluster.backup().await;
    cluster.kill9(&original);
    cluster.add("copy");
    let (from, to) = (cluster.server(&original).data.clone(), cluster.server("copy").data.clone());
    let copied = cli::command("cp").arg("-r").args([&from, &to]).status();
    assert!(copied.expect("cp can be run").success());
    cluster.restart(&original).await;
    cluster.server_mut("copy").name.clone_from(&original);
    cluster.server("copy").serve(&cluster.server(&primary).peer.address(), &[]);
    assert_eq!(cluster.ended("copy").await.code(), Some(1));
    let (log, peer) = (cluster.server("copy").log(), cluster.server(&original).peer.address());
    assert!(log.contains("has a copy of its data directory") && log.contains(&peer), "{log}");
    // A supervisor restarts the copy, at some point while the original is down.
    cluster.kill9(&original);
    cluster.server("copy").serve(&cluster.server(&primary).peer.address(), &[]);
    assert_eq!(cluster.ended("copy").await.code(), Some(1));
    cluster.restart(&original).await;
    cluster.until_writable(&original).await;
    let shown = overview(&cluster, &primary).await.expect("the cluster");
    assert_eq!(server(&shown, &original).expect("the original")["peer"], *peer);
}

/// The clone of a virtual machine has another IP address, but its host name still leads to the original.
#[tokio::test]
async fn a_copy_under_the_same_host_name_is_rejected() {
    let mut cluster = Cluster::start(1).await;
    cluster.kill9("S1");
    cluster.add("copy");
    let (from, to) = (cluster.server("S1").data.clone(), cluster.server("copy").data.clone());
    assert!(cli::command("cp").arg("-r").args([&from, &to]).status().unwrap().success());
    cluster.restart("S1").await;
    let (url, peer) = (cluster.url("S1"), cluster.server("S1").peer.address());
    cluster.server_mut("copy").name = "S1".to_owned();
    cluster.server("copy").serve("", &["--advertise", &url, "--peer-advertise", &peer].map(String::from));
    cluster.server("copy").finish().await.fails(1, "has a copy of its data directory");
    cluster.until_writable("S1").await;
}
