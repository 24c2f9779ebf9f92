//! Servers of two clusters in one list of servers, or at the addresses of one membership.

use quorate_harness::cli::quorate;
use quorate_harness::{Cluster, Process, ensure};
use serde_json::Value;

use super::{counter, id_of};
use crate::support::{BRIEF_TIMEOUT, bench, until_json};

#[tokio::test]
async fn a_client_with_servers_of_two_clusters_refuses_unless_one_is_chosen() {
    let (a, b) = tokio::join!(Cluster::start(1), Cluster::start(1));
    let (id_a, id_b) = (id_of(&a).await, id_of(&b).await);
    let list = format!("{},{}", a.url("S1"), b.url("S1"));
    for line in ["client add 5", "client get", "kv set a 1", "lock run x -- true", "cluster status", "bench"]
    {
        let mut words = Vec::from_iter(line.split(' '));
        words.splice(1..1, ["--servers", &list]);
        quorate(words).await.fails(1, &id_a).fails(1, &id_b);
    }
    for fanout in ["one", "all"] {
        let chosen = ["client", "--servers", &list, "--cluster", &id_a, "--timeout", "20s"];
        quorate(chosen.into_iter().chain(["--fanout", fanout, "add", "5"])).await.expect(0);
    }
    assert_eq!(counter(&a.urls(), "default").await, 10);
    assert_eq!(counter(&b.urls(), "default").await, 0);

    // The only server of the first cluster dies. The client must stop, and explain why it does not
    // use the second cluster.
    let words = [
        "client",
        "loop",
        "--servers",
        &list,
        "--cluster",
        &id_a,
        "--every",
        "50ms",
        "--timeout",
        BRIEF_TIMEOUT,
    ];
    let looping = Process::quorate("loop", &words);
    looping.until_says("hello_world3").await;
    a.kill9("S1");
    let code = looping.finish().await.code;
    let said = looping.stderr();
    assert!(code == 1 || code == 3, "{code}: {said}");
    assert!(said.contains(&id_b) && said.contains("--servers"), "{said}");
    let url = format!("{}/v1/register/get", b.url("S1"));
    assert_eq!(b.http.json(&url).await.expect("the register")["text"], Value::Null);
    // An unreachable address at the beginning of the list does no harm.
    let nobody = format!("http://127.0.0.1:9,{},{}", a.url("S1"), b.url("S1"));
    let run = quorate(["client", "--servers", &nobody, "--timeout", "20s", "add", "1"]).await.expect(0);
    assert_eq!((run.stdout.as_str(), counter(&b.urls(), "default").await), ("1\n", 1));
    bench::measure(&["--servers", &nobody, "--clients", "2", "--secs", "0.5", "--warmup", "0"]).await;
    // The first address is a peer port. Its error does not decide which cluster the client uses.
    a.restart("S1").await;
    let peer_port = format!("http://{},{}", a.server("S1").peer.address(), b.url("S1"));
    let add = ["client", "--servers", &peer_port, "--timeout", "20s", "--counter", "peer", "add", "1"];
    assert_eq!(quorate(add).await.expect(0).stdout, "1\n");
}

/// The data directory of a member was replaced by that of another cluster's server.
#[tokio::test]
async fn a_member_with_the_data_of_another_cluster_is_reported() {
    let cluster = Cluster::start(3).await;
    let (primary, gone) = (cluster.primary().await, cluster.backup().await);
    let id = id_of(&cluster).await;
    cluster.wipe(&gone);
    cluster.server(&gone).init();
    cluster.restart(&gone).await;
    cluster.until_writable(&primary).await;
    let status = cluster.status(&gone).await.expect("its status");
    assert_ne!(status["cluster_id"], *id);
    // Revision 1 is what `cluster init` writes.
    assert_eq!(status["revision"], 1, "the other cluster's server accepted our entries: {status}");
    let is_explained = |server: &Value| {
        let reason = server["reason"].as_str().unwrap_or_default();
        server["name"] == *gone && server["state"] == "away" && reason.contains("another cluster")
    };
    let url = format!("{}/v1/cluster", cluster.url(&primary));
    until_json(&cluster, &url, |it| it["servers"].as_array().expect("all").iter().any(is_explained)).await;
    // The primary may have changed.
    let others = || cluster.names().into_iter().filter(|name| *name != gone);
    let is_logged = async || {
        let log: String = others().map(|name| cluster.server(&name).log()).collect();
        let names_it =
            |line: &str| line.contains(&format!("name={gone}")) && line.contains("another cluster");
        ensure(log.lines().any(names_it) && log.contains("two clusters' addresses are mixed up"), &log)
    };
    cluster.until("a primary logs the reason", is_logged).await;
    let shown = quorate(["cluster", "status", "--servers", &cluster.url(&primary)]).await.expect(0).stdout;
    assert!(shown.contains(&format!("{gone}: ")) && shown.contains("another cluster"), "{shown}");
}
