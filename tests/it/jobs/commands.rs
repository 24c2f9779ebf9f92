//! The command line: the commands that a worker runs, and the commands that manage jobs.

use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::time::{Duration, Instant};

use quorate_client::NewJob;
use quorate_harness::cli::{Run, quorate, run_with_stdin};
use quorate_harness::{Cluster, Signal, ensure};
use quorate_services::jobs::State;
use serde_json::{Value, json};

use super::{LONG_LEASE, client, jobs, ring, start_worker};

/// A command that appends dots to a file while its worker runs.
fn dots(file: &Path) -> [String; 3] {
    let script = format!("while kill -0 $PPID; do printf . >>{}; sleep 0.05; done", file.display());
    ["sh".to_owned(), "-c".to_owned(), script]
}

/// Waits until a command has written no dot for 500 ms. A running command writes several in that
/// time.
async fn until_no_dots(cluster: &Cluster, file: &Path) {
    let mut last = (0, Instant::now());
    cluster
        .until("the command has stopped", async || {
            let size = fs::metadata(file).map_err(|error| error.to_string())?.len();
            if size != last.0 {
                last = (size, Instant::now());
            }
            if last.1.elapsed() >= Duration::from_millis(500) { Ok(()) } else { Err(format!("{size} dots")) }
        })
        .await;
}

#[tokio::test]
async fn a_worker_stops_the_command_when_it_loses_the_job() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let state = async |id: u64| client.jobs().result(id).await.map(|job| (job.job.state, job.job.attempts));
    let runs = async |id: u64| matches!(state(id).await, Ok((State::Running, _)));
    let running = async |id: u64, file: &Path| {
        cluster.until("the command runs", async || ensure(runs(id).await && file.exists(), id)).await;
    };
    let submit = async || {
        client.jobs().submit(&NewJob { queue: "q".to_owned(), ..NewJob::default() }).await.unwrap().id
    };
    let start = |cluster: &Cluster, file: &Path, lease: &str| {
        let command = dots(file);
        start_worker(cluster, "q", "W1", lease, &command.each_ref().map(String::as_str))
    };

    // The job is cancelled while its command runs. The worker continues with other jobs.
    let file = cluster.dir().join("one");
    let worker = start(&cluster, &file, LONG_LEASE);
    let id = submit().await;
    running(id, &file).await;
    jobs(&cluster, &["cancel", &id.to_string()]).await.expect(0);
    until_no_dots(&cluster, &file).await;
    assert_eq!(state(id).await.unwrap().0, State::Cancelled);

    // A second SIGTERM returns the job to the queue. The attempt does not count.
    fs::remove_file(&file).expect("the file");
    let id = submit().await;
    running(id, &file).await;
    worker.signal(Signal::TERM);
    worker.signal(Signal::TERM);
    cluster
        .until("the job is in the queue again", async || match state(id).await {
            Ok((State::Ready, 0)) => Ok(()),
            Ok((State::Running, _)) => {
                // Two signals at almost the same time may be delivered as one.
                worker.signal(Signal::TERM);
                Err("it runs".to_owned())
            }
            other => Err(format!("{other:?}")),
        })
        .await;
    until_no_dots(&cluster, &file).await;

    // A closed terminal sends SIGHUP twice. The worker still finishes its job.
    drop(worker);
    // The command waits for this file, so that it cannot end before the first signal.
    let signalled = cluster.dir().join("signalled");
    let wait = format!("while kill -0 $PPID && [ ! -e {} ]; do sleep 0.05; done", signalled.display());
    let worker =
        start_worker(&cluster, "q", "W1", LONG_LEASE, &["sh", "-c", &format!("{wait}; sleep 1; cat")]);
    cluster.until("the job runs again", async || ensure(runs(id).await, id)).await;
    worker.signal(Signal::HUP);
    fs::write(&signalled, "").expect("a file");
    cluster
        .until("the job is done", async || {
            worker.signal(Signal::HUP);
            let now = state(id).await;
            ensure(matches!(now, Ok((State::Done, 1))), now)
        })
        .await;
    // If the worker were killed before it has left, the next one would wait for its lease.
    ring(&cluster, "q", "the worker has left", |ring| ring.workers.is_empty()).await;
    let id = submit().await;

    // The cluster is down for longer than the lease.
    let file = cluster.dir().join("two");
    drop(worker);
    let _worker = start(&cluster, &file, "2s");
    running(id, &file).await;
    cluster.kill9("S1");
    until_no_dots(&cluster, &file).await;
    cluster.restart("S1").await;
    // The job starts again. If the cluster has not evicted the worker, it is still the same
    // attempt.
    let size = || fs::metadata(&file).expect("the file").len();
    let before = size();
    cluster.until("the job runs again", async || ensure(size() > before, before)).await;
    assert_eq!(state(id).await.unwrap().0, State::Running);
}

