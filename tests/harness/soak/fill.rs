//! Fills three small nodes until they refuse, and checks that they still look after themselves.

use std::ops::Range;
use std::time::Duration;

use clap::ValueEnum;
use quorate_harness::{Cluster, Setup, ok, step, story, within};
use serde_json::{Value, json};

const MIB: u64 = 1 << 20;
/// The time limit for one step.
const LONG: Duration = Duration::from_mins(10);

#[derive(Debug, Clone, Copy, ValueEnum)]
pub(crate) enum Data {
    SmallKeys,
    LargeValues,
    Jobs,
}

impl Data {
    fn per_batch(self) -> u64 {
        match self {
            Self::SmallKeys => 2_000,
            Self::LargeValues => 4,
            Self::Jobs => 500,
        }
    }

    fn create(self, n: u64) -> Value {
        match self {
            Self::SmallKeys => json!({"register": {"set": {"name": scattered(n), "text": scattered(!n)}}}),
            Self::LargeValues => {
                json!({"register": {"set": {"name": scattered(n), "text": "x".repeat(250_000)}}})
            }
            Self::Jobs => json!({"jobs": {"submit": {"queue": "full", "payload": scattered(n)}}}),
        }
    }
}

/// Keys in no order, so that each flush changes nearly all pages.
pub(crate) fn scattered(n: u64) -> String {
    format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

pub(crate) async fn run(kinds: &[Data]) {
    let (memory, disk) = if story::quick() { (256 * MIB, 400 * MIB) } else { (256 * MIB, 1_024 * MIB) };
    let mut cluster = Cluster::new(Setup::nodes(3)).await;
    cluster.use_disks(disk);
    cluster.use_memory(memory);
    cluster.launch().await;
    for &data in kinds {
        let peak = cluster.peak_memory(survive(&cluster, data)).await;
        ok!("no server had more than {} of its {} MiB", peak / MIB, memory / MIB);
        assert!(peak <= memory, "the kernel would have killed a server");
    }
}

async fn survive(cluster: &Cluster, data: Data) {
    step!("Add {data:?} until the cluster refuses");
    let (mut count, step) = (0, data.per_batch());
    let refusal = loop {
        let refusal = send(cluster, count..count + step, |n| data.create(n)).await;
        count += step;
        if let Some(refusal) = refusal {
            break refusal;
        }
    };
    ok!("{refusal} after {count}, with {} MiB free on the disk", cluster.disk("S1").free() / MIB);
    assert!(["state_full", "disk_full"].contains(&&*refusal));

    step!("Kill all nodes, start them again, and take a backup");
    cluster.kill9_all();
    cluster.names().iter().for_each(|name| cluster.start_server(name));
    all_vote(cluster).await;
    let backups = cluster.dir().join("backups");
    patiently(cluster, &format!("backup create {}", backups.display())).await;
    std::fs::remove_dir_all(backups).expect("a backup");

    step!("Wipe S3, and let it join again");
    cluster.wipe("S3");
    cluster.join("S3", "S1").await;
    all_vote(cluster).await;

    step!("Delete everything");
    if let Data::Jobs = data {
        patiently(cluster, "jobs purge --queue full --all --yes").await;
    } else {
        for first in (0..count).step_by(1_000) {
            let delete = |n| json!({"register": {"delete": {"name": scattered(n)}}});
            assert_eq!(send(cluster, first..count.min(first + 1_000), delete).await, None);
        }
    }
    patiently(cluster, "client register set works --name after").await;
    cluster.settled().await;
}

/// Sends a batch until it is not overloaded. Returns the code with which any part of it was refused.
pub(crate) async fn send(
    cluster: &Cluster,
    numbers: Range<u64>,
    command: impl Fn(u64) -> Value,
) -> Option<String> {
    let (url, batch) = (format!("{}/v1/batch", cluster.url("S1")), numbers.map(command).collect());
    let attempt = async || {
        let reply = cluster.http.post(&url, &batch).await?;
        let refused = |item: &Value| Some(item["refused"]["refusal"].as_str()?.to_owned());
        match reply.status {
            200 => Ok(reply.json().as_array().expect("a list").iter().find_map(refused)),
            507 => Ok(Some(reply.code())),
            _ => Err(format!("{reply:?}")),
        }
    };
    cluster.until("a batch is answered", attempt).await
}

async fn patiently(cluster: &Cluster, line: &str) {
    let attempt = async || {
        let command = cluster.command(&Vec::from_iter(line.split(' ')));
        quorate_harness::cli::run_within(LONG, command).await.ok()
    };
    cluster.until(&format!("`{line}` succeeds"), attempt).await;
}

async fn all_vote(cluster: &Cluster) {
    for url in cluster.urls() {
        within(LONG, async || cluster.http.ok(&format!("{url}/readyz")).await).await.expect("a ready node");
    }
    cluster.until_voters(&["S1", "S2", "S3"]).await;
}
