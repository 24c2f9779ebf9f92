//! Each job of `jobs work` adds 1 with its completion, while workers are killed and paused. The counter
//! must be exact, and the commands of one key must not overlap.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_client::{BatchCommand, ReadLevel};
use quorate_harness::{Process, Signal};
use quorate_services::jobs::{Counts, MAX_ATTEMPTS};
use serde_json::json;

use super::Verdict;
use super::actor::{Actor, pause};
use super::unique::UNIQUE_FOR;

/// The name of the load, its queue and its counter.
pub(super) const NAME: &str = "completions";
const LEASE_MS: u64 = 4_000;
/// The longest time between two disturbances of a worker.
const CALM: Duration = Duration::from_secs(60);
/// The queue empties after this many jobs, so that the counter has one correct value.
const WAVE: u64 = 10;
/// The same with `--jobs`.
const LARGE_WAVE: u64 = 500;
/// The first attempt at the payload `hang` asks for a fault of its worker, `$0`. It works on until
/// SIGKILL, in another process group.
const JOB: &str = r#"
    read -r payload
    echo "enter $$ $QUORATE_KEY" >>commands.log
    echo '{"counter":{"add":{"name":"completions","amount":1}}}' >>"$QUORATE_ON_COMPLETE"
    if [ "$payload $QUORATE_ATTEMPT" = "hang 1" ]; then
        timeout 1h sh -c 'trap "" TERM; : >"$0.hangs"
            while echo "work $1 $QUORATE_KEY" >>commands.log; do sleep 0.1; done' "$0" $$
    fi
    sleep 0.03
    echo "work $$ $QUORATE_KEY" >>commands.log"#;

pub(super) async fn run(actor: &Actor) -> Verdict {
    let workers = if actor.shared.jobs.wanted.is_some() { 6 } else { 2 };
    tokio::select! {
        verdict = try_join_all((1..=workers).map(|number| disturb(actor, number))) => verdict.map(drop),
        verdict = count(actor) => verdict,
    }
}

/// Runs a worker, and kills or pauses it at random times, and when its command hangs.
async fn disturb(actor: &Actor, number: u32) -> Verdict {
    let (name, lease) = (format!("adder-{number}"), format!("{LEASE_MS}ms"));
    let (worker, hangs) =
        (Process::new(&name, &actor.shared.dir), actor.shared.dir.join(format!("{name}.hangs")));
    let start = || {
        let mut command =
            actor.command(&["jobs", "work", "--queue", NAME, "--name", &name, "--lease", &lease]);
        command.args(["--", "sh", "-c", JOB, &name]).env("TMPDIR", &actor.shared.dir);
        worker.start(command);
    };
    start();
    loop {
        let due = actor.now() + rand::random_range(Duration::ZERO..CALM);
        while fs::remove_file(&hangs).is_err() && actor.now() < due && worker.runs() {
            pause(100).await;
        }
        if !worker.runs() {
            return Err(format!("a worker has exited\n{}", worker.tail()));
        }
        actor.shared.jobs.worker_faults.fetch_add(1, Relaxed);
        if rand::random_bool(0.5) {
            actor.log(format_args!("kill -9 of {name}"));
            worker.kill9();
            start();
        } else {
            actor.log(format_args!("pause of {name}"));
            worker.signal(Signal::STOP);
            pause(LEASE_MS + 1_500).await;
            worker.signal(Signal::CONT);
        }
    }
}

async fn count(actor: &Actor) -> Verdict {
    let (shared, jobs) = (&actor.shared, actor.client.jobs());
    let log = File::options().create(true).append(true).read(true).open(shared.dir.join("commands.log"));
    let (mut lines, mut turns) = (BufReader::new(log.expect("a file")).lines(), Turns::default());
    while actor.goes_on() {
        let (begin, first) = (actor.now(), shared.jobs.counted.load(Relaxed));
        let total = shared.jobs.wanted.map_or(first + WAVE, |wanted| wanted.min(first + LARGE_WAVE));
        submit(actor, first..total).await?;
        let value = drain(actor).await?;
        if value != total.cast_signed() {
            return Err(format!("after {total} jobs, the counter is {value}"));
        }
        shared.jobs.counted.store(total, Relaxed);
        lines.try_for_each(|line| turns.check(&line.expect("a line")))?;
        shared.timeline.sample(NAME, begin, true);
        // If this fails, the next purge deletes these jobs too.
        _ = jobs.purge(NAME).await;
        actor.pace(300).await;
    }
    Ok(())
}

/// Submits the jobs with these numbers. Their unique keys make a repeat harmless.
async fn submit(actor: &Actor, numbers: Range<u64>) -> Verdict {
    let commands = Vec::from_iter(numbers.enumerate().map(|(place, number)| {
        let job = json!({
            "queue": NAME,
            "payload": if place == 0 { "hang" } else { "add" },
            "key": place.is_multiple_of(3).then(|| (place % 8).to_string()),
            "attempts": MAX_ATTEMPTS,
            "unique": number.to_string(),
            "unique_for_ms": UNIQUE_FOR.as_millis() as u64,
        });
        BatchCommand::new("quorate-queues", "submit", job)
    }));
    for batch in commands.chunks(50) {
        actor.insist(|| actor.client.atomic(batch)).await?;
    }
    Ok(())
}

/// Waits until all jobs have ended, and returns the counter. Only a finished job counts as progress.
async fn drain(actor: &Actor) -> Verdict<i64> {
    let (jobs, counter, mut done) = (actor.client.jobs(), actor.client.counter(NAME), u64::MAX);
    loop {
        let begin = actor.now();
        let counts = actor.insist(|| jobs.queue(NAME)).await?.map(|queue| queue.jobs).unwrap_or_default();
        if matches!(counts, Counts { waiting: 0, delayed: 0, ready: 0, running: 0, .. }) {
            return Ok(actor.insist(|| counter.get(ReadLevel::Linearizable)).await?.value);
        }
        if std::mem::replace(&mut done, counts.done) < counts.done {
            actor.shared.timeline.sample(NAME, begin, true);
        }
        pause(250).await;
    }
}

/// For each key, the pid of the last command that has begun.
#[derive(Default)]
struct Turns(BTreeMap<String, String>);

impl Turns {
    /// Checks that only that command works. A line is `VERB PID KEY`.
    fn check(&mut self, line: &str) -> Verdict {
        match Vec::from_iter(line.split(' '))[..] {
            [_, _, ""] => {}
            ["enter", pid, key] => _ = self.0.insert(key.to_owned(), pid.to_owned()),
            ["work", pid, key] if self.0.get(key).is_some_and(|last| last == pid) => {}
            _ => return Err(format!("two commands of one key overlap: see `{line}` in commands.log")),
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_must_not_work_after_the_next_one_of_its_key_has_begun() {
        let mut turns = Turns::default();
        for line in ["enter 1 a", "enter 2 b", "enter 3 ", "enter 4 ", "work 3 ", "work 1 a", "enter 5 a"] {
            assert_eq!(turns.check(line), Ok(()));
        }
        assert!(turns.check("work 1 a").is_err());
    }
}