/// Runs `quorate jobs work` on the queue "q" until the queue is empty.
pub(super) async fn work(cluster: &Cluster, flags: &[&str], command: &[&str]) -> Run {
    let flags = [&["work", "--queue", "q", "--name", "W1", "--until-empty"], flags].concat();
    let servers = cluster.urls().join(",");
    quorate([&["jobs", "--servers", &servers], flags.as_slice(), &["--"], command].concat()).await
}

/// Submits a job to the queue "q". Returns its id.
pub(super) async fn submit(cluster: &Cluster, flags: &[&str], payload: &str) -> String {
    let words = [&["submit", "--queue", "q"], flags, &[payload]].concat();
    jobs(cluster, &words).await.expect(0).stdout.trim().to_owned()
}

async fn submit_lines(cluster: &Cluster, flags: &[&str], lines: &str) -> Run {
    let (mut command, file) = (cluster.command(&["jobs", "submit", "--lines"]), cluster.dir().join("lines"));
    fs::write(&file, lines).expect("a file");
    command.args(flags).stdin(fs::File::open(&file).expect("the file"));
    run_with_stdin(command).await
}

/// Parses a job id. The first id of a cluster is a random number.
fn number(id: &str) -> u64 {
    id.parse().expect("a job's number")
}

#[tokio::test]
async fn the_output_and_errors_of_a_command_are_recorded() {
    let cluster = Cluster::start(1).await;
    let first = submit(&cluster, &["--key", "k"], "ada").await;
    let told =
        work(&cluster, &[], &["sh", "-c", "echo $QUORATE_JOB $QUORATE_KEY $QUORATE_ATTEMPT; cat"]).await;
    assert!(told.expect(0).stderr.contains("1 job done"));
    assert_eq!(jobs(&cluster, &["result", &first]).await.expect(0).stdout, format!("{first} k 1\nada\n"));

    // The cause of a failure is stored. After the last attempt the job is a dead letter, and the
    // worker exits with 1.
    let second = submit(&cluster, &["--attempts", "2", "--backoff", "10ms"], "x").await;
    assert_eq!(number(&second), number(&first) + 1);
    let failing = ["sh", "-c", "echo no route >&2; exit 7"];
    work(&cluster, &[], &failing).await.fails(1, "0 jobs done, 1 dead letter");
    jobs(&cluster, &["result", &second]).await.fails(1, "its state is dead: exit status: 7: no route");
    let dead = cluster.cli("jobs dead --json").await.expect(0).json();
    assert_eq!((&dead["jobs"][0]["id"], &dead["jobs"][0]["attempts"]), (&json!(number(&second)), &json!(2)));
    assert_eq!(cluster.cli("jobs retry --dead q").await.expect(0).stdout, "1\n");
    work(&cluster, &[], &["cat"]).await.expect(0);
    assert_eq!(jobs(&cluster, &["result", &second]).await.expect(0).stdout, "x\n");
    // `status` shows the earlier failure as past; `list` does not show it.
    assert!(!cluster.cli("jobs list --queue q").await.expect(0).stdout.contains("no route"));
    let status = jobs(&cluster, &["status", &second]).await.expect(0).stdout;
    assert!(status.contains("last error exit status: 7"), "{status}");

    // With `--dead-on`, a job becomes a dead letter at once.
    let id = submit(&cluster, &[], "x").await;
    work(&cluster, &["--dead-on", "65,66"], &["sh", "-c", "exit 66"]).await.expect(1);
    let dead = jobs(&cluster, &["status", &id, "--json"]).await.expect(0).json();
    assert_eq!((&dead["state"], &dead["attempts"]), (&json!("dead"), &json!(1)), "{dead}");

    // A background process of the command may keep the pipes open. The worker does not wait for it.
    let id = submit(&cluster, &["--attempts", "1"], "x").await;
    work(&cluster, &["--job-timeout", "15s"], &["sh", "-c", "setsid sleep 30 & echo done"]).await.expect(0);
    assert_eq!(jobs(&cluster, &["result", &id]).await.expect(0).stdout, "done\n");

    // Progress.
    let id = submit(&cluster, &[], "x").await;
    let script = "echo begun >$QUORATE_PROGRESS; echo half >>$QUORATE_PROGRESS; while kill -0 $PPID; do sleep 0.1; done";
    let worker = start_worker(&cluster, "q", "W1", "2s", &["sh", "-c", script]);
    let progress =
        async || jobs(&cluster, &["status", &id, "--json"]).await.expect(0).json()["progress"].take();
    cluster.until("the progress is shown", async || ensure(progress().await == "half", &id)).await;
    jobs(&cluster, &["cancel", &id]).await.expect(0);
    drop(worker);

    // Output that is too large or not text does not fail the job, but cannot be read.
    for script in ["head -c 65537 /dev/zero", "yes é | tr -d '\\n' | head -c 70000", "printf 'a\\377'"] {
        let id = submit(&cluster, &["--attempts", "1"], "x").await;
        work(&cluster, &[], &["sh", "-c", script]).await.expect(0);
        assert_eq!(
            jobs(&cluster, &["result", &id]).await.fails(1, "result_not_stored").stdout,
            "",
            "{script}"
        );
        let status = jobs(&cluster, &["status", &id, "--json"]).await.expect(0).json();
        assert!(status["state"] == "done" && status["result"].is_null(), "{status}");
        assert!(status["result_error"].is_string(), "{status}");
    }

    // The command does not exist, or takes too long.
    let id = submit(&cluster, &["--attempts", "1"], "x").await;
    work(&cluster, &[], &["no-such-command"]).await.fails(2, "cannot run no-such-command");
    work(&cluster, &["--job-timeout", "200ms"], &["sleep", "600"]).await.expect(1);
    jobs(&cluster, &["result", &id]).await.fails(1, "took longer than 200ms");
}

