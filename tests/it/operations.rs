//! Upgrades, backups, recovery and the doctor. Most tests run a script in `scripts/scenarios/`.

use std::process::Command;

use openraft::storage::RaftLogStorage as _;
use quorate_storage::log::{DeltaLog, LogOptions};
use quorate_storage::raft_types::Vote;

use crate::example::example;
use crate::support::cli::quorate;
use crate::support::{Cluster, Setup};

pub(crate) fn run_scenario(name: &str) {
    let output = Command::new(format!("{}/scripts/scenarios/{name}.sh", env!("CARGO_MANIFEST_DIR")))
        .env("QUORATE_BIN", env!("CARGO_BIN_EXE_quorate"))
        .env("QUORATE_TEST_NEXT_BIN", example("next_version"))
        .env("QUORATE_ROUNDS", "3")
        .output()
        .expect("bash");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
#[ignore = "needs curl"]
fn the_recorded_data_of_all_releases_gives_the_same_state() {
    run_scenario("compatibility");
}

#[test]
#[ignore = "needs curl"]
fn backups_under_load_are_verified_and_restored() {
    run_scenario("backup");
}

#[test]
#[ignore = "needs moto, an S3 server"]
fn scheduled_backups_to_s3_survive_a_failover() {
    run_scenario("backup-s3");
}

#[test]
#[ignore = "needs curl"]
fn a_cluster_is_recovered_by_following_the_printed_commands() {
    run_scenario("recovery");
}

#[test]
#[ignore = "needs curl"]
fn the_doctor_finds_each_fault() {
    run_scenario("doctor");
}

#[test]
#[ignore = "needs openssl"]
fn an_expiring_http_certificate_gets_a_warning_a_finding_and_a_metric() {
    run_scenario("certificate");
}

#[test]
#[ignore = "needs curl"]
fn a_rolling_upgrade_loses_nothing() {
    run_scenario("upgrade");
}

#[tokio::test]
async fn a_recovery_resets_a_term_that_allows_no_election() {
    let cluster = Cluster::with(Setup { servers: 1, ..Setup::default() }).await;
    cluster.client().build().unwrap().counter("kept").add(7).await.unwrap();
    cluster.kill9("S1");
    let data = &cluster.server("S1").data;
    let (mut log, _) = DeltaLog::open(data, &LogOptions::default()).unwrap();
    log.save_vote(&Vote::new(u64::MAX, 1)).await.unwrap();
    drop(log);

    let recover = |words: &[&str]| {
        let output = Command::new(env!("CARGO_BIN_EXE_quorate"))
            .arg("recover")
            .args(words)
            .arg(data)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert!(recover(&["plan"]).contains("implausible"));
    recover(&["apply", "--accept-loss", "--data"]);
    cluster.start_server("S1");
    cluster.wait_ready("S1").await;
    assert_eq!(cluster.client().build().unwrap().counter("kept").add(1).await.unwrap().value, 8);
}

#[tokio::test]
async fn a_recovery_plan_judges_by_the_newest_membership_whichever_server_is_asked() {
    let cluster = Cluster::steady().await;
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
