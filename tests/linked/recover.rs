//! Rare cases of `quorate recover`. `scripts/scenarios/recovery.sh` follows a whole recovery.

use openraft::storage::RaftLogStorage as _;
use quorate_harness::Cluster;
use quorate_harness::cli::quorate;
use quorate_storage::log::{DeltaLog, LogOptions};
use quorate_storage::raft_types::Vote;

#[tokio::test]
async fn a_recovery_resets_a_term_that_allows_no_election() {
    let cluster = Cluster::start(1).await;
    cluster.client().build().unwrap().counter("kept").add(7).await.unwrap();
    cluster.kill9("S1");
    let data = &cluster.server("S1").data;
    let (mut log, _) = DeltaLog::open(data, &LogOptions::default()).unwrap();
    log.save_vote(&Vote::new(u64::MAX, 1)).await.unwrap();
    drop(log);

    cluster.cli("recover plan S1").await.expect(0).says("implausible");
    cluster.cli("recover apply --accept-loss --data S1").await.expect(0);
    cluster.restart("S1").await;
    assert_eq!(cluster.client().build().unwrap().counter("kept").add(1).await.unwrap().value, 8);
}

#[tokio::test]
async fn a_recovery_plan_judges_by_the_newest_membership_whichever_server_is_asked() {
    let cluster = Cluster::start(3).await;
    // As the primary, S1 would later send the new membership to S3.
    quorate(["cluster", "transfer", "S2", "--servers", &cluster.url("S1")]).await.expect(0);
    cluster.until_writable("S2").await;
    cluster.kill9("S3");
    quorate(["cluster", "demote", "S3", "--servers", &cluster.url("S2")]).await.expect(0);
    cluster.kill9("S2");
    // S3 still believes that it forms a majority with S1.
    cluster.start_server("S3");
    cluster.until("S3 answers", async || cluster.status("S3").await).await;
    for asked in ["S3", "S1"] {
        let plan =
            quorate(["recover", "plan", "--json", "--servers", &cluster.url(asked)]).await.expect(0).json();
        assert!(plan["survivor"]["name"] == "S1" && plan["destroyed"][0] == "S2", "{asked}: {plan}");
    }
}
