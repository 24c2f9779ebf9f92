//! The first start of a node and later ones: mistakes, repetitions, signals and systemd.

use std::fs;
use std::os::unix::net::UnixDatagram;

use quorate_api::status::Role;
use quorate_harness::cli::{self, run};
use quorate_harness::{Cluster, Port, Server, Setup, Signal, ensure, example, until};
use serde_json::json;

use super::{ALL, caller, member, viewed};

#[tokio::test]
async fn mistakes_are_named_and_create_no_cluster() {
    let cluster = Cluster::new(Setup::nodes(1)).await;
    let machine = cluster.server("S1");
    let own = machine.peer.address();
    let node = async |words: &[&str]| run(machine.node_with_ports(words)).await;
    node(&[]).await.fails(2, "there is no node in");
    node(&["--host", "127.0.0.1"]).await.fails(2, "there is no node in");
    node(&["--host", "0.0.0.0"]).await.fails(2, "other machines cannot connect to 0.0.0.0");
    node(&["--join", "http://a"]).await.fails(2, "is not a HOST or HOST:PORT");
    node(&["--join", &own, "--name", "a b"]).await.fails(2, "is not a node's name");
    node(&["--join", &own, "--token-file", "-"]).await.fails(2, "cannot read a token from stdin");
    node(&["--join", &own, "--bind", "0.0.0.0"]).await.fails(2, "--token-file is missing");
    assert!(!machine.data.exists());
    node(&["--join", &own]).await.fails(2, "only this node's own address");

    let taken = std::net::TcpListener::bind(machine.control[1].address()).expect("a reserved port");
    machine.init_node().await.fails(1, "the port is in use");
    drop(taken);
    assert!(!machine.data.join("identity.json").exists());

    machine.init_node().await.expect(0);
    let identity = fs::read(machine.data.join("identity.json")).expect("a cluster");
    machine.init_node().await.fails(1, "already holds S1 of cluster");
    node(&["--name", "S2"]).await.fails(2, "belongs to the node S1, not to S2");
    node(&["--witness"]).await.fails(2, "a server keeps its role");
    // An address for documentation, which no machine has. The node only tries to listen on it.
    node(&["--host", "192.0.2.1"]).await.fails(1, "192.0.2.1 is not an address of this machine");
    fs::write(machine.data.join("node/settings.json"), "{").expect("a file");
    node(&[]).await.fails(2, "To write it again, start the node with --host");
    node(&["--host", "127.0.0.1", "--no-start"]).await.expect(0);
    assert_eq!(fs::read(machine.data.join("identity.json")).expect("the cluster"), identity);

    let _taken = std::net::TcpListener::bind(machine.peer.address()).expect("a reserved port");
    node(&[]).await.fails(1, "the server cannot start");
}

#[tokio::test]
async fn the_redis_and_sentinel_ports_are_stored_until_a_flag_closes_them() {
    let cluster = Cluster::new(Setup::nodes(1)).await;
    let (machine, redis, sentinel) = (cluster.server("S1"), Port::reserve(), Port::reserve());
    let init = async |redis: &Port| {
        let mut command = machine.node_with_ports(&["init", "--host", "127.0.0.1", "--name", "S1"]);
        command
            .arg(format!("--redis-port={}", redis.number))
            .arg(format!("--sentinel-port={}", sentinel.number));
        run(command).await
    };
    init(&sentinel).await.fails(2, "is used twice");
    let taken = std::net::TcpListener::bind(redis.address()).expect("a reserved port");
    init(&redis).await.fails(1, "--redis-port");
    drop(taken);
    init(&redis).await.expect(0);

    machine.start(machine.node(&[]));
    let shown = machine.soon("cluster status").await.stdout;
    for port in [&redis, &sentinel] {
        assert!(shown.contains(&format!("S1 {}", port.address())) && !port.is_free(), "{shown}");
    }
    machine.stop(Signal::TERM).await.expect(0);
    machine.start(machine.node_with_ports(&["--sentinel-port", "0"]));
    machine.until_status("only Sentinel is closed", |it| it.redis.len() == 1 && it.sentinel.is_empty()).await;
}

