//! Administrators' commands on a node, without a login.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::process::{Signal, geteuid};

use super::machine::Machine;
use crate::support::cli::{Run, quorate_command, run};
use crate::support::process::Port;
use crate::support::until;

const NOBODY: u32 = 65_534;
const HOUR_MS: u64 = 3_600_000;

/// Runs a command without flags for the connection. Only the environment names the node.
async fn on(machine: &Machine, line: &str) -> Run {
    let mut command = quorate_command();
    command.args(line.split(' ')).env("QUORATE_DATA", &machine.data);
    // The place of a login.
    command.env("XDG_CONFIG_HOME", machine.data.with_file_name("config"));
    run(command).await
}

#[track_caller]
fn fails(run: Run, code: i32, text: &str) {
    assert!(run.code == code && run.stderr.contains(text), "not {code} with {text:?}: {run:?}");
}

fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("a clock").as_millis() as u64
}

#[tokio::test]
async fn the_keys_of_a_node_replace_a_login_but_no_explicit_setting() {
    let before = now_ms();
    let node = Machine::first("a").await;
    let (data, url) = (node.data.display(), format!("https://{}", node.ports[0].address()));
    assert_eq!(on(&node, "cluster status --json").await.expect(0).json()["primary"], "a");
    assert!(on(&node, "cluster safe-to-stop a").await.expect(1).stdout.starts_with("no: only 0 of 1"));

    // The token of `node init` is like any other.
    let first = on(&node, "token list --json").await.expect(0).json()["join_tokens"][0].take();
    assert_eq!(first["uses"], 3);
    assert!((before..=now_ms()).contains(&(first["expires_ms"].as_u64().unwrap() - HOUR_MS)), "{first}");
    on(&node, &format!("token revoke {}", first["name"].as_str().unwrap())).await.expect(0);
    let printed = on(&node, "node token --uses 2").await.expect(0).stdout;
    assert!(printed.ends_with(&format!(" node --join {} --token-file -\n", node.peer())), "{printed}");
    let left = on(&node, "token list --json").await.expect(0).json()["join_tokens"].take();
    assert!(left.as_array().unwrap().len() == 1 && left[0]["uses"] == 2, "{left}");

    // The same address without the keys has no rights, and a token has only its own.
    let token = node.data.with_file_name("reader.token");
    fs::write(&token, on(&node, "token create reader --allow *=read").await.expect(0).stdout).unwrap();
    let (ca, token) = (format!("--ca {data}/ca.pem"), format!("--token-file {}", token.display()));
    fails(on(&node, &format!("cluster status --servers {url} {ca}")).await, 1, "token");
    fails(on(&node, &format!("token list --servers {url} {ca} {token}")).await, 1, "lacks the permission");
    let closed = Port::reserve().address();
    fails(on(&node, &format!("cluster status --servers {closed} --timeout 100ms")).await, 1, &closed);
    on(&node, &format!("login {url} {ca} {token}")).await.expect(0);
    fails(on(&node, "token list").await, 1, "lacks the permission");
    on(&node, &format!("token list --data {data}")).await.expect(0);
    on(&node, &format!("token list --data {data} --servers {url}")).await.expect(0);

    // The node's GFD and manager refuse a command from anybody but an administrator. They still list
    // the servers.
    let writer = node.data.with_file_name("writer.token");
    let create = format!("token create writer --allow counter=write --data {data}");
    fs::write(&writer, on(&node, &create).await.expect(0).stdout).unwrap();
    for (port, sum) in node.ports[3..].iter().zip(["1\n", "2\n"]) {
        let add = format!("client add 1 --servers {} {ca} --timeout 30s", port.address());
        fails(on(&node, &add).await, 1, "token");
        let add = format!("{add} --token-file {} --to a --copies all", writer.display());
        assert_eq!(on(&node, &add).await.expect(0).stdout, sum);
    }

    fails(on(&node, &format!("doctor --data {data} {token}")).await, 2, "leave out one");
    fails(on(&node, &format!("doctor --data {data}/log")).await, 2, "not the data directory of a node");
}

#[tokio::test]
async fn a_machine_whose_server_was_removed_still_shows_the_status() {
    let first = Machine::first("a").await;
    first.admin(&["cluster", "set", "target-size", "1"]).await.expect(0);
    let mut second = Machine::new("b");
    second.spawn(second.join_command(&first, &first.token()));
    until("b knows the address of a", async || {
        let members = fs::read_to_string(second.data.join("node/members.json")).unwrap_or_default();
        members.contains(&first.peer()).then_some(()).ok_or(members)
    })
    .await;
    second.stop(Signal::TERM).await;
    until("b is removed", async || {
        // The manager may be faster.
        first.admin(&["cluster", "remove", "b"]).await;
        let status = on(&second, "cluster status --json").await;
        let is_alone = status.code == 0 && status.json()["servers"].as_array().unwrap().len() == 1;
        is_alone.then_some(()).ok_or(format!("{status:?}"))
    })
    .await;
    let findings = on(&second, "doctor --json").await.expect(1).stdout;
    assert!(findings.contains("no_backup"), "{findings}");
    for change in ["node token", "cluster set mode active", "token revoke admin"] {
        fails(on(&second, change).await, 1, "Run the command on another node");
    }
}

#[tokio::test]
async fn another_user_is_told_to_log_in() {
    // The parents of `target/` may be private.
    let dir = tempfile::tempdir().unwrap();
    let (program, data) = (dir.path().join("quorate"), dir.path().join("data"));
    // If this process wrote the copy, another test's child could inherit the open file, and keep it busy.
    assert!(Command::new("cp").arg(env!("CARGO_BIN_EXE_quorate")).arg(&program).status().unwrap().success());
    fs::set_permissions(dir.path(), fs::Permissions::from_mode(0o755)).unwrap();
    fs::create_dir(&data).unwrap();
    fs::set_permissions(&data, fs::Permissions::from_mode(0o000)).unwrap();
    for words in [&["cluster", "status"][..], &["doctor"], &["node", "token"]] {
        let mut command = Command::new(&program);
        command.env_clear().args(words).arg("--data").arg(&data);
        if geteuid().is_root() {
            command.uid(NOBODY).gid(NOBODY);
        }
        fails(run(command).await, 1, "Run the command with sudo, or log in");
    }
    fs::set_permissions(&data, fs::Permissions::from_mode(0o700)).unwrap();
}