/// `--lines` submits each line as soon as it arrives.
#[tokio::test]
async fn each_line_is_submitted_as_soon_as_it_arrives() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    let submitter = cluster.spawn("submit", &["jobs", "submit", "--queue", "q", "--lines"]);
    let ready = async || client.jobs().queue("q").await.expect("a reply").map_or(0, |queue| queue.jobs.ready);
    for count in 1..=3 {
        submitter.types(&format!("line {count}"));
        cluster.until("the line is submitted", async || ensure(ready().await == count, count)).await;
    }
    submitter.with_stdin(|stdin| stdin.write_all(b"\xff\nline 5\n")).expect("the command reads its input");
    submitter.close_stdin();
    let ids: Vec<u64> = submitter.finish().await.expect(1).stdout.lines().map(number).collect();
    assert_eq!(ids, [ids[0], ids[0] + 1, ids[0] + 2]);
}

#[tokio::test]
async fn exit_codes_report_the_state_of_a_job() {
    let cluster = Cluster::start(1).await;
    // The job has not ended, so its outcome is unknown: exit code 3.
    let id = submit(&cluster, &[], "x").await;
    for words in [vec!["result", &id], vec!["result", &id, "--wait", "10ms"]] {
        jobs(&cluster, &words).await.fails(3, "has not ended; its state is ready");
    }
    let open = cluster.cli("jobs submit --queue q --wait 10ms y").await.expect(3);
    let second = (number(&id) + 1).to_string();
    assert!(open.stderr.contains(&format!("job {second} has not ended; its state is ready")), "{open:?}");
    assert_eq!(jobs(&cluster, &["cancel", &second]).await.expect(0).stdout, "cancelled\n");
    let cancelled = jobs(&cluster, &["result", &second, "--wait", "10s"]).await;
    cancelled.fails(1, "has no result; its state is cancelled");

    // A misspelt queue must not look like an empty one.
    for line in ["jobs list --queue p", "jobs dead --queue p", "jobs retry --dead p", "jobs ring --queue p"] {
        let refused = cluster.cli(line).await.fails(1, "there is no queue p");
        assert_eq!(refused.complains(&["`quorate jobs queues`"]).stdout, "");
    }
    cluster.cli("jobs result 999").await.expect(1);
    jobs(&cluster, &["cancel", &second]).await.expect(1);
    cluster.cli("jobs submit --queue a:b x").await.fails(1, "bad_name");
    cluster.cli("jobs submit --attempts -1 x").await.fails(2, "`-1` is not a whole number from 1 to 1000");

    // `--copies` applies to changes, but not to workers.
    cluster.cli("jobs submit --copies 2 x").await.fails(1, "bad_request");
    cluster.cli("jobs queues --copies all").await.expect(2);
    work(&cluster, &["--copies", "all"], &["cat"]).await.fails(2, "a worker does not take --copies");

    // With `--json`, each answer is one line of JSON.
    let lines = |run: Run| -> Vec<Value> {
        run.stdout.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
    };
    let output = lines(work(&cluster, &["--json"], &["cat"]).await.expect(0));
    let events: Vec<_> = output.iter().filter_map(|event| event["event"].as_str()).collect();
    assert_eq!(events, ["joined", "begun", "ended"], "{output:?}");
    assert_eq!((&output[2]["job"], &output[2]["state"]), (&json!(number(&id)), &json!("done")));
    let retried = cluster.cli("jobs retry --dead q --json").await.expect(0).json();
    assert_eq!(retried, json!({"jobs": 0}));
    let typed = format!("a\n{}\nb\n", "x".repeat(70_000));
    let output = lines(submit_lines(&cluster, &["--queue", "q", "--json"], &typed).await.expect(1));
    let codes: Value = output.iter().map(|line| json!([line["id"], line["refused"]["refusal"]])).collect();
    assert_eq!(codes, json!([[number(&id) + 2, null], [null, "too_large"], [number(&id) + 3, null]]));
}