#[tokio::test]
async fn the_printed_command_joins_after_a_refusal_and_an_interruption_and_can_be_repeated() {
    let cluster = Cluster::new(Setup::nodes(3)).await;
    let [first, second, foreign] = ALL.map(|name| cluster.server(name));
    let printed = first.init_node().await.expect(0);
    assert!(printed.stderr.contains("cluster set target-size 5"), "{printed:?}");
    let pasted = |machine: &Server, more: &str| {
        let flags = machine.port_flags().join(" ");
        let mut shell = cli::command("bash");
        shell.arg("-c").arg(format!("{} {flags} {more} --data \"$0\"", printed.stdout.trim()));
        shell.arg(&machine.data);
        shell
    };

    // The first node is still down, so the second one waits.
    second.start(second.join_command(&first.peer.address(), &first.join_token()));
    second.until_says("join failed, retrying").await;
    second.stop(Signal::TERM).await.expect(0);

    first.start(first.node(&[]));
    first.until_status("there is a primary", |status| status.primary.is_some()).await;
    let token = fs::read_to_string(first.join_token()).expect("the token of `init`");
    let (authority, _) = token.rsplit_once('.').expect("three parts");
    let wrong = second.data.with_file_name("wrong.token");
    fs::write(&wrong, format!("{authority}.{}", "A".repeat(43))).expect("a file");
    run(second.join_command(&first.peer.address(), &wrong)).await.fails(1, "`quorate node token`");
    foreign.init_node().await.expect(0);
    let join = second.join_command(&first.peer.address(), &foreign.join_token());
    run(join).await.fails(1, "the token does not fit the server at");

    // Somebody has run `init` on a machine that was to join.
    until("the join command is refused there", async || {
        let attempt = run(pasted(foreign, "--no-start")).await;
        let is_refused = attempt.code == 2 && attempt.stderr.contains("holds S3 of cluster");
        is_refused.then_some(()).ok_or(format!("{attempt:?}"))
    })
    .await;

    let joined = run(pasted(second, "--name S2 --witness --no-start")).await.expect(0);
    assert!(joined.stderr.contains("the node S2 is set up"), "{joined:?}");
    // As a service would: the same command at each start, although the token is gone.
    fs::remove_file(&wrong).expect("the file");
    second.start(second.join_command(&first.peer.address(), &wrong));
    first
        .until_status("S2 is a ready witness with a detector", |status| {
            member(status, "S2")
                .is_some_and(|it| it.server.ready == Some(true) && it.server.role == Some(Role::Witness))
                && viewed(status, "S2").is_some_and(|it| !it.lfd_silent)
        })
        .await;
    run(second.node(&[])).await.fails(1, "another node already runs in");
}

#[tokio::test]
async fn a_node_whose_machine_name_is_taken_adds_its_address() {
    let cluster = Cluster::new(Setup::nodes(2)).await;
    let (first, second) = (cluster.server("S1"), cluster.server("S2"));
    run(first.node_with_ports(&["init", "--host", "localhost"])).await.expect(0);
    first.start(first.node(&[]));
    let token = first.join_token().display().to_string();
    let join =
        second.node_with_ports(&["--join", &first.peer.address(), "--token-file", &token, "--no-start"]);
    let joined = run(join).await.expect(0);
    let suffix = format!("-127.0.0.1-{} is set up", second.listen.number);
    assert!(joined.stderr.contains(&suffix), "{joined:?}");
}

