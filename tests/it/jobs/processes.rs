//! What happens to the processes of a command under `jobs work`, and to the writes that it attaches.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use quorate_harness::family::read_proc;
use quorate_harness::{Cluster, Process, Signal, ensure, program};
use quorate_services::jobs::State;

use super::commands::{submit, work};
use super::{LONG_LEASE, client, jobs, start_worker};

#[tokio::test]
async fn the_result_includes_the_output_of_lingering_processes() {
    let cluster = Cluster::start(1).await;
    let id = submit(&cluster, &[], "x").await;
    let script = "(while kill -0 $$; do sleep 0.05; done; sleep 0.1; echo late) &";
    work(&cluster, &["--linger", "1h"], &["sh", "-c", script]).await.expect(0);
    assert_eq!(jobs(&cluster, &["result", &id]).await.expect(0).stdout, "late\n");
}

#[tokio::test]
async fn the_command_of_a_paused_or_killed_worker_gets_term_and_then_kill() {
    let cluster = Cluster::start(1).await;
    // The trap writes to a pipe that the worker no longer reads.
    let script =
        r#"trap '' TERM; setsid sleep 600 & trap 'echo bye; rm "$0"' TERM; echo $! >"$0"; wait; wait"#;
    let fail = async |queue: &str, signal| {
        let file = cluster.dir().join(queue);
        jobs(&cluster, &["submit", "--queue", queue, "x"]).await.expect(0);
        let worker =
            start_worker(&cluster, queue, "W1", "6s", &["sh", "-c", script, &file.to_string_lossy()]);
        let read = async || {
            let text = fs::read_to_string(&file).unwrap_or_default();
            text.trim().parse::<u32>().map_err(|error| error.to_string())
        };
        let pid = cluster.until("the command runs", read).await;
        worker.signal(signal);
        cluster.until("its child has ended", async || ensure(read_proc(pid, "stat").is_empty(), pid)).await;
        assert!(!file.exists(), "the trap has not run after {signal:?}");
        if signal == Signal::KILL {
            worker.until_says(&format!("(pid {pid})")).await;
        }
    };
    tokio::join!(fail("paused", Signal::STOP), fail("killed", Signal::KILL));
}

#[tokio::test]
async fn attached_writes_count_only_in_the_attempt_that_completes() {
    let cluster = Cluster::start(1).await;
    let id = submit(&cluster, &["--attempts", "5", "--backoff", "10ms"], "x").await;
    let script = r#"
        echo '{"counter":{"add":{"name":"sent","amount":1}}}' >>"$QUORATE_ON_COMPLETE"
        case $QUORATE_ATTEMPT in
            1) exit 1 ;;
            2) echo 'no JSON' >>"$QUORATE_ON_COMPLETE" ;;
            3) echo '{"counter":{"unknown":{}}}' >>"$QUORATE_ON_COMPLETE" ;;
            4) kill -KILL $PPID ;;
        esac
        echo $QUORATE_ATTEMPT"#;
    work(&cluster, &["--lease", LONG_LEASE], &["sh", "-c", script]).await.expect(0);
    assert_eq!(jobs(&cluster, &["result", &id]).await.expect(0).stdout, "5\n");
    assert_eq!(cluster.cli("client get sent").await.expect(0).stdout, "1\n");
}

/// Waits until a job no longer runs, and checks that it has used no attempt.
async fn returns_to_its_queue(cluster: &Cluster, id: &str) {
    let client = client(cluster);
    let id = id.trim().parse().expect("a job's number");
    let probe = async || {
        let job = client.jobs().result(id).await.map_err(|error| error.to_string())?.data.job;
        ensure(job.state != State::Running, id).map(|()| (job.state, job.attempts))
    };
    assert_eq!(cluster.until("the attempt has ended", probe).await, (State::Ready, 0));
}

