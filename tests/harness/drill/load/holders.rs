//! Programs behind the proxy that keep a lock and a job for as long as they can. A rotation of their
//! token, or a restart of the proxy, must cost them neither.

use std::collections::BTreeSet;
use std::time::Duration;

use quorate_client::NewJob;
use quorate_harness::Process;
use quorate_harness::driver::{Driver, Request, Settings};
use quorate_services::jobs::State;

use super::actor::{Actor, pause};
use super::{PROBE, Verdict};
use crate::schedule::Kind;
use crate::site::{HOLDER_TOKEN_FILE, HOLDER_TTL as TTL};
use crate::timeline::{Record, Span};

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
            let since = last_seen.saturating_sub(AFTERMATH);
            if !actor.shared.timeline.record().excuse(|record| excuse_for_loss(record, since)) {
                return Err(format!("a lock is lost or a job repeated without an excuse: {loss}"));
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

/// The trouble of the cluster or the host after `since` that explains a loss.
fn excuse_for_loss(record: &Record, since: Duration) -> Option<&'static str> {
    let stalled = record.stalls.iter().map(|stall| stall.end.saturating_sub(stall.start.max(since)));
    let mut recent = record.samples.iter().rev().take_while(|sample| sample.end > since);
    let faults = Vec::from_iter(record.spans_after(since).filter(|span| !span.kind.strikes_clients()));
    let is_long =
        |span: &&Span| 3 * span.kind.pause_limit() > TTL && !matches!(span.kind, Kind::Burst | Kind::Growth);
    // With much data, a server needs longer than the aftermath to start.
    let absent = record.failures.iter().filter(|failure| failure.back > since);
    let absent = BTreeSet::from_iter(absent.map(|failure| &failure.machine));
    if faults.iter().map(|span| span.machines.len()).sum::<usize>() > 1 || absent.len() > 1 {
        Some("a lost lock or job: several machines have failed")
    } else if faults.iter().any(is_long) {
        Some("a lost lock or job: the fault may pause writes for over a third of the TTL")
    } else if stalled.sum::<Duration>() > TTL / 4 {
        Some("a lost lock or job: the host has stalled")
    } else if record.is_hard {
        None
    } else if !faults.is_empty() {
        Some("a lost lock or job: another fault")
    } else {
        let is_slow = recent.any(|sample| sample.load == PROBE && sample.end - sample.begin > TTL / 4);
        is_slow.then_some("a lost lock or job: a slow commit")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::Severity;

    fn explains(kind: Kind, machines: usize, is_hard: bool, since: Duration) -> bool {
        let machines = vec![String::new(); machines];
        let span = Span { kind, severity: Severity::Mild, machines, begin: TTL, end: 2 * TTL };
        excuse_for_loss(&Record { spans: vec![span], is_hard, ..Record::default() }, since).is_some()
    }

    #[test]
    fn only_a_recent_fault_of_the_cluster_explains_a_loss() {
        assert!(explains(Kind::Kill, 1, false, TTL) && !explains(Kind::Kill, 1, false, 3 * TTL));
        assert!(!explains(Kind::RotateToken, 0, false, TTL) && !explains(Kind::RestartProxy, 0, false, TTL));
    }

    #[test]
    fn in_the_hard_drill_neither_one_dead_machine_nor_a_burst_explains_a_loss() {
        assert!(!explains(Kind::Kill, 1, true, TTL) && !explains(Kind::Burst, 0, true, TTL));
        assert!(explains(Kind::Kill, 2, true, TTL) && explains(Kind::SlowDisk, 1, true, TTL));
    }
}