#[tokio::test]
async fn a_node_adopts_holds_and_stops_its_server_and_notifies_systemd() {
    let mut cluster = Cluster::new(Setup::nodes(1)).await;
    cluster.server("S1").init_node().await.expect(0);
    cluster.use_keys_of("S1");
    let (machine, http) = (cluster.server("S1"), &cluster.http);
    let lfd = |path| format!("{}/v1/{path}", machine.url_of(&machine.control[0]));
    let sockets = tempfile::tempdir().expect("a directory with a short path");
    let path = sockets.path().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_nonblocking(true).expect("a socket");
    let notified = async |message: &str| {
        until(message, async || {
            let mut buffer = [0; 64];
            let size = systemd.recv(&mut buffer).map_err(|error| error.to_string())?;
            (buffer[..size].trim_ascii_end() == message.as_bytes())
                .then_some(())
                .ok_or("another message".to_owned())
        })
        .await;
    };
    // A program with hooks of its own is a node, too.
    let mut guard = cli::command(example("guard"));
    guard.args(["node", "--data"]).arg(&machine.data);
    guard.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "400000").env_remove("WATCHDOG_PID");
    machine.start(guard);
    notified("READY=1").await;
    notified("WATCHDOG=1").await;
    cluster.until_voters(&["S1"]).await;
    let add = format!("{}/v1/counter/add", machine.url());
    let refused = until("the server answers", async || {
        http.post(&add, &json!({"name": "locked-1", "amount": 1})).await?.if_final()
    });
    assert_eq!(refused.await.status, 403);

    let server = machine.server_pid().expect("the server runs");
    machine.stop(Signal::KILL).await;
    let restart = async || {
        let mut command = machine.node(&[]);
        command.env("NOTIFY_SOCKET", &path);
        machine.start(command);
        notified("READY=1").await;
    };
    restart().await;
    assert_eq!(machine.server_pid(), Some(server), "the new node has adopted it");

    let stopped = caller(machine).post(lfd("stop")).json(&json!({})).send().await;
    assert_eq!(stopped.expect("an answer").status(), 200);
    until("the server has ended", async || ensure(machine.server_pid().is_none(), "it runs")).await;
    machine.stop(Signal::TERM).await.expect(0);
    restart().await;
    assert_eq!(machine.server_pid(), None, "it is still held down");

    let launched = caller(machine).post(lfd("launch")).json(&json!({})).send().await;
    assert_eq!(launched.expect("an answer").status(), 200);
    cluster.until_voters(&["S1"]).await;
    machine.stop(Signal::TERM).await.expect(0);
    notified("STOPPING=1").await;
    assert_eq!(machine.server_pid(), None);
    machine.start(machine.node(&[]));
    cluster.until_voters(&["S1"]).await;
    fs::rename(&machine.data, machine.data.with_file_name("moved")).expect("the directory moves");
    machine.finish().await.expect(7);
    assert!(!machine.data.join("identity.json").exists());
}

#[tokio::test]
async fn a_node_that_looks_for_its_address_feeds_the_watchdog() {
    let cluster = Cluster::new(Setup::nodes(1)).await;
    let machine = cluster.server("S1");
    machine.init_node().await.expect(0);
    // The node knows no other member, so it contacts nobody.
    let file = machine.data.join("node/settings.json");
    let mut settings: serde_json::Value = serde_json::from_slice(&fs::read(&file).unwrap()).unwrap();
    settings["addresses"]["host"] = json!("203.0.113.77");
    settings["addresses"]["found"] = json!(true);
    fs::write(&file, settings.to_string()).unwrap();

    let sockets = tempfile::tempdir().expect("a directory with a short path");
    let path = sockets.path().join("notify");
    let systemd = tokio::net::UnixDatagram::bind(&path).expect("a socket");
    let mut command = machine.node(&[]);
    command.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "400000").env_remove("WATCHDOG_PID");
    machine.start(command);
    machine.until_says("looking for its new one").await;
    let fed = async {
        let mut buffer = [0; 64];
        while !buffer.starts_with(b"WATCHDOG=1") {
            systemd.recv(&mut buffer).await.expect("a message");
        }
    };
    tokio::time::timeout(quorate_harness::PATIENCE, fed).await.expect("the watchdog starves");
}
