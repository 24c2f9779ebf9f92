//! A job's progress goes to its next attempt. `scripts/scenarios/jobs.sh` tests that with workers
//! that are killed.

use std::fs;
use std::future::pending;
use std::time::Duration;

use quorate_client::{Client, NewJob, Stop, Task};
use quorate_harness::{Cluster, Signal, ensure};
use tokio::sync::watch;

use super::{LONG_LEASE, client, jobs, start_worker};

/// Does the steps 1 to 100, and appends them to the file `$1`. It is killed at 40. Its second
/// attempt is killed before it reports anything. The third hangs at 70 until the worker stops it.
const COUNT: &str = r#"
    case $QUORATE_ATTEMPT in
        1) test ! -e "$QUORATE_PROGRESS" || exit 9 ;;
        2) : >"$QUORATE_PROGRESS"; kill -9 $$ ;;
    esac
    begin=$(cat "$QUORATE_PROGRESS" 2>/dev/null || echo 0)
    for step in $(seq $((begin + 1)) 100); do
        echo "$step" >>"$QUORATE_PROGRESS"
        echo "$step" >>"$1"
        [ "$step" != 40 ] || kill -9 $$
        while [ "$step" = 70 ] && kill -0 $PPID; do sleep 0.1; done
    done
    echo "$(head -n 2 "$QUORATE_PROGRESS" | xargs) ... $step"
"#;

#[tokio::test]
async fn an_attempt_continues_where_the_last_one_ended() {
    let cluster = Cluster::start(1).await;
    let client = client(&cluster);
    in_a_command(&cluster, &client).await;
    in_a_program(&cluster, &client).await;
}

async fn submit(client: &Client, queue: &str, attempts: u32) -> u64 {
    let (attempts, backoff) = (Some(attempts), Some(Duration::ZERO));
    let job = NewJob { queue: queue.to_owned(), attempts, backoff, ..NewJob::default() };
    client.jobs().submit(&job).await.expect("a submitted job").id
}

async fn in_a_command(cluster: &Cluster, client: &Client) {
    let file = cluster.dir().join("steps");
    let command = ["sh", "-c", COUNT, "count", file.to_str().expect("a path in UTF-8")];
    let steps_are = async |last: u32| {
        let expected: String = (1..=last).map(|step| format!("{step}\n")).collect();
        let steps = || fs::read_to_string(&file).unwrap_or_default();
        cluster.until("each step is done once", async || ensure(steps() == expected, steps())).await;
    };
    let id = submit(client, "commands", 3).await;
    let first = start_worker(cluster, "commands", "W1", LONG_LEASE, &command);
    steps_are(70).await;
    cluster
        .until("the worker has returned the job", async || match first.ended() {
            Some(_) => Ok(()),
            None => {
                first.signal(Signal::TERM);
                Err("it runs".to_owned())
            }
        })
        .await;
    let _second = start_worker(cluster, "commands", "W2", LONG_LEASE, &command);
    steps_are(100).await;
    let job = client.jobs().wait(id).await.expect("the job").data;
    assert_eq!(job.result.as_deref(), Some("70 71 ... 100\n"));
}

async fn in_a_program(cluster: &Cluster, client: &Client) {
    let id = submit(client, "programs", 1).await;
    let worker = client.worker("programs", "W1").lease(Duration::from_secs(60)).until_empty(true);
    let run = async || {
        let (stop, stopped) = watch::channel(Stop::No);
        let work = |task: Task| {
            let stop = stop.clone();
            async move {
                match task.last_progress() {
                    None => {
                        task.progress("20");
                        stop.send_replace(Stop::Now);
                        pending().await
                    }
                    Some("20") => {
                        task.progress("40");
                        Err("out of paper".into())
                    }
                    Some(last) => Ok(format!("began at {last}")),
                }
            }
        };
        worker.clone().run(work, stopped, |_| {}).await.expect("the worker's tally")
    };
    // The worker returns the job, so the next attempt is the first one again.
    assert_eq!(run().await.dead, 0);
    assert_eq!(run().await.dead, 1);
    let dead = jobs(cluster, &["dead"]).await.expect(0).stdout;
    assert!(dead.contains("out of paper"), "the progress hides the error: {dead}");
    client.jobs().retry(id).await.expect("a retried job");
    assert_eq!(run().await.done, 1);
    let job = client.jobs().result(id).await.expect("the job").data;
    assert_eq!(job.result.as_deref(), Some("began at 40"));
}
