//! The flushes, backups and pruning of a day, at shortened intervals. The data keeps its size, so nothing may grow.

use std::time::Duration;

use quorate_harness::usage::{self, RESOURCES, Usage};
use quorate_harness::{Cluster, Load, Setup, ok, step, story};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{quorate, until_archived};
use crate::fill::{scattered, send};
use crate::report::Record;

/// A server under a light load flushes every 5 s.
const FLUSHES_PER_HOUR: u64 = 720;
const DESTINATION: &str = "backups";
/// The number of keys at any time, and how many of them a step replaces.
const KEYS: u64 = 2_000;
const STEP: u64 = 50;
/// How far the peaks of the last third may exceed the earlier ones. The log grows by whole files.
const ALLOWANCES: Usage = [16, 64, 8, 16, 32];
const BACKUP_ALLOWANCE_MIB: u64 = 4;

/// The highest use in one hour.
#[derive(Default)]
struct Peaks {
    machines: Usage,
    backups_mib: u64,
}

pub(super) async fn run() {
    let mut record = Record::begin("day");
    let (hours, flushes_per_hour, keep) =
        if story::quick() { (3, 30, 1) } else { (24, FLUSHES_PER_HOUR, 24) };
    let cluster = &Cluster::with(Setup::nodes(3).production_timing()).await;
    let pids = || Vec::from_iter(cluster.names().iter().map(|name| cluster.server(name).server_pid()));
    let first_pids = pids();
    // Each checkpoint flushes.
    cluster.set("checkpoint-interval", "100ms").await;
    let schedule = format!("backup schedule --every 1s --keep {keep} --to {DESTINATION} --continuous");
    quorate(cluster, &schedule).await.expect(0);
    assert_eq!(send(cluster, 0..KEYS, create).await, None);

    step!("Replace keys and add, until each server has flushed {} times", hours * flushes_per_hour);
    let load = Load::start(1, &["hits"], &cluster.client());
    let mut oldest = 0;
    let mut day = Vec::new();
    for hour in 1..=hours {
        let mut peaks = Peaks::default();
        while fewest_flushes(cluster).await < hour * flushes_per_hour {
            assert_eq!(send(cluster, oldest..oldest + STEP, |n| create(n + KEYS)).await, None);
            assert_eq!(send(cluster, oldest..oldest + STEP, delete).await, None);
            oldest += STEP;
            peaks.measure(cluster);
            sleep(Duration::from_millis(250)).await;
        }
        let used = peaks.machines.iter().zip(RESOURCES).map(|(used, resource)| format!("{used} {resource}"));
        ok!("hour {hour}: {}, {} MiB of backups", Vec::from_iter(used).join(", "), peaks.backups_mib);
        day.push(peaks);
    }

    step!("Check the data and the growth");
    let adds = load.verify(cluster).await["hits"].len();
    cluster.until_logged(&cluster.primary().await, "old parts of the archive deleted").await;
    // Otherwise the backup could be deleted while it is verified.
    quorate(cluster, &format!("backup schedule --every 1h --keep 24 --to {DESTINATION} --continuous"))
        .await
        .expect(0);
    until_archived(cluster, DESTINATION).await;
    quorate(cluster, &format!("backup verify {DESTINATION}")).await.expect(0);
    assert_eq!(pids(), first_pids, "a restart hides a leak");
    let logs = String::from_iter(cluster.names().iter().map(|name| cluster.server(name).log()));
    let [written, deleted] = ["backup written", "backup deleted"].map(|line| logs.matches(line).count());
    record.note(format!(
        "{} flushes on each server; {written} backups, {deleted} deleted",
        fewest_flushes(cluster).await
    ));
    record.note(format!("{oldest} keys replaced; {adds} adds, each of them in the counter once"));
    for (n, resource) in RESOURCES.into_iter().enumerate() {
        record.note(check_growth(&day, resource, ALLOWANCES[n], |peaks| peaks.machines[n]));
    }
    record.note(check_growth(&day, "MiB of backups", BACKUP_ALLOWANCE_MIB, |peaks| peaks.backups_mib));
    record.finish();
}

impl Peaks {
    fn measure(&mut self, cluster: &Cluster) {
        for (peak, used) in self.machines.iter_mut().zip(usage::highest(cluster)) {
            *peak = used.max(*peak);
        }
        self.backups_mib = self.backups_mib.max(usage::disk_use(&cluster.dir().join(DESTINATION)) >> 20);
    }
}

/// Compares the last third of the day with the rest, and returns the result as a text.
fn check_growth(day: &[Peaks], resource: &str, allowance: u64, amount: impl Fn(&Peaks) -> u64) -> String {
    let (early, late) = day.split_at(day.len() * 2 / 3);
    let [before, after] = [early, late].map(|hours| hours.iter().map(&amount).max().expect("an hour"));
    let result = format!("{resource}: at most {before} up to hour {}, and then {after}", early.len());
    assert!(after <= before + allowance, "{result}");
    result
}

/// One key of each step has a large value, which the tables store apart.
fn create(n: u64) -> Value {
    let repeats = if n.is_multiple_of(STEP) { 4_000 + n % 999 } else { 1 };
    json!({"register": {"set": {"name": scattered(n), "text": scattered(!n).repeat(repeats as usize)}}})
}

fn delete(n: u64) -> Value {
    json!({"register": {"delete": {"name": scattered(n)}}})
}

async fn fewest_flushes(cluster: &Cluster) -> u64 {
    let mut fewest = u64::MAX;
    for url in cluster.urls() {
        let metrics =
            cluster.until("metrics", async || cluster.http.ok(&format!("{url}/metrics")).await).await;
        let count =
            metrics.lines().find_map(|line| line.strip_prefix("quorate_flush_duration_seconds_count "));
        fewest = fewest.min(count.and_then(|count| count.parse().ok()).expect("a number of flushes"));
    }
    fewest
}
