//! The first start of a node and later ones: mistakes, repetitions, signals and systemd.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::process::Command;

use rustix::process::Signal;
use serde_json::json;

use super::machine::{Machine, named};
use crate::example::example;
use crate::support::cli::{Run, run};
use crate::support::http::{Http, Keys};
use crate::support::until;

#[track_caller]
fn fails(run: Run, code: i32, text: &str) {
    assert!(run.code == code && run.stderr.contains(text), "expected {code} and {text:?}: {run:?}");
}

#[tokio::test]
async fn mistakes_are_named_and_create_no_cluster() {
    let machine = Machine::new("A");
    let (own, ports) = (machine.peer(), machine.port_flags());
    let node = async |words: &[&str]| {
        let mut command = machine.command(words);
        command.args(&ports);
        run(command).await
    };
    fails(node(&[]).await, 2, "there is no node in");
    fails(node(&["--host", "127.0.0.1"]).await, 2, "there is no node in");
    fails(node(&["--host", "0.0.0.0"]).await, 2, "other machines cannot connect to 0.0.0.0");
    fails(node(&["--join", "http://a"]).await, 2, "is not a HOST or HOST:PORT");
    fails(node(&["--join", &own, "--name", "a b"]).await, 2, "is not a node's name");
    fails(node(&["--join", &own, "--token-file", "-"]).await, 2, "cannot read a token from stdin");
    fails(node(&["--join", &own, "--bind", "0.0.0.0"]).await, 2, "--token-file is missing");
    assert!(!machine.data.exists());
    fails(node(&["--join", &own]).await, 2, "only this node's own address");

    let taken = std::net::TcpListener::bind(machine.ports[3].address()).expect("a reserved port");
    fails(machine.init().await, 1, "the port is in use");
    drop(taken);
    assert!(!machine.data.join("identity.json").exists());

    machine.init().await.expect(0);
    let identity = fs::read(machine.data.join("identity.json")).expect("a cluster");
    fails(machine.init().await, 1, "already holds A of cluster");
    fails(node(&["--name", "B"]).await, 2, "belongs to the node A, not to B");
    fails(node(&["--witness"]).await, 2, "a server keeps its role");
    // An address for documentation, which no machine has. The node only tries to listen on it.
    fails(node(&["--host", "192.0.2.1"]).await, 1, "192.0.2.1 is not an address of this machine");
    fs::write(machine.data.join("node/settings.json"), "{").expect("a file");
    fails(node(&[]).await, 2, "To write it again, start the node with --host");
    node(&["--host", "127.0.0.1", "--no-start"]).await.expect(0);
    assert_eq!(fs::read(machine.data.join("identity.json")).expect("the cluster"), identity);

    let _taken = std::net::TcpListener::bind(machine.ports[1].address()).expect("a reserved port");
    fails(node(&[]).await, 1, "the server cannot start");
}

#[tokio::test]
async fn the_printed_command_joins_after_a_refusal_and_an_interruption_and_can_be_repeated() {
    let (mut first, mut second) = (Machine::new("A"), Machine::new("B"));
    let printed = first.init().await.expect(0);
    assert!(printed.stderr.contains("cluster set target-size 5"), "{printed:?}");
    let pasted = |machine: &Machine, more: &str| {
        let flags = machine.port_flags().join(" ");
        let mut shell = Command::new("bash");
        shell.arg("-c").arg(format!("{} {flags} {more} --data \"$0\"", printed.stdout.trim()));
        shell.arg(&machine.data);
        shell
    };

    // The first node is still down, so the second one waits.
    second.spawn(second.join_command(&first, &first.token()));
    until("it retries", async || {
        second.log().contains("join failed, retrying").then_some(()).ok_or(second.log())
    })
    .await;
    assert_eq!(second.stop(Signal::TERM).await, Some(0));

    first.start(&[]);
    first.until_voters(&["A"]).await;
    let token = fs::read_to_string(first.token()).expect("the token of `init`");
    let (authority, _) = token.rsplit_once('.').expect("three parts");
    let wrong = second.data.with_file_name("wrong.token");
    fs::write(&wrong, format!("{authority}.{}", "A".repeat(43))).expect("a file");
    fails(run(second.join_command(&first, &wrong)).await, 1, "`quorate node token`");
    let foreign = Machine::new("X");
    foreign.init().await.expect(0);
    fails(
        run(second.join_command(&first, &foreign.token())).await,
        1,
        "the token does not fit the server at",
    );

    // Somebody has run `init` on a machine that was to join.
    until("the join command is refused there", async || {
        let attempt = run(pasted(&foreign, "--no-start")).await;
        let is_refused = attempt.code == 2 && attempt.stderr.contains("holds X of cluster");
        is_refused.then_some(()).ok_or(format!("{attempt:?}"))
    })
    .await;

    let joined = run(pasted(&second, "--name B --witness --no-start")).await.expect(0);
    assert!(joined.stderr.contains("the node B is set up"), "{joined:?}");
    // As a service would: the same command at each start, although the token is gone.
    fs::remove_file(&wrong).expect("the file");
    second.spawn(second.join_command(&first, &wrong));
    let status = first
        .until_status("B is a ready witness with a detector", |status| {
            named(&status["servers"], "B")["ready"] == true
                && named(&status["view"]["members"], "B")["lfd_silent"] == false
        })
        .await;
    assert_eq!(named(&status["servers"], "B")["role"], "witness");
    fails(run(second.command(&[])).await, 1, "another node already runs in");
}

