//! Commands under `lock run` exclude each other, and `jobs work` gets each job done.

use std::fs::File;
use std::io::{BufRead as _, BufReader};

use quorate_client::{Error, NewJob};
use quorate_harness::checkers::Guarded;
use quorate_harness::{Process, cli, program};
use quorate_services::jobs::State;

use super::Verdict;
use super::actor::Actor;

/// The exit code of `lock run` if the lock was not granted, or was lost.
const NO_LOCK: i32 = 75;
/// Works until a fenced add has ended. In an outage, only SIGKILL stops it before the next holder.
const HOLDER: &str = r#"
    trap '' TERM
    echo "enter $QUORATE_FENCE" >>holders.log
    while echo "work $QUORATE_FENCE" >>holders.log; do sleep 0.2; done &
    sleep 0.7
    "$0" client add locks/count 1 --timeout 20s || code=75
    kill -9 $!
    exit ${code:-0}"#;

pub(super) async fn locks(actor: &Actor) -> Verdict {
    let path = actor.shared.dir.join("holders.log");
    let file = File::options().create(true).append(true).read(true).open(path).expect("a file");
    let (mut lines, mut resource) = (BufReader::new(file).lines(), Guarded::default());
    while actor.goes_on() {
        let (first, second) = tokio::join!(hold(actor), hold(actor));
        first.and(second)?;
        lines.try_for_each(|line| resource.check(&line.expect("a line")))?;
        actor.pace(300).await;
    }
    Ok(())
}

async fn hold(actor: &Actor) -> Verdict {
    let mut command = actor.command(&["lock", "run", "locks/mutex", "--ttl", "4s", "--wait", "15s", "--"]);
    command.args(["sh", "-c", HOLDER]).arg(program());
    let (begin, run) = (actor.now(), cli::run(command).await);
    actor.sample(begin, (run.code != 0).then_some(run.stderr.trim()));
    if matches!(run.code, 0 | NO_LOCK) { Ok(()) } else { Err(format!("`lock run` has ended with {run:?}")) }
}

/// Only a finished job counts as progress, so one that never ends is a stall.
pub(super) async fn jobs(actor: &Actor) -> Verdict {
    let (jobs, queue) = (actor.client.jobs(), actor.key());
    let workers = ["worker-1", "worker-2"].map(|name| {
        let worker = Process::new(name, &actor.shared.dir);
        let mut command = actor.command(&["jobs", "work", "--queue", &queue, "--name", name, "--"]);
        command.args(["sh", "-c", "sleep 0.3; cat"]);
        worker.start(command);
        worker
    });
    let (mut submitted, mut purged) = (0, 0);
    while actor.goes_on() {
        let (begin, mut accepted) = (actor.now(), Vec::new());
        for key in [None, Some(submitted.to_string())] {
            let job =
                NewJob { queue: queue.clone(), payload: submitted.to_string(), key, ..NewJob::default() };
            let outcome = jobs.submit(&job).await.inspect_err(|error| actor.log(error));
            submitted += u64::from(outcome.as_ref().err().is_none_or(Error::is_unknown));
            accepted.extend(outcome.map(|reply| (reply.id, job.payload)));
        }
        for (id, payload) in accepted {
            let ended = actor.insist(|| jobs.wait(id)).await?.data;
            if ended.job.state != State::Done || ended.result != Some(payload) {
                return Err(format!("a job has not returned its payload: {ended:?}"));
            }
            actor.shared.timeline.sample(actor.name, begin, true);
        }
        purged += jobs.purge(&queue).await.map_or(0, |reply| reply.jobs);
        if purged > submitted {
            return Err(format!("{purged} jobs are done, but at most {submitted} were submitted"));
        }
        if let Some(worker) = workers.iter().find(|worker| !worker.runs()) {
            return Err(format!("a worker has exited\n{}", worker.tail()));
        }
        actor.pace(300).await;
    }
    Ok(())
}
