//! Administrators' commands on a node, without a login.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use quorate_harness::cli::run;
use quorate_harness::{Cluster, Port, Setup, Signal, until};
use rustix::process::geteuid;

const NOBODY: u32 = 65_534;
const HOUR_MS: u64 = 3_600_000;

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_millis() as u64
}

#[tokio::test]
async fn the_keys_of_a_node_replace_a_login_but_no_explicit_setting() {
    let before = now_ms();
    let cluster = Cluster::with(Setup::nodes(1)).await;
    let node = cluster.server("S1");
    let (data, url) = (node.data.display(), node.url());
    assert_eq!(node.admin("cluster status --json").await.expect(0).json()["primary"], "S1");
    assert!(node.admin("cluster safe-to-stop S1").await.expect(1).stdout.starts_with("no: only 0 of 1"));

    // The token of `node init` is like any other.
    let first = node.admin("token list --json").await.expect(0).json()["join_tokens"][0].take();
    assert_eq!(first["uses"], 3);
    assert!((before..=now_ms()).contains(&(first["expires_ms"].as_u64().unwrap() - HOUR_MS)), "{first}");
    node.admin(&format!("token revoke {}", first["name"].as_str().unwrap())).await.expect(0);
    let printed = node.admin("node token --uses 2").await.expect(0).stdout;
    let join = format!(" node --join {} --token-file -\n", node.peer.address());
    assert!(printed.ends_with(&join), "{printed}");
    let left = node.admin("token list --json").await.expect(0).json()["join_tokens"].take();
    assert!(left.as_array().unwrap().len() == 1 && left[0]["uses"] == 2, "{left}");

    // The same address without the keys has no rights, and a token has only its own.
    let token = node.data.with_file_name("reader.token");
    fs::write(&token, node.admin("token create reader --allow *=read").await.expect(0).stdout).unwrap();
    let (ca, token) = (format!("--ca {data}/ca.pem"), format!("--token-file {}", token.display()));
    node.admin(&format!("cluster status --servers {url} {ca}")).await.fails(1, "token");
    node.admin(&format!("token list --servers {url} {ca} {token}")).await.fails(1, "lacks the permission");
    let closed = Port::reserve().address();
    node.admin(&format!("cluster status --servers {closed} --timeout 100ms")).await.fails(1, &closed);
    node.admin(&format!("login {url} {ca} {token}")).await.expect(0);
    node.admin("token list").await.fails(1, "lacks the permission");
    node.admin(&format!("token list --data {data}")).await.expect(0);
    node.admin(&format!("token list --data {data} --servers {url}")).await.expect(0);

    // The node's GFD and manager refuse a command from anybody but an administrator. They still list
    // the servers.
    let writer = node.data.with_file_name("writer.token");
    let create = format!("token create writer --allow counter=write --data {data}");
    fs::write(&writer, node.admin(&create).await.expect(0).stdout).unwrap();
    for (port, sum) in node.control[1..].iter().zip(["1\n", "2\n"]) {
        let add = format!("client add 1 --servers {} {ca} --timeout 30s", port.address());
        node.admin(&add).await.fails(1, "token");
        let add = format!("{add} --token-file {} --to S1 --copies all", writer.display());
        assert_eq!(node.admin(&add).await.expect(0).stdout, sum);
    }

    node.admin(&format!("doctor --data {data} {token}")).await.fails(2, "leave out one");
    node.admin(&format!("doctor --data {data}/log")).await.fails(2, "not the data directory of a node");
}

#[tokio::test]
async fn a_machine_whose_server_was_removed_still_shows_the_status() {
    let mut cluster = Cluster::with(Setup::nodes(1)).await;
    cluster.add("S2");
    let (first, second) = (cluster.server("S1"), cluster.server("S2"));
    first.soon("cluster set target-size 1").await;
    cluster.join("S2", "S1").await;
    until("S2 knows the address of S1", async || {
        let members = fs::read_to_string(second.data.join("node/members.json")).unwrap_or_default();
        members.contains(&first.peer.address()).then_some(()).ok_or(members)
    })
    .await;
    second.stop(Signal::TERM).await;
    until("S2 is removed", async || {
        // The manager may be faster.
        first.admin("cluster remove S2").await;
        let status = second.admin("cluster status --json").await;
        let is_alone = status.code == 0 && status.json()["servers"].as_array().unwrap().len() == 1;
        is_alone.then_some(()).ok_or(format!("{status:?}"))
    })
    .await;
    let findings = second.admin("doctor --json").await.expect(1).stdout;
    assert!(findings.contains("no_backup"), "{findings}");
    for change in ["node token", "cluster set mode active", "token revoke admin"] {
        second.admin(change).await.fails(1, "Run the command on another node");
    }
}

#[tokio::test]
async fn another_user_is_told_to_log_in() {
    // The parents of `target/` may be private.
    let dir = tempfile::tempdir().unwrap();
    let (program, data) = (dir.path().join("quorate"), dir.path().join("data"));
    // If this process wrote the copy, another test's child could inherit the open file, and keep it busy.
    assert!(Command::new("cp").arg(quorate_harness::program()).arg(&program).status().unwrap().success());
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o000)).unwrap();
    for words in [&["cluster", "status"][..], &["doctor"], &["node", "token"]] {
        let mut command = Command::new(&program);
        command.env_clear().args(words).arg("--data").arg(&data);
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        run(command).await.fails(1, "Run the command with sudo, or log in");
    }
    fs::set_permissions(&data, fs::Permissions::from_mode(0o700)).unwrap();
}

#[tokio::test]
async fn a_slow_handshake_is_not_reported_as_a_lack_of_tls() {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    let port = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = port.local_addr().unwrap().to_string();
    let serving = async {
        let _handshake = port.accept().await.unwrap();
        let (mut plain, _) = port.accept().await.unwrap();
        assert!(plain.read(&mut [0; 4096]).await.unwrap() > 0);
        plain.write_all(b"HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n").await.unwrap();
        std::future::pending().await
    };
    let dir = quorate_harness::temp_dir("health-");
    let words = ["health", "--timeout", "1s", "--data", &dir.path().to_string_lossy()];
    let variables = [("QUORATE_LISTEN", address.as_str())];
    tokio::select! {
        run = quorate_harness::cli::with_environment(words, &variables) => drop(run.fails(1, "timed out")),
        () = serving => {}
    }
}
