//! `cluster events`, with real processes.

use std::collections::BTreeSet;

use quorate_api::events::{ClusterEvent, EventKind};
use quorate_harness::{Cluster, Process, Signal};
use serde_json::Value;

use super::{prints, run};
use crate::support::until_json;

/// Waits until `server` lists an event of this kind about `about`. Returns its list.
async fn until_lists(cluster: &Cluster, server: &str, kind: EventKind, about: &str) -> Vec<ClusterEvent> {
    let url = format!("{}/v1/cluster/events", cluster.url(server));
    let events =
        |it: &Value| -> Vec<ClusterEvent> { serde_json::from_value(it["events"].clone()).expect("events") };
    let is_listed = |it: &Value| events(it).iter().any(|event| event.kind == kind && event.server == about);
    events(&until_json(cluster, &url, is_listed).await)
}

#[tokio::test]
async fn follow_goes_through_a_failover_and_a_lost_majority() {
    let cluster = Cluster::for_failover().await;
    let old = cluster.primary().await;
    let servers = [vec![cluster.url(&old)], cluster.urls()].concat().join(",");
    let words = ["cluster", "events", "--follow", "--json", "--timeout", "2s", "--servers", &servers];
    let follow = Process::quorate("quorate", &words);
    follow.until_says("promoted").await;

    cluster.kill9(&old);
    let new = cluster.primary().await;
    let survivor = cluster.running().into_iter().find(|name| *name != new).expect("a third server");
    until_lists(&cluster, &survivor, EventKind::Elected, &new).await;
    cluster.kill9(&new);
    until_lists(&cluster, &survivor, EventKind::Dead, &new).await;
    let alone = until_lists(&cluster, &survivor, EventKind::NoPrimary, &survivor).await;
    follow.until_says("no_primary").await;
    let table = prints(&cluster, "cluster events").await;
    assert!(table.starts_with("time ") && table.contains(&format!("{old}      dead  ")), "{table}");

    cluster.start_server(&old);
    cluster.start_server(&new);
    until_lists(&cluster, &old, EventKind::NoPrimary, &survivor).await;
    until_lists(&cluster, &old, EventKind::Relaunched, &old).await;
    let all = until_lists(&cluster, &old, EventKind::Relaunched, &new).await;
    assert!(all.iter().all(|event| !matches!(event.kind, EventKind::Other(_))), "{all:#?}");
    for event in alone.iter().chain(&all) {
        follow.until_says(&format!("\"{}\"", event.id)).await;
    }
    let printed = follow.stop(Signal::INT).await.expect(0).stdout;
    let id = |line| serde_json::from_str::<ClusterEvent>(line).expect("an event").id;
    assert_eq!(BTreeSet::from_iter(printed.lines().map(id)).len(), printed.lines().count(), "{printed}");
}

#[tokio::test]
async fn backups_are_listed_without_their_destination() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir().expect("a directory");
    let to = dir.path().join("private");
    prints(&cluster, &format!("backup create {}", to.display())).await;
    std::fs::write(dir.path().join("file"), "").expect("a file");
    run(&cluster, &format!("backup create {}/file/private", dir.path().display()), b"").await.expect(1);
    let listed = run(&cluster, "cluster events --limit 2 --json", b"").await.expect(0);
    let events = listed.json()["events"].take();
    let kinds = Vec::from_iter(events.as_array().expect("a list").iter().map(|event| event["kind"].clone()));
    assert_eq!(kinds, ["backup_done", "backup_failed"]);
    assert!(!listed.stdout.contains("private"), "{listed:?}");
}