#[tokio::test]
async fn the_end_of_a_lock_around_the_worker_costs_no_attempt() {
    let cluster = Cluster::start(1).await;
    let quorate = program().display().to_string();
    let start = async |name: &str, script: &str| {
        let id = cluster.cli(&format!("jobs submit x --attempts 1 --queue {name}")).await.expect(0).stdout;
        let lock = ["lock", "run", name, "--ttl", "1h", "--", &quorate];
        let work = ["jobs", "work", "--queue", name, "--lease", "1h", "--", "sh", "-c", script, &quorate];
        let holder = cluster.spawn(name, &[&lock[..], &work[..]].concat());
        holder.until_says("is working").await;
        (id, holder)
    };

    // The watchdog ends the command, while the cluster still has the lock.
    let (id, holder) = start("killed", "echo is working >&2; exec sleep 600").await;
    holder.signal(Signal::KILL);
    returns_to_its_queue(&cluster, &id).await;

    // The command's write is fenced before the holder knows of the loss.
    let (id, holder) =
        start("fenced", r#"echo is working >&2; while "$0" client add 1; do :; done; exit 1"#).await;
    holder.signal(Signal::STOP);
    cluster.cli("lock release fenced --force").await.expect(0);
    returns_to_its_queue(&cluster, &id).await;
}

#[tokio::test]
async fn a_missing_interpreter_stops_the_worker_and_fails_no_job() {
    let cluster = Cluster::start(1).await;
    let script = cluster.dir().join("handler").display().to_string();
    fs::write(&script, "#!/bin/sh\n").expect("a script");
    fs::set_permissions(&script, Permissions::from_mode(0o755)).expect("the script");
    let worker = cluster.spawn("worker", &["jobs", "work", "--queue", "q", "--lease", "1h", "--", &script]);
    worker.until_says("joined").await;

    fs::write(&script, "#!/no/such/shell\n").expect("the script");
    let id = submit(&cluster, &["--attempts", "1"], "x").await;
    work(&cluster, &[], &[&script]).await.fails(2, "/no/such/shell");
    worker.finish().await.fails(1, "/no/such/shell");
    returns_to_its_queue(&cluster, &id).await;
}

#[tokio::test]
async fn a_command_that_cannot_start_for_a_while_costs_no_attempt() {
    let cluster = Cluster::start(1).await;
    let write = |name: &str, interpreter: &str| {
        let script = cluster.dir().join(name).display().to_string();
        fs::write(&script, format!("#!{interpreter}\n")).expect("a script");
        fs::set_permissions(&script, Permissions::from_mode(0o755)).expect("the script");
        script
    };
    // Only the kernel finds this defect, as with a program whose loader is missing.
    let inner = write("inner", "/no/such/shell");
    let script = write("handler", &inner);
    submit(&cluster, &["--attempts", "1"], "x").await;
    let words = ["jobs", "work", "--queue", "q", "--lease", "1h", "--until-empty", "--", &script];
    let worker = cluster.spawn("worker", &words);
    worker.until_says("cannot run").await;

    write("handler", "/bin/sh");
    worker.finish().await.expect(0);
}

#[tokio::test]
async fn an_unusable_temporary_directory_costs_no_attempt() {
    let cluster = Cluster::start(1).await;
    let dir = cluster.dir().join("worker-tmp");
    fs::create_dir(&dir).expect("a directory");
    let mut command = cluster.command(&["jobs", "work", "--queue", "q", "--lease", "1h", "--", "true"]);
    command.env("TMPDIR", &dir);
    let worker = Process::spawn("worker", command);
    worker.until_says("joined").await;

    fs::remove_dir_all(&dir).expect("the directory");
    fs::write(&dir, "").expect("a file in its place");
    let id = submit(&cluster, &["--attempts", "1"], "x").await.trim().parse().expect("a job's number");
    worker.finish().await.fails(1, "TMPDIR");
    let job = client(&cluster).jobs().result(id).await.expect("a job").data.job;
    assert_eq!((job.state, job.attempts), (State::Ready, 0));
}
