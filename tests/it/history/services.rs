//! The calls of a user's service that `tests/it/pins/record-service.sh` has recorded with release 0.7.0.

use quorate_harness::{Cluster, Setup, example};
use serde_json::Value;

use super::archive::replays_to_the_same_hashes;
use super::{sh, unpack};

const RECORDING: &str = "services/v0.7.0.tar.gz";

async fn unpacked() -> Cluster {
    let setup = Setup { secured: true, program: Some(example("cloakroom")), ..Setup::bare(1) };
    let cluster = Cluster::new(setup).await;
    unpack(&cluster, RECORDING).await;
    cluster
}

/// The service's answer, without the revision at which it was read.
fn inventory(answer: &Value) -> [&Value; 2] {
    assert!(answer["coats"].is_array() && answer["lost"].is_array(), "{answer}");
    [&answer["coats"], &answer["lost"]]
}

#[tokio::test]
async fn the_archive_replays_to_the_same_hashes() {
    let restored = replays_to_the_same_hashes(RECORDING, Some(example("cloakroom"))).await;
    let recorded = sh(&unpacked().await, "cat expected/archived.json").await.expect(0).json();
    let found = restored.soon("query cloakroom list --json").await.json();
    // A restore ends all sessions, so the coats of the recorded one are now lost too.
    let rows = |answer: &Value, table: &str| answer[table].as_array().expect("rows").clone();
    assert!(rows(&recorded, "lost").iter().all(|row| rows(&found, "lost").contains(row)), "{found}");
    for coat in rows(&recorded, "coats") {
        let is_lost = rows(&found, "lost").iter().any(|row| row[0] == coat[0]);
        assert!(is_lost != rows(&found, "coats").contains(&coat), "{coat}: {found}");
    }
}

#[tokio::test]
async fn the_directory_opens_with_the_same_hash_and_answers() {
    let mut cluster = unpacked().await;
    let state = sh(&cluster, r#"echo "{$(<expected/log)}""#).await.expect(0).json();
    let plan = sh(&cluster, "quorate recover plan d1 --json").await.expect(0).json();
    for field in ["revision", "state_hash"] {
        assert_eq!(plan["servers"][0][field], state[field]);
    }

    cluster.server_mut("S1").data = cluster.dir().join("d1");
    cluster.use_keys_of("S1");
    cluster.restart("S1").await;
    let recorded = sh(&cluster, "cat expected/logged.json").await.expect(0).json();
    let list = "query cloakroom list --json";
    assert_eq!(inventory(&cluster.soon(list).await.json()), inventory(&recorded));
    let callbacks = ["apply", "tick", "session_ended", "next_deadline"];
    let panics = cluster.soon("cluster panics --json").await.json();
    let has_failed =
        |name| panics["panics"].as_array().expect("a list").iter().any(|it| it["callback"] == name);
    assert!(callbacks.into_iter().all(has_failed), "{panics}");

    cluster.soon("cluster upgrade finalize").await;
    assert_eq!(inventory(&cluster.soon(list).await.json()), inventory(&recorded));
}
