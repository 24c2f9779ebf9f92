//! Two nested `lock run` on a terminal.

use std::io::Write as _;

use quorate_harness::{Cluster, Process, cli, program};

use super::run_script;

const NESTED: &str = r#""$QUORATE" lock run x --ttl 1h -- "$QUORATE" lock run y --ttl 1h -- sh -c "$INNER""#;
const CTRL_C: u8 = 3;
const CTRL_Z: u8 = 26;

/// Runs the bash script `outer` with a controlling terminal, until `inner` prints `running`.
async fn terminal(cluster: &Cluster, outer: &str, inner: &str) -> Process {
    let mut command = cli::command("env");
    command
        .args(["--default-signal", "script", "--quiet", "--return", "--command", outer, "/dev/null"])
        .envs([("SHELL", "/bin/bash"), ("INNER", inner)])
        .env("QUORATE", program())
        .env("QUORATE_SERVERS", cluster.url("S1"));
    let terminal = Process::spawn("script", command);
    terminal.until_says("running").await;
    terminal
}

fn press(terminal: &Process, key: u8) {
    terminal.with_stdin(|stdin| stdin.write_all(&[key])).expect("the terminal accepts input");
}

#[tokio::test]
#[ignore = "needs script, from util-linux"]
async fn ctrl_c_ends_a_loop_and_releases_the_locks() {
    let cluster = Cluster::start(1).await;
    for trap in ["", "trap 'exit 0' INT;"] {
        let inner = format!("{trap} echo running; while :; do sleep 0.1; done");
        let terminal = terminal(&cluster, &format!("while :; do {NESTED}; exit 9; done"), &inner).await;
        press(&terminal, CTRL_C);
        terminal.finish().await.expect(130);
        for line in ["lock run x --try", "lock run y --try"] {
            run_script(&cluster, line, "true").await.expect(0);
        }
    }
}

#[tokio::test]
#[ignore = "needs script, from util-linux"]
async fn ctrl_z_suspends_the_job_until_fg() {
    let cluster = Cluster::start(1).await;
    let outer = format!("set -m; {NESTED}; echo suspended $?; fg");
    let terminal = terminal(&cluster, &outer, "echo running; read code; exit $code").await;
    press(&terminal, CTRL_Z);
    terminal.until_says("suspended 148").await;
    terminal.types("7");
    terminal.finish().await.expect(7);
}

/// Without job control, nobody could continue a job, so Ctrl-Z must have no effect.
#[tokio::test]
#[ignore = "needs script, from util-linux"]
async fn the_command_and_then_its_caller_read_the_terminal() {
    let cluster = Cluster::start(1).await;
    let outer = format!("{NESTED}; read b; echo outer $b");
    let terminal = terminal(&cluster, &outer, "echo running; read a; echo inner $a").await;
    press(&terminal, CTRL_Z);
    terminal.types("one\ntwo");
    terminal.finish().await.expect(0).says("inner one").says("outer two");
}
