//! Three secured nodes write an archive to SeaweedFS, while both fail.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_harness::process::kill;
use quorate_harness::{Cluster, Load, Setup, Signal, ok, step, story};
use serde_json::Value;
use tokio::time::sleep;

use super::seaweed::{Seaweed, put, with_s3};
use super::{begin_archive, quorate, until_archived};

const DESTINATION: &str = "s3://bucket/quorate";

pub(super) async fn run(moments: u32) {
    let dir = tempfile::tempdir().expect("a directory");
    let s3 = Seaweed::new(dir.path());
    s3.start();
    let cluster = Cluster::with(with_s3(Setup::nodes(3).production_timing(), &s3.endpoint())).await;
    s3.create(put(&format!("{}/bucket", s3.endpoint()))).await;
    begin_archive(&cluster, DESTINATION).await;

    let load = Load::start(8, &["hits"], &cluster.client());
    let fail_over = async || {
        let pid = cluster.server(&cluster.primary().await).server_pid().expect("the primary runs");
        // The primary writes a part every 5 s.
        sleep(Duration::from_millis(rand::random_range(if story::quick() { 0..1 } else { 5_000..10_000 })))
            .await;
        load.progress(&cluster, 200).await;
        assert!(kill(Signal::KILL, pid));
        load.progress(&cluster, 200).await;
        cluster.settled().await;
    };
    step!("Kill primaries while S3 runs, hangs and is down");
    fail_over().await;
    s3.process.signal(Signal::STOP);
    fail_over().await;
    s3.process.signal(Signal::CONT);
    fail_over().await;
    s3.process.kill9();
    fail_over().await;
    s3.start();
    let adds = load.verify(&cluster).await.remove("hits").expect("adds");
    until_archived(&cluster, DESTINATION).await;
    cluster.kill9_all();

    step!("Restore random moments");
    let values = BTreeMap::from_iter(adds.iter().map(|add| (add.reply.revision, add.reply.value)));
    for _ in 0..moments {
        let revision = rand::random_range(adds[0].reply.revision..=adds[adds.len() - 1].reply.revision);
        let export = format!("export --from {DESTINATION} --at {revision}");
        let lines = quorate(&cluster, &export).await.expect(0).stdout;
        let value =
            lines.lines().find_map(|line| serde_json::from_str::<Value>(line).ok()?["value"].as_i64());
        assert_eq!(
            value.as_ref(),
            values.range(..=revision).next_back().map(|(_, value)| value),
            "at {revision}"
        );
    }
    quorate(&cluster, &format!("backup verify {DESTINATION}")).await.expect(0).says("verified the archive");
    ok!("each of {moments} moments has the adds up to it, out of {}", adds.len());
}
