//! A replica of a backup location has the same epochs, but no cluster polls it.

use std::fs;
use std::path::Path;

use quorate_harness::{cli, ensure, until};
use serde_json::Value;

use super::Site;
use crate::node::peers::until_waits;

impl Site {
    /// Copies the backup location, and returns the path of the copy.
    pub(super) fn replicate(&self) -> String {
        let replica = format!("{}-replica", self.backups);
        cli::blocking(cli::command("cp").args(["-a", &self.backups, &replica])).expect(0);
        replica
    }
}

#[tokio::test]
async fn a_confirmation_for_a_replica_is_void_in_its_source() {
    let site = Site::archived("ask").await;
    let replica = site.replicate();
    site.cluster.wipe("S1");
    site.cut_uplink();
    site.start(&["--restore-from", &replica]);
    let confirmation = site.confirmation().await;
    site.cluster.kill9_all();
    site.connect();
    site.start(&["--restore-from", &site.uplink(), "--replaces", &confirmation]);
    assert_ne!(site.confirmation().await, confirmation);
}

#[tokio::test]
async fn a_confirmation_for_a_replica_stays_void_when_its_source_fails_again() {
    let site = Site::archived("ask").await;
    let replica = site.replicate();
    site.cluster.wipe("S1");
    site.cut_uplink();
    site.start(&["--restore-from", &replica]);
    let confirmation = site.confirmation().await;
    site.cluster.kill9_all();
    site.connect();
    site.start(&["--restore-from", &replica, "--replaces", &confirmation]);
    until_waits(site.node(), "only a person").await;
    site.cut_uplink();
    until_waits(site.node(), "which cannot be read").await;
}

#[tokio::test]
async fn a_restore_from_a_replica_fences_an_original_that_has_no_schedule() {
    let site = Site::new().await;
    site.connect();
    site.boot(&["--restore-from", &site.uplink()]).await;
    site.run(&format!("backup create {}", site.uplink())).await.expect(0);
    site.cluster.until_logged("S1", "epoch created").await;
    site.stop().await;
    let replica = site.replicate();
    site.cut_uplink();
    let old = site.hide_cluster().await;
    site.restore_with_confirmation(&["--restore-from", &replica]).await;
    assert!(site.finds("unconfirmed_restore").await);
    site.connect();
    old.until_replaced().await;
}

#[tokio::test]
async fn a_manual_restore_wins_no_challenge_in_a_replica() {
    let site = Site::production().await;
    let replica = site.replicate();
    let rehearsal = Site::restore_by_hand_from(&replica).await;
    rehearsal.soon("client get").await;
    for request in ["schedule --every 1h --to", "create"] {
        rehearsal.cli(&format!("backup {request} {replica}")).await.fails(1, "would not answer");
    }
}

#[tokio::test]
async fn a_second_attempt_at_a_failover_replaces_the_first() {
    let site = Site::archived("ask").await;
    let replica = site.replicate();
    site.cluster.wipe("S1");
    site.cut_uplink();
    site.restore_with_confirmation(&["--restore-from", &replica]).await;
    let first = site.id().await;
    site.stop().await;
    site.swap_disk("first", "second");
    site.connect();
    site.start(&["--restore-from", &replica]);
    until_waits(site.node(), &format!("Cluster {first} owns")).await;
    site.restore_with_confirmation(&["--restore-from", &replica]).await;
    site.schedule(&replica).await.expect(0);
    site.stop().await;
    site.swap_disk("second", "first");
    site.refuses_to_start(&[]).await;
}

#[tokio::test]
async fn a_successor_answers_in_its_replica_until_it_reaches_the_location_of_its_schedule() {
    let site = Site::archived("ask").await;
    let replica = site.replicate();
    site.cluster.wipe("S1");
    site.cut_uplink();
    site.restore_with_confirmation(&["--restore-from", &replica]).await;
    site.stop().await;
    let _first = site.hide_cluster().await;
    // The successor's first epoch would void a confirmation from before it.
    let epochs = Path::new(&replica).join(site.folders("epochs-")[0].file_name().unwrap());
    until("the successor has an epoch in the replica", async || {
        let last =
            (1_u64..).map_while(|number| fs::read(epochs.join(number.to_string())).ok()).last().unwrap();
        let last: Value = serde_json::from_slice(&last).unwrap();
        ensure(last["kind"] == "alive", &last)
    })
    .await;
    site.start(&["--restore-from", &replica]);
    let confirmation = site.confirmation().await;
    site.cluster.kill9_all();
    site.start(&["--restore-from", &replica, "--replaces", &confirmation]);
    until_waits(site.node(), "has answered").await;
}
