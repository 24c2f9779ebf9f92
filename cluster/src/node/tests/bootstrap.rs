//! Tests of the places that a member offers to empty first voters.

use quorate_machine::SystemCommand;

use super::{info, start, within};
use crate::message::bootstrap::{InitialCluster, InitialMember, Nonce};
use crate::node::directory::bootstrap_files::{BootstrapFiles, offer};

#[tokio::test]
async fn an_idle_cluster_closes_the_places_after_a_minute() {
    let node = start().await;
    node.run_system(&SystemCommand::Tick, within(30_000)).await.unwrap();
    let initial = InitialCluster {
        cluster_id: node.cluster_id().to_owned(),
        members: vec![InitialMember { nonce: Nonce(2), info: info("S2", "s2:1") }],
        origin: None,
        time: node.wall(),
        commands: Vec::new(),
        fork: None,
        first_node_id: None,
    };
    let state = node.state();
    let files = BootstrapFiles::of(&**state.fs(), state.dir());
    let other = files.nonce().unwrap();
    files.store(&initial).unwrap();
    let is_offered = |nonce, later| offer(state, node.cluster_id(), nonce, initial.time + later).is_some();
    assert!(is_offered(Nonce(2), 60_000));
    assert!(!is_offered(Nonce(2), 60_001));
    assert!(!is_offered(other, 0));
    node.abandon().await;
}