#[tokio::test]
async fn a_node_whose_machine_name_is_taken_adds_its_address() {
    let (mut first, second) = (Machine::new("unused"), Machine::new("unused"));
    let mut init = crate::support::cli::quorate_command();
    init.args(["node", "init", "--host", "localhost", "--data"]).arg(&first.data).args(first.port_flags());
    run(init).await.expect(0);
    first.start(&[]);
    let token = first.token().display().to_string();
    let mut join = second.command(&["--join", &first.peer(), "--token-file", &token, "--no-start"]);
    join.args(second.port_flags());
    let joined = run(join).await.expect(0);
    let suffix = format!("-127.0.0.1-{} is set up", second.ports[0].number);
    assert!(joined.stderr.contains(&suffix), "{joined:?}");
}

#[tokio::test]
async fn a_node_adopts_holds_and_stops_its_server_and_notifies_systemd() {
    let mut machine = Machine::new("A");
    machine.init().await.expect(0);
    let http = Http::with_keys(&Keys::read(&machine.data));
    let sockets = tempfile::tempdir().expect("a directory with a short path");
    let path = sockets.path().join("notify");
    let systemd = UnixDatagram::bind(&path).expect("a socket");
    systemd.set_nonblocking(true).expect("a socket");
    let notified = async |message: &str| {
        until(message, async || {
            let mut buffer = [0; 64];
            let size = systemd.recv(&mut buffer).map_err(|error| error.to_string())?;
            (&buffer[..size] == message.as_bytes()).then_some(()).ok_or("another message".to_owned())
        })
        .await;
    };
    // A program with hooks of its own is a node, too.
    let mut guard = Command::new(example("guard"));
    guard.args(["node", "--data"]).arg(&machine.data);
    guard.env("NOTIFY_SOCKET", &path).env("WATCHDOG_USEC", "400000").env_remove("WATCHDOG_PID");
    machine.spawn(guard);
    notified("READY=1").await;
    notified("WATCHDOG=1").await;
    machine.until_voters(&["A"]).await;
    let add = format!("https://{}/v1/counter/add", machine.ports[0].address());
    let refused = until("the server answers", async || {
        http.post(&add, &json!({"name": "locked-1", "amount": 1})).await?.if_final()
    });
    assert_eq!(refused.await.status, 403);

    let server = machine.server().expect("the server runs");
    machine.stop(Signal::KILL).await;
    let mut command = machine.command(&[]);
    command.env("NOTIFY_SOCKET", &path);
    machine.spawn(command);
    notified("READY=1").await;
    assert_eq!(machine.server(), Some(server), "the new node has adopted it");

    let stopped = machine.client().post(machine.lfd("stop")).json(&json!({})).send().await;
    assert_eq!(stopped.expect("an answer").status(), 200);
    until("the server has ended", async || machine.server().map_or(Ok(()), |pid| Err(format!("{pid:?}"))))
        .await;
    assert_eq!(machine.stop(Signal::TERM).await, Some(0));
    let mut command = machine.command(&[]);
    command.env("NOTIFY_SOCKET", &path);
    machine.spawn(command);
    notified("READY=1").await;
    assert_eq!(machine.server(), None, "it is still held down");

    let launched = machine.client().post(machine.lfd("launch")).json(&json!({})).send().await;
    assert_eq!(launched.expect("an answer").status(), 200);
    machine.until_voters(&["A"]).await;
    assert_eq!(machine.stop(Signal::TERM).await, Some(0));
    notified("STOPPING=1").await;
    assert_eq!(machine.server(), None);
    machine.start(&[]);
    machine.until_voters(&["A"]).await;
    fs::rename(&machine.data, machine.data.with_file_name("moved")).expect("the directory moves");
    assert_eq!(machine.ended().await, Some(7));
    assert!(!machine.data.join("identity.json").exists());
}
