//! Programs that extend a server: `examples/guard.rs` with hooks, and routes of their own.

use std::time::Duration;

use futures_util::future::join_all;
use quorate::client::{BatchCommand, Client, LocalRequest, ReadLevel};
use quorate_harness::{Cluster, Setup, ensure, example, within};
use quorate_server::axum::routing::post;
use quorate_server::axum::{Extension, Router};
use quorate_server::{LocalCall, Server};
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

#[tokio::test]
async fn hooks_can_refuse_commands_and_see_their_results() {
    let cluster = Cluster::with(Setup { program: Some(example("guard")), ..Setup::bare(1) }).await;
    let client = cluster.client().build().expect("a client");
    client.counter("free").add(1).await.expect("an add to a counter that is not locked");
    let error = client.counter("locked-1").add(1).await.expect_err("an add to a locked counter");
    let refused = error.refused().expect("a refusal");
    // A hook's refusal is not stored like a service's refusal. It only applies to this attempt.
    assert_eq!((refused.refusal.as_deref(), refused.status), (None, 403), "{error}");
    assert_eq!(refused.problem["hook"], "locked", "{error}");
    for line in [
        "kv set locked-1 7",
        "client add locked-1 1 --max 100",
        "kv del locked-1 --if-revision 0",
        "call keys add key=locked-1 amount=1",
    ] {
        cluster.cli(line).await.fails(1, "locked-1 is locked");
    }
    client.register("locked-1").set("x").await.expect("the hook only refuses counters");
    let add = |name: &str| BatchCommand::new("counter", "add", json!({"name": name, "amount": 1}));
    let error =
        client.batch(&[add("free"), add("locked-2")]).await.expect_err("a batch with a locked counter");
    assert!(error.to_string().contains("locked-2 is locked"), "{error}");
    client.batch(&[add("free"), add("free")]).await.expect("a batch without a locked counter");
    let free = client.counter("free").get(ReadLevel::Linearizable).await.expect("its value");
    assert_eq!(free.value, 3, "a refused batch must not be applied in part");
    client.counter("free").compare_and_set(7, 8).await.expect_err("the value is 3, not 7");
    let log = cluster.server("S1").log();
    for line in [
        r#"counter add: {"previous":0,"value":1}"#,
        r#"register set: {"previous":null,"#,
        r#"counter add: {"previous":2,"value":3}"#,
        "counter compare_and_set: compare_failed",
    ] {
        assert!(log.contains(line), "{line} is not in {log}");
    }
    assert!(!log.contains("locked-"), "a refused command reached the service: {log}");
}

#[tokio::test]
async fn the_guard_also_protects_its_counters_from_redis_clients() {
    let cluster =
        Cluster::with(Setup { program: Some(example("guard")), redis: true, ..Setup::bare(1) }).await;
    let port = cluster.server("S1").redis.as_ref().expect("a Redis port").number;
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.expect("a connection");
    let requests =
        "INCR free\nINCR locked\nDEL free locked\nMSET free 7 locked 7\nFLUSHALL\nINCR free\nQUIT\n";
    stream.write_all(requests.replace('\n', "\r\n").as_bytes()).await.expect("the server reads");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).await.expect("the replies");
    let codes = Vec::from_iter(replies.lines().filter_map(|line| line.split(' ').next()));
    assert_eq!(codes, [":1", "-ERR", "-ERR", "-ERR", "-ERR", ":2", "+OK"], "{replies}");
}

#[tokio::test]
async fn a_hook_refuses_only_one_script_of_a_pipeline() {
    let cluster =
        Cluster::with(Setup { program: Some(example("guard")), redis: true, ..Setup::bare(1) }).await;
    let port = cluster.server("S1").redis.as_ref().expect("a Redis port").number;
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.expect("a connection");
    let script = |key: &str| format!("EVAL \"return redis.call('INCR', KEYS[1])\" 1 {key}\r\n");
    let requests = ["free", "locked", "free"].map(script).concat() + "QUIT\r\n";
    stream.write_all(requests.as_bytes()).await.expect("the server reads");
    let mut replies = String::new();
    stream.read_to_string(&mut replies).await.expect("the replies");
    assert_eq!(replies, ":1\r\n-ERR locked is locked\r\n:2\r\n+OK\r\n");
}

/// The client combines commands that its callers send at the same time. A hook refuses only those
/// that it would also refuse alone.
#[tokio::test]
async fn a_hook_does_not_refuse_commands_of_other_callers() {
    let cluster = Cluster::with(Setup { program: Some(example("guard")), ..Setup::bare(1) }).await;
    let client = cluster.client().build().expect("a client");
    let adds = (0..100).map(|n| {
        let name = if n % 4 == 0 { format!("locked-{n}") } else { format!("free-{n}") };
        let counter = client.counter(name);
        async move { (n, counter.add(n).await) }
    });
    for (n, reply) in join_all(adds).await {
        match reply {
            Ok(reply) => assert_eq!((n % 4 > 0, reply.value), (true, n)),
            Err(error) => {
                let refused = error.refused().expect("a refusal");
                assert_eq!((n % 4, refused.status), (0, 403), "{error}");
                assert_eq!(refused.detail, format!("locked-{n} is locked"));
            }
        }
    }
    let log = cluster.server("S1").log();
    assert_eq!(log.matches("counter add: {\"previous\":0,").count(), 75, "a hook did not see a reply: {log}");
}

#[tokio::test]
async fn a_group_call_returns_the_reply_of_each_embedded_server() {
    let patience = Duration::from_secs(60);
    let dir = tempfile::tempdir().expect("a directory");
    let echo = async |Extension(call): Extension<LocalCall>, body: String| format!("{}: {body}", call.server);
    let routes = Router::new().route("/echo", post(echo));
    let builder = |name: &str| Server::builder(name, dir.path().join(name)).routes(routes.clone());
    let first = builder("S1").bind().await.expect("free ports");
    first.init_cluster().await.expect("a cluster");
    let first = first.start().await.expect("S1 starts");
    let witness = builder("W").witness(true).join([first.peer()]).bind().await.expect("free ports");
    let witness = witness.start().await.expect("W joins");
    within(patience, async || ensure(witness.is_ready(), "not yet")).await.expect("W becomes ready");

    let client = Client::builder().servers([first.url()]).timeout(patience).build().expect("a client");
    let request = LocalRequest::new("POST", "/echo").json(&7).expect("JSON");
    let replies = async || {
        let replies = client.call_local_all(&request).await.expect("the members").into_values();
        replies.map(|reply| reply.ok().map(|reply| reply.text())).collect::<Vec<_>>()
    };
    assert_eq!(replies().await, [Some("S1: 7".to_owned()), Some("W: 7".to_owned())]);
    assert_eq!(client.node("W").call_local(&request).await.expect("a reply").text(), "W: 7");
    witness.shutdown(patience).await.expect("W stops");
    assert_eq!(replies().await, [Some("S1: 7".to_owned()), None]);
    first.shutdown(patience).await.expect("S1 stops");
}
