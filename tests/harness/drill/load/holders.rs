//! Programs behind the proxy that keep a lock and a job for as long as they can. A rotation of their
//! token, or a restart of the proxy, must cost them neither.

use std::time::Duration;

use quorate_client::NewJob;
use quorate_harness::Process;
use quorate_harness::driver::{Driver, Request, Settings};
use quorate_services::jobs::State;

use super::actor::{Actor, pause};
use super::{PROBE, Verdict};
use crate::site::{HOLDER_TOKEN_FILE, HOLDER_TTL as TTL};
use crate::timeline::Record;

/// The name of a load is this, and then that of its client.
pub(super) const PREFIX: &str = "holder-";
/// A round ends if its programs do not hold both after this time.
const START: Duration = Duration::from_secs(20);
/// The cluster shows a loss at most this long after the end of its cause. Servers must still start.
const AFTERMATH: Duration = TTL.saturating_add(Duration::from_secs(5));

/// The fencing tokens of the lock and of the job's attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Held {
    lock: Option<u64>,
    job: Option<u64>,
}

pub(super) async fn commands(actor: &Actor) -> Verdict {
    let (key, ttl) = (actor.key(), format!("{}s", TTL.as_secs()));
    let work = format!("jobs work --name {key} --queue {key} --lease {ttl}");
    let lines = [format!("lock run {key} --ttl {ttl}"), work];
    let _running = lines.map(|line| {
        let words = Vec::from_iter(line.split(' '));
        let process = Process::new(&format!("{PREFIX}{}", words[0]), &actor.shared.dir);
        let mut command = actor.command(&words);
        command.args(["--", "sleep", "infinity"]).env("QUORATE_TOKEN_FILE", HOLDER_TOKEN_FILE);
        process.start(command);
        process
    });
    with_job(actor, &key).await
}

pub(super) async fn driven(actor: &Actor) -> Verdict {
    let settings = Settings {
        name: actor.key(),
        timeout_ms: None,
        ca: Some(actor.access.ca.clone()),
        token_file: Some(actor.shared.dir.join(HOLDER_TOKEN_FILE)),
        logs: Some(actor.shared.dir.clone()),
        ..Settings::at(actor.access.urls[0].clone())
    };
    let mut driver = Driver::start(actor.name.trim_start_matches(PREFIX), &settings);
    let ttl_ms = TTL.as_millis() as u64;
    driver.send(Request::Work { lease_ms: ttl_ms }).await;
    driver.send(Request::Lock { ttl_ms }).await;
    with_job(actor, &driver.name).await
}

async fn with_job(actor: &Actor, name: &str) -> Verdict {
    let job = NewJob { queue: name.to_owned(), payload: "hold".to_owned(), ..NewJob::default() };
    let jobs = actor.client.jobs();
    let id = actor.insist(|| jobs.submit_unique(&job, name, None)).await?.id;
    let verdict = observe(actor, name, id).await;
    if let Err(error) = jobs.cancel(id).await.and(jobs.purge(name).await) {
        actor.log(error);
    }
    verdict
}

/// Returns at the first loss.
async fn observe(actor: &Actor, name: &str, id: u64) -> Verdict {
    let (locks, jobs) = (actor.client.locks(), actor.client.jobs());
    let (mut first, mut last_seen) = (None, actor.now());
    while actor.goes_on() && (first.is_some() || actor.now() < last_seen + START) {
        pause(500).await;
        let begin = actor.now();
        let lock = actor.insist(|| locks.show(name)).await?.holders.first().map(|holder| holder.token);
        let job = actor.insist(|| jobs.result(id)).await?.data.job;
        let held = Held { lock, job: (job.state == State::Running).then_some(job.token) };
        if let Some(first) = first.filter(|first| *first != held) {
            let loss = format!("{first:?} has become {held:?}");
            if !explains_loss(&actor.shared.timeline.record(), last_seen.saturating_sub(AFTERMATH)) {
                return Err(format!("a lock is lost or a job repeated in a healthy cluster: {loss}"));
            }
            actor.log(loss);
            break;
        }
        if held.lock.is_some() && held.job.is_some() {
            (first, last_seen) = (Some(held), begin);
            actor.shared.timeline.sample(actor.name, begin, true);
        }
    }
    Ok(())
}

/// Whether the cluster or the host has had trouble after `since`.
fn explains_loss(record: &Record, since: Duration) -> bool {
    let stalled = record.stalls.iter().map(|stall| stall.end.saturating_sub(stall.start.max(since)));
    let mut recent = record.samples.iter().rev().take_while(|sample| sample.end > since);
    record.spans.iter().any(|span| span.end > since && !span.kind.strikes_clients())
        || stalled.sum::<Duration>() > TTL / 4
        || recent.any(|sample| sample.load == PROBE && sample.end - sample.begin > TTL / 4)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::{Kind, Severity};
    use crate::timeline::Span;

    #[test]
    fn only_a_recent_fault_of_the_cluster_explains_a_loss() {
        let explains = |kind, since| {
            let span =
                Span { kind, severity: Severity::Mild, machines: Vec::new(), begin: TTL, end: 2 * TTL };
            explains_loss(&Record { spans: vec![span], ..Record::default() }, since)
        };
        assert!(explains(Kind::Kill, TTL) && !explains(Kind::Kill, 3 * TTL));
        assert!(!explains(Kind::RotateToken, TTL) && !explains(Kind::RestartProxy, TTL));
    }
}
