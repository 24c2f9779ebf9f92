//! What happens to the processes of a command under `lock run`.

use std::fs;

use quorate_harness::cli::{self, run};
use quorate_harness::{Cluster, Process, Signal, program, until};
use rustix::process::{Pid, kill_process};

use super::{holder, run_script, words};

/// A command with a child that only SIGKILL ends: an orphan in another session, whose pid it prints.
const STUBBORN: &str = "trap 'echo terminated' TERM; (trap '' TERM; setsid sleep 600 & echo $! running)
    while :; do sleep 600 & wait; done";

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
async fn a_holder_that_is_cut_off_ends_the_command_by_its_own_timer() {
    let cluster = Cluster::start(1).await;
    let holder = stubborn(&cluster, "6s").await;
    cluster.pause("S1");
    assert_eq!(holder.finish().await.code, 75);
    assert!(holder.stdout().ends_with("terminated\n"), "{}", holder.stdout());
    until_child(&holder, false).await;
}

#[tokio::test]
async fn the_command_ends_if_the_holder_is_killed() {
    let cluster = Cluster::start(1).await;
    let holder = stubborn(&cluster, "6s").await;
    holder.signal(Signal::KILL);
    until_child(&holder, false).await;
    holder.until_says("terminated").await;
}

#[tokio::test]
async fn the_command_ends_if_the_watchdog_is_killed() {
    let cluster = Cluster::start(1).await;
    let holder = stubborn(&cluster, "1h").await;
    let parent = format!("PPid:\t{}\n", holder.pid());
    let watchdog = fs::read_dir("/proc").expect("the processes").flatten().find_map(|process| {
        let read = |file| fs::read_to_string(process.path().join(file)).ok();
        let is_it = read("cmdline")? == "quorate-watchdog\0" && read("status")?.contains(&parent);
        Pid::from_raw(process.file_name().to_str()?.parse().ok()?).filter(|_| is_it)
    });
    kill_process(watchdog.expect("a watchdog"), Signal::KILL).expect("the watchdog can be killed");
    assert_eq!(holder.finish().await.code, 75);
    assert!(holder.stderr().contains("watchdog"), "{}", holder.stderr());
    assert!(!runs(&holder.stdout()));
}

#[tokio::test]
async fn the_command_of_a_paused_holder_ends_before_the_lock_passes_on() {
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
    let script = "timeout 600 sh -c 'kill -USR1 $0; exec sleep 600' $$ & while :; do sleep 0.1; done";
    let script = format!("trap 'exit 3' USR1; {script}");
    run_script(&cluster, "lock run x --linger 100ms", &script).await.fails(3, "timeout (pid ");
}

#[tokio::test]
async fn processes_linger_under_the_lock_and_a_daemon_survives() {
    let cluster = Cluster::start(1).await;
    let script = format!(
        "setsid sleep 600 & echo $! running
        (while kill -0 $$ 2>/dev/null; do sleep 0.05; done; '{}' lock held $QUORATE_FENCE) &",
        program().display()
    );
    let holder = holder(&cluster, "elect x --as ada --ttl 1h --linger 1h", &script).await;
    assert_eq!(holder.finish().await.expect(0).says("\nheld\n").stderr, "");
    until_child(&holder, true).await;
}

#[tokio::test]
async fn a_signal_ends_the_lingering_without_success() {
    let cluster = Cluster::start(1).await;
    let script = "(while kill -0 $$; do sleep 0.05; done; echo running; exec sleep 600) &";
    let holder = holder(&cluster, "lock run x --ttl 1h --linger 1h", script).await;
    holder.stop(Signal::TERM).await.expect(143);
}

#[tokio::test]
async fn a_child_can_clean_up_after_a_signal_has_ended_its_shell() {
    let cluster = Cluster::start(1).await;
    let script = "(trap 'sleep 0.3 && echo clean; exit' TERM; echo running; while :; do sleep 0.1; done); :";
    let holder = holder(&cluster, "lock run x --ttl 1h --linger 1h", script).await;
    assert_eq!(holder.stop(Signal::TERM).await.expect(143).stdout, "running\nclean\n");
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
    command.arg(program()).args(words(&cluster, "lock run x", Some("kill -HUP $PPID $$; exit 7")));
    run(command).await.expect(7);
}

#[tokio::test]
async fn a_loss_right_before_the_command_exits_is_reported() {
    let cluster = Cluster::start(1).await;
    let script = format!("'{}' lock release x --force", program().display());
    let lost = run_script(&cluster, "lock run x --ttl 1h", &script).await.expect(75);
    assert!(lost.stderr.contains("lost the lock") && !lost.stderr.contains("WARN"), "{lost:?}");
}

#[tokio::test]
async fn the_command_inherits_the_limit_of_open_files_and_the_action_for_sigpipe() {
    let cluster = Cluster::start(1).await;
    let script = "ulimit -n; cat /proc/$PPID/comm; kill -PIPE $$";
    for (action, code) in [("", 0), ("-", 141)] {
        let mut command = cli::command("sh");
        command
            .args(["-c", &format!(r#"ulimit -Sn 300; trap '{action}' PIPE; exec "$0" "$@""#)])
            .arg(program());
        command.args(words(&cluster, "lock run x --ttl 1h", Some(script)));
        assert_eq!(run(command).await.expect(code).stdout, "300\nwatchdog\n");
    }
}