/// `cancel --queue` and `purge --all` clear a whole queue, after a confirmation.
#[tokio::test]
async fn a_whole_queue_can_be_cleared_after_a_confirmation() {
    let cluster = Cluster::start(1).await;
    let lines: String = (0..2_500).map(|n| format!("{n}\n")).collect();
    let fill = async |queue: &str| submit_lines(&cluster, &["--queue", queue], &lines).await.expect(0);
    let counts = async |queue: &str| {
        let queues = cluster.cli("jobs queues --json").await.expect(0).json();
        let rows = queues["queues"].as_array().expect("rows").clone();
        rows.into_iter().find(|row| row["name"] == queue).map(|row| row["jobs"].clone())
    };
    fill("mails").await;
    cluster.cli("jobs submit --queue mails --delay 1h later").await.expect(0);
    // stdin is no terminal, so the command cannot ask for confirmation, and needs `--yes`.
    for line in ["jobs cancel --queue mails", "jobs purge mails --all", "jobs purge --queue mails --all"] {
        let texts = ["2501 jobs of mails", "2500 ready", "1 delayed", "--yes"];
        cluster.cli(line).await.expect(2).complains(&texts);
    }
    assert_eq!(counts("mails").await.expect("the queue")["ready"], json!(2_500), "nothing was done");
    cluster.cli("jobs cancel --yes 17").await.expect(2);
    cluster.cli("jobs purge mails --yes").await.expect(2);
    cluster.cli("jobs purge mails --queue mails").await.expect(2);
    cluster.cli("jobs purge").await.expect(2);
    for line in ["jobs cancel --queue none --yes", "jobs purge --queue none --all --yes", "jobs purge none"] {
        cluster.cli(line).await.fails(1, "`quorate jobs queues` lists the queues");
    }

    let delayed = cluster.cli("jobs cancel --queue mails --state delayed --yes").await.expect(0);
    assert_eq!(delayed.stdout, "1\n");
    let all = cluster.cli("jobs cancel --queue mails --yes").await.expect(0);
    assert_eq!(all.stdout, "2500\n");
    let left = counts("mails").await.expect("the queue");
    assert_eq!((&left["ready"], &left["cancelled"]), (&json!(0), &json!(2_501)), "{left}");
    let none = cluster.cli("jobs cancel --queue mails").await.expect(0);
    assert_eq!(none.stdout, "0\n", "an empty queue needs no confirmation");

    fill("lists").await;
    let purged = cluster.cli("jobs purge --queue lists --all --yes").await.expect(0);
    assert!(purged.stderr.contains("cancelled 2500 jobs"), "{purged:?}");
    assert_eq!(purged.stdout, "2500\n");
    // The server deletes the jobs in several steps, but hides the queue at once.
    assert_eq!(counts("lists").await, None);
    cluster.cli("jobs list --queue lists").await.expect(1);
}
