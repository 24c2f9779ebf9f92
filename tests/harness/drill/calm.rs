//! The calm drill: what operators do to a healthy cluster, under a steady load of large writes.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quorate_harness::within;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use crate::batches::{self, add, batch, client, request, send, send_all};
use crate::operator::Operator;
use crate::schedule::{Kind, LONGEST_PAUSE};
use crate::site::Site;
use crate::timeline::{Record, Span, Trouble};
use crate::weather::Pauses;

/// The memory of each server. The steady writes fill its room for unflushed changes in about 25 s.
pub(crate) const MEMORY: u64 = 256 << 20;
const VALUE_BYTES: usize = 30_000;
const VALUES: u64 = 1_500;
/// The time between two steady writes.
const PACE: Duration = Duration::from_millis(25);
const WRITES_IN_FLIGHT: usize = 2;
const DELETED_KEYS: u64 = 100_000;
/// What a slow snapshot takes for each MiB.
const SLOW_MIB: Duration = Duration::from_millis(1_500);
/// A snapshot stays slow for this long. Without flushes, the writes would stop, and the primary would step down.
const SLOWNESS: Duration = Duration::from_secs(45);
/// Time limit for a snapshot or a backup.
const PATIENCE: Duration = Duration::from_mins(3);
/// A quota stops the servers for the first time, and lets them run for the second.
const QUOTA: [Duration; 2] = [Duration::from_millis(80), Duration::from_millis(20)];
/// A chore still explains a refusal for this long after its end.
const AFTERMATH: Duration = Duration::from_secs(5);

pub(crate) struct Calm;

impl Calm {
    /// Writes the data.
    pub(crate) async fn load(site: &Site) -> Self {
        let client = client(site);
        for first in (0..VALUES).step_by(20) {
            let written = batches::insist(site, &client, &batch(first..first + 20, set)).await;
            assert_eq!(written, Ok(true), "no room for the values");
        }
        Self
    }

    /// Replaces one value after another, and judges each answer. Never returns.
    pub(crate) async fn press(&self, site: &Site) {
        let client = client(site);
        let mut due = interval(PACE);
        due.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let ticks = stream::poll_fn(|context| due.poll_tick(context).map(Some));
        let write = async |n| {
            let begin = site.timeline.now();
            (begin, send(request(site, &client, batch(n..n + 1, set))).await)
        };
        let numbers = ticks.zip(stream::iter((0..VALUES).cycle())).map(|(_, n)| n);
        let mut answers = std::pin::pin!(numbers.map(write).buffer_unordered(WRITES_IN_FLIGHT));
        let mut reported = None;
        while let Some((begin, (status, body))) = answers.next().await {
            let is_done = status == 200 && !body.contains("refused");
            let round = Some(site.timeline.record().spans.len());
            if !is_done
                && !site.timeline.record().excuse(|record| excuse_for_refusal(record, begin, status))
                && std::mem::replace(&mut reported, round) != round
            {
                site.timeline.violation("refusal", format_args!("a steady write got {status} {body}"));
            }
        }
    }

    pub(crate) async fn perform(&self, site: &Site, operator: &Operator<'_>, span: &Span) {
        let Span { kind, machines, .. } = span;
        let patient = site.client().timeout(PATIENCE).build().expect("a client");
        match kind {
            Kind::SlowSnapshot => slowly(site, persist(async || patient.snapshot().await)).await,
            Kind::SlowBackup => {
                let to = site.cluster.dir().join("requested");
                slowly(site, persist(async || patient.create_backup(&to.to_string_lossy()).await)).await;
                std::fs::remove_dir_all(to).expect("the backup");
            }
            Kind::Refill => {
                site.timeline.failed(*kind, &machines[0], Trouble::Away);
                site.cluster.wipe(operator.keep_down(&machines[0]));
                slowly(site, operator.rejoin(&machines[0])).await;
                operator.start(*kind, &machines[0]);
            }
            Kind::RollingRestart => {
                for name in machines {
                    operator.restart(*kind, name).await;
                }
            }
            Kind::MassDelete => {
                let delete = |n| batches::delete("counter", n);
                assert_eq!(send_all(site, 0..DELETED_KEYS, add, Duration::ZERO).await, Ok(true), "the adds");
                assert_eq!(
                    send_all(site, 0..DELETED_KEYS, delete, Duration::ZERO).await,
                    Ok(true),
                    "the deletes"
                );
            }
            Kind::Suspend => {
                machines.iter().for_each(|name| site.timeline.failed(*kind, name, Trouble::Away));
                machines.iter().for_each(|name| site.cluster.pause(operator.keep_down(name)));
                sleep(LONGEST_PAUSE).await;
                machines.iter().for_each(|name| operator.start(*kind, name));
            }
            Kind::CpuQuota => {
                let pids = machines.iter().flat_map(|name| site.cluster.server(name).server_pids());
                let _quota = Pauses::of(vec![pids.collect()], QUOTA);
                sleep(2 * LONGEST_PAUSE).await;
            }
            _ => unreachable!("{kind} is no chore"),
        }
    }
}

/// Runs `work`, which must need a snapshot, while snapshots are slow on all servers.
async fn slowly(site: &Site, work: impl Future<Output = ()>) {
    let delay = |time| site.cluster.names().iter().for_each(|name| site.cluster.delay_snapshots(name, time));
    delay(SLOW_MIB);
    let mut work = std::pin::pin!(work);
    let was_fast = timeout(SLOWNESS, &mut work).await.is_ok();
    delay(Duration::ZERO);
    assert!(!was_fast, "the snapshot was not slow, so this shows nothing");
    work.await;
}

/// Repeats a request that a scheduled backup can make fail.
async fn persist<T>(request: impl AsyncFn() -> Result<T, quorate_client::Error>) {
    let attempt = async || request().await.map(drop).map_err(|error| error.to_string());
    within(PATIENCE, attempt).await.expect("the request succeeds");
}

fn set(n: u64) -> String {
    let text = batches::name(rand::random()).repeat(VALUE_BYTES / 16);
    format!(r#"{{"register":{{"set":{{"name":"steady/{n}","text":"{text}"}}}}}}"#)
}

/// The stated limit that explains why a write from the time `since` has failed. No limit explains a 507.
fn excuse_for_refusal(record: &Record, since: Duration, status: u16) -> Option<&'static str> {
    let since = since.saturating_sub(AFTERMATH);
    record.spans_after(since).find_map(|span| match (span.kind, status) {
        (Kind::MassDelete | Kind::CpuQuota, 429) => Some("a 429: the servers lack CPU time"),
        (Kind::Refill | Kind::RollingRestart | Kind::Suspend, 0 | 503 | 504) => {
            Some("a failed write: a machine was away")
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::schedule::Severity;

    #[test]
    fn only_a_recent_chore_explains_a_refusal_and_none_a_full_cluster() {
        let explains = |kind, since, status| {
            let span =
                Span { kind, severity: Severity::Mild, machines: Vec::new(), begin: SLOWNESS, end: SLOWNESS };
            excuse_for_refusal(&Record { spans: vec![span], ..Record::default() }, since, status).is_some()
        };
        assert!(explains(Kind::MassDelete, SLOWNESS, 429) && explains(Kind::Suspend, SLOWNESS, 503));
        assert!(!explains(Kind::MassDelete, 2 * SLOWNESS, 429) && !explains(Kind::MassDelete, SLOWNESS, 503));
        assert!(!explains(Kind::MassDelete, SLOWNESS, 507) && !explains(Kind::SlowBackup, SLOWNESS, 429));
    }
}
