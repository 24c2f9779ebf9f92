//! `jobs work` with several commands at once.

use quorate_harness::Cluster;

use super::commands::{submit, work};
use super::{LONG_LEASE, jobs};

/// Runs a script for each job, with a directory of its own as `$0`.
async fn work_on(cluster: &Cluster, flags: &[&str], script: &str) {
    let dir = tempfile::tempdir_in(cluster.dir()).expect("a directory");
    let command = ["sh", "-c", script, &dir.path().to_string_lossy()];
    work(cluster, &[&["--lease", LONG_LEASE], flags].concat(), &command).await.expect(0);
}

async fn result(cluster: &Cluster, id: &str) -> String {
    jobs(cluster, &["result", id]).await.expect(0).stdout.trim().to_owned()
}

#[tokio::test]
async fn commands_run_together_and_those_of_one_key_in_order() {
    let cluster = Cluster::start(1).await;
    let mut ids = Vec::new();
    for key in ["a", "a", "b", "c", "a"] {
        ids.push(submit(&cluster, &["--key", key, "--attempts", "1"], "x").await);
    }
    // Each waits until all three keys have begun.
    let script = r#"set -e; cd "$0"; mkdir "busy-$QUORATE_KEY"; echo "$QUORATE_JOB" >>"$QUORATE_KEY"
        until [ -e a ] && [ -e b ] && [ -e c ]; do sleep 0.05; done
        cat "$QUORATE_KEY"; rmdir "busy-$QUORATE_KEY""#;
    work_on(&cluster, &["--concurrency", "8"], script).await;
    assert_eq!(result(&cluster, &ids[4]).await, [0, 1, 4].map(|n| ids[n].as_str()).join("\n"));
}

#[tokio::test]
async fn a_command_that_kills_its_watchdog_costs_only_its_own_attempt() {
    let cluster = Cluster::start(1).await;
    let bad = submit(&cluster, &["--backoff", "10ms"], "bad").await;
    let good = submit(&cluster, &["--attempts", "1"], "good").await;
    let script = r#"cd "$0"
        case $(cat)$QUORATE_ATTEMPT in
            good1) touch began; until [ -e retried ]; do sleep 0.05; done; echo good ;;
            bad1) until [ -e began ]; do sleep 0.05; done; echo $$ >pid; kill -KILL $PPID; exec sleep 600 ;;
            bad2) kill -0 "$(cat pid)" 2>/dev/null && grep -qv ') Z' "/proc/$(cat pid)/stat" && echo survived
                  touch retried; echo again ;;
        esac"#;
    work_on(&cluster, &["--concurrency", "2"], script).await;
    assert_eq!([result(&cluster, &good).await, result(&cluster, &bad).await], ["good", "again"]);
}

#[tokio::test]
async fn a_watchdog_serves_the_next_job_unless_its_command_has_left_a_process() {
    let cluster = Cluster::start(1).await;
    let mut ids = Vec::new();
    for payload in ["plain", "daemon", "plain"] {
        ids.push(submit(&cluster, &["--key", "k", "--attempts", "1"], payload).await);
    }
    let script = r#"if [ "$(cat)" = daemon ]; then setsid sleep 3 </dev/null >/dev/null 2>&1 & fi
        echo "$PPID $QUORATE_JOB""#;
    work_on(&cluster, &[], script).await;
    let mut watchdogs = Vec::new();
    for id in &ids {
        let result = result(&cluster, id).await;
        watchdogs.push(result.strip_suffix(&format!(" {id}")).expect("the job's own id").to_owned());
    }
    assert_eq!([watchdogs[1] == watchdogs[0], watchdogs[2] == watchdogs[1]], [true, false]);
}

#[tokio::test]
async fn a_postponed_job_keeps_its_attempts_and_a_dead_letter_its_output() {
    let cluster = Cluster::start(1).await;
    let id = submit(&cluster, &["--attempts", "2", "--max-backoff", "10ms"], "x").await;
    let script = r#"cd "$0"; echo "$QUORATE_ATTEMPT" >>runs
        [ "$(wc -l <runs)" -gt 2 ] || exit 75
        echo "the cause, after" $(cat runs) >&2; seq 400 >&2; exit 1"#;
    let command = ["sh", "-c", script, &cluster.dir().to_string_lossy()];
    work(&cluster, &["--postpone-on", "75", "--postpone-for", "10ms"], &command).await.expect(1);
    jobs(&cluster, &["status", &id]).await.expect(0).says("traceback\n  the cause, after 1 1 1 2\n");
}

#[tokio::test]
async fn a_daemon_keeps_writing_only_if_its_attempt_has_completed() {
    let cluster = Cluster::start(1).await;
    submit(&cluster, &["--backoff", "10ms"], "x").await;
    let script =
        r#"env | grep '^QUORATE_\(FENCES\|JOB\)=' >"$0/attempt$QUORATE_ATTEMPT"; [ $QUORATE_ATTEMPT = 2 ]"#;
    work(&cluster, &[], &["sh", "-c", script, &cluster.dir().to_string_lossy()]).await.expect(0);
    for (attempt, code) in [("attempt1", 1), ("attempt2", 0)] {
        let variables = std::fs::read_to_string(cluster.dir().join(attempt)).expect("the environment");
        for words in [&["client", "add", "1"][..], &["jobs", "submit", "x"]] {
            let mut command = cluster.command(words);
            command.envs(variables.lines().filter_map(|line| line.split_once('=')));
            quorate_harness::cli::run(command).await.expect(code);
        }
    }
    assert_eq!(cluster.cli("client get").await.expect(0).stdout, "1\n");
}

#[tokio::test]
async fn a_worker_needs_no_name_and_wrong_flags_fail_at_once() {
    let cluster = Cluster::start(1).await;
    let unique = "jobs submit --unique u --unique-while-pending x";
    let first = cluster.cli(unique).await.expect(0).stdout;
    assert_eq!(cluster.cli(unique).await.expect(0).stdout, first);
    cluster.cli("jobs work --until-empty -- true").await.expect(0).says("1 job done");
    assert_ne!(cluster.cli(unique).await.expect(0).stdout, first);
    for (line, cause) in [
        ("jobs work --concurrency 0 -- true", "--concurrency"),
        ("jobs work --concurrency 2049 -- true", "2048"),
        ("jobs work --postpone-for 1s -- true", "--postpone-on"),
        ("jobs submit --backoff 6m x", "--max-backoff"),
        ("jobs submit --max-backoff 31d x", "30d"),
        ("jobs submit --unique-while-pending x", "--unique"),
    ] {
        cluster.cli(line).await.fails(2, cause);
    }
}
