//! Job workers in a program of your own. The program submits jobs that take almost no time, runs
//! them, and prints how many jobs per second the cluster handed out.
//!
//! Start a cluster first (`quorate dev up`), or set `QUORATE_SERVERS`. The arguments are the number of
//! jobs, the number of workers, and the pause in seconds between the last submission and the first claim:
//!
//! ```text
//! cargo run --release --example workers -- 20000 16 6
//! ```

use std::error::Error;
use std::time::{Duration, Instant};

use quorate_client::{Client, NewJob, Stop, Task, WINDOW};
use tokio::sync::watch;
use tokio::task::JoinSet;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut numbers = std::env::args().skip(1).map(|word| word.parse::<usize>());
    let mut next = |default| numbers.next().unwrap_or(Ok(default));
    let (jobs, workers, pause) = (next(1_000)?, next(4)?, next(0)?);

    let mut builder = Client::builder().timeout(Duration::from_secs(30));
    if let Ok(servers) = std::env::var("QUORATE_SERVERS") {
        builder = builder.servers(servers.split(','));
    }
    let client = builder.build()?;
    let queue = format!("example-{}", std::process::id());
    let job = |n: usize| NewJob { queue: queue.clone(), payload: n.to_string(), ..NewJob::default() };
    for chunk in (0..jobs).map(job).collect::<Vec<_>>().chunks(WINDOW) {
        client.jobs().submit_all(chunk).await?;
    }
    tokio::time::sleep(Duration::from_secs(pause as u64)).await;

    let (_stop, stopped) = watch::channel(Stop::No);
    let work = async |task: Task| Ok(format!("result of job {}", task.claim.id));
    let begun = Instant::now();
    let mut all = JoinSet::new();
    for n in 0..workers {
        let worker = client.worker(&queue, &format!("W{n}")).until_empty(true);
        all.spawn(worker.run(work, stopped.clone(), |_| {}));
    }
    let mut done = 0;
    while let Some(tally) = all.join_next().await {
        done += tally??.done;
    }
    println!("{done} jobs done, {:.0} per second", done as f64 / begun.elapsed().as_secs_f64());
    client.close().await?;
    Ok(())
}
