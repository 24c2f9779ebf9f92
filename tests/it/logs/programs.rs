//! Programs without a working output: the front end of the exchange, workers, and commands.

use std::process::Stdio;

use quorate_client::NewJob;
use quorate_harness::sink::Sink;
use quorate_harness::{Cluster, PATIENCE, Port, Process, Signal, ensure};
use quorate_services::jobs::State;

use super::lost;

fn start(cluster: &Cluster, sink: &Sink, words: &[&str]) -> Process {
    let mut program = Process::new(words[0], cluster.dir());
    program.sink = sink.clone();
    program.start(cluster.command(words));
    program
}

#[tokio::test]
async fn the_front_end_and_workers_run_without_a_working_output() {
    let cluster = Cluster::start(1).await;
    let client = cluster.client().build().expect("a client");
    for (queue, sink) in [("closed", Sink::Closed), ("full", Sink::Full), ("stuck", Sink::stuck())] {
        let port = Port::reserve();
        let front = start(&cluster, &sink, &["exchange", "front", "--listen", &port.address()]);
        let url = format!("http://{}", port.address());
        let stock = format!("{url}/stocks/GameStart");
        cluster.until("the front end answers", async || cluster.http.json(&stock).await).await;
        let losing = !matches!(sink, Sink::Stuck(_));
        let counts =
            async || lost(&cluster, &url).await.and_then(|lines| ensure((lines > 0) == losing, lines));
        cluster.until("the front end counts lost lines", counts).await;
        // More than any buffer holds, on both streams.
        let noise = "yes 0123456789 | head -c 8000000 >&2; echo done";
        let words =
            ["jobs", "work", "--queue", queue, "--name", "W1", "--lease", "5s", "--", "sh", "-c", noise];
        let workers = [&words[..], &[&words[..2], &["--json"], &words[2..5], &["W2"], &words[6..]].concat()]
            .map(|words| start(&cluster, &sink, words));
        let mut jobs = Vec::new();
        for _ in 0..4 {
            let new = NewJob { queue: queue.to_owned(), ..NewJob::default() };
            jobs.push(client.jobs().submit(&new).await.expect("a job").id);
        }
        for job in jobs {
            let job =
                tokio::time::timeout(PATIENCE, client.jobs().wait(job)).await.expect("its end").unwrap();
            assert_eq!((job.job.state, job.result.as_deref()), (State::Done, Some("done\n")));
        }
        crate::jobs::ring(&cluster, queue, "both workers have joined", |ring| ring.workers.len() == 2).await;
        for program in workers.into_iter().chain([front]) {
            assert_eq!(program.stop(Signal::TERM).await.code, 0, "{queue}");
        }
    }
}

/// A command must end, and return the right exit code.
#[tokio::test]
async fn a_command_ends_even_if_nobody_reads_its_output() {
    let cluster = Cluster::start(1).await;
    for sink in [Sink::Closed, Sink::Full, Sink::stuck()] {
        for (words, code) in [
            (vec!["client", "add", "1", "--servers", "http://127.0.0.1:9", "--timeout", "1s"], 1),
            (vec!["server", "--no-such-flag"], 2),
            (vec!["exchange", "order", "buy", "NoCo", "1", "--account", "ada"], 1),
        ] {
            let (_, stderr) = sink.open(std::path::Path::new("/dev/null"));
            let program = Process::new(words[0], cluster.dir());
            program.launch(cluster.command(&words).stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr));
            assert_eq!(program.wait().await.code(), Some(code), "{words:?} {sink:?}");
        }
    }
}
