//! What happens to the processes of a command under `lock run`.

use std::fs;
use std::io::Write as _;

use quorate_harness::cli::{self, run, run_with_stdin};
use quorate_harness::{Cluster, Process, Signal, until};
use rustix::process::{Pid, kill_process};

use super::{HOLD, QUORATE, holder, run_script, words};

/// A command with a child that only SIGKILL ends. It prints the child's pid first.
const STUBBORN: &str = "trap '' TERM; sleep 600 & trap 'echo terminated' TERM; echo $! running; wait; wait";

/// Whether the process runs whose pid is the first word of `output`.
fn runs(output: &str) -> bool {
    let pid: u32 = output.split_whitespace().next().and_then(|pid| pid.parse().ok()).expect("a pid");
    fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| stat.contains("(sleep) S"))
}

/// Starts [`STUBBORN`], and waits until its child sleeps.
async fn stubborn(cluster: &Cluster, ttl: &str) -> Process {
    let holder = holder(cluster, &format!("lock run x --ttl {ttl}"), STUBBORN).await;
    until_child(&holder, true).await;
    holder
}

async fn until_child(holder: &Process, should_run: bool) {
    let probe = async || if runs(&holder.stdout()) == should_run { Ok(()) } else { Err(holder.stderr()) };
    until(if should_run { "the child runs" } else { "the child has ended" }, probe).await;
}

/// consul#9788 and consul#1843: the holder continued when it was cut off.
#[tokio::test]
async fn a_holder_that_is_cut_off_ends_the_group_by_its_own_timer() {
    let cluster = Cluster::start(1).await;
    let holder = stubborn(&cluster, "6s").await;
    cluster.pause("S1");
    assert_eq!(holder.finish().await.code, 75);
    assert!(holder.stdout().ends_with("terminated\n"), "{}", holder.stdout());
    until_child(&holder, false).await;
}

#[tokio::test]
async fn the_group_ends_if_the_holder_is_killed() {
    let cluster = Cluster::start(1).await;
    let holder = stubborn(&cluster, "1h").await;
    holder.signal(Signal::KILL);
    until_child(&holder, false).await;
}

#[tokio::test]
async fn the_group_ends_if_the_watchdog_is_killed() {
    let cluster = Cluster::start(1).await;
    let holder = holder(&cluster, "lock run x --ttl 1h", HOLD).await;
    let parent = format!("PPid:\t{}\n", holder.pid());
    let watchdog = fs::read_dir("/proc").expect("the processes").flatten().find_map(|process| {
        let read = |file| fs::read_to_string(process.path().join(file)).ok();
        let is_it = read("cmdline")? == "quorate-watchdog\0" && read("status")?.contains(&parent);
        Pid::from_raw(process.file_name().to_str()?.parse().ok()?).filter(|_| is_it)
    });
    kill_process(watchdog.expect("a watchdog"), Signal::KILL).expect("the watchdog can be killed");
    assert_eq!(holder.finish().await.code, 75);
    assert!(holder.stderr().contains("watchdog"), "{}", holder.stderr());
}

#[tokio::test]
async fn the_group_of_a_paused_holder_ends_before_the_lock_passes_on() {
    let cluster = Cluster::start(1).await;
    let holder = stubborn(&cluster, "4s").await;
    holder.signal(Signal::STOP);
    run_script(&cluster, "lock run x", "true").await.expect(0);
    assert!(!runs(&holder.stdout()));
    holder.stop(Signal::CONT).await.expect(75);
}

#[tokio::test]
async fn processes_that_the_command_leaves_behind_are_ended() {
    let cluster = Cluster::start(1).await;
    // The child keeps stdout open, so this returns only if it has ended.
    run_script(&cluster, "lock run x", "sleep 600 & exit 3").await.expect(3);
}

#[tokio::test]
async fn signals_are_forwarded() {
    let cluster = Cluster::start(1).await;
    let script = "trap 'echo reloaded' USR1; trap 'exit 9' TERM; echo running; while :; do sleep 0.1; done";
    let holder = holder(&cluster, "lock run x --ttl 1h", script).await;
    holder.signal(Signal::USR1);
    holder.until_says("reloaded").await;
    holder.stop(Signal::TERM).await.expect(9);
    run_script(&cluster, "lock run x --try", "true").await.expect(0);
}

#[tokio::test]
async fn nohup_also_protects_the_command() {
    let cluster = Cluster::start(1).await;
    let mut command = cli::command("nohup");
    command.arg(QUORATE).args(words(&cluster, "lock run x", Some("kill -HUP $PPID $$; exit 7")));
    run(command).await.expect(7);
}

#[tokio::test]
async fn a_loss_right_before_the_command_exits_is_reported() {
    let cluster = Cluster::start(1).await;
    let script = format!("'{QUORATE}' lock release x --force");
    let lost = run_script(&cluster, "lock run x --ttl 1h", &script).await.expect(75);
    assert!(lost.stderr.contains("lost the lock") && !lost.stderr.contains("WARN"), "{lost:?}");
}

#[tokio::test]
#[ignore = "needs script, from util-linux"]
async fn the_command_reads_the_terminal_and_gives_it_back() {
    let cluster = Cluster::start(1).await;
    let (input, mut typist) = std::io::pipe().expect("a pipe");
    typist.write_all(b"one\ntwo\n").expect("room in the pipe");
    let shell =
        r#""$QUORATE" lock run x -- sh -c 'read a; kill -TSTP $$; echo "inner $a"'; read b; echo "outer $b""#;
    // `script` gives the shell a controlling terminal.
    let mut command = cli::command("script");
    command
        .args(["--quiet", "--return", "--command", shell, "/dev/null"])
        .envs([("SHELL", "/bin/sh"), ("QUORATE", QUORATE), ("QUORATE_SERVERS", cluster.url("S1").as_str())])
        .stdin(input);
    let shown = run_with_stdin(command).await.expect(0).stdout;
    assert!(shown.contains("inner one") && shown.contains("outer two"), "{shown}");
}
